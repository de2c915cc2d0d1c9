//! The garbage collection loops, which visit the ranges that this store leads one at a time.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_multiraft::{MultiRaft, Replica, unhurried};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{RangeId, Runtime, StoreId, Timestamp};
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use super::metrics::GcMetrics;
use super::sweep::{Pass, Swept};
use crate::report::ReportQueue;
use crate::sizes::RangeSizes;
use cribwork_kv::KvService;
use cribwork_kv::failure::Failure;
use cribwork_pd::pd::leaders::Leaders;

/// Interval between passes over all ranges. It is longer on a store with many replicas.
const PERIOD: Duration = Duration::from_secs(1);
/// The same under [`Quirk::BriefVersions`].
const BRIEF_PERIOD: Duration = Duration::from_millis(50);
/// Maximum number of periods that a pass is delayed while the store runs many elections.
const ELECTIONS_PATIENCE: usize = 20;

/// Dependencies of a [`Collector`].
pub(crate) struct CollectorParts {
    pub(crate) store: StoreId,
    pub(crate) kv: KvService,
    pub(crate) multi: MultiRaft,
    pub(crate) leaders: Leaders,
    pub(crate) sizes: Arc<RangeSizes>,
    /// Receives the ranges that have been cleared of old locks.
    pub(crate) queue: Arc<ReportQueue>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) metrics: GcMetrics,
}

/// GC progress of a range that this store leads. Dropped when the store loses leadership.
#[derive(Clone, Copy, Default)]
struct Known {
    /// The range's epoch version, and the timestamp up to which it had no locks at that version.
    unlocked: Option<(u64, Timestamp)>,
    versions: Option<Swept>,
    expired: Option<Swept>,
}

/// Collects the garbage of the ranges that this store leads.
pub(crate) struct Collector {
    pub(super) parts: CollectorParts,
    /// The timestamp up to which the placement leader wants locks resolved.
    wanted: AtomicU64,
    /// The GC safe point: no range has a lock at or below it.
    safe_point: AtomicU64,
    /// A hash map is one allocation. Tree nodes allocated while thousands of replicas were active would pin otherwise
    /// free memory pages.
    ranges: Mutex<HashMap<RangeId, Known>>,
}

