//! The garbage collection loops, which visit the ranges that this store leads one at a time.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_kv::maintenance::{Maintenance, MaintenanceError};
use cribwork_multiraft::{MultiRaft, Replica, scan_interval};
use cribwork_pd::InternalKvClient;
use cribwork_proto::cribwork::monitor::BlockingTransaction;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{RangeId, Runtime, Timestamp};
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use super::locks::OldLocks;
use super::metrics::GcMetrics;
use super::sweep::{SweepResult, SweepStart};
use crate::workers::range_sizes::RangeSizes;
use crate::workers::report_queue::ReportQueue;

/// Interval between passes over all ranges. It is longer on a store with many replicas.
const PERIOD: Duration = Duration::from_secs(1);
/// The same under [`Quirk::BriefVersions`].
const BRIEF_PERIOD: Duration = Duration::from_millis(50);
/// Maximum number of periods that a pass is delayed while the store runs many elections.
const ELECTION_WAITS_MAX: usize = 20;

/// Dependencies of a [`Collector`].
pub(crate) struct CollectorParts {
    pub(crate) kv: Maintenance,
    pub(crate) multi: MultiRaft,
    pub(crate) client: InternalKvClient,
    pub(crate) sizes: Arc<RangeSizes>,
    /// Receives the ranges that have been cleared of old locks.
    pub(crate) queue: Arc<ReportQueue>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) metrics: GcMetrics,
}

/// GC progress of a range that this store leads. Dropped when the store loses leadership.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The range's epoch version, and the timestamp up to which it had no locks at that version.
    lock_free: Option<(u64, Timestamp)>,
    /// The start of the oldest live transaction whose locks blocked the last check.
    blocked_by: Option<Timestamp>,
    versions: Option<SweepResult>,
    expired: Option<SweepResult>,
}

/// Collects the garbage of the ranges that this store leads.
pub(crate) struct Collector {
    pub(super) parts: CollectorParts,
    /// The timestamp up to which the placement leader wants locks resolved.
    target: AtomicU64,
    /// The GC safe point: no range has a lock at or below it.
    safe_point: AtomicU64,
    /// A hash map is one allocation. Tree nodes allocated while thousands of replicas were active would pin otherwise
    /// free memory pages.
    ranges: Mutex<HashMap<RangeId, Progress>>,
}

