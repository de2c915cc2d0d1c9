//! The split checker: the leader's store splits a range that has grown too large near the middle of its bytes.
//!
//! Once a second, the store checks the sizes of the ranges that it leads. It scans each oversized range, pausing
//! regularly, to find a split key, and then proposes an ordinary split. Of a range several times too large it scans only
//! the middle, which table properties locate. Both halves are checked again immediately. A range that has no split key,
//! or that consists mostly of bytes awaiting compaction, is marked unsplittable until its size changes. The ranges of
//! etcd namespaces are skipped, because a namespace splits its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::summary::{Size, SizeProfile};
use cribwork_engine::{Engine, EngineError, EngineSnapshot};
use cribwork_kv::RangeOps;
use cribwork_kv::maintenance::key_form;
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_pd::{SPLIT_ROWS, SPLIT_SIZE_BYTES};
use cribwork_router::{Separator, SplitSampler};
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Cf, FeatureLevel, KeyRange, RangeId, Runtime, RuntimeExt, namespace};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::local_ranges::LocalRanges;
use super::range_sizes::{RangeSizes, counts_rows, exceeds};
use crate::log_bounds::past_counters;
use crate::mutants;

/// The limit under [`Quirk::SmallRanges`].
const SMALL_RANGE_BYTES: u64 = 4 << 10;
/// Interval between checks.
const PERIOD: Duration = Duration::from_secs(1);
/// Backoff after a failed split of a range.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// A range of at least this many times the limit is scanned only in its middle.
const PIECES_MIN: u64 = 3;
/// The middle is at least one in this many parts of the range.
const PIECES_MAX: u64 = 255;
/// A scan pauses after this many rows or bytes.
const SCAN_ROWS: usize = 16 << 10;
const SCAN_BYTES: usize = 2 << 20;
/// Length of that pause, which leaves the disk and the cores to requests.
const SCAN_PAUSE: Duration = Duration::from_millis(10);

/// Counters of splits by size.
#[derive(Clone, Debug, Default)]
pub struct SplitCheckMetrics {
    done: Counter,
    failed: Counter,
    unsplittable: Counter,
}

impl SplitCheckMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("splits", "Ranges split because of their size", &m.done),
            ("failures", "Failed splits by size", &m.failed),
            ("kept_whole", "Oversized ranges found to be unsplittable", &m.unsplittable),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_autosplit_{name}"), help, counter.clone());
        }
        m
    }
}

/// An oversized range that was not split.
struct Unsplittable {
    size_bytes: u64,
    /// Raw bounds were allowed.
    tried_raw: bool,
    why: String,
}

/// Splits the oversized ranges that this store leads.
pub struct SplitChecker {
    multi: MultiRaft,
    ranges: Arc<LocalRanges>,
    engine: Arc<dyn Engine>,
    sizes: Arc<RangeSizes>,
    runtime: Arc<dyn Runtime>,
    metrics: SplitCheckMetrics,
    limit_bytes: AtomicU64,
    limit_rows: AtomicU64,
    /// False until a heartbeat has been answered. The cluster's limits may be far above the defaults.
    knows_limits: AtomicBool,
    marked: Mutex<BTreeMap<RangeId, Unsplittable>>,
    /// Ranges whose split failed, with the end of their backoff by the runtime clock.
    failed: Mutex<BTreeMap<RangeId, Duration>>,
    /// Ranges that became or stopped being unsplittable. The next heartbeat reports them.
    changed: Mutex<BTreeSet<RangeId>>,
}

impl SplitChecker {
    pub fn new(
        multi: MultiRaft,
        ranges: Arc<LocalRanges>,
        engine: Arc<dyn Engine>,
        sizes: Arc<RangeSizes>,
        runtime: Arc<dyn Runtime>,
        metrics: SplitCheckMetrics,
    ) -> Arc<Self> {
        let limit_bytes = AtomicU64::new(SPLIT_SIZE_BYTES);
        Arc::new(Self {
            multi,
            ranges,
            engine,
            sizes,
            runtime,
            metrics,
            limit_bytes,
            limit_rows: AtomicU64::new(SPLIT_ROWS),
            knows_limits: AtomicBool::new(false),
            marked: Mutex::default(),
            failed: Mutex::default(),
            changed: Mutex::default(),
        })
    }

