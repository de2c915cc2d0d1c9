//! The two loops: one scans ranges for their deadlines, and one deletes the keys that are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::Engine;
use cribwork_engine::summary::{Found, Search, Sought};
use cribwork_kv::maintenance::{Maintenance, MaintenanceError, txn_span};
use cribwork_multiraft::{MultiRaft, Replica, scan_interval};
use cribwork_pd::InternalKvClient;
use cribwork_rpc::ServerError;
use cribwork_types::{Cf, FeatureLevel, KeyRange, RangeId, Runtime, RuntimeExt, key, mutant};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::metrics::ExpiryMetrics;
use super::queue::{Candidate, LEAD_MS, Leadership, Queue};
use super::rows;
use crate::scan::scan;

/// The memory for the nearest deadlines of a store.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Interval between rounds of deletions, unless a round was full.
const ROUND_PERIOD: Duration = Duration::from_millis(500);
/// The keys of one round, and of one transaction, and the transactions that run at once.
const ROUND_KEYS_MAX: usize = 16 << 10;
const BATCH_KEYS_MAX: usize = 256;
const BATCHES_MAX: usize = 16;
/// Interval between passes over all ranges. It is longer on a store with many replicas.
const PASS_PERIOD: Duration = Duration::from_secs(1);
/// The scans that run at once.
const SCANS_MAX: usize = 2;
/// After each step a scan pauses for as long as the step took, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A deletion counts as late this long after the deadline.
const LATE_MS: u64 = 10_000;

/// Dependencies of an [`ExpiryWorker`].
pub struct ExpiryParts {
    pub kv: Maintenance,
    pub multi: MultiRaft,
    pub client: InternalKvClient,
    pub engine: Arc<dyn Engine>,
    pub runtime: Arc<dyn Runtime>,
    pub metrics: ExpiryMetrics,
}

/// Deletes the expired keys of the ranges that this store leads.
pub struct ExpiryWorker {
    parts: ExpiryParts,
    queue: Mutex<Queue>,
}

impl ExpiryWorker {
    pub fn new(parts: ExpiryParts) -> Arc<Self> {
        Arc::new(Self { parts, queue: Mutex::new(Queue::new(QUEUE_BYTES_MAX)) })
    }

    /// Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let ExpiryParts { multi, runtime, .. } = &self.parts;
        let scans = async {
            loop {
                runtime.sleep(scan_interval(PASS_PERIOD, multi.replicas().len())).await;
                if multi.features() >= Some(FeatureLevel::APPLICATIONS) {
                    self.scan_ranges().await;
                }
            }
        };
        let deletions = async {
            loop {
                self.take_applied().await;
                if self.delete_due().await < ROUND_KEYS_MAX {
                    self.parts.metrics.queued.set(self.queue.lock().len() as i64);
                    runtime.sleep(ROUND_PERIOD).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = scans => {}
            () = deletions => {}
        }
    }

    /// Runs a job over this many ranges or keys, without holding up requests.
    async fn visit<T: Send + 'static>(
        self: &Arc<Self>,
        count: usize,
        job: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let worker = self.clone();
        scan(&*self.parts.runtime, count, move || job(&worker)).await
    }

    /// Scans the ranges that have a new leadership, or are near their horizon.
    async fn scan_ranges(self: &Arc<Self>) {
        let replicas = self.parts.multi.replicas();
        let count = replicas.len();
        let pass = move |worker: &Self| {
            let led: Vec<_> =
                replicas.iter().filter_map(|it| Some((it.range_id(), leadership(it)?))).collect();
            worker.queue.lock().lead(&led, worker.parts.kv.now_ms())
        };
        let due = self.visit(count, pass).await;
        stream::iter(due).for_each_concurrent(SCANS_MAX, |range| self.scan_range(range)).await;
    }

    async fn scan_range(&self, range: RangeId) {
        let Some(replica) = self.parts.multi.replica(range) else { return };
        let now_ms = self.parts.kv.now_ms();
        let Some(from_ms) = self.queue.lock().begin_scan(range, now_ms) else { return };
        let span = txn_span(&replica.descriptor()).encoded().clone();
        let after = from_ms.saturating_sub(1);
        let near =
            Search { sought: Sought::Deadlines, after, up_to: now_ms.max(from_ms) + LEAD_MS };
        let scanned = match self.may_hold(range, &span, near).await {
            Ok(true) => self.load(&replica, &span, Search { up_to: u64::MAX, ..near }).await,
            other => other.map(drop),
        };
        if let Err(error) = scanned {
            self.queue.lock().omit(range, from_ms);
            report(range, &error);
        }
    }

