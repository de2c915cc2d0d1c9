//! Sweeps: paced scans of one range that delete old versions or expired raw values. A sweep asks the engine where the
//! garbage of an interval of time may be, and reads only there.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::EngineSnapshot;
use cribwork_engine::summary::{Found, Search, Sought};
use cribwork_kv::maintenance::{MaintenanceError, UncachedView, txn_span};
use cribwork_multiraft::{ConditionalDelete, ReadHandle, Replica};
use cribwork_mvcc::raw::expired_rows_in;
use cribwork_mvcc::{CollectParams, Examined, collect_in};
use cribwork_rpc::ServerError;
use cribwork_types::{Cf, KeyRange, RuntimeExt, Timestamp};

use super::Collector;
use super::schedule::{SweepResult, SweepStart};

/// Limits of one step: rows scanned, and bytes of deleted keys.
const STEP_ROWS: usize = 1024;
const STEP_BYTES: usize = 256 << 10;
/// A pause lasts this many times as long as the step before it.
const PAUSE_FACTOR: u32 = 4;
/// Minimum pause, so that steps which take no measurable time do not run back to back.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Maximum pause. A step that took very long was stalled, not working.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Pause after a step that deleted all of its rows, while no client writes.
const IDLE_PAUSE: Duration = Duration::from_millis(300);
/// Under write load, the sweeps may instead delete this many versions per row written.
const DELETED_PER_WRITTEN: u64 = 4;
/// Interval at which a pause checks the number of rows written.
const IDLE_POLL: Duration = Duration::from_millis(10);
/// Raw rows scanned per step. Fewer than for versions, because their values are read too.
const STEP_RAW_ROWS: usize = 256;
/// Column families of the raw API.
const RAW: [Cf; 3] = [Cf::Raw, Cf::RawLock, Cf::RawWrite];

/// Whether the next step is due, `after` a step that `deleted` versions, given the rows `written` since.
fn is_next_step_due(deleted: usize, after: Duration, written: u64) -> bool {
    after >= IDLE_PAUSE * deleted as u32 / STEP_ROWS as u32
        || written * DELETED_PER_WRITTEN >= deleted as u64
}

/// A sweep of one range in progress.
pub(super) struct Sweep<'a> {
    collector: &'a Collector,
    replica: &'a Arc<Replica>,
    result: SweepResult,
}

impl<'a> Sweep<'a> {
    pub(super) fn new(
        collector: &'a Collector,
        replica: &'a Arc<Replica>,
        start: SweepStart,
    ) -> Self {
        Self { collector, replica, result: SweepResult { start, ..SweepResult::default() } }
    }

    /// Deletes the versions that no read at `to` or later can see, given that none was left at the safe point `after`.
    pub(super) async fn versions(
        mut self,
        after: u64,
        to: Timestamp,
    ) -> Result<SweepResult, MaintenanceError> {
        let search = Search { sought: Sought::Garbage, after, up_to: to.get() };
        let mut rest = Some(self.replica.descriptor().span.clone());
        while let Some(span) = rest.take() {
            let begun = self.now();
            // The leader's snapshot has every commit up to the safe point, because no range has a lock there.
            let snapshot = self.view().await?.snapshot;
            let found = self.search(snapshot, Cf::Write, &span, search).await?;
            rest = found.resume.map(|start| KeyRange { start, end: span.end });
            if !found.spans.is_empty() {
                self.collect_versions(found.spans.into(), to, rest.is_none()).await?;
            } else if rest.is_some() {
                self.pause(begun).await;
            }
        }
        Ok(SweepResult { up_to: to.get(), ..self.result })
    }