    /// Sets the limits from a heartbeat response. Zero leaves a limit unchanged.
    pub fn set_limits(&self, limit: Size) {
        for (stored, new) in [(&self.limit_bytes, limit.bytes), (&self.limit_rows, limit.rows)] {
            if new > 0 {
                stored.store(new, Ordering::Relaxed);
            }
        }
        self.knows_limits.store(true, Ordering::Release);
    }

    /// A range with more bytes or more rows than this is split.
    pub(crate) fn limit(&self) -> Size {
        let bytes = match at_work(Quirk::SmallRanges) {
            true => SMALL_RANGE_BYTES,
            false => self.limit_bytes.load(Ordering::Relaxed),
        };
        Size { bytes, rows: self.limit_rows.load(Ordering::Relaxed) }
    }

    /// Why the oversized `range` is not split, if it is unsplittable.
    pub(crate) fn unsplittable_reason(&self, range: RangeId) -> Option<String> {
        self.marked.lock().get(&range).map(|marked| marked.why.clone())
    }

    /// Returns the ranges whose [`SplitChecker::unsplittable_reason`] has changed since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut *self.changed.lock())
    }

    fn forget(&self, range: RangeId) {
        if self.marked.lock().remove(&range).is_some() {
            self.changed.lock().insert(range);
        }
    }

    /// Checks once per period. Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let check = async {
            loop {
                self.runtime.sleep(PERIOD).await;
                if self.knows_limits.load(Ordering::Acquire) {
                    self.check().await;
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = check => {}
        }
    }

    /// Splits oversized ranges, and their halves, one at a time until none is left.
    async fn check(&self) {
        let now = self.runtime.now();
        self.failed.lock().retain(|_, until| *until > now);
        let leads = |range| self.multi.replica(range).is_some_and(|replica| replica.leads());
        self.marked.lock().retain(|range, _| leads(*range));
        let mut large = self.sizes.above(self.limit());
        while let Some(range) = large.pop() {
            if let Some(replica) = self.multi.replica(range)
                && replica.leads()
                && !replica.descriptor().is_joint()
                && !namespace::is_namespace_range(&replica.descriptor().span)
                && !self.failed.lock().contains_key(&range)
                && self.is_due(&replica).await
            {
                large.extend(self.split(&replica).await);
            }
        }
    }

    /// True if the range is oversized, unless it is marked unsplittable and its size has changed by at most a quarter.
    async fn is_due(&self, replica: &Arc<Replica>) -> bool {
        let range = replica.range_id();
        let Ok(size) = self.sizes.refresh_one(replica).await else { return false };
        if !exceeds(size, self.limit()) {
            self.forget(range);
            return false;
        }
        let marked = self.marked.lock();
        marked
            .get(&range)
            .filter(|marked| marked.tried_raw || !allows_raw_bounds(&self.multi))
            .is_none_or(|marked| size.bytes.abs_diff(marked.size_bytes) > marked.size_bytes / 4)
    }

    /// Splits one range. Returns both halves, or nothing if it was not split.
    pub async fn split(&self, replica: &Arc<Replica>) -> Vec<RangeId> {
        let range = replica.range_id();
        let bound = match self.find_split_key(replica).await {
            Ok(SplitScan { bound: Some(bound), live }) if self.is_worth_splitting(live) => bound,
            Ok(SplitScan { bound, live }) => {
                self.mark_unsplittable(range, bound.is_some().then_some(live.bytes));
                return Vec::new();
            }
            Err(error) => {
                tracing::warn!(%range, %error, "cannot scan for a split key");
                return Vec::new();
            }
        };
        match self.ranges.split_here(range, bound).await {
            Ok((left, right)) => {
                tracing::info!(%range, right = %right.id, "split a range by size");
                self.metrics.done.inc();
                self.forget(range);
                vec![left.id, right.id]
            }
            Err(error) => {
                // A leadership transfer or conf change may have intervened. A later check retries.
                tracing::info!(%range, %error, "cannot split an oversized range now");
                self.metrics.failed.inc();
                self.failed.lock().insert(range, self.runtime.now() + FAILURE_BACKOFF);
                Vec::new()
            }
        }
    }

    /// Skips a range until its size changes, because it has no split key or only `live_bytes` of live data.
    fn mark_unsplittable(&self, range: RangeId, live_bytes: Option<u64>) {
        let why = match live_bytes {
            None => "unsplittable: prefix (it holds the versions of one key, or keys that no bound can part)"
                .to_owned(),
            Some(live) => format!("only {live} bytes are live data, the rest awaits compaction"),
        };
        tracing::info!(%range, why, "an oversized range is unsplittable");
        self.metrics.unsplittable.inc();
        let tried_raw = allows_raw_bounds(&self.multi);
        let marked = Unsplittable { size_bytes: self.sizes.of(range), tried_raw, why };
        self.marked.lock().insert(range, marked);
        self.changed.lock().insert(range);
    }

    fn is_worth_splitting(&self, live: Size) -> bool {
        let limit = self.limit();
        exceeds(live, Size { bytes: limit.bytes / 2, rows: limit.rows / 2 })
    }

    /// Finds the key that halves a range's bytes, in its middle if that has one, and else in all of it.
    async fn find_split_key(&self, replica: &Arc<Replica>) -> Result<SplitScan, EngineError> {
        let (span, size_bytes) =
            (replica.descriptor().span.clone(), self.sizes.of(replica.range_id()));
        let pieces = (size_bytes / self.limit().bytes).min(PIECES_MAX);
        if pieces >= PIECES_MIN {
            let (snapshot, whole) = (self.engine.snapshot(), span.clone());
            let step = move || middle_piece(&*snapshot, &whole, pieces as usize);
            if let Some(middle) = self.runtime.blocking(step).await? {
                let scan = self.scan(&middle, &span, size_bytes / pieces).await?;
                if scan.bound.is_some() && self.is_worth_splitting(scan.live) {
                    return Ok(scan);
                }
            }
        }
        self.scan(&span, &span, size_bytes).await
    }

    /// Scans all of `span`, which lies in the range `whole`, for the key that halves its bytes.
    async fn scan(
        &self,
        span: &KeyRange,
        whole: &KeyRange,
        size_bytes: u64,
    ) -> Result<SplitScan, EngineError> {
        let (mut sampler, mut rows) = (SplitSampler::new(size_bytes), 0);
        let snapshot = self.engine.snapshot();
        for cf in Cf::DATA {
            let mut rest = Some(span.clone());
            while let Some(keys) = rest {
                let snapshot = snapshot.clone();
                let step = move || sample(&*snapshot, cf, keys, sampler);
                let scanned;
                (sampler, scanned, rest) = self.runtime.blocking(step).await?;
                rows += if counts_rows(cf) { scanned as u64 } else { 0 };
                if rest.is_some() {
                    self.runtime.sleep(SCAN_PAUSE).await;
                }
            }
            sampler.end_of_family();
        }
        let live = Size { bytes: sampler.total_bytes(), rows };
        if mutant!("split-cuts-nothing") {
            return Ok(SplitScan { bound: mutants::lowest_split_key(span), live });
        }
        let bound = match sampler.choose_or_raw(span, allows_raw_bounds(&self.multi)) {
            Some(bound) => {
                let (snapshot, span) = (snapshot.clone(), span.clone());
                let whole = whole.clone();
                let step = move || {
                    let short = separator(&*snapshot, &span, &bound)?.shortest();
                    keeping_logs_whole(&*snapshot, &whole, short)
                };
                self.runtime.blocking(step).await?
            }
            None => None,
        };
        if cfg!(debug_assertions)
            && let Some(bound) = &bound
        {
            assert!(divides(&*snapshot, whole, bound)?, "a split that leaves nothing on one side");
        }
        Ok(SplitScan { bound, live })
    }
}

