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
//! of the key space.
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
use self::worker::{Visit, Visitor};
use crate::drive::drive;
use crate::history::recorder::read_finally;
use crate::history::report::{HistoryReport, checker_options, clock_zero_unix_ms, history_of};
use crate::keyspace::{KeySpace, scramble};
use crate::setup::{prepare, run_number};
use crate::{CommonOptions, WorkloadError};

const NAME: &str = "skew";
const TAG: [u8; 4] = *b"wskw";
/// Transactions per case. This exceeds the default number of workers, so that some start while others commit.
const VISITS: u32 = 32;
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
    Pair,
    Statement,
    Room,
}

impl Kind {
    fn of(place: u32) -> Self {
        [Kind::Pair, Kind::Statement, Kind::Room][place as usize % 3]
    }
}

/// The cases of one run.
#[derive(Debug)]
struct Places {
    space: KeySpace,
    run: Timestamp,
    /// Number of transactions that all workers have started.
    begun: AtomicU64,
}

impl Places {
    fn spread(place: u32, item: u32) -> u32 {
        let first = (scramble(u64::from(place)) >> 32) as u32;
        match Kind::of(place) {
            Kind::Pair | Kind::Statement => first ^ (item << 31),
            Kind::Room => first,
        }
    }

    fn slot(&self, place: u32, item: u32) -> usize {
        self.space.slot(Self::spread(place, item))
    }

    fn key(&self, place: u32, item: u32) -> Bytes {
        let mut key = self.space.prefix(Self::spread(place, item), 16);
        key.extend_from_slice(&self.run.0.to_be_bytes());
        key.extend_from_slice(&place.to_be_bytes());
        key.extend_from_slice(&item.to_be_bytes());
        key.into()
    }

    /// The span of a phantom case.
    fn span(&self, place: u32) -> KeyRange {
        KeyRange { start: self.key(place, 0), end: self.key(place, u32::MAX) }
    }

    /// Assigns a new transaction its case, and its number within that case.
    fn begin(&self) -> (u32, u32) {
        let visits = self.begun.fetch_add(1, Ordering::Relaxed);
        let count = u64::from(VISITS);
        ((visits / count) as u32, (visits % count) as u32)
    }

    /// Number of cases started so far.
    fn count(&self) -> u32 {
        self.begun.load(Ordering::Relaxed).div_ceil(u64::from(VISITS)) as u32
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
    options.common.check()?;
    let space = KeySpace::new(TAG, options.common.ranges);
    prepare(client, runtime, &space).await?;
    let run = run_number(client, runtime).await?;
    let places = Arc::new(Places { space, run, begun: AtomicU64::new(0) });
    let seed = options.common.seed.unwrap_or_else(|| runtime.random_u64());
    tracing::info!(seed, %run, "starting the skew workload");
    let clock_zero = clock_zero_unix_ms(runtime);

    let (terms, workers) = (options.transaction, options.common.workers);
    let visitors = (0..workers)
        .map(|worker| Visitor::new(client, runtime, &places, terms, (seed, worker)))
        .collect();
    let driven = drive(NAME, runtime, &options.common, space.slots(), visitors).await?;
    let (visitors, summary) = driven;
    let mut operations: Vec<_> = visitors.into_iter().flat_map(Visitor::into_record).collect();
    tracing::info!(operations = operations.len(), "load finished; reading every case");
    let reads = (0..places.count()).map(|place| Visit::last(&places, terms, place));
    operations.extend(read_finally(client, runtime, terms, workers, reads).await);
    let history = history_of(operations)?;

    let checks = checker_options(&history);
    let found = find(&history);
    let anomalies = Some(found.count());
    let mut verdicts = vec![long_fork(&history, &checks), acknowledged(&history, &checks)];
    if terms.isolation == Isolation::Serializable {
        verdicts.push(found.into_verdict());
    }
    let report = HistoryReport::new(summary, clock_zero, &history, verdicts);
    Ok((HistoryReport { terms: Some(terms.into()), anomalies, ..report }, history))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places() -> Places {
        Places { space: KeySpace::new(TAG, 4), run: Timestamp(9), begun: AtomicU64::new(0) }
    }

    #[test]
    fn workers_go_from_place_to_place() {
        let places = places();
        let visits: Vec<_> = (0..=VISITS).map(|_| places.begin()).collect();
        assert_eq!((visits[0], visits[31], visits[32]), ((0, 0), (0, 31), (1, 0)));
        assert_eq!(places.count(), 2);
    }

    #[test]
    fn keys_tell_their_place_and_lie_where_they_should() {
        let places = places();
        let bounds = places.space.split_keys();
        for place in 0..30 {
            let items = if Kind::of(place) == Kind::Room { VISITS } else { 2 };
            for item in 0..items {
                let (key, slot) = (places.key(place, item), places.slot(place, item));
                assert_eq!(item_of(&key), Some((place, item)));
                assert!(bounds[slot] <= key && bounds.get(slot + 1).is_none_or(|next| *next > key));
                assert!(places.span(place).contains(&key) || items == 2);
            }
            let apart = places.slot(place, 0) != places.slot(place, 1);
            assert_eq!(apart, items == 2);
            assert!(items == 2 || !places.span(place).contains(&places.key(place + 3, 0)));
        }
        assert_eq!(item_of(b"short"), None);
    }
}
