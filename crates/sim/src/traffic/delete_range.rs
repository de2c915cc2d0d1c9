//! Raw keys that are written one by one and removed by range deletions.

use std::ops::Range;

use bytes::Bytes;
use cribwork_checker::{Op, Outcome};
use cribwork_types::KeyRange;

use super::{Worker, raw};
use crate::keys::numbered;
use crate::recorder::Invocation;

pub(super) const KEYS: Range<u64> = 0..8;

/// First process number under which deletions are recorded.
const PROCESS: u64 = 100_000;

pub(super) fn key(number: u64) -> Bytes {
    numbered("swept", number)
}

/// One operation on one key, or on a few neighbours.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let unique = worker.unique();
    let key = key(worker.random.below(KEYS.end));
    match worker.random.below(10) {
        0..4 => raw::get(worker, key).await,
        4..8 => raw::put(worker, key, unique, false).await,
        _ => delete(worker).await,
    }
}

/// Deletes a span of keys. The deletion is not atomic across ranges, so the history records one deletion for each key,
/// each under its own process.
async fn delete(worker: &mut Worker) -> bool {
    let start = worker.random.below(KEYS.end);
    let end = worker.random.within(start + 1..KEYS.end + 1);
    let process = PROCESS + worker.process * KEYS.end;
    let begun = (start..end).map(|number| (number, Invocation::new(process + number, false)));
    let begun: Vec<(u64, Invocation)> = begun.collect();
    let result = worker.client.raw().delete_range(KeyRange::new(key(start), key(end))).await;
    // After any error, some of the keys may have been deleted.
    let outcome = if result.is_ok() { Outcome::Ok } else { Outcome::Unknown };
    if let Err(error) = &result {
        worker.shared.failed(error);
    }
    for (number, begun) in begun {
        worker.shared.recorder.ended(begun, outcome, Op::Delete { key: key(number).into() });
    }
    result.is_ok()
}
