//! Transactions on registers, and timestamp requests.
//!
//! Registers are inserted and deleted, so that scans can expose phantoms.

use std::ops::Range;

use bytes::Bytes;
use cribwork_checker::{Blob, Op, Step};
use cribwork_client::{ClientError, Transaction};
use cribwork_types::Timestamp;

use super::Worker;
use super::scan::Scan;
use super::txn_mode::{TxnMode, commit, read};
use crate::keys::numbered;

pub(super) const KEYS: Range<u64> = 0..12;

pub(super) fn key(number: u64) -> Bytes {
    numbered("reg", number)
}

/// A planned step.
enum Planned {
    /// Whether the key is locked as it is read.
    Get(Bytes, bool),
    /// The number identifies the new value.
    Put(Bytes, u64),
    Delete(Bytes),
    Lock(Bytes),
    Scan(Scan),
    /// Like `Put`, but the key must be absent.
    Insert(Bytes, u64),
}

impl Planned {
    fn draw(worker: &mut Worker, mode: TxnMode) -> Self {
        let key = key(worker.random.below(KEYS.end));
        match worker.random.below(16) {
            0..5 => Self::Get(key, mode.locks(&mut worker.random)),
            5..9 => Self::Put(key, worker.unique()),
            9..11 => Self::Delete(key),
            11 => Self::Lock(key),
            12..15 => Self::Scan(Scan::draw(&mut worker.random)),
            _ => Self::Insert(key, worker.unique()),
        }
    }
}

/// One transaction of one to five steps.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let mode = worker.mode();
    let count = worker.random.within(1..6);
    let mut steps: Vec<Planned> = (0..count).map(|_| Planned::draw(worker, mode)).collect();
    // Inserts go last: inserting and then deleting a key would write nothing, not even the deletion.
    steps.sort_by_key(|step| matches!(step, Planned::Insert(..)));
    let begun = worker.begin();
    let mut done = Vec::new();
    let (start_ts, result) = attempt(worker, mode, &steps, &mut done).await;
    let op = mode.record(start_ts, result.as_ref().ok().copied().flatten(), done);
    // `AlreadyExists` counts as progress too.
    worker.record(begun, &result, op) || matches!(result, Err(ClientError::AlreadyExists { .. }))
}

async fn attempt(
    worker: &Worker,
    mode: TxnMode,
    steps: &[Planned],
    done: &mut Vec<Step>,
) -> (Timestamp, Result<Option<Timestamp>, ClientError>) {
    let transaction = match worker.client.begin_with(mode.options).await {
        Ok(transaction) => transaction,
        Err(error) => return (Timestamp::ZERO, Err(error)),
    };
    let start_ts = transaction.start_ts();
    for step in steps {
        let result = match step {
            Planned::Get(key, locks) => get(&transaction, key, *locks, done).await,
            Planned::Put(key, unique) => put(&transaction, key, *unique, done),
            Planned::Delete(key) => delete(&transaction, key, done),
            Planned::Lock(key) => lock(&transaction, key, done),
            Planned::Scan(scan) => scan.run(&transaction, done).await,
            Planned::Insert(key, unique) => insert(&transaction, key, *unique, done),
        };
        if let Err(error) = result {
            return (start_ts, Err(error));
        }
    }
    (start_ts, commit(&transaction).await)
}

/// Reads one register.
pub(super) async fn get(
    transaction: &Transaction,
    key: &Bytes,
    locks: bool,
    done: &mut Vec<Step>,
) -> Result<(), ClientError> {
    let value = read(transaction, key, locks).await?.map(Blob::from);
    done.push(Step::Get { key: key.clone().into(), value });
    Ok(())
}

/// Some values are too long to be inlined in the commit record.
pub(super) fn value(unique: u64) -> Bytes {
    let width = if unique.is_multiple_of(4) { 300 } else { 1 };
    format!("{unique:0width$}").into()
}

/// Writes one register.
pub(super) fn put(
    transaction: &Transaction,
    key: &Bytes,
    unique: u64,
    done: &mut Vec<Step>,
) -> Result<(), ClientError> {
    let value = value(unique);
    transaction.put(key.clone(), value.clone())?;
    done.push(Step::Put { key: key.clone().into(), value: value.into() });
    Ok(())
}

/// Inserts one register. If the transaction commits, the key was absent before.
fn insert(
    transaction: &Transaction,
    key: &Bytes,
    unique: u64,
    done: &mut Vec<Step>,
) -> Result<(), ClientError> {
    let value = value(unique);
    transaction.insert(key.clone(), value.clone())?;
    done.push(Step::Get { key: key.clone().into(), value: None });
    done.push(Step::Put { key: key.clone().into(), value: value.into() });
    Ok(())
}

fn lock(transaction: &Transaction, key: &Bytes, done: &mut Vec<Step>) -> Result<(), ClientError> {
    transaction.lock(key.clone())?;
    done.push(Step::Lock { key: key.clone().into() });
    Ok(())
}

fn delete(transaction: &Transaction, key: &Bytes, done: &mut Vec<Step>) -> Result<(), ClientError> {
    transaction.delete(key.clone())?;
    done.push(Step::Delete { key: key.clone().into() });
    Ok(())
}

/// Takes one timestamp.
pub(super) async fn timestamp(worker: &mut Worker) -> bool {
    let begun = worker.begin();
    let result = worker.client.timestamp().await;
    match result {
        Ok(ts) => worker.record(begun, &result, Op::Timestamps { first: ts.get(), count: 1 }),
        Err(error) => {
            worker.shared.failed(&error);
            false
        }
    }
}
