//! The skew workload: each transaction writes one key based on what it read from others. Under snapshot isolation two
//! such transactions can miss each other's writes; under serializability they must not.
//!
//! The run is a sequence of *cases*, each a small set of keys. All workers work on the same few cases, and move on to
//! the next after [`TXNS_PER_CASE`] transactions. Every key starts absent and is written at most once. There are three
//! kinds of case:
//!
//! * *Write skew* (Berenson et al., SIGMOD 1995): two keys. A transaction writes one only if both are absent.
//! * *Read-only anomaly* (Fekete et al., SIGMOD Record 2004): two keys. The second is written without reading the
//!   first, and the first by a transaction that reads both. It is an anomaly if a reader sees only the second, although
//!   the writer of the first did not see the second.
//! * *Phantom*: a span of keys. A transaction inserts one only if the span is empty.
//!
//! Keys: `"wskw" ++ spread u32 ++ run u64 ++ case u32 ++ item u32`. The keys of a two-key case lie in different halves
//! of the keys.
//!
//! After the load, every case is read once more, and [`anomalies`] checks all reads of the run. Two checkers of
//! [`cribwork_checker`] look for what both isolation levels forbid: reads that disagree on the order of two writes
//! (`long-fork`), and lost acknowledged writes (`acknowledged`).

mod anomalies;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_checker::{History, acknowledged, long_fork};
use cribwork_client::{Client, Isolation, TransactionOptions};
use cribwork_types::{KeyRange, Runtime, Timestamp};

use self::anomalies::find;
use self::worker::{CaseTxn, SkewWorker};
use crate::drive::drive;
use crate::history::recorder::final_reads;
use crate::history::report::{HistoryReport, checker_options, clock_zero_unix_ms, history_of};
use crate::keyspace::{KeyLayout, KeySpace, scramble};
use crate::setup::{prepare, run_number};
use crate::{CommonOptions, WorkloadError};

const NAME: &str = "skew";
const TAG: [u8; 4] = *b"wskw";
/// Transactions per case. This exceeds the default number of workers, so that some start while others commit.
const TXNS_PER_CASE: u32 = 32;
/// Length of the case and item numbers at the end of a key.
const ITEM_BYTES: usize = 8;

/// Options of the skew workload.
#[derive(Clone, Debug, Default)]
pub struct SkewOptions {
    /// Options of every workload.
    pub common: CommonOptions,
    /// Mode and isolation.
    pub transaction: TransactionOptions,
}

/// The anomaly that a case provokes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    WriteSkew,
    ReadOnlyAnomaly,
    Phantom,
}

impl Kind {
    fn of(case: u32) -> Self {
        [Kind::WriteSkew, Kind::ReadOnlyAnomaly, Kind::Phantom][case as usize % 3]
    }
}

/// The cases of one run.
#[derive(Debug)]
struct Cases {
    space: KeySpace,
    run: Timestamp,
    /// Number of transactions that all workers have started.
    started: AtomicU64,
}

impl Cases {
    fn spread(case: u32, item: u32) -> u32 {
        let first = (scramble(u64::from(case)) >> 32) as u32;
        match Kind::of(case) {
            Kind::WriteSkew | Kind::ReadOnlyAnomaly => first ^ (item << 31),
            Kind::Phantom => first,
        }
    }

    fn slot(&self, case: u32, item: u32) -> usize {
        self.space.slot(Self::spread(case, item))
    }

    fn key(&self, case: u32, item: u32) -> Bytes {
        let mut key = self.space.prefix(Self::spread(case, item), 16);
        key.extend_from_slice(&self.run.0.to_be_bytes());
        key.extend_from_slice(&case.to_be_bytes());
        key.extend_from_slice(&item.to_be_bytes());
        key.into()
    }

    /// The span of a phantom case.
    fn span(&self, case: u32) -> KeyRange {
        KeyRange { start: self.key(case, 0), end: self.key(case, u32::MAX) }
    }

    /// Assigns a new transaction its case, and its number within that case.
    fn begin(&self) -> (u32, u32) {
        let txns = self.started.fetch_add(1, Ordering::Relaxed);
        let count = u64::from(TXNS_PER_CASE);
        ((txns / count) as u32, (txns % count) as u32)
    }

