//! The garbage collection loops, which visit the ranges that this store leads.

use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_engine::Engine;
use cribwork_kv::maintenance::{Maintenance, MaintenanceError};
use cribwork_multiraft::{MultiRaft, Replica, scan_interval};
use cribwork_pd::InternalKvClient;
use cribwork_proto::cribwork::admin::HeartbeatResponse;
use cribwork_proto::cribwork::monitor::BlockingTransaction;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{RangeId, Runtime, Timestamp};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use super::locks::OldLocks;
use super::metrics::GcMetrics;
use super::schedule::{Plan, SafePoints, SweepResult, SweepStart};
use super::sweep::Sweep;
use crate::report_queue::ReportQueue;
use crate::scan::scan;
use crate::turns::has_turn;

/// Interval between passes over all ranges. It is longer on a store with many replicas.
const PERIOD: Duration = Duration::from_secs(1);
/// The same under [`Quirk::BriefVersions`].
const BRIEF_PERIOD: Duration = Duration::from_millis(50);
/// Maximum number of periods that a pass is delayed while the store runs many elections.
const ELECTION_WAITS_MAX: usize = 20;
/// Maximum number of sweeps that a store runs at once. Each works for a fifth of its time at most.
const SWEEPS_MAX: usize = 4;
/// Once in this time, a range is searched for garbage of any age. That finds records which were written with a
/// timestamp below the safe point, such as the rollback of an ancient transaction.
const RECHECK_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// Dependencies of a [`Collector`].
pub struct CollectorParts {
    pub kv: Maintenance,
    pub multi: MultiRaft,
    pub client: InternalKvClient,
    pub engine: Arc<dyn Engine>,
    /// Receives the ranges that have been cleared of old locks or versions.
    pub queue: Arc<ReportQueue>,
    pub runtime: Arc<dyn Runtime>,
    pub metrics: GcMetrics,
}

/// GC progress of a range that this store leads. Dropped when the store loses leadership.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The range's epoch version, and the timestamp up to which it had no locks at that version.
    lock_free: Option<(u64, Timestamp)>,
    /// The start of the oldest live transaction whose locks blocked the last check.
    blocked_by: Option<Timestamp>,
    /// Indexed by [`Kind`].
    sweeps: [Sweeps; 2],
    /// When the last pass looked at the range, in Unix milliseconds.
    seen_ms: Option<u64>,
}

impl Progress {
    /// The timestamp up to which this store has found no locks in the keys of epoch `version`.
    fn lock_free_at(&self, version: u64) -> Timestamp {
        self.lock_free.filter(|it| it.0 == version).map_or(Timestamp::ZERO, |it| it.1)
    }
}

/// What a sweep deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Versions,
    Expired,
}

/// The sweeps of one kind in one range.
#[derive(Clone, Copy, Default)]
struct Sweeps {
    last: Option<SweepResult>,
    /// Since when the next one has been waiting for its turn, by the runtime clock.
    due_since: Option<Duration>,
    /// The next one looks for garbage of any age.
    rechecks: bool,
}

impl Sweeps {
    /// The last sweep, if it covered the keys that the range has at epoch `version`.
    fn last_at(&self, version: u64) -> Option<&SweepResult> {
        self.last.as_ref().filter(|last| last.start.version == version)
    }
}

/// A sweep that is due.
struct DueSweep {
    replica: Arc<Replica>,
    kind: Kind,
    /// The range's epoch version, and the time up to which those keys were swept.
    version: u64,
    after: u64,
    priority: (bool, u64),
}

/// Collects the garbage of the ranges that this store leads.
pub struct Collector {
    pub(super) parts: CollectorParts,
    /// The timestamp up to which the placement leader wants locks resolved.
    target: AtomicU64,
    /// The GC safe point: no range has a lock at or below it.
    safe_point: AtomicU64,
    /// No range holds garbage at this safe point.
    swept: AtomicU64,
    /// The time and the count of written rows that have paid for deletions so far. Sweeps take turns to spend more.
    pub(super) deletion_budget: tokio::sync::Mutex<(Duration, u64)>,
    /// A hash map is one allocation. Tree nodes allocated while thousands of replicas were active would pin otherwise
    /// free memory pages.
    ranges: Mutex<HashMap<RangeId, Progress>>,
}

