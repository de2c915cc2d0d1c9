//! The list-append workload: transactions read lists and append to them, and are recorded in a [`History`].
//!
//! Keys: `"wapp" ++ spread u32 ++ run u64 ++ list u32 ++ generation u32`. A list is one value. `run` is a cluster
//! timestamp, so every list starts empty. Every element is unique. Lists are chosen with YCSB's zipfian distribution,
//! so a few are hot. A read returns a whole list, so lists must stay short: after a fixed number of steps on one, all
//! workers move to its next generation.
//!
//! After the load, every list is read once more. The `append` checker (the requested isolation level, with real-time
//! order) and the `acknowledged` checker of [`cribwork_checker`] then check the whole history.

mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use cribwork_checker::{History, acknowledged, append};
use cribwork_client::{Client, TransactionOptions};
use cribwork_types::{Runtime, Timestamp};

use self::worker::{AppendWorker, FinalRead};
use crate::drive::drive;
use crate::history::recorder::final_reads;
use crate::history::report::{HistoryReport, checker_options, clock_zero_unix_ms, history_of};
use crate::keyspace::{KeyLayout, KeySpace, spread_evenly};
use crate::options::check_bounds;
use crate::setup::{prepare, run_number};
use crate::zipfian::Zipfian;
use crate::{CommonOptions, WorkloadError};

const NAME: &str = "append";
const TAG: [u8; 4] = *b"wapp";
const KEYS_MAX: u32 = 100_000;
/// Number of steps on a list before its next generation starts.
const GENERATION_LENGTH: u32 = 150;

/// Options of the append workload.
#[derive(Clone, Debug)]
pub struct AppendOptions {
    /// Options of every workload.
    pub common: CommonOptions,
    /// Number of lists in use at a time. Fewer lists cause more conflicts.
    pub keys: u32,
    /// Mode and isolation.
    pub transaction: TransactionOptions,
}

impl Default for AppendOptions {
    /// 32 lists; optimistic, with snapshot isolation.
    fn default() -> Self {
        let (common, transaction) = Default::default();
        Self { common, keys: 32, transaction }
    }
}

/// The lists of one run.
#[derive(Debug)]
struct Lists {
    space: KeySpace,
    run: Timestamp,
    keys: u32,
    /// Chooses a list.
    zipfian: Zipfian,
    txn_options: TransactionOptions,
    /// For each list, the number of steps that all workers have started on it.
    started: Vec<AtomicU32>,
}

impl Lists {
    /// `keys` must not be zero.
    fn new(space: KeySpace, run: Timestamp, keys: u32, txn_options: TransactionOptions) -> Self {
        let started = (0..keys).map(|_| AtomicU32::new(0)).collect();
        Self { space, run, keys, zipfian: Zipfian::new(keys), txn_options, started }
    }

    fn key(&self, list: u32, generation: u32) -> Bytes {
        let mut key = self.space.prefix(spread_evenly(list, self.keys), 16);
        key.extend_from_slice(&self.run.0.to_be_bytes());
        key.extend_from_slice(&list.to_be_bytes());
        key.extend_from_slice(&generation.to_be_bytes());
        key.into()
    }

    fn slot(&self, list: u32) -> usize {
        self.space.slot(spread_evenly(list, self.keys))
    }

    /// Counts a new step on a list and returns the key of its current generation.
    fn begin(&self, list: u32) -> Bytes {
        let steps = self.started[list as usize].fetch_add(1, Ordering::Relaxed);
        self.key(list, steps / GENERATION_LENGTH)
    }

    /// Every list that may have been written.
    fn all(&self) -> Vec<Bytes> {
        let lists = (0..self.keys).zip(&self.started);
        let keys = lists.flat_map(|(list, started)| {
            let last = started.load(Ordering::Relaxed) / GENERATION_LENGTH;
            (0..=last).map(move |generation| self.key(list, generation))
        });
        keys.collect()
    }
}

/// Runs the append workload for the configured duration, reads every list once more, and checks the history.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run. The checkers' findings are in the report.
pub async fn run_append(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &AppendOptions,
) -> Result<(HistoryReport, History), WorkloadError> {
    run_append_on(client, runtime, options, &KeyLayout::default()).await
}

/// [`run_append`] on keys of another layout.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
#[doc(hidden)]
pub async fn run_append_on(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &AppendOptions,
    layout: &KeyLayout,
) -> Result<(HistoryReport, History), WorkloadError> {
    options.common.check()?;
    check_bounds("keys", options.keys, 1, KEYS_MAX)?;
    let space = KeySpace::new(TAG, options.common.ranges).with(layout);
    prepare(client, runtime, &space).await?;
    let run = run_number(client, runtime).await?;
    let txn_options = options.transaction;
    let lists = Arc::new(Lists::new(space.clone(), run, options.keys, txn_options));
    let seed = options.common.seed.unwrap_or_else(|| runtime.random_u64());
    tracing::info!(seed, %run, "starting the append workload");
    let clock_zero = clock_zero_unix_ms(runtime);

    let workers = (0..options.common.workers)
        .map(|worker| AppendWorker::new(client, runtime, &lists, worker, seed))
        .collect();
    let (workers, summary) = drive(NAME, runtime, &options.common, space.slots(), workers).await?;
    let mut operations: Vec<_> = workers.into_iter().flat_map(AppendWorker::into_record).collect();
    tracing::info!(operations = operations.len(), "load finished; reading every list");
    let reads = lists.all().into_iter().map(FinalRead);
    operations
        .extend(final_reads(client, runtime, txn_options, options.common.workers, reads).await);
    let history = history_of(operations)?;

    let checks = checker_options(&history);
    let verdicts = vec![append(&history, &checks), acknowledged(&history, &checks)];
    let report = HistoryReport::new(summary, clock_zero, &history, verdicts);
    Ok((HistoryReport { terms: Some(txn_options.into()), ..report }, history))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_follow_each_other_and_all_are_read() {
        let lists = Lists::new(KeySpace::new(TAG, 4), Timestamp(9), 2, Default::default());
        let started: Vec<_> = (0..=GENERATION_LENGTH).map(|_| lists.begin(1)).collect();
        let length = GENERATION_LENGTH as usize;
        assert_eq!((&started[0], &started[length - 1]), (&lists.key(1, 0), &lists.key(1, 0)));
        assert_eq!(started[length], lists.key(1, 1), "the hot list starts a new generation");
        assert_eq!(lists.all(), [lists.key(0, 0), lists.key(1, 0), lists.key(1, 1)]);
        assert_eq!((lists.slot(0), lists.slot(1)), (0, 2));
    }
}