    /// Number of cases started so far.
    fn count(&self) -> u32 {
        self.started.load(Ordering::Relaxed).div_ceil(u64::from(TXNS_PER_CASE)) as u32
    }
}

/// The case and item of a key from [`Cases::key`]; `None` if the key is too short.
fn item_of(key: &[u8]) -> Option<(u32, u32)> {
    let (_, end) = key.split_last_chunk::<ITEM_BYTES>()?;
    let number = u64::from_be_bytes(*end);
    Some(((number >> 32) as u32, number as u32))
}

/// Runs the skew workload for the configured duration, reads every case once more, and checks the history.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run. The findings are in the report.
pub async fn run_skew(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &SkewOptions,
) -> Result<(HistoryReport, History), WorkloadError> {
    run_skew_on(client, runtime, options, &KeyLayout::default()).await
}

/// [`run_skew`] on keys of another layout.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
#[doc(hidden)]
pub async fn run_skew_on(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &SkewOptions,
    layout: &KeyLayout,
) -> Result<(HistoryReport, History), WorkloadError> {
    options.common.check()?;
    let space = KeySpace::new(TAG, options.common.ranges).with(layout);
    prepare(client, runtime, &space).await?;
    let run = run_number(client, runtime).await?;
    let cases = Arc::new(Cases { space: space.clone(), run, started: AtomicU64::new(0) });
    let seed = options.common.seed.unwrap_or_else(|| runtime.random_u64());
    tracing::info!(seed, %run, "starting the skew workload");
    let clock_zero = clock_zero_unix_ms(runtime);

    let (txn_options, workers) = (options.transaction, options.common.workers);
    let skew_workers = (0..workers)
        .map(|worker| SkewWorker::new(client, runtime, &cases, txn_options, (seed, worker)))
        .collect();
    let driven = drive(NAME, runtime, &options.common, space.slots(), skew_workers).await?;
    let (skew_workers, summary) = driven;
    let mut operations: Vec<_> =
        skew_workers.into_iter().flat_map(SkewWorker::into_record).collect();
    tracing::info!(operations = operations.len(), "load finished; reading every case");
    let reads = (0..cases.count()).map(|case| CaseTxn::last(&cases, txn_options, case));
    operations.extend(final_reads(client, runtime, txn_options, workers, reads).await);
    let history = history_of(operations)?;

    let checks = checker_options(&history);
    let found = find(&history);
    let anomalies = Some(found.count());
    let mut verdicts = vec![long_fork(&history, &checks), acknowledged(&history, &checks)];
    if txn_options.isolation == Isolation::Serializable {
        verdicts.push(found.into_verdict());
    }
    let report = HistoryReport::new(summary, clock_zero, &history, verdicts);
    Ok((HistoryReport { terms: Some(txn_options.into()), anomalies, ..report }, history))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cases() -> Cases {
        Cases { space: KeySpace::new(TAG, 4), run: Timestamp(9), started: AtomicU64::new(0) }
    }

    #[test]
    fn workers_move_from_case_to_case() {
        let cases = cases();
        let txns: Vec<_> = (0..=TXNS_PER_CASE).map(|_| cases.begin()).collect();
        assert_eq!((txns[0], txns[31], txns[32]), ((0, 0), (0, 31), (1, 0)));
        assert_eq!(cases.count(), 2);
    }

    #[test]
    fn keys_encode_their_case_and_lie_in_their_slots() {
        let cases = cases();
        let bounds = cases.space.split_keys();
        for case in 0..30 {
            let items = if Kind::of(case) == Kind::Phantom { TXNS_PER_CASE } else { 2 };
            for item in 0..items {
                let (key, slot) = (cases.key(case, item), cases.slot(case, item));
                assert_eq!(item_of(&key), Some((case, item)));
                assert!(bounds[slot] <= key && bounds.get(slot + 1).is_none_or(|next| *next > key));
                assert!(cases.span(case).contains(&key) || items == 2);
            }
            let apart = cases.slot(case, 0) != cases.slot(case, 1);
            assert_eq!(apart, items == 2);
            assert!(items == 2 || !cases.span(case).contains(&cases.key(case + 3, 0)));
        }
        assert_eq!(item_of(b"short"), None);
    }
}
