//! Approximate sizes of the local ranges. They are refreshed a few at a time, recently written ranges first.
//!
//! An estimate scans memtables and may read index blocks from disk, so it runs on the blocking pool.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::Engine;
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_types::{KeyRange, RangeId, Runtime, RuntimeExt, namespace};
use parking_lot::Mutex;

/// Minimum interval between refreshes.
const PERIOD: Duration = Duration::from_secs(1);
/// How long the store heartbeat waits for a refresh. A later heartbeat reports the result of a slower one.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(100);
/// Every this many refreshes, the store's files are measured and departed ranges are dropped.
const DISK_EVERY: u64 = 10;
/// Ranges that each refresh estimates in round-robin order, whether or not they were written.
const ROUND_ROBIN_MAX: usize = 8;
/// The round robin skips a range for this many refreshes after an estimate. An estimate scans the range's memtable
/// rows, which would cost a busy node with few ranges 5 % of its CPU if done every second.
const FRESH_REFRESHES: u64 = 10;
/// A range below this size is never skipped.
const SMALL_BYTES: u64 = 64 << 10;
/// Ranges that each refresh estimates because they were written, the most written first.
const WRITTEN_MAX: usize = 8;
/// A range is reported again when its size changes by this much.
const REPORT_BYTES: u64 = 1 << 20;

/// Sizes of a store's ranges and of its files.
pub(crate) struct RangeSizes {
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    /// Never held during a call to the engine, because tasks take it.
    estimates: Mutex<Estimates>,
    /// Held while estimating, so that an estimate from before a split cannot replace a later one.
    estimating: Mutex<()>,
}

#[derive(Default)]
struct Estimates {
    refreshed_at: Option<Duration>,
    /// At most one refresh is in flight, so that they cannot fill the pool behind a stalled disk.
    is_refreshing: bool,
    refreshes: u64,
    /// Total size of the store's files.
    used_bytes: u64,
    ranges: BTreeMap<RangeId, Size>,
    /// The ranges whose size has changed enough to report.
    changed: BTreeSet<RangeId>,
    /// The round-robin cursor: the last range that it visited.
    cursor: RangeId,
}

impl Estimates {
    /// Returns false if a refresh is in flight, or began less than a period ago.
    fn begin_refresh(&mut self, now: Duration) -> bool {
        if self.is_refreshing || self.refreshed_at.is_some_and(|at| now < at + PERIOD) {
            return false;
        }
        (self.is_refreshing, self.refreshed_at) = (true, Some(now));
        true
    }
}

/// The last estimate of one range.
#[derive(Clone, Copy, Default)]
struct Size {
    size_bytes: u64,
    /// [`Replica::written_bytes`] at the time of the estimate.
    written_bytes: u64,
    /// The number of the refresh that made the estimate, and the range's epoch version then.
    refresh: u64,
    version: u64,
}

impl Size {
    /// True if refresh number `refresh` can skip the range, which now has epoch `version`.
    fn is_fresh(&self, refresh: u64, version: u64) -> bool {
        self.size_bytes >= SMALL_BYTES
            && self.version == version
            && refresh < self.refresh + FRESH_REFRESHES
    }
}

impl RangeSizes {
    pub(crate) fn new(engine: Arc<dyn Engine>, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self {
            engine,
            runtime,
            estimates: Mutex::default(),
            estimating: Mutex::default(),
        })
    }

    /// Total size of the store's files, as last measured.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.estimates.lock().used_bytes
    }

    /// The last size estimate of `range`; 0 before the first.
    pub(crate) fn of(&self, range: RangeId) -> u64 {
        self.estimates.lock().ranges.get(&range).map_or(0, |estimates| estimates.size_bytes)
    }

    /// The ranges whose last estimate exceeds `bytes`, ordered by id.
    pub(crate) fn above(&self, bytes: u64) -> Vec<RangeId> {
        let estimates = self.estimates.lock();
        let large = estimates.ranges.iter().filter(|(_, size)| size.size_bytes > bytes);
        large.map(|(range, _)| *range).collect()
    }

    /// Returns the ranges whose size a refresh has changed enough to report, since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut self.estimates.lock().changed)
    }

    /// Re-estimates some ranges, at most once per period. After [`REFRESH_WAIT_MAX`] it continues in the background.
    ///
    /// A range is estimated ahead of its turn once `notable_bytes` have been written to it.
    pub(crate) async fn refresh(self: &Arc<Self>, multi: &MultiRaft, notable_bytes: u64) {
        if !self.estimates.lock().begin_refresh(self.runtime.now()) {
            return;
        }
        let (sizes, multi) = (self.clone(), multi.clone());
        let mut refresh = self.runtime.run_blocking(Box::new(move || {
            sizes.measure_due(&multi.replicas(), notable_bytes);
            sizes.estimates.lock().is_refreshing = false;
        }));
        if self.runtime.timeout(REFRESH_WAIT_MAX, &mut refresh).await.is_err() {
            self.runtime.spawn(refresh);
        }
    }

    /// Re-estimates one range immediately, and returns its size.
    pub(crate) async fn refresh_one(self: &Arc<Self>, replica: &Arc<Replica>) -> u64 {
        let (sizes, replica) = (self.clone(), replica.clone());
        let job = move || {
            let _estimating = sizes.estimating.lock();
            sizes.measure(&replica);
            sizes.of(replica.range_id())
        };
        self.runtime.blocking(job).await
    }

    /// One refresh of `replicas`, which are ordered by id.
    fn measure_due(&self, replicas: &[Arc<Replica>], notable_bytes: u64) {
        let _estimating = self.estimating.lock();
        let here: Vec<&Arc<Replica>> = replicas.iter().filter(|it| has_size(it)).collect();
        let measures_files = self.estimates.lock().refreshes.is_multiple_of(DISK_EVERY);
        let used_bytes = measures_files.then(|| self.engine.used_bytes());
        let mut estimates = self.estimates.lock();
        if let Some(used_bytes) = used_bytes {
            estimates.used_bytes = used_bytes;
            estimates.ranges.retain(|range, _| {
                here.binary_search_by_key(range, |replica| replica.range_id()).is_ok()
            });
        }
        estimates.refreshes += 1;
        let due = due(&mut estimates, &here, notable_bytes);
        drop(estimates);
        for replica in due {
            if self.measure(replica) {
                self.estimates.lock().changed.insert(replica.range_id());
            }
        }
    }

    /// Estimates one range. Returns true if the size has changed enough to report.
    fn measure(&self, replica: &Replica) -> bool {
        let written_bytes = replica.written_bytes();
        let range = replica.descriptor();
        let size_bytes = size_bytes(&*self.engine, &range.span);
        let mut estimates = self.estimates.lock();
        let now = Size {
            size_bytes,
            written_bytes,
            refresh: estimates.refreshes,
            version: range.epoch.version,
        };
        let before = estimates.ranges.insert(replica.range_id(), now).unwrap_or_default();
        before.size_bytes.abs_diff(size_bytes) >= REPORT_BYTES
    }
}

