//! Estimated sizes of the local ranges, in plain bytes and rows. A range has no size until it is first estimated.
//!
//! An estimate reads table properties and scans memtables, so it runs on the blocking pool. Ranges without one go first,
//! by the thousand. After that, only a few are estimated at a time, and changed ones before the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::summary::Size;
use cribwork_engine::{Engine, EngineError};
use cribwork_multiraft::{MultiRaft, Replica, scan_interval};
use cribwork_proto::cribwork::admin::RangeSize;
use cribwork_types::{Cf, KeyRange, RangeDescriptor, RangeId, Runtime, RuntimeExt, namespace};
use parking_lot::Mutex;

/// Minimum interval between refreshes. It is longer on a store with many replicas, while none of them changes.
const PERIOD: Duration = Duration::from_secs(1);
/// How long the store heartbeat waits for a refresh. A later heartbeat reports the result of a slower one.
const REFRESH_WAIT_MAX: Duration = Duration::from_millis(100);
/// Every this many refreshes, the store's files are measured and departed ranges are dropped.
const DISK_EVERY: u64 = 10;
/// Ranges that each refresh estimates because they have no estimate for their bounds, leaders first.
const UNKNOWN_MAX: usize = 2048;
/// Ranges that it estimates because this store leads them and much was written to them, the most written first.
const WRITTEN_MAX: usize = 8;
/// Other changed ranges that it estimates, the oldest estimate first.
const CHANGED_MAX: usize = 32;
/// Unchanged ranges that it estimates in the same order, because RocksDB's compactions drop overwritten rows.
const UNCHANGED_MAX: usize = 8;
/// The last two kinds wait for this many refreshes after an estimate. An estimate scans the range's memtable rows,
/// which would cost a busy node with few ranges 5 % of its CPU if done every second.
const FRESH_REFRESHES: u64 = 10;
/// A changed range below this size does not wait.
const SMALL_BYTES: u64 = 64 << 10;
/// A range is reported again when its bytes or rows change by this fraction, or its bytes by the second limit.
const REPORT_DIVISOR: u64 = 16;
const REPORT_BYTES: u64 = 1 << 20;

/// Sizes of a store's ranges and of its files.
pub struct RangeSizes {
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    /// Never held during a call to the engine, because tasks take it.
    estimates: Mutex<Estimates>,
}

#[derive(Default)]
struct Estimates {
    refreshed_at: Option<Duration>,
    /// How much longer than [`PERIOD`] the next refresh waits, because the last one found no change.
    rest: Duration,
    /// At most one refresh is in flight, so that they cannot fill the pool behind a stalled disk.
    is_refreshing: bool,
    refreshes: u64,
    /// Total size of the store's files.
    used_bytes: u64,
    ranges: BTreeMap<RangeId, Estimate>,
    /// The ranges whose size has changed enough to report.
    changed: BTreeSet<RangeId>,
}

impl Estimates {
    /// Returns false if a refresh is in flight, or the last one is too recent.
    fn begin_refresh(&mut self, now: Duration) -> bool {
        if self.is_refreshing || self.refreshed_at.is_some_and(|at| now < at + PERIOD + self.rest) {
            return false;
        }
        (self.is_refreshing, self.refreshed_at) = (true, Some(now));
        true
    }

    /// Chooses the ranges of one refresh, as indexes into `here`. Also returns whether any range has changed.
    fn due(&self, here: &[(RangeId, RangeState)], notable_bytes: u64) -> (Vec<usize>, bool) {
        let (mut unknown, mut written) = (Vec::new(), Vec::new());
        let (mut changed, mut unchanged) = (Vec::new(), Vec::new());
        let mut any_changed = false;
        for (at, (range, now)) in here.iter().enumerate() {
            let last = self.ranges.get(range).filter(|last| last.state.version == now.version);
            let Some(last) = last else {
                unknown.push((!now.leads, at));
                continue;
            };
            let is_changed = last.is_compacted || last.state.applied != now.applied;
            let is_fresh = self.refreshes < last.refresh + FRESH_REFRESHES;
            let bytes = now.written_bytes.saturating_sub(last.state.written_bytes);
            any_changed |= is_changed;
            if now.leads && bytes >= notable_bytes.max(1) {
                written.push((Reverse(bytes), at));
            } else if is_changed
                && (!is_fresh || last.is_compacted || last.size.bytes < SMALL_BYTES)
            {
                changed.push((last.refresh, at));
            } else if !is_fresh {
                unchanged.push((last.refresh, at));
            }
        }
        any_changed |= !unknown.is_empty();
        let due = first(unknown, UNKNOWN_MAX).chain(first(written, WRITTEN_MAX));
        let due = due.chain(first(changed, CHANGED_MAX)).chain(first(unchanged, UNCHANGED_MAX));
        (due.collect(), any_changed)
    }

