//! Clients of the etcd API. They use the nodes' etcd ports, and record a history for `cribwork_checker::etcd`.
//!
//! - `record`: the history, and its verdict.
//! - `wire`: conversions between the history's types and etcd's messages.
//! - `session`: one worker's connection and calls.
//! - `keys`: reads, writes, transactions and compactions.
//! - `leases`: the holders of leases.
//! - `watches`: watchers, among them the one that supplies the checker's log.
//! - `maintenance`: serializable reads, hashes and alarms.
//! - `replacing`: replaces and deletes a second namespace.
//! - `users`: enables and disables authentication in a third one.
//! - `outages`: renews leases in a fourth one, through losses of quorum.
//! - `abandoned`: then abandons a lease there, while the leader keeps changing.

mod abandoned;
mod keys;
mod leases;
mod maintenance;
mod outages;
mod record;
mod replacing;
mod session;
mod users;
mod watches;
mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_checker::etcd::{Keys, Outcome, Reply, Request};
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub(crate) use self::outages::start_lease_outages;
pub(crate) use self::record::Record;
use self::session::Session;
use super::{Phase, RECOVERY_SUCCESSES, Shared};
use crate::plan::{FIRST_ETCD_SCENARIO_SEED, FIRST_ETCD_SEED, has_etcd_users};
use crate::recorder::now;

/// The process number of the first worker.
const FIRST_PROCESS: u64 = 3_000;
/// How long the final read waits for all leases to expire, and then for the log.
const FINAL_WAIT_MAX: Duration = Duration::from_secs(30);
const FINAL_PERIOD: Duration = Duration::from_millis(200);

/// What a worker does in each round.
#[derive(Clone, Copy)]
enum Role {
    Write,
    Read,
    ReadLatest,
    FailCompare,
    Compact,
    RenewOften,
    RenewLate,
    Watch,
}

/// A worker's role, the number of its client host, and the node that it is pinned to.
type Placed = (Role, usize, Option<usize>);

/// The first host has the writers, and the second has workers that stay with one node each. So a deposed leader that
/// only the second host reaches gets requests, and its sequencer is not blocked by a write.
fn workers(nodes: usize) -> Vec<Placed> {
    use Role::*;
    let first = [Write, Write, Write, Write, Read, Compact, RenewLate, Watch];
    let mut workers: Vec<Placed> = first.map(|role| (role, 0, None)).into();
    workers.extend([Read, Watch, Watch].map(|role| (role, 1, None)));
    for node in 1..=nodes {
        workers.extend([ReadLatest, FailCompare, RenewOften].map(|role| (role, 1, Some(node))));
    }
    workers
}

/// The number of workers that must make progress after the faults.
pub(super) fn worker_count(nodes: usize) -> u64 {
    workers(nodes).len() as u64
}

/// Starts the workers of client host `host`.
pub(super) fn start(shared: &Arc<Shared>, host: usize) -> Vec<JoinHandle<()>> {
    if host == 0 {
        // It runs until the final read is in the log.
        tokio::spawn(watches::supply_log(Session::new(shared, FIRST_PROCESS - 1, None)));
        if (FIRST_ETCD_SEED..FIRST_ETCD_SCENARIO_SEED).contains(&shared.seed)
            && shared.seed % 2 == 1
        {
            shared.unrecovered.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(replacing::run(Session::new(shared, FIRST_PROCESS - 3, None)));
        }
    }
    // The second host ends with these tasks, and would take any others with it.
    let mut tasks = Vec::new();
    if host == 1
        && (FIRST_ETCD_SEED..FIRST_ETCD_SCENARIO_SEED).contains(&shared.seed)
        && shared.seed % 4 == 2
    {
        tasks = maintenance::start(shared);
    }
    if host == 1 && has_etcd_users(shared.seed) {
        shared.unrecovered.fetch_add(1, Ordering::Relaxed);
        tasks.push(tokio::spawn(users::run(Session::new(shared, FIRST_PROCESS - 9, None))));
    }
    let workers = (FIRST_PROCESS..).zip(workers(shared.nodes));
    let here = workers.filter(|(_, (_, own_host, _))| *own_host == host);
    here.map(|(process, (role, _, node))| {
        tokio::spawn(run(Session::new(shared, process, node), role))
    })
    .chain(tasks)
    .collect()
}

/// Runs rounds until the faults are healed and [`RECOVERY_SUCCESSES`] in a row have succeeded.
async fn run(mut session: Session, role: Role) {
    let (mut successes, mut resumable) = (0, None);
    while successes < RECOVERY_SUCCESSES {
        let is_calm = session.is_calm();
        let succeeded = match role {
            Role::Write => keys::write(&mut session).await,
            Role::Read => keys::read(&mut session).await,
            Role::ReadLatest => keys::read_latest(&mut session).await,
            Role::FailCompare => keys::fail_compare(&mut session).await,
            Role::Compact => keys::compact(&mut session).await,
            Role::RenewOften => leases::renew_often(&mut session).await,
            Role::RenewLate => leases::renew_late(&mut session).await,
            Role::Watch => watches::watch(&mut session, &mut resumable).await,
        };
        successes = if succeeded && is_calm { successes + 1 } else { 0 };
        sleep(session.random.millis(10..200)).await;
    }
    session.shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
}

/// Reads all keys once the leases have expired, and waits for the log to reach that revision. If either takes too
/// long, the checker reports it.
pub(super) async fn read_everything(shared: &Arc<Shared>) {
    let mut session = Session::new(shared, FIRST_PROCESS - 2, None);
    let deadline = now() + FINAL_WAIT_MAX;
    let revision = loop {
        let outcome = session.call(Request::Kv(keys::latest(Keys::All))).await;
        if let Outcome::Kv(revision, Reply::Range { pairs, .. }) = outcome
            && (pairs.iter().all(|pair| pair.lease == 0) || now() > deadline)
        {
            break revision;
        }
        sleep(FINAL_PERIOD).await;
    };
    shared.etcd.lock().mark_final_read();
    let deadline = now() + FINAL_WAIT_MAX;
    while shared.etcd.lock().logged < revision && now() < deadline {
        sleep(FINAL_PERIOD).await;
    }
}

impl Session {
    /// Whether the faults are healed.
    fn is_calm(&self) -> bool {
        self.shared.phase() >= Phase::Recovery
    }
}

/// Starts workers that only grant and revoke leases, on a host of their own.
pub(crate) fn start_lease_churn(sim: &mut turmoil::Sim<'_>, shared: Arc<Shared>) {
    const PROCESSES: std::ops::Range<u64> = 4_000..4_004;
    shared.unrecovered.fetch_add(1, Ordering::Relaxed);
    sim.client("lease-churn", async move {
        super::wait_for(&shared, Phase::Load).await;
        let sessions = PROCESSES.map(|process| Session::new(&shared, process, None));
        let workers = sessions.map(|mut session| async move {
            while !(leases::grant_and_revoke(&mut session).await && session.is_calm()) {
                sleep(session.random.millis(1..10)).await;
            }
        });
        futures::future::join_all(workers).await;
        shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    });
}