    /// Deletes the old versions in `spans`. If they are the last of the sweep, it ends without a pause.
    async fn collect_versions(
        &mut self,
        spans: Arc<[KeyRange]>,
        to: Timestamp,
        are_last: bool,
    ) -> Result<(), MaintenanceError> {
        let (parts, mut resume) = (&self.collector.parts, None);
        loop {
            let begun = self.now();
            let handle = self.view().await?;
            let span = txn_span(&handle.descriptor);
            let (snapshot, spans) = (handle.snapshot.clone(), spans.clone());
            let step = move || {
                let (records_max, batch_bytes) = (STEP_ROWS, STEP_BYTES);
                let params =
                    CollectParams { span: &span, safe_point: to, resume, records_max, batch_bytes };
                collect_in(&UncachedView(&*snapshot), &params, &spans)
            };
            let (found, read) = parts.runtime.blocking(step).await?;
            self.count(read, found.records);
            if found.records > 0 && handle.safe_point < to {
                // Make the range reject reads of the versions that are about to be deleted.
                self.replica.raise_safe_point(&handle.token, to).await?;
            }
            let context = parts.kv.context(&handle);
            drop(handle);
            if found.records > 0 {
                // The deletion takes the keys' latches, so it follows any write to them that is in flight.
                parts.kv.delete_versions(&context, &found.keys, found.batch).await?;
                parts.metrics.versions.inc_by(found.records as u64);
            }
            resume = found.resume;
            if resume.is_some() || !are_last {
                self.pause_after_deleting(found.records, begun).await;
            }
            if resume.is_none() {
                return Ok(());
            }
        }
    }

    /// Deletes raw values that have expired after `after_ms`. `swept_ms` is where the last sweep has ended.
    pub(super) async fn expired(
        mut self,
        after_ms: u64,
        swept_ms: u64,
    ) -> Result<SweepResult, MaintenanceError> {
        let parts = &self.collector.parts;
        let mut search =
            Search { sought: Sought::Expiry, after: after_ms, up_to: parts.kv.now_ms() };
        if !self.may_hold(search).await? {
            return Ok(SweepResult { up_to: swept_ms, ..self.expired_up_to(search.up_to) });
        }
        // Only the cluster's time deletes values. A single node's clock merely hides them.
        (search.up_to, self.result.next) = (parts.client.now().await?.physical_ms(), None);
        for cf in RAW {
            let mut rest = Some(self.replica.descriptor().span.clone());
            while let Some(span) = rest.take() {
                let snapshot = self.view().await?.snapshot;
                let found = self.search(snapshot, cf, &span, search).await?;
                rest = found.resume.map(|start| KeyRange { start, end: span.end });
                self.collect_expired(cf, found.spans, search.up_to).await?;
            }
        }
        Ok(self.expired_up_to(search.up_to))
    }

    fn expired_up_to(&self, now_ms: u64) -> SweepResult {
        let is_due_at_once = self.result.next.is_some_and(|next| next <= now_ms + 1);
        let is_false_alarm = is_due_at_once && self.result.deleted_rows == 0;
        SweepResult { up_to: now_ms, is_false_alarm, ..self.result }
    }

    /// True if the local replica may hold a raw value that `search` describes. It does not confirm the leadership,
    /// which could wake the range: what the replica has yet to apply is looked at once it has.
    async fn may_hold(&mut self, search: Search) -> Result<bool, MaintenanceError> {
        for cf in RAW {
            let mut rest = Some(self.replica.descriptor().span.clone());
            while let Some(span) = rest.take() {
                let (begun, snapshot) = (self.now(), self.collector.parts.engine.snapshot());
                let found = self.search(snapshot, cf, &span, search).await?;
                if !found.spans.is_empty() {
                    return Ok(true);
                }
                rest = found.resume.map(|start| KeyRange { start, end: span.end });
                if rest.is_some() {
                    self.pause(begun).await;
                }
            }
        }
        Ok(false)
    }