    /// True if `span` may hold a deadline that `search` describes. Otherwise the later ones are left to a later scan.
    async fn may_hold(
        &self,
        range: RangeId,
        span: &KeyRange,
        search: Search,
    ) -> Result<bool, MaintenanceError> {
        let mut next_ms = u64::MAX;
        let mut rest = Some(span.clone()).filter(|it| !it.is_empty());
        while let Some(span) = rest {
            let found = self.search(&span, search).await?;
            if !found.spans.is_empty() {
                return Ok(true);
            }
            next_ms = next_ms.min(found.next.unwrap_or(u64::MAX));
            rest = found.resume.map(|start| KeyRange { start, end: span.end });
        }
        self.queue.lock().omit(range, next_ms);
        Ok(false)
    }

    /// Offers the queue all deadlines in `span` that `search` describes.
    async fn load(
        &self,
        replica: &Replica,
        span: &KeyRange,
        search: Search,
    ) -> Result<(), MaintenanceError> {
        let ExpiryParts { engine, runtime, metrics, .. } = &self.parts;
        let mut rest = Some(span.clone());
        while let Some(span) = rest {
            let mut begun = runtime.now();
            let Found { mut spans, resume, .. } = self.search(&span, search).await?;
            rest = resume.map(|start| KeyRange { start, end: span.end });
            while !spans.is_empty() {
                if leadership(replica).is_none() {
                    return Err(MaintenanceError::range_changed());
                }
                let snapshot = engine.data_snapshot();
                let step = runtime.blocking(move || rows::scan(&*snapshot, &spans)).await;
                let step = step.map_err(ServerError::from)?;
                spans = step.rest;
                metrics.scanned_keys.inc_by(step.keys);
                self.add_all(replica.range_id(), step.deadlines);
                self.pause(begun).await;
                begun = runtime.now();
            }
        }
        Ok(())
    }

    fn add_all(&self, range: RangeId, deadlines: Vec<(u64, Bytes)>) {
        let mut queue = self.queue.lock();
        for (deadline_ms, encoded) in deadlines {
            queue.add(Candidate::new(range, encoded, deadline_ms));
        }
    }