/// True once every node can apply a split at a raw bound.
pub(crate) fn allows_raw_bounds(multi: &MultiRaft) -> bool {
    multi.features() >= Some(FeatureLevel::GROWTH)
}

/// The middle one of `pieces` parts of `span` with about equal bytes; `None` if table properties are too coarse.
fn middle_piece(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    pieces: usize,
) -> Result<Option<KeyRange>, EngineError> {
    let mut profile = SizeProfile::default();
    for cf in Cf::DATA {
        profile.add(snapshot.sizes(cf, span)?);
    }
    let cuts = profile.cuts(pieces, |size| size.bytes).unwrap_or_default();
    let middle = cuts.windows(2).nth(cuts.len().saturating_sub(1) / 2);
    Ok(middle.map(|pair| KeyRange { start: pair[0].1.clone(), end: pair[1].1.clone() }))
}

/// One step of a scan for a split key: passes the first rows of `keys` to `sampler`. Also returns their number, and the
/// remaining keys.
fn sample(
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
    keys: KeyRange,
    mut sampler: SplitSampler,
) -> Result<(SplitSampler, usize, Option<KeyRange>), EngineError> {
    let mut cursor = snapshot.uncached_cursor(cf, &keys);
    let (mut found, mut rows, mut bytes) = (cursor.seek_to_first()?, 0, 0);
    while found && rows < SCAN_ROWS && bytes < SCAN_BYTES {
        let (key, value) = (cursor.key(), cursor.value().len());
        sampler.row(key, key_form(cf), value);
        (rows, bytes) = (rows + 1, bytes + key.len() + value);
        found = cursor.next()?;
    }
    let rest = found.then(|| KeyRange { start: Bytes::copy_from_slice(cursor.key()), ..keys });
    Ok((sampler, rows, rest))
}