    /// Stores an estimate, unless one for later bounds was stored meanwhile.
    fn record(&mut self, range: RangeId, state: RangeState, size: Size) {
        let last = self.ranges.get(&range);
        if last.is_some_and(|last| last.state.version > state.version) {
            return;
        }
        let last = last.filter(|last| last.state.version == state.version);
        let reported = last.map(|last| last.reported).filter(|it| is_close(*it, size));
        if reported.is_none() {
            self.changed.insert(range);
        }
        let (reported, refresh) = (reported.unwrap_or(size), self.refreshes);
        self.ranges.insert(range, Estimate { size, reported, state, refresh, is_compacted: false });
    }
}

/// The indexes of the `count` lowest of `ranked`.
fn first<R: Ord>(mut ranked: Vec<(R, usize)>, count: usize) -> impl Iterator<Item = usize> {
    if ranked.len() > count {
        ranked.select_nth_unstable(count);
    }
    ranked.into_iter().take(count).map(|(_, at)| at)
}

/// True if `now` differs too little from the `reported` size to report.
fn is_close(reported: Size, now: Size) -> bool {
    reported.bytes.abs_diff(now.bytes) <= (reported.bytes / REPORT_DIVISOR).min(REPORT_BYTES)
        && reported.rows.abs_diff(now.rows) <= reported.rows / REPORT_DIVISOR
}

/// What shows that a range has changed.
#[derive(Clone, Copy, Default)]
struct RangeState {
    /// The epoch version.
    version: u64,
    applied: u64,
    /// [`Replica::written_bytes`].
    written_bytes: u64,
    leads: bool,
}

impl RangeState {
    fn of(replica: &Replica, range: &RangeDescriptor) -> Self {
        let (applied, written_bytes) = (replica.applied_index(), replica.written_bytes());
        Self { version: range.epoch.version, applied, written_bytes, leads: replica.leads() }
    }
}

/// The last estimate of one range.
#[derive(Clone, Copy)]
struct Estimate {
    size: Size,
    /// The estimate that was last queued for a report.
    reported: Size,
    /// The range before the estimate, and the number of the refresh that made it.
    state: RangeState,
    refresh: u64,
    /// The store has compacted the range since.
    is_compacted: bool,
}

impl RangeSizes {
    pub fn new(engine: Arc<dyn Engine>, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { engine, runtime, estimates: Mutex::default() })
    }

    /// Total size of the store's files, as last measured.
    pub fn used_bytes(&self) -> u64 {
        self.estimates.lock().used_bytes
    }

    /// The last estimate of `range`, if it was made for these bounds.
    pub fn known(&self, range: &RangeDescriptor) -> Option<Size> {
        let last = self.estimates.lock().ranges.get(&range.id).copied();
        last.filter(|last| last.state.version == range.epoch.version).map(|last| last.size)
    }

    /// The bytes of the last estimate of `range`, or 0 without one. No decision may rest on that 0.
    pub fn of(&self, range: RangeId) -> u64 {
        self.estimates.lock().ranges.get(&range).map_or(0, |last| last.size.bytes)
    }

    /// The ranges whose last estimate exceeds `limit` in bytes or rows, ordered by id.
    pub(crate) fn above(&self, limit: Size) -> Vec<RangeId> {
        let estimates = self.estimates.lock();
        let large = estimates.ranges.iter().filter(|(_, last)| exceeds(last.size, limit));
        large.map(|(range, _)| *range).collect()
    }

    /// Returns the ranges whose size has changed enough to report, since the last call.
    pub fn take_changed(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut self.estimates.lock().changed)
    }

    /// Has `ranges` estimated again soon, because a compaction has dropped rows from them.
    pub(crate) fn note_compacted(&self, ranges: &[RangeId]) {
        let mut estimates = self.estimates.lock();
        for range in ranges {
            estimates.ranges.entry(*range).and_modify(|last| last.is_compacted = true);
        }
    }

    /// Re-estimates some ranges, at most once per period. After [`REFRESH_WAIT_MAX`] it continues in the background.
    ///
    /// A range that this store leads is estimated ahead of its turn once `notable_bytes` have been written to it.
    pub async fn refresh(self: &Arc<Self>, multi: &MultiRaft, notable_bytes: u64) {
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

    /// Estimates one range immediately, and returns its size.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure or corruption.
    pub async fn refresh_one(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
    ) -> Result<Size, EngineError> {
        let (sizes, replica) = (self.clone(), replica.clone());
        self.runtime.blocking(move || sizes.measure(&replica)).await
    }

    /// One refresh of `replicas`, which are ordered by id.
    fn measure_due(&self, replicas: &[Arc<Replica>], notable_bytes: u64) {
        let replicas: Vec<&Arc<Replica>> = replicas.iter().filter(|it| has_size(it)).collect();
        let state = |it: &&Arc<Replica>| (it.range_id(), RangeState::of(it, &it.descriptor()));
        let here: Vec<_> = replicas.iter().map(state).collect();
        let measures_files = self.estimates.lock().refreshes.is_multiple_of(DISK_EVERY);
        let used_bytes = measures_files.then(|| self.engine.used_bytes());
        let mut estimates = self.estimates.lock();
        if let Some(used_bytes) = used_bytes {
            estimates.used_bytes = used_bytes;
            estimates.ranges.retain(|range, _| here.binary_search_by_key(range, |it| it.0).is_ok());
        }
        estimates.refreshes += 1;
        let (due, any_changed) = estimates.due(&here, notable_bytes);
        estimates.rest = scan_interval(PERIOD, if any_changed { 0 } else { here.len() }) - PERIOD;
        drop(estimates);
        if let Err(error) = due.into_iter().try_for_each(|at| self.measure(replicas[at]).map(drop))
        {
            tracing::warn!(%error, "cannot estimate the size of a range");
        }
    }

    fn measure(&self, replica: &Replica) -> Result<Size, EngineError> {
        let range = replica.descriptor();
        let state = RangeState::of(replica, &range);
        let size = estimate(&*self.engine, &range.span)?;
        replica.set_data_bytes(size.bytes);
        self.estimates.lock().record(replica.range_id(), state, size);
        Ok(size)
    }
}