/// The placement group is not part of the key space, and an uninitialised replica has no bounds.
fn has_size(replica: &Replica) -> bool {
    replica.range_id() != RangeId::PLACEMENT && replica.is_initialised()
}

/// Chooses the ranges of one refresh: the most written ones, and a few in round-robin order.
fn due<'a>(
    estimates: &mut Estimates,
    here: &[&'a Arc<Replica>],
    notable: u64,
) -> Vec<&'a Arc<Replica>> {
    let written = |replica: &Replica| {
        let all = replica.written_bytes();
        // Skip the lookup for the many ranges with few writes in total.
        let size = if all < notable { None } else { estimates.ranges.get(&replica.range_id()) };
        all.saturating_sub(size.map_or(0, |size| size.written_bytes))
    };
    let mut due: Vec<_> =
        here.iter().map(|it| (written(it), *it)).filter(|(bytes, _)| *bytes >= notable).collect();
    due.sort_by_key(|(bytes, replica)| (std::cmp::Reverse(*bytes), replica.range_id()));
    due.truncate(WRITTEN_MAX);
    let after = here.partition_point(|replica| replica.range_id() <= estimates.cursor);
    let round_robin = here.iter().cycle().skip(after).take(ROUND_ROBIN_MAX.min(here.len()));
    let mut round_robin: Vec<_> = round_robin.copied().collect();
    if let Some(last) = round_robin.last() {
        estimates.cursor = last.range_id();
    }
    round_robin.retain(|replica| {
        let size = estimates.ranges.get(&replica.range_id());
        !size.is_some_and(|size| {
            size.is_fresh(estimates.refreshes, replica.descriptor().epoch.version)
        })
    });
    due.into_iter().map(|(_, replica)| replica).chain(round_robin).collect()
}

/// Estimated bytes of everything in `span`.
fn size_bytes(engine: &dyn Engine, span: &KeyRange) -> u64 {
    namespace::data_spans(span).map(|(cf, span)| engine.approximate_size_bytes(cf, &span)).sum()
}

#[cfg(test)]
mod tests {
    use cribwork_engine::MemoryEngine;
    use cribwork_types::{Cf, WriteBatch, key};

    use super::*;

    #[test]
    fn a_refresh_waits_for_the_last_one_and_for_its_period() {
        let mut estimates = Estimates::default();
        assert!(estimates.begin_refresh(Duration::ZERO));
        assert!(!estimates.begin_refresh(5 * PERIOD));
        estimates.is_refreshing = false;
        assert!(!estimates.begin_refresh(PERIOD / 2));
        assert!(estimates.begin_refresh(PERIOD));
    }

    #[test]
    fn a_large_estimate_is_cached_until_it_ages_or_the_bounds_change() {
        let size = Size { size_bytes: 1 << 20, written_bytes: 0, refresh: 5, version: 2 };
        assert!(size.is_fresh(14, 2) && !size.is_fresh(15, 2));
        assert!(!size.is_fresh(6, 3), "it was split or merged");
        assert!(!Size { size_bytes: 100, ..size }.is_fresh(6, 2));
    }

    #[test]
    fn a_size_includes_namespace_rows_but_no_placement_tables() {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        batch.put(Cf::Meta, "table", vec![0; 1000]);
        batch.put(Cf::Meta, namespace::area().start, vec![0; 1000]);
        engine.write(&batch).unwrap();
        assert_eq!(size_bytes(&*engine, &KeyRange::new("", key::top_bound())), 0);
        assert!(size_bytes(&*engine, &KeyRange::new(key::top_bound(), "")) >= 1000);
    }
}