impl Collector {
    pub(crate) fn new(parts: CollectorParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            wanted: AtomicU64::new(0),
            safe_point: AtomicU64::new(0),
            ranges: Mutex::default(),
        })
    }

    /// Advances the resolve-locks target and the GC safe point, from a heartbeat response.
    pub(crate) fn set(&self, wanted: u64, safe_point: u64) {
        self.wanted.fetch_max(wanted, Ordering::Relaxed);
        self.safe_point.fetch_max(safe_point, Ordering::Relaxed);
    }

    /// The timestamp up to which the range has no locks, if it was checked at epoch `version`; otherwise zero.
    pub(crate) fn unlocked_ts(&self, range: RangeId, version: u64) -> Timestamp {
        let known = self.ranges.lock().get(&range).and_then(|known| known.unlocked);
        known.filter(|known| known.0 == version).map_or(Timestamp::ZERO, |known| known.1)
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        // Two loops, because the whole cluster waits for lock resolution, and a sweep may take minutes.
        let locks = async {
            loop {
                self.rest().await;
                self.parts.kv.core.forget_departed_ranges();
                self.look_at_locks().await;
            }
        };
        let sweeps = async {
            loop {
                // A value is counted before it is applied, so the sweep only covers those counted before the pause.
                let settled = self.parts.kv.core.mortal_values();
                self.rest().await;
                self.sweep(settled).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = locks => {}
            () = sweeps => {}
        }
    }

    async fn rest(&self) {
        let period = if at_work(Quirk::BriefVersions) { BRIEF_PERIOD } else { PERIOD };
        let replicas = self.parts.multi.replicas().len();
        self.parts.runtime.sleep(unhurried(period, replicas)).await;
        // After a restart, checking each newly elected leader would delay the elections of the other ranges. The wait
        // is bounded, because ranges without a quorum campaign forever.
        for _ in 0..ELECTIONS_PATIENCE {
            if !self.parts.multi.elects_many() {
                return;
            }
            self.parts.runtime.sleep(period).await;
        }
    }

    /// The ranges that this store leads, ordered by id.
    fn led(&self) -> Vec<Arc<Replica>> {
        self.parts.multi.replicas().iter().filter(|it| is_led(it)).cloned().collect()
    }

    async fn look_at_locks(&self) {
        let led = self.led();
        self.ranges.lock().retain(|range, _| {
            led.binary_search_by_key(range, |replica| replica.range_id()).is_ok()
        });
        let mut held_back = 0;
        for replica in &led {
            let done = self.look_for_locks(replica).await;
            held_back += i64::from(matches!(done, Ok(false)));
            self.note(replica, "locks", done.map(drop));
            // Most ranges finish without awaiting, and there may be thousands.
            yield_now().await;
        }
        self.parts.metrics.held_back.set(held_back);
    }

    async fn sweep(&self, settled: u64) {
        let mut now_ms = None;
        for replica in self.led().iter().filter(|replica| is_led(replica)) {
            let done = self.sweep_versions(replica).await;
            self.note(replica, "versions", done);
            let done = self.sweep_expired(replica, settled, &mut now_ms).await;
            self.note(replica, "expired values", done);
        }
    }

    fn note(&self, replica: &Replica, what: &str, done: Result<(), Failure>) {
        if let Err(failure) = done {
            // Leadership or the range's bounds may have changed. The next pass retries.
            self.parts.metrics.failures.inc();
            let is_lasting = matches!(failure, Failure::Key(_) | Failure::Internal(_));
            let (range, why) = (replica.range_id(), failure.into_text());
            match is_lasting {
                true => tracing::warn!(%range, why, "garbage collection of {what} is blocked"),
                false => tracing::debug!(%range, why, "cannot collect {what} now"),
            }
        }
    }

    /// Resolves the range's old locks. Returns true if none is left.
    async fn look_for_locks(&self, replica: &Arc<Replica>) -> Result<bool, Failure> {
        let (range, wanted) = (replica.range_id(), Timestamp(self.wanted.load(Ordering::Relaxed)));
        if self.unlocked_ts(range, replica.descriptor().epoch.version) >= wanted {
            return Ok(true);
        }
        let Some(version) = self.unlocked(replica, wanted).await? else { return Ok(false) };
        self.change(range, |known| known.unlocked = Some((version, wanted)));
        self.parts.queue.add(range);
        Ok(true)
    }

    async fn sweep_versions(&self, replica: &Arc<Replica>) -> Result<(), Failure> {
        let range = replica.range_id();
        let to = Timestamp(self.safe_point.load(Ordering::Relaxed));
        let before = self.known(range).versions;
        let now = self.pass(replica);
        let further = before.is_none_or(|before| before.up_to < to.get());
        if to > Timestamp::ZERO && further && now.is_due(before.as_ref(), to) {
            let swept = self.collect_versions(replica, now, to).await?;
            self.change(range, |known| known.versions = Some(swept));
        }
        Ok(())
    }

    /// `settled` is the number of TTL writes before the last pause. `now_ms` caches the cluster's time, fetched on
    /// first use.
    async fn sweep_expired(
        &self,
        replica: &Arc<Replica>,
        settled: u64,
        now_ms: &mut Option<u64>,
    ) -> Result<(), Failure> {
        let (range, before) = (replica.range_id(), self.known(replica.range_id()).expired);
        // A value with a TTL was either written through this store, or existed before it led the range.
        let mortal = self.parts.kv.core.mortal_values();
        let hidden = |end_ms| end_ms <= self.parts.kv.core.clock.now_ms();
        let more = before
            .is_none_or(|before| before.up_to < mortal || before.next_end_ms.is_some_and(hidden));
        let now = self.pass(replica);
        if more && now.is_due(before.as_ref(), Timestamp::ZERO) {
            let now_ms = match *now_ms {
                Some(now_ms) => now_ms,
                None => *now_ms.insert(self.parts.leaders.now().await?.physical_ms()),
            };
            let mut swept = self.collect_expired(replica, now, now_ms).await?;
            swept.up_to = settled;
            swept.expiry_walks = now.expiry_walks(before.as_ref());
            self.change(range, |known| known.expired = Some(swept));
        }
        Ok(())
    }

    /// The state of the range for a sweep that starts now.
    fn pass(&self, replica: &Replica) -> Pass {
        Pass {
            at: self.parts.runtime.now(),
            clock_ms: self.parts.kv.core.clock.now_ms(),
            version: replica.descriptor().epoch.version,
            written_bytes: replica.written_bytes(),
            size_bytes: self.parts.sizes.of(replica.range_id()),
        }
    }

    fn known(&self, range: RangeId) -> Known {
        self.ranges.lock().get(&range).copied().unwrap_or_default()
    }

    fn change(&self, range: RangeId, change: impl FnOnce(&mut Known)) {
        change(self.ranges.lock().entry(range).or_default());
    }
}

/// True for ranges of the key space that this store leads.
fn is_led(replica: &Arc<Replica>) -> bool {
    replica.range_id() != RangeId::PLACEMENT
        && replica.is_initialised()
        && replica.leads()
        && !replica.is_merging()
}
