//! Transactions that invite write skew: each reads a register in another range, and writes one of its own.
//!
//! Such a transaction commits in one round. Half of them call `Read` and `Commit`, and half use the Rust client.

use bytes::Bytes;
use cribwork_checker::Step;
use cribwork_checker::one_shot::Change;
use cribwork_client::{ClientError, Transaction};
use cribwork_types::Timestamp;

use super::commits;
use crate::traffic::scan::Scan;
use crate::traffic::txn_mode::{TxnMode, commit};
use crate::traffic::{Worker, register};

/// The two halves of the registers lie in different ranges.
const HALF: u64 = register::KEYS.end / 2;
/// Percentage of rounds that split the halves apart, which a merge may have joined.
const SPLIT_PERCENT: u64 = 3;
/// Percentage of `Commit`s that have also scanned.
const SCAN_PERCENT: u64 = 25;

/// Runs one worker.
pub(in crate::traffic) async fn run(worker: Worker) {
    let mut has_split = false;
    let once = async move |worker: &mut Worker| {
        if !has_split || worker.random.chance(SPLIT_PERCENT) {
            has_split = worker.client.split([register::key(HALF)]).await.is_ok();
        }
        let number = worker.random.below(register::KEYS.end);
        let own = register::key(number);
        let other = register::key((number + HALF) % register::KEYS.end);
        match worker.random.chance(50) {
            true => through_node(worker, own, other).await,
            false => through_client(worker, own, other).await,
        }
    };
    worker.run(once).await;
}

async fn through_node(worker: &mut Worker, own: Bytes, other: Bytes) -> bool {
    let scan = worker.random.chance(SCAN_PERCENT).then(|| Scan::draw(&mut worker.random));
    let Some(snapshot) = commits::read(worker, vec![other], scan).await else { return false };
    let change = Change::Put(register::value(worker.unique()).into());
    commits::commit(worker, snapshot, vec![(own.into(), change)]).await
}

async fn through_client(worker: &mut Worker, own: Bytes, other: Bytes) -> bool {
    let mode = TxnMode::serializable();
    let begun = worker.begin();
    let Ok(transaction) = worker.client.begin_with(mode.options).await else { return false };
    let value = register::value(worker.unique());
    let mut steps = Vec::new();
    let result = read_and_write(&transaction, &other, own, value, &mut steps).await;
    let commit_ts = result.as_ref().ok().copied().flatten();
    worker.record(begun, &result, mode.record(transaction.start_ts(), commit_ts, steps));
    !matches!(result, Err(error) if !error.is_transaction_retryable())
}

async fn read_and_write(
    transaction: &Transaction,
    read: &Bytes,
    written: Bytes,
    value: Bytes,
    steps: &mut Vec<Step>,
) -> Result<Option<Timestamp>, ClientError> {
    register::get(transaction, read, false, steps).await?;
    transaction.put(written.clone(), value.clone())?;
    steps.push(Step::Put { key: written.into(), value: value.into() });
    commit(transaction).await
}
