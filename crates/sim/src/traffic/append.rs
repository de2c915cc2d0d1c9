//! Transactions that read lists and append to them.

use std::ops::Range;

use bytes::Bytes;
use cribwork_checker::{Step, decode_list, encode_list};
use cribwork_client::{ClientError, Transaction};
use cribwork_types::Timestamp;

use super::Worker;
use super::txn_mode::{TxnMode, commit, read};
use crate::keys::numbered;

pub(super) const KEYS: Range<u64> = 0..10;

pub(super) fn key(number: u64) -> Bytes {
    numbered("list", number)
}

/// A planned step: the list's key, whether the read locks it, and the element to append.
type Planned = (Bytes, bool, Option<u64>);

/// One transaction of one to four steps on different lists.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let mode = worker.mode();
    let mut numbers: Vec<u64> = KEYS.collect();
    let count = worker.random.within(1..5);
    let steps: Vec<Planned> = (0..count)
        .map(|_| {
            let at = worker.random.below(numbers.len() as u64) as usize;
            let key = key(numbers.swap_remove(at));
            let element = worker.random.chance(60).then(|| worker.unique());
            (key, mode.locks(&mut worker.random), element)
        })
        .collect();
    let begun = worker.begin();
    let mut done = Vec::new();
    let (start_ts, result) = attempt(worker, mode, &steps, &mut done).await;
    let op = mode.record(start_ts, result.as_ref().ok().copied().flatten(), done);
    worker.record(begun, &result, op)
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
    let reads: Vec<_> = steps.iter().map(|(key, locks, _)| (key.clone(), *locks)).collect();
    match mode.lock_batch(&transaction, reads.into_iter()).await {
        Ok(rows) => done.extend(
            rows.into_iter()
                .map(|(key, value)| Step::List { key: key.into(), elements: elements(value) }),
        ),
        Err(error) => return (start_ts, Err(error)),
    }
    for planned in steps {
        if let Err(error) = step(&transaction, planned, done).await {
            return (start_ts, Err(error));
        }
    }
    (start_ts, commit(&transaction).await)
}

async fn step(
    transaction: &Transaction,
    (key, locks, element): &Planned,
    done: &mut Vec<Step>,
) -> Result<(), ClientError> {
    let mut elements = list(transaction, key, *locks, done).await?;
    if let Some(element) = *element {
        elements.push(element);
        transaction.put(key.clone(), encode_list(&elements))?;
        done.push(Step::Append { key: key.clone().into(), element });
    }
    Ok(())
}

/// A value that is not a list shows up as an element that no transaction appended.
fn elements(value: Option<Bytes>) -> Vec<u64> {
    decode_list(&value.unwrap_or_default()).unwrap_or_else(|| vec![u64::MAX])
}

/// Reads one list.
pub(super) async fn list(
    transaction: &Transaction,
    key: &Bytes,
    locks: bool,
    done: &mut Vec<Step>,
) -> Result<Vec<u64>, ClientError> {
    let elements = elements(read(transaction, key, locks).await?);
    done.push(Step::List { key: key.clone().into(), elements: elements.clone() });
    Ok(elements)
}
