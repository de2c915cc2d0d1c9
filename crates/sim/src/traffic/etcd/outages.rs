//! `etcd-renewals`: a lease that its holder never stops renewing survives a loss of quorum, however long.
//!
//! The holder cuts the links between the nodes itself. It has a namespace of its own, because a write whose outcome is
//! unknown makes the leader load all leases again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_checker::etcd::{Outcome, Request};
use tokio::time::{sleep, timeout};

use super::session::{Session, send};
use crate::env::network::{QUIET_NAMESPACE, name};
use crate::recorder::now;
use crate::traffic::{Phase, Shared, wait_for};

const PROCESS: u64 = 4_100;
const TTL: Duration = Duration::from_secs(4);
/// Short, so that a node that has yet to find the leader takes only a part of the lease's time.
const CALL_TIMEOUT: Duration = Duration::from_millis(400);
/// How long the holder goes on after its first renewal that follows the outage.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Starts the holder, on a host of its own.
pub(crate) fn start_lease_outages(sim: &mut turmoil::Sim<'_>, shared: Arc<Shared>) {
    shared.unrecovered.fetch_add(1, Ordering::Relaxed);
    sim.client("lease-outages", async move {
        wait_for(&shared, Phase::Load).await;
        let mut session = Session::new(&shared, PROCESS, None);
        while !session.is_calm() {
            round(&mut session).await;
        }
        super::abandoned::check(&mut session).await;
        shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    });
}

/// Sends a request to a random node, after a short pause.
pub(super) async fn call(session: &mut Session, request: Request) -> Option<Outcome> {
    sleep(session.random.millis(20..100)).await;
    let sent = async { send(session.connect_to(QUIET_NAMESPACE.1).await?, &request).await.ok() };
    timeout(CALL_TIMEOUT, sent).await.ok()?
}

fn each_link(nodes: usize, change: impl Fn(String, String)) {
    for a in 1..=nodes {
        (a + 1..=nodes).for_each(|b| change(name(a), name(b)));
    }
}

/// Renews a lease until `until`, and then until one renewal has succeeded if `must_succeed`. Returns false if it ends.
async fn renew(session: &mut Session, id: i64, until: Duration, must_succeed: bool) -> bool {
    loop {
        match call(session, Request::KeepAlive(id)).await {
            Some(Outcome::NoLease) => return false,
            outcome if now() >= until && (outcome == Some(Outcome::Done) || !must_succeed) => {
                return true;
            }
            _ => {}
        }
    }
}

async fn round(session: &mut Session) {
    let (id, nodes) = (session.unique(), session.shared.nodes);
    if call(session, Request::Grant(id, TTL)).await != Some(Outcome::Done) {
        return;
    }
    let before = now() + session.random.millis(200..1500);
    let mut lives = renew(session, id, before, true).await;
    // Packets are either dropped, or delayed as by a paused process.
    let is_dropped = session.random.chance(50);
    each_link(nodes, if is_dropped { turmoil::partition } else { turmoil::hold });
    let end = now() + TTL + session.random.millis(500..2500);
    lives &= renew(session, id, end, false).await;
    each_link(nodes, if is_dropped { turmoil::repair } else { turmoil::release });
    lives = lives
        && renew(session, id, now(), true).await
        && renew(session, id, now() + AFTERMATH, true).await;
    session.count("etcd-renewals");
    if !lives {
        let what = format!("{:?}: lease {id} ended although its holder kept renewing it", now());
        session.shared.etcd.lock().results.violation("etcd-renewals", what);
    }
}