    /// Pauses a scan after a step, and while the deletions are behind. Keys that are due would otherwise displace each
    /// other from the queue.
    async fn pause(&self, begun: Duration) {
        let runtime = &self.parts.runtime;
        runtime.sleep(runtime.now().saturating_sub(begun).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        while self.has_due(ROUND_KEYS_MAX) {
            runtime.sleep(PAUSE_MAX).await;
        }
    }

    async fn search(&self, span: &KeyRange, search: Search) -> Result<Found, ServerError> {
        let snapshot = self.parts.engine.data_snapshot();
        let span = span.clone();
        let job = move || snapshot.search(Cf::Write, &span, search);
        Ok(self.parts.runtime.blocking(job).await?)
    }

    /// True if `count` keys are due by this store's clock, which follows the oracle where that is ahead.
    fn has_due(&self, count: usize) -> bool {
        self.queue.lock().has_due(count, self.parts.kv.now_ms())
    }

    /// Moves the deadlines that this store has applied into the queue, which ignores those of other leaders.
    async fn take_applied(self: &Arc<Self>) {
        let applied = self.parts.kv.take_deadlines();
        if let Some(missed_ms) = applied.missed_ms {
            self.queue.lock().omit_everywhere(missed_ms);
        }
        let keys = applied.keys;
        let count = keys.len();
        let add = move |worker: &Self| {
            for (deadline_ms, encoded) in keys {
                if let Some(replica) = worker.parts.multi.replica_for_key(&encoded) {
                    let candidate = Candidate::new(replica.range_id(), encoded, deadline_ms);
                    worker.queue.lock().add(candidate);
                }
            }
        };
        self.visit(count, add).await;
    }

    /// Runs one round of deletions. Returns the number of its candidates.
    async fn delete_due(self: &Arc<Self>) -> usize {
        if !self.has_due(1) {
            return 0;
        }
        // The deletion judges by a later timestamp. By a clock that is ahead of it, a key would be kept and forgotten.
        let Ok(now) = self.parts.client.now().await else { return 0 };
        let now_ms = now.physical_ms();
        let due = self.queue.lock().take_due(ROUND_KEYS_MAX, now_ms);
        let count = due.len();
        let batches = self.visit(count, move |worker| worker.batches(due)).await;
        let delete = |batch| self.delete_batch(batch, now_ms);
        stream::iter(batches).for_each_concurrent(BATCHES_MAX, delete).await;
        count
    }

    /// Divides `due` into batches of distinct keys, by the ranges that hold them now.
    fn batches(&self, due: Vec<Candidate>) -> Vec<Vec<Candidate>> {
        let mut by_range: BTreeMap<RangeId, Vec<Candidate>> = BTreeMap::new();
        for mut candidate in due {
            if let Some(replica) = self.parts.multi.replica_for_key(&candidate.encoded) {
                candidate.range = replica.range_id();
            }
            by_range.entry(candidate.range).or_default().push(candidate);
        }
        let mut batches = Vec::new();
        for mut candidates in by_range.into_values() {
            candidates
                .sort_by(|a, b| (&a.encoded, a.deadline_ms).cmp(&(&b.encoded, b.deadline_ms)));
            candidates.dedup_by(|a, b| a.encoded == b.encoded);
            batches.extend(candidates.chunks(BATCH_KEYS_MAX).map(<[Candidate]>::to_vec));
        }
        batches
    }

    /// Deletes those keys of one range that have expired at `now_ms`, and puts back the ones that must wait.
    async fn delete_batch(&self, batch: Vec<Candidate>, now_ms: u64) {
        let range = batch[0].range;
        let Some(replica) = self.parts.multi.replica(range).filter(|it| leadership(it).is_some())
        else {
            // The same leadership may resume, as after a transfer that has failed.
            let mut queue = self.queue.lock();
            return batch.iter().for_each(|it| queue.omit(range, it.deadline_ms));
        };
        let left = self.delete(&replica, &batch, now_ms).await.unwrap_or_else(|error| {
            report(range, &error);
            batch
        });
        self.parts.metrics.retries.inc_by(left.len() as u64);
        if !mutant!("locked-key-never-deleted") {
            let mut queue = self.queue.lock();
            left.into_iter().for_each(|candidate| queue.retry(candidate, now_ms));
        }
    }

    /// Returns the candidates that are locked.
    async fn delete(
        &self,
        replica: &Arc<Replica>,
        batch: &[Candidate],
        now_ms: u64,
    ) -> Result<Vec<Candidate>, MaintenanceError> {
        let ExpiryParts { kv, engine, runtime, metrics, .. } = &self.parts;
        let snapshot = engine.data_snapshot();
        let batch = batch.to_vec();
        let expired = runtime.blocking(move || rows::expired(&*snapshot, &batch, now_ms)).await;
        let mut expired = expired.map_err(ServerError::from)?;
        if expired.is_empty() {
            return Ok(expired);
        }
        let handle = replica.evaluate().await?;
        if !expired.iter().all(|it| handle.descriptor.span.contains(&it.encoded)) {
            return Err(MaintenanceError::range_changed());
        }
        let context = kv.context(&handle);
        drop(handle);
        let keys = expired.iter().filter_map(|it| key::decode(&it.encoded).ok()).map(Bytes::from);
        let locked = kv.delete_expired(&context, keys.collect()).await?;
        let locked: Vec<Bytes> = locked.iter().map(|plain| key::encode(plain).into()).collect();
        let left = expired.extract_if(.., |it| locked.contains(&it.encoded)).collect();
        let late_before_ms = kv.now_ms().saturating_sub(LATE_MS);
        let late = expired.iter().filter(|it| it.deadline_ms < late_before_ms);
        metrics.late.inc_by(late.count() as u64);
        metrics.deleted.inc_by(expired.len() as u64);
        Ok(left)
    }
}

/// `None` unless this store leads `replica`, and it holds users' keys.
fn leadership(replica: &Replica) -> Option<Leadership> {
    let is_led =
        replica.leads() && replica.range_id() != RangeId::PLACEMENT && replica.is_initialised();
    is_led.then(|| Leadership {
        term: replica.leader().term,
        version: replica.descriptor().epoch.version,
    })
}

fn report(range: RangeId, error: &MaintenanceError) {
    match error.is_persistent() {
        true => tracing::warn!(%range, %error, "the deletion of expired keys is blocked"),
        false => tracing::debug!(%range, %error, "cannot delete expired keys now"),
    }
}
