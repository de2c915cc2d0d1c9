//! The final reads of every key, after all faults are healed.

use cribwork_client::ClientError;
use cribwork_types::Timestamp;

use super::txn_mode::{TxnMode, read_steps};
use super::{
    Worker, append, applications, bank, delete_range, raw, register, retry, slow_txn, tenants, ttl,
};
use cribwork_checker::Step;

/// Reads every key that any worker may have written.
pub(super) async fn read_everything(mut worker: Worker) {
    let keys = raw::KEYS.map(raw::key).chain(raw::PLAIN.map(raw::plain));
    for key in keys.chain(delete_range::KEYS.map(delete_range::key)) {
        while !raw::get(&mut worker, key.clone()).await {}
    }
    while !bank::read_all(&mut worker).await {}
    let shared = worker.shared.clone();
    while shared.has_tenants && !tenants::check_total(&mut worker).await {}
    ttl::check_timestamps_advance(&worker).await;
    if shared.has_applications {
        applications::read_everything(&worker).await;
    }
    retry(&shared, || lock_everything(&worker)).await;
    retry(&shared, async || {
        let begun = worker.begin();
        let mut steps = Vec::new();
        let result = read_transactional(&worker, &mut steps).await;
        let start_ts = result.as_ref().copied().unwrap_or_default();
        worker.record(begun, &result, TxnMode::default().record(start_ts, None, steps));
        result
    })
    .await;
    // The client's host stops after this, so background commits must finish now: nothing would retry them.
    worker.client.wait_for_cleanup().await;
}

/// Locks every transactional key, to resolve leftover locks. Reads alone would skip pessimistic locks.
async fn lock_everything(worker: &Worker) -> Result<Timestamp, ClientError> {
    let transaction = worker.client.begin().await?;
    let registers = register::KEYS.map(register::key).chain(slow_txn::keys());
    let accounts = bank::keys().chain(tenants::accounts(&worker.shared));
    let receipts = worker.shared.one_shots.lock().receipts();
    for key in append::KEYS.map(append::key).chain(registers).chain(accounts).chain(receipts) {
        transaction.lock(key)?;
    }
    transaction.commit().await
}

async fn read_transactional(
    worker: &Worker,
    steps: &mut Vec<Step>,
) -> Result<Timestamp, ClientError> {
    let transaction = worker.client.begin().await?;
    for number in append::KEYS {
        append::list(&transaction, &append::key(number), false, steps).await?;
    }
    let accounts = bank::keys().chain(tenants::accounts(&worker.shared));
    for key in register::KEYS.map(register::key).chain(slow_txn::keys()).chain(accounts) {
        register::get(&transaction, &key, false, steps).await?;
    }
    let receipts = worker.shared.one_shots.lock().receipts();
    if !receipts.is_empty() {
        let rows = transaction.batch_get(receipts.clone()).await?;
        steps.extend(read_steps(receipts, &rows));
    }
    transaction.commit().await
}
