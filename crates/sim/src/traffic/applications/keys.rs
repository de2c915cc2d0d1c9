//! The keys have two halves, which start in different ranges. Each has values, a log, and the bells of waiters.

use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::Dump;
use cribwork_client::ClientError;
use cribwork_types::{KeyRange, key, log_key};
use tokio::time::timeout;

use crate::keys::{numbered, prefixed};
use crate::traffic::Worker;

pub(super) const HALVES: u64 = 2;
/// The number of values in each half.
pub(super) const VALUES: u64 = 4;
/// How many of the known entries the tail of a log has.
const TAIL_ENTRIES: u64 = 3;
const RESHAPE_TIMEOUT: Duration = Duration::from_secs(2);

/// All keys of the workload.
pub(crate) fn span() -> KeyRange {
    KeyRange::new(prefixed("shop/"), prefixed("shop0"))
}

/// The first key of the second half.
pub(crate) fn middle() -> Bytes {
    prefixed("shop/1")
}

/// The versions in `dump` of the keys of all other workloads.
pub(crate) fn others(dump: &Dump) -> Dump {
    let own = span();
    let mut others = Dump::default();
    for (key, versions) in dump.iter().filter(|(key, _)| !own.contains(key)) {
        others.insert(key.clone(), versions.to_vec());
    }
    others
}

pub(super) fn value(half: u64, number: u64) -> Bytes {
    numbered(&format!("shop/{half}/key"), number)
}

pub(super) fn any_value(worker: &mut Worker, half: u64) -> Bytes {
    value(half, worker.random.below(VALUES))
}

pub(super) fn log(half: u64) -> Bytes {
    prefixed(&format!("shop/{half}/log"))
}

/// The key that only the witness of the waiter `process` writes.
pub(super) fn bell(half: u64, process: u64) -> Bytes {
    prefixed(&format!("shop/{half}/bell{process}"))
}

pub(super) fn receipt(half: u64, number: u64) -> Bytes {
    prefixed(&format!("shop/{half}/receipt{number}"))
}

/// One value, all values, or the newest entries of the log with its counter.
pub(super) fn any_span(worker: &mut Worker, half: u64) -> KeyRange {
    match worker.random.below(5) {
        0 => KeyRange::new(value(half, 0), value(half, VALUES)),
        1 => {
            let log = log(half);
            let newest = worker.shared.applications.lock().newest_entry(&log);
            let first = newest.saturating_sub(TAIL_ENTRIES) + 1;
            KeyRange::new(log_key::entry(&log, first), log_key::span(&log).end)
        }
        _ => KeyRange::single(any_value(worker, half)),
    }
}

/// Splits before a counter, among the next entries of its log, or at a value. Or merges the range of a counter.
pub(super) async fn split_or_merge(worker: &mut Worker) -> bool {
    let half = worker.random.below(HALVES);
    let log = log(half);
    let counter = log_key::counter(&log);
    let next = worker.shared.applications.lock().newest_entry(&log) + worker.random.within(1..6);
    let (event, bound) = match worker.random.below(10) {
        0..2 => ("log-splits", Some(counter.clone())),
        2 => ("log-splits", Some(log_key::entry(&log, next))),
        3 => ("value-splits", Some(any_value(worker, half))),
        _ => ("log-merges", None),
    };
    let client = &worker.client;
    let reshape = async || -> Result<(), ClientError> {
        if let Some(bound) = bound {
            return client.split([bound]).await.map(drop);
        }
        let ranges = client.ranges(KeyRange::all(), 0).await?;
        let encoded = key::encode(&counter);
        match ranges.iter().find(|it| it.range.span.contains(&encoded)) {
            Some(placed) => client.admin().merge(placed.range.id, None).await.map(drop),
            None => Ok(()),
        }
    };
    if let Ok(Ok(())) = timeout(RESHAPE_TIMEOUT, reshape()).await {
        worker.shared.applications.lock().count(event);
    }
    true
}