/// The placement group holds no user keys, and an uninitialised replica has no bounds.
fn has_size(replica: &Replica) -> bool {
    replica.range_id() != RangeId::PLACEMENT && replica.is_initialised()
}

/// True if `size` has more bytes or more rows than `limit`.
pub(crate) fn exceeds(size: Size, limit: Size) -> bool {
    size.bytes > limit.bytes || size.rows > limit.rows
}

/// True if the rows of `cf` count as rows of their range. A lock or a long value belongs to a version, which counts.
pub(crate) fn counts_rows(cf: Cf) -> bool {
    !matches!(cf, Cf::Default | Cf::Lock)
}

/// `size` as messages carry it.
pub fn to_proto(size: Size) -> RangeSize {
    RangeSize { bytes: size.bytes, rows: size.rows }
}

/// Estimates everything in `span`.
fn estimate(engine: &dyn Engine, span: &KeyRange) -> Result<Size, EngineError> {
    let (snapshot, mut total) = (engine.snapshot(), Size::default());
    for (cf, span) in namespace::data_spans(span) {
        let size = snapshot.sizes(cf, &span)?.total();
        total += Size { rows: if counts_rows(cf) { size.rows } else { 0 }, ..size };
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use cribwork_engine::MemoryEngine;
    use cribwork_types::{WriteBatch, key};

    use super::*;

    const LARGE: Size = Size { bytes: 64 << 20, rows: 1000 };

    /// Runs one refresh, in which every range is [`LARGE`]. Returns the indexes of the estimated ranges.
    fn refresh(estimates: &mut Estimates, here: &[(RangeId, RangeState)]) -> Vec<usize> {
        estimates.refreshes += 1;
        let due = estimates.due(here, 1 << 20).0;
        due.iter().for_each(|at| estimates.record(here[*at].0, here[*at].1, LARGE));
        due
    }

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
    fn ten_thousand_sizes_are_known_after_five_refreshes_and_then_cost_little() {
        let state = |id| RangeState { leads: id % 5 == 0, ..RangeState::default() };
        let mut here: Vec<_> = (1..=10_000).map(|id| (RangeId(id), state(id))).collect();
        let mut estimates = Estimates::default();
        let at_first = refresh(&mut estimates, &here);
        assert_eq!(at_first.iter().filter(|at| here[**at].1.leads).count(), 2000);
        (0..4).for_each(|_| drop(refresh(&mut estimates, &here)));
        assert_eq!((estimates.ranges.len(), estimates.changed.len()), (10_000, 10_000));
        assert!((0..20).all(|_| refresh(&mut estimates, &here).len() <= UNCHANGED_MAX));
        assert!(!estimates.due(&here, 1).1);

        (here[9001].1.version, here[9002].1.applied, here[9004].1.written_bytes) = (1, 1, 1 << 20);
        assert_eq!(refresh(&mut estimates, &here)[..3], [9001, 9004, 9002]);
        // Only a leader would split the range.
        (here[9002].1.applied, here[9002].1.written_bytes) = (2, 1 << 20);
        assert!(!refresh(&mut estimates, &here).contains(&9002), "its estimate is fresh");
    }

    #[test]
    fn slow_growth_is_reported_and_a_late_estimate_of_old_bounds_is_dropped() {
        let (mut estimates, state) = (Estimates::default(), RangeState::default());
        let mut is_reported = |state, more: u64| {
            estimates.record(RangeId(1), state, Size { bytes: LARGE.bytes + more, ..LARGE });
            !std::mem::take(&mut estimates.changed).is_empty()
        };
        let steps = [0, 600 << 10, 1200 << 10].map(|more| is_reported(state, more));
        assert_eq!(steps, [true, false, true]);
        assert!(is_reported(RangeState { version: 1, ..state }, 1200 << 10));
        assert!(!is_reported(state, 1 << 30));
    }

    #[test]
    fn a_size_includes_namespace_rows_but_no_placement_tables() {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        batch.put(Cf::Meta, "table", vec![0; 1000]);
        batch.put(Cf::Meta, namespace::area().start, vec![0; 1000]);
        engine.write(&batch).unwrap();
        let size = |span| estimate(&*engine, &span).unwrap();
        assert_eq!(size(KeyRange::new("", key::top_bound())), Size::default());
        let top = size(KeyRange::new(key::top_bound(), ""));
        assert!(top.bytes >= 1000 && top.rows == 1);
    }
}
