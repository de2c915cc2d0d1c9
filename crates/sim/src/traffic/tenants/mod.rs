//! Two tenants whose rights overlap. Each runs on a host of its own, whose name is its user name.
//!
//! - `layout`: the accounts, and the rights on them.
//! - `transfers`: the permitted transactions of both tenants.
//! - `misuse`: requests of one tenant that must be refused, or must have no effect.
//! - `borrowed_ts`: transactions of that tenant with the other's start timestamps.
//! - `misled`: a client of the other tenant that passes on wrong outcomes.
//!
//! The transactions go into the run's history, so `replay` checks that each is atomic.

mod borrowed_ts;
mod layout;
mod misled;
mod misuse;
mod transfers;

use std::sync::Arc;

use bytes::Bytes;
use cribwork_client::{Client, ClientError};
use futures::future::{join, join_all};

pub(super) use self::layout::split_key;
use self::layout::{BOB, TENANTS, Tenant};
use super::{Phase, Shared, Worker, bank, go, retry, wait_for};
use crate::client_go::Observer;

/// The code in every refusal for lack of a right.
const DENIED: &str = "CW-AUTH-DENIED";
/// Workers of each tenant that run permitted transactions.
const TENANT_WORKERS: usize = 4;
/// Those of them that use the model of client-go: one for each generation.
const GO_WORKERS: usize = 2;
/// All workers: those of the tenants, the three misbehaving ones, and the one that runs [`check_total`].
pub(super) const WORKERS: u64 = (TENANTS.len() * TENANT_WORKERS + 4) as u64;

/// All accounts, if the run has tenants.
pub(super) fn accounts(shared: &Shared) -> Vec<Bytes> {
    if shared.has_tenants { layout::accounts() } else { Vec::new() }
}

/// As `root`: opens the accounts, creates the users and their roles, and turns `auth` on.
pub(super) async fn set_up(shared: &Arc<Shared>, client: &Client) {
    retry(shared, || client.split(layout::first_bounds())).await;
    bank::open(&mut Worker::new(shared, client, 1_002), &layout::accounts()).await;
    let admin = client.admin();
    for change in layout::policy() {
        // A change fails while a node is unreachable, and until the cluster's feature level allows it.
        retry(shared, || admin.change_security_policy(change.clone())).await;
    }
}

/// Starts each tenant's host.
pub(super) fn start(sim: &mut turmoil::Sim<'_>, shared: &Arc<Shared>) {
    for (index, tenant) in TENANTS.into_iter().enumerate() {
        let shared = shared.clone();
        sim.client(tenant.name, async move {
            run_tenant(shared, tenant, 20 * (index + 5)).await;
            Ok(())
        });
    }
}

/// Runs a tenant's workers. Their clients and processes are numbered from `first`.
async fn run_tenant(shared: Arc<Shared>, tenant: Tenant, first: usize) {
    wait_for(&shared, Phase::Load).await;
    let client = shared.connect(first + 10).await;
    let mut workers = Vec::new();
    for number in first..first + TENANT_WORKERS {
        let mut worker = Worker::new(&shared, &client, number as u64);
        if number < first + GO_WORKERS {
            let observer = observer(&shared, tenant, true);
            worker.go = Some(go::connect(&shared, number, Some(observer)).await);
        }
        let once = async move |worker: &mut Worker| transfers::once(worker, tenant).await;
        workers.push(worker.run(once));
    }
    let misbehaving = async {
        let connect = async |number: usize| {
            let observer = observer(&shared, tenant, false);
            let go = Some(go::connect(&shared, number, Some(observer)).await);
            Worker { go, ..Worker::new(&shared, &client, number as u64) }
        };
        let number = first + TENANT_WORKERS;
        if tenant.name == BOB.name {
            let (liar, borrower) = (connect(number).await, connect(number + 1).await);
            join(liar.run(misuse::once), borrower.run(borrowed_ts::once)).await;
        } else {
            connect(number).await.run(misled::once).await;
        }
    };
    join(join_all(workers), misbehaving).await;
}

/// Checks each response that a client of `tenant` gets. `is_permitted` says that the client keeps within its rights.
fn observer(shared: &Arc<Shared>, tenant: Tenant, is_permitted: bool) -> Observer {
    let shared = shared.clone();
    Box::new(move |response: &str| {
        shared.tenants.lock().count("tenant-responses", 1);
        check_markers(&shared, tenant, response);
        if is_permitted {
            check_not_refused(&shared, tenant, response);
        }
    })
}

/// Checks that `response` names no private key of the other tenant.
fn check_markers(shared: &Shared, tenant: Tenant, response: &str) {
    for other in TENANTS.into_iter().filter(|other| other.name != tenant.name) {
        if response.contains(other.private.marker) {
            let what = format!("{} is shown a key of {}: {response}", tenant.name, other.name);
            shared.tenants.lock().violation("tenant-leak", what);
        }
    }
}

/// Checks the response to a permitted request.
fn check_not_refused(shared: &Shared, tenant: Tenant, response: &str) {
    if response.contains(DENIED) {
        let what = format!("a permitted request of {} is refused: {response}", tenant.name);
        shared.tenants.lock().violation("tenant-rights", what);
    }
}

/// As `root`: reads all accounts at one timestamp, and checks their total.
pub(super) async fn check_total(worker: &mut Worker) -> bool {
    let accounts = layout::accounts();
    let expected = accounts.len() as i64 * bank::OPENING;
    let read = async {
        let ts = worker.client.timestamp().await?;
        let rows = worker.client.snapshot(ts).batch_get(accounts).await?;
        Ok::<_, ClientError>((ts, rows))
    };
    let (ts, rows) = match read.await {
        Ok(read) => read,
        Err(error) => {
            worker.shared.failed(&error);
            return false;
        }
    };
    let total: i64 = rows.iter().map(|(_, value)| bank::amount(Some(value))).sum();
    let mut results = worker.shared.tenants.lock();
    results.count("tenant-totals", 1);
    if total != expected {
        let what = format!("at {ts}, the total is {total} instead of {expected}: {rows:?}");
        results.violation("tenant-bank", what);
    }
    true
}