    async fn collect_expired(
        &mut self,
        cf: Cf,
        mut spans: Vec<KeyRange>,
        now_ms: u64,
    ) -> Result<(), MaintenanceError> {
        let parts = &self.collector.parts;
        while !spans.is_empty() {
            let begun = self.now();
            let ReadHandle { snapshot, token, .. } = self.view().await?;
            let keys = spans.clone();
            let step = move || {
                expired_rows_in(&UncachedView(&*snapshot), cf, &keys, now_ms, STEP_RAW_ROWS)
            };
            let (found, read) = parts.runtime.blocking(step).await?;
            self.count(read, found.rows.len());
            let stale = found.rows.into_iter();
            let stale: Vec<_> =
                stale.map(|row| ConditionalDelete { cf, key: row.key, head: row.head }).collect();
            if !stale.is_empty() {
                let count = stale.len() as u64;
                self.replica.delete_if_unchanged(&token, stale).await?;
                parts.metrics.expired.inc_by(count);
            }
            let rest = found.resume.map(|start| KeyRange { start, ..KeyRange::all() });
            let left = spans.iter().filter_map(|span| Some(span.intersection(rest.as_ref()?)));
            spans = left.filter(|span| !span.is_empty()).collect();
            self.pause(begun).await;
        }
        Ok(())
    }

    /// Finds the first spans of `span` that need reading, and notes when more garbage is due.
    async fn search(
        &mut self,
        snapshot: Arc<dyn EngineSnapshot>,
        cf: Cf,
        span: &KeyRange,
        search: Search,
    ) -> Result<Found, MaintenanceError> {
        let (runtime, span) = (&self.collector.parts.runtime, span.clone());
        let clock = runtime.clone();
        let job = move || {
            let begun = clock.now();
            (snapshot.search(cf, &span, search), clock.now().saturating_sub(begun))
        };
        let (found, took) = runtime.blocking(job).await;
        let found = found.map_err(ServerError::from)?;
        self.result.searching += took;
        self.result.next = self.result.next.into_iter().chain(found.next).min();
        Ok(found)
    }

    fn count(&mut self, read: Examined, deleted: usize) {
        self.result.read.rows += read.rows;
        self.result.read.bytes += read.bytes;
        self.result.deleted_rows += deleted as u64;
        self.collector.parts.metrics.read_bytes.inc_by(read.bytes);
    }

    /// Takes a snapshot of the range. Fails if its epoch version has changed since the sweep started.
    async fn view(&self) -> Result<ReadHandle, MaintenanceError> {
        let handle = self.replica.read().await?;
        match handle.descriptor.epoch.version == self.result.start.version {
            true => Ok(handle),
            false => Err(MaintenanceError::range_changed()),
        }
    }

    fn now(&self) -> Duration {
        self.collector.parts.runtime.now()
    }

    /// Pauses in proportion to the time since `begun`.
    async fn pause(&self, begun: Duration) {
        let took = self.now().saturating_sub(begun);
        self.collector.parts.runtime.sleep((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }

    /// Pauses after a step that deleted `versions`. Every replica applies the deletion while its readers wait, so the
    /// store's sweeps together run only a few such steps per second, unless clients create garbage faster.
    async fn pause_after_deleting(&self, versions: usize, begun: Duration) {
        let parts = &self.collector.parts;
        let written = || parts.kv.rows_written();
        let mut since = (begun, written());
        self.pause(begun).await;
        // On a full disk, no writes will end a longer pause: they are waiting for this sweep.
        if versions == 0 || parts.multi.check_disk_space(self.replica.range_id(), false).is_err() {
            return;
        }
        let mut spent = self.collector.deletion_budget.lock().await;
        since = (since.0.max(spent.0), since.1.max(spent.1));
        while !is_next_step_due(versions, self.now().saturating_sub(since.0), written() - since.1) {
            parts.runtime.sleep(IDLE_POLL).await;
        }
        *spent = (self.now(), written());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_slow_unless_clients_write() {
        let ms = Duration::from_millis;
        assert!(!is_next_step_due(1024, ms(290), 255));
        assert!(is_next_step_due(1024, ms(300), 0) && is_next_step_due(1024, ms(1), 256));
        assert!(
            is_next_step_due(10, ms(3), 0) && is_next_step_due(0, ms(0), 0),
            "there was little to apply"
        );
    }
}