impl Collector {
    pub fn new(parts: CollectorParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            target: AtomicU64::new(0),
            safe_point: AtomicU64::new(0),
            swept: AtomicU64::new(0),
            deletion_budget: tokio::sync::Mutex::default(),
            ranges: Mutex::default(),
        })
    }

    /// Takes over the cluster's progress from a heartbeat response.
    pub(crate) fn observe(&self, response: &HeartbeatResponse) {
        self.swept.fetch_max(response.gc_swept_ts, Ordering::Relaxed);
        self.safe_point.fetch_max(response.gc_safe_point, Ordering::Relaxed);
        self.target.fetch_max(response.gc_wanted_ts, Ordering::Relaxed);
    }

    /// The timestamp up to which the range with epoch `version` is known to have no locks.
    pub(crate) fn lock_free_ts(&self, range: RangeId, version: u64) -> Timestamp {
        let own = self.progress(range).lock_free_at(version);
        own.max(Timestamp(self.safe_point.load(Ordering::Relaxed)))
    }

    /// The safe point at which the range with epoch `version` is known to hold no garbage.
    pub(crate) fn swept_ts(&self, range: RangeId, version: u64) -> Timestamp {
        Timestamp(self.swept_up_to(&self.progress(range), version))
    }

    fn swept_up_to(&self, progress: &Progress, version: u64) -> u64 {
        let own = progress.sweeps[Kind::Versions as usize].last_at(version);
        own.map_or(0, |last| last.up_to).max(self.swept.load(Ordering::Relaxed))
    }

    /// The oldest live transaction whose locks block garbage collection in a range that this store leads.
    pub(crate) fn blocking_transaction(&self) -> Option<BlockingTransaction> {
        let ranges = self.ranges.lock();
        let (start_ts, range) =
            ranges.iter().filter_map(|(range, it)| Some((it.blocked_by?, *range))).min()?;
        Some(BlockingTransaction { start_ts: start_ts.get(), range: range.get() })
    }

    /// Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        // Separate loops, because the whole cluster waits for lock resolution, and a sweep may take minutes.
        let locks = async {
            loop {
                self.wait_for_next_pass().await;
                self.resolve_locks().await;
            }
        };
        let deleted_keyspaces = async {
            loop {
                self.parts.runtime.sleep(PERIOD).await;
                self.parts.client.keyspaces().free_deleted().await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = locks => {}
            () = deleted_keyspaces => {}
            () = self.sweep_forever() => {}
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

    /// Runs a job that visits all replicas.
    async fn scan<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let (collector, replicas) = (self.clone(), self.parts.multi.replicas().len());
        scan(&*self.parts.runtime, replicas, move || job(&collector)).await
    }

    /// Drops what is kept about ranges that this store no longer leads, and returns those that it does.
    fn forget_departed(&self) -> Vec<Arc<Replica>> {
        self.parts.kv.forget_departed_ranges();
        let led = self.led();
        self.ranges.lock().retain(|range, _| {
            led.binary_search_by_key(range, |replica| replica.range_id()).is_ok()
        });
        led
    }

    async fn resolve_locks(self: &Arc<Self>) {
        let led = self.scan(Self::forget_departed).await;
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

    /// Keeps up to [`SWEEPS_MAX`] sweeps running. Each pass sorts the waiting ones again.
    async fn sweep_forever(self: &Arc<Self>) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut due, mut pass) = (Vec::<DueSweep>::new(), pin!(self.wait_for_next_pass()));
        loop {
            while running.len() < SWEEPS_MAX
                && let Some(sweep) = due.pop()
            {
                busy.insert((sweep.replica.range_id(), sweep.kind));
                running.push(self.sweep(sweep));
            }
            tokio::select! {
                biased;
                () = &mut pass => {
                    let skipped = busy.clone();
                    due = self.scan(move |collector| collector.due_sweeps(&skipped)).await;
                    pass.set(self.wait_for_next_pass());
                }
                Some(done) = running.next() => drop(busy.remove(&done)),
            }
        }
    }

    /// The sweeps that are due and not `busy`, the most urgent last. It reads nothing from the engine.
    fn due_sweeps(&self, busy: &BTreeSet<(RangeId, Kind)>) -> Vec<DueSweep> {
        let (mut due, now_ms) = (Vec::new(), self.parts.kv.now_ms());
        let safe_point = self.safe_point.load(Ordering::Relaxed);
        for replica in self.led() {
            let (range, start) = (replica.range_id(), self.sweep_start(&replica));
            let mut ranges = self.ranges.lock();
            let progress = ranges.entry(range).or_default();
            let seen_ms = progress.seen_ms.replace(now_ms).unwrap_or(now_ms);
            if has_turn(range, RECHECK_PERIOD, seen_ms, now_ms) {
                progress.sweeps.iter_mut().for_each(|sweeps| sweeps.rechecks = true);
            }
            let kinds = [Kind::Versions, Kind::Expired].into_iter();
            for kind in kinds.filter(|kind| !busy.contains(&(range, *kind))) {
                let plan = self.plan(progress, kind, &start, (safe_point, now_ms));
                let sweeps = &mut progress.sweeps[kind as usize];
                let due_since = sweeps.due_since.take().unwrap_or(start.at);
                match plan {
                    Plan::Wait => {}
                    Plan::Clean => {
                        sweeps.last.iter_mut().for_each(|last| last.up_to = safe_point);
                        self.parts.queue.add(range);
                    }
                    Plan::Sweep { after } => {
                        sweeps.due_since = Some(due_since);
                        let (replica, version) = (replica.clone(), start.version);
                        let waited = start.at.saturating_sub(due_since);
                        let priority = start.priority(sweeps.last_at(version), waited);
                        due.push(DueSweep { replica, kind, version, after, priority });
                    }
                }
            }
        }
        due.sort_by_key(|sweep| sweep.priority);
        due
    }

    fn plan(
        &self,
        progress: &Progress,
        kind: Kind,
        start: &SweepStart,
        (safe_point, now_ms): (u64, u64),
    ) -> Plan {
        let sweeps = &progress.sweeps[kind as usize];
        let before = sweeps.last_at(start.version);
        match kind {
            _ if sweeps.rechecks => Plan::Sweep { after: 0 },
            Kind::Versions => {
                let swept = self.swept_up_to(progress, start.version);
                let applied = progress.lock_free_at(start.version).get();
                start.plan_versions(before, SafePoints { now: safe_point, swept, applied })
            }
            Kind::Expired => {
                start.plan_expired(before, now_ms, self.parts.kv.ttl_values_written() > 0)
            }
        }
    }

    /// Runs one sweep. Returns which one it was.
    async fn sweep(&self, due: DueSweep) -> (RangeId, Kind) {
        let (range, kind) = (due.replica.range_id(), due.kind);
        let start = self.sweep_start(&due.replica);
        if !is_led(&due.replica) || start.version != due.version {
            return (range, kind);
        }
        let before = self.progress(range).sweeps[kind as usize].last_at(start.version).copied();
        let sweep = Sweep::new(self, &due.replica, start);
        let (what, done) = match kind {
            Kind::Versions => {
                let to = Timestamp(self.safe_point.load(Ordering::Relaxed));
                ("versions", sweep.versions(due.after, to).await)
            }
            Kind::Expired => {
                ("expired values", sweep.expired(due.after, before.map_or(0, |it| it.up_to)).await)
            }
        };
        self.update(range, |progress| {
            let sweeps = &mut progress.sweeps[kind as usize];
            sweeps.due_since = None;
            if let Ok(result) = &done {
                let wasted = before.map_or(0, |before| before.wasted_since());
                sweeps.last = Some(SweepResult { wasted, ..*result });
                sweeps.rechecks &= due.after > 0;
            }
        });
        if done.is_ok() {
            self.parts.metrics.sweeps.inc();
            if kind == Kind::Versions {
                self.parts.queue.add(range);
            }
        }
        self.record_outcome(&due.replica, what, done.map(drop));
        (range, kind)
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
            self.ranges.lock().entry(range).and_modify(|progress| progress.blocked_by = None);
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

    /// The state of the range for a sweep that starts now.
    fn sweep_start(&self, replica: &Replica) -> SweepStart {
        SweepStart {
            at: self.parts.runtime.now(),
            version: replica.descriptor().epoch.version,
            term: replica.leader().term,
            applied: replica.applied_index(),
            written_bytes: replica.written_bytes(),
        }
    }

    fn progress(&self, range: RangeId) -> Progress {
        self.ranges.lock().get(&range).copied().unwrap_or_default()
    }

    fn update(&self, range: RangeId, update: impl FnOnce(&mut Progress)) {
        update(self.ranges.lock().entry(range).or_default());
    }
}

/// True for ranges of user keys that this store leads.
fn is_led(replica: &Arc<Replica>) -> bool {
    replica.range_id() != RangeId::PLACEMENT
        && replica.is_initialised()
        && replica.leads()
        && !replica.is_merging()
}