/// A separator that keeps every row of `span` on its side of `bound`.
pub(crate) fn separator(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    bound: &Bytes,
) -> Result<Separator, EngineError> {
    let left = KeyRange { start: span.start.clone(), end: bound.clone() };
    let right = KeyRange { start: bound.clone(), end: span.end.clone() };
    let mut separator = Separator::new(bound.clone());
    for cf in Cf::DATA {
        let mut below = snapshot.cursor(cf, &left);
        if below.seek_to_last()? {
            separator.keep(below.key(), key_form(cf));
        }
        let mut above = snapshot.cursor(cf, &right);
        if above.seek_to_first()? {
            separator.keep(above.key(), key_form(cf));
        }
    }
    Ok(separator)
}

/// `bound`, moved past the counter of a log if it lies just before one. `None` if no row of `span` follows that counter.
pub(crate) fn keeping_logs_whole(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    bound: Bytes,
) -> Result<Option<Bytes>, EngineError> {
    let moved = past_counters(snapshot, span, bound.clone())?;
    if moved == bound {
        return Ok(Some(bound));
    }
    if !span.contains(&moved) || !divides(snapshot, span, &moved)? {
        return Ok(None);
    }
    Ok(Some(separator(snapshot, span, &moved)?.shortest()))
}

/// True if `span` has rows on both sides of `bound`.
pub(crate) fn divides(
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    bound: &Bytes,
) -> Result<bool, EngineError> {
    let left = KeyRange { start: span.start.clone(), end: bound.clone() };
    let right = KeyRange { start: bound.clone(), end: span.end.clone() };
    Ok(holds_rows(snapshot, &left)? && holds_rows(snapshot, &right)?)
}

/// True if any row lies in `span`.
fn holds_rows(snapshot: &dyn EngineSnapshot, span: &KeyRange) -> Result<bool, EngineError> {
    for cf in Cf::DATA {
        if snapshot.cursor(cf, span).seek_to_first()? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The result of a scan for a split key.
struct SplitScan {
    bound: Option<Bytes>,
    live: Size,
}