impl Collector {
    pub(crate) fn new(parts: CollectorParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            target: AtomicU64::new(0),
            safe_point: AtomicU64::new(0),
            ranges: Mutex::default(),
        })
    }

    /// Advances the resolve-locks target and the GC safe point, from a heartbeat response.
    pub(crate) fn set(&self, target: u64, safe_point: u64) {
        self.target.fetch_max(target, Ordering::Relaxed);
        self.safe_point.fetch_max(safe_point, Ordering::Relaxed);
    }

    /// The timestamp up to which the range has no locks, if it was checked at epoch `version`; otherwise zero.
    pub(crate) fn lock_free_ts(&self, range: RangeId, version: u64) -> Timestamp {
        let progress = self.ranges.lock().get(&range).and_then(|progress| progress.lock_free);
        progress
            .filter(|progress| progress.0 == version)
            .map_or(Timestamp::ZERO, |progress| progress.1)
    }

    /// The oldest live transaction whose locks block garbage collection in a range that this store leads.
    pub(crate) fn blocking_transaction(&self) -> Option<BlockingTransaction> {
        let ranges = self.ranges.lock();
        let (start_ts, range) =
            ranges.iter().filter_map(|(range, it)| Some((it.blocked_by?, *range))).min()?;
        Some(BlockingTransaction { start_ts: start_ts.get(), range: range.get() })
    }

    /// Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        // Two loops, because the whole cluster waits for lock resolution, and a sweep may take minutes.
        let locks = async {
            loop {
                self.wait_for_next_pass().await;
                self.parts.kv.forget_departed_ranges();
                self.resolve_locks().await;
            }
        };
        let sweeps = async {
            loop {
                // A value is counted before it is applied, so the sweep only covers those counted before the pause.
                let settled = self.parts.kv.ttl_values_written();
                self.wait_for_next_pass().await;
                self.sweep(settled).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = locks => {}
            () = sweeps => {}
        }
    }

    async fn wait_for_next_pass(&self) {
        let period = if at_work(Quirk::BriefVersions) { BRIEF_PERIOD } else { PERIOD };
        let replicas = self.parts.multi.replicas().len();
        self.parts.runtime.sleep(scan_interval(period, replicas)).await;
        // After a restart, checking each newly elected leader would delay the elections of the other ranges. The wait
        // is bounded, because ranges without a quorum campaign forever.
        for _ in 0..ELECTION_WAITS_MAX {
            if !self.parts.multi.has_election_backlog() {
                return;
            }
            self.parts.runtime.sleep(period).await;
        }
    }

    /// The ranges that this store leads, ordered by id.
    fn led(&self) -> Vec<Arc<Replica>> {
        self.parts.multi.replicas().iter().filter(|it| is_led(it)).cloned().collect()
    }

    async fn resolve_locks(&self) {
        let led = self.led();
        self.ranges.lock().retain(|range, _| {
            led.binary_search_by_key(range, |replica| replica.range_id()).is_ok()
        });
        let mut held_back = 0;
        for replica in &led {
            let done = self.resolve_range_locks(replica).await;
            held_back += i64::from(matches!(done, Ok(false)));
            self.record_outcome(replica, "locks", done.map(drop));
            // Most ranges finish without awaiting, and there may be thousands.
            yield_now().await;
        }
        self.parts.metrics.held_back.set(held_back);
    }

    async fn sweep(&self, settled: u64) {
        let mut now_ms = None;
        for replica in self.led().iter().filter(|replica| is_led(replica)) {
            let done = self.sweep_versions(replica).await;
            self.record_outcome(replica, "versions", done);
            let done = self.sweep_expired(replica, settled, &mut now_ms).await;
            self.record_outcome(replica, "expired values", done);
        }
    }

    fn record_outcome(&self, replica: &Replica, what: &str, done: Result<(), MaintenanceError>) {
        if let Err(failure) = done {
            // Leadership or the range's bounds may have changed. The next pass retries.
            self.parts.metrics.failures.inc();
            let is_persistent = failure.is_persistent();
            let (range, why) = (replica.range_id(), failure.to_string());
            match is_persistent {
                true => tracing::warn!(%range, why, "garbage collection of {what} is blocked"),
                false => tracing::debug!(%range, why, "cannot collect {what} now"),
            }
        }
    }

    /// Resolves the range's old locks. Returns true if none is left.
    async fn resolve_range_locks(&self, replica: &Arc<Replica>) -> Result<bool, MaintenanceError> {
        let (range, target) = (replica.range_id(), Timestamp(self.target.load(Ordering::Relaxed)));
        if self.lock_free_ts(range, replica.descriptor().epoch.version) >= target {
            return Ok(true);
        }
        let version = match self.resolve_old_locks(replica, target).await? {
            OldLocks::None { version } => version,
            OldLocks::Found { live } => {
                self.update(range, |progress| progress.blocked_by = live);
                return Ok(false);
            }
        };
        self.update(range, |progress| {
            (progress.lock_free, progress.blocked_by) = (Some((version, target)), None);
        });
        self.parts.queue.add(range);
        Ok(true)
    }

    async fn sweep_versions(&self, replica: &Arc<Replica>) -> Result<(), MaintenanceError> {
        let range = replica.range_id();
        let to = Timestamp(self.safe_point.load(Ordering::Relaxed));
        let before = self.progress(range).versions;
        let now = self.sweep_start(replica);
        let further = before.is_none_or(|before| before.up_to < to.get());
        if to > Timestamp::ZERO && further && now.is_due(before.as_ref(), to) {
            let result = self.collect_versions(replica, now, to).await?;
            self.update(range, |progress| progress.versions = Some(result));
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
    ) -> Result<(), MaintenanceError> {
        let (range, before) = (replica.range_id(), self.progress(replica.range_id()).expired);
        // A value with a TTL was either written through this store, or existed before it led the range.
        let ttl_writes = self.parts.kv.ttl_values_written();
        let hidden = |end_ms| end_ms <= self.parts.kv.now_ms();
        let more = before.is_none_or(|before| {
            before.up_to < ttl_writes || before.next_end_ms.is_some_and(hidden)
        });
        let now = self.sweep_start(replica);
        if more && now.is_due(before.as_ref(), Timestamp::ZERO) {
            let now_ms = match *now_ms {
                Some(now_ms) => now_ms,
                None => *now_ms.insert(self.parts.client.now().await?.physical_ms()),
            };
            let mut result = self.collect_expired(replica, now, now_ms).await?;
            result.up_to = settled;
            result.expiry_sweeps = now.expiry_sweeps(before.as_ref());
            self.update(range, |progress| progress.expired = Some(result));
        }
        Ok(())
    }

    /// The state of the range for a sweep that starts now.
    fn sweep_start(&self, replica: &Replica) -> SweepStart {
        SweepStart {
            at: self.parts.runtime.now(),
            clock_ms: self.parts.kv.now_ms(),
            version: replica.descriptor().epoch.version,
            written_bytes: replica.written_bytes(),
            size_bytes: self.parts.sizes.of(replica.range_id()),
        }
    }

    fn progress(&self, range: RangeId) -> Progress {
        self.ranges.lock().get(&range).copied().unwrap_or_default()
    }

    fn update(&self, range: RangeId, update: impl FnOnce(&mut Progress)) {
        update(self.ranges.lock().entry(range).or_default());
    }
}

/// True for ranges of the key space that this store leads.
fn is_led(replica: &Arc<Replica>) -> bool {
    replica.range_id() != RangeId::PLACEMENT
        && replica.is_initialised()
        && replica.leads()
        && !replica.is_merging()
}
