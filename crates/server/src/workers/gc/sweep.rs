//! Sweeps: paced scans of one range that delete old versions or expired raw values.

use std::sync::Arc;
use std::time::Duration;

use cribwork_kv::maintenance::{MaintenanceError, UncachedView, txn_span};
use cribwork_multiraft::{ConditionalDelete, ReadHandle, Replica};
use cribwork_mvcc::raw::expired_rows;
use cribwork_mvcc::{CollectParams, collect};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Cf, KeyRange, RuntimeExt, Timestamp};

use super::Collector;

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
/// Under write load, the sweep may instead delete this many versions per row written.
const DELETED_PER_WRITTEN: u64 = 4;
/// Interval at which a pause checks the number of rows written.
const IDLE_POLL: Duration = Duration::from_millis(10);
/// Raw rows scanned per step. Fewer than for versions, because their values are read too.
const STEP_RAW_ROWS: usize = 256;
/// Column families of the raw API.
const RAW: [Cf; 3] = [Cf::Raw, Cf::RawLock, Cf::RawWrite];

/// Minimum interval between sweeps of a range.
const INTERVAL_MIN: Duration = Duration::from_secs(3);
/// Unless a range is small, it is swept only once per `INTERVAL_MAX` while the bytes written to it are less than its
/// size divided by this.
const WRITTEN_DIVISOR: u64 = 16;
const INTERVAL_MAX: Duration = Duration::from_secs(600);
const SMALL_BYTES: u64 = 4 << 20;

/// The state of a range at the start of a sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SweepStart {
    /// Time by the runtime clock.
    pub(super) at: Duration,
    /// Unix milliseconds, by this store's estimate of the cluster's clock.
    pub(super) clock_ms: u64,
    /// The range's epoch version.
    pub(super) version: u64,
    /// [`Replica::written_bytes`].
    pub(super) written_bytes: u64,
    pub(super) size_bytes: u64,
}

/// The result of a completed sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SweepResult {
    pub(super) start: SweepStart,
    /// For versions, the safe point used. For expired values, the number of TTL writes covered.
    pub(super) up_to: u64,
    /// True if a later safe point will yield more garbage even without new writes.
    pub(super) more_later: bool,
    /// The earliest expiry among the remaining values, in Unix milliseconds.
    pub(super) next_end_ms: Option<u64>,
    /// Consecutive sweeps, including this one, that ran only because values had expired.
    pub(super) expiry_sweeps: u32,
}

impl SweepStart {
    /// Whether another sweep is worthwhile after the sweep `before`, given that versions may be deleted up to
    /// `safe_point`.
    pub(super) fn is_due(&self, before: Option<&SweepResult>, safe_point: Timestamp) -> bool {
        let Some(before) = before.filter(|before| before.start.version == self.version) else {
            return true;
        };
        let written = self.written_bytes.saturating_sub(before.start.written_bytes);
        let since = self.at.saturating_sub(before.start.at);
        if at_work(Quirk::BriefVersions) {
            return true;
        }
        // True once the safe point covers at least half of the time span that the previous sweep had to keep.
        let up_to_ms = Timestamp(before.up_to).physical_ms();
        let left_ms = before.start.clock_ms.saturating_sub(up_to_ms);
        let open_ms = safe_point.physical_ms().saturating_sub(up_to_ms);
        let ripe = before.more_later && open_ms > 0 && open_ms >= left_ms / 2;
        let pause = if ripe || self.is_cheap_after(before) {
            INTERVAL_MIN
        } else if self.has_expired_since(before) {
            // Values written together are deleted soon after they expire. A steady trickle backs off.
            INTERVAL_MIN
                .saturating_mul(2_u32.saturating_pow(before.expiry_sweeps))
                .min(INTERVAL_MAX)
        } else {
            INTERVAL_MAX
        };
        let anything = written > 0 || before.more_later || before.next_end_ms.is_some();
        anything && since >= pause
    }

    /// The [`SweepResult::expiry_sweeps`] of a sweep that starts now.
    pub(super) fn expiry_sweeps(&self, before: Option<&SweepResult>) -> u32 {
        let before = before.filter(|it| self.has_expired_since(it) && !self.is_cheap_after(it));
        before.map_or(0, |before| before.expiry_sweeps.saturating_add(1))
    }

    /// True if the range is small, or a sweep is cheap relative to the writes since the sweep `before`.
    fn is_cheap_after(&self, before: &SweepResult) -> bool {
        let written = self.written_bytes.saturating_sub(before.start.written_bytes);
        self.size_bytes <= SMALL_BYTES || written >= self.size_bytes / WRITTEN_DIVISOR
    }

    fn has_expired_since(&self, before: &SweepResult) -> bool {
        before.next_end_ms.is_some_and(|end_ms| end_ms <= self.clock_ms)
    }
}

/// Whether the next step is due, `after` a step that `deleted` versions, given the rows `written` since.
fn is_next_step_due(deleted: usize, after: Duration, written: u64) -> bool {
    after >= IDLE_PAUSE * deleted as u32 / STEP_ROWS as u32
        || written * DELETED_PER_WRITTEN >= deleted as u64
}

impl Collector {
    /// Takes a snapshot of the range. Fails if its epoch version has changed since the sweep started.
    async fn view(
        &self,
        replica: &Arc<Replica>,
        start: &SweepStart,
    ) -> Result<ReadHandle, MaintenanceError> {
        let handle = replica.read().await?;
        match handle.descriptor.epoch.version == start.version {
            true => Ok(handle),
            false => Err(MaintenanceError::range_changed()),
        }
    }

    /// Pauses in proportion to the time since `begun`.
    async fn pause(&self, begun: Duration) {
        let runtime = &self.parts.runtime;
        let took = runtime.now().saturating_sub(begun);
        runtime.sleep((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }

    /// Pauses after a step that deleted `versions`. Every replica applies the deletion while its readers wait, so only
    /// a few such steps run per second, unless clients create garbage faster.
    async fn pause_after_deleting(&self, versions: usize, begun: Duration) {
        let runtime = &self.parts.runtime;
        let written = || self.parts.kv.rows_written();
        let before = written();
        self.pause(begun).await;
        while !is_next_step_due(versions, runtime.now().saturating_sub(begun), written() - before) {
            runtime.sleep(IDLE_POLL).await;
        }
    }

    /// Deletes the versions that no read at `to` or later can see.
    pub(super) async fn collect_versions(
        &self,
        replica: &Arc<Replica>,
        start: SweepStart,
        to: Timestamp,
    ) -> Result<SweepResult, MaintenanceError> {
        let mut result = SweepResult { start, up_to: to.get(), ..SweepResult::default() };
        let mut resume = None;
        loop {
            let begun = self.parts.runtime.now();
            let handle = self.view(replica, &start).await?;
            let span = txn_span(&handle.descriptor);
            let snapshot = handle.snapshot.clone();
            let step = move || {
                let (records_max, batch_bytes) = (STEP_ROWS, STEP_BYTES);
                let params =
                    CollectParams { span: &span, safe_point: to, resume, records_max, batch_bytes };
                collect(&UncachedView(&*snapshot), &params)
            };
            let found = self.parts.runtime.blocking(step).await?;
            result.more_later |= found.more_later;
            if found.records > 0 {
                if handle.safe_point < to {
                    // Make the range reject reads of the versions that are about to be deleted.
                    replica.raise_safe_point(&handle.token, to).await?;
                }
                let context = self.parts.kv.context(&handle);
                drop(handle);
                // The deletion takes the keys' latches, so it follows any write to them that is in flight.
                self.parts.kv.delete_versions(&context, &found.keys, found.batch).await?;
                self.parts.metrics.versions.inc_by(found.records as u64);
            }
            resume = found.resume;
            if resume.is_none() {
                break;
            }
            match self.parts.multi.check_disk_space(replica.range_id(), false) {
                Ok(()) => self.pause_after_deleting(found.records, begun).await,
                // The disk is full, so no writes will end a longer pause: they are waiting for this sweep.
                Err(_) => self.pause(begun).await,
            }
        }
        self.parts.metrics.sweeps.inc();
        Ok(result)
    }

    /// Deletes raw values that have expired at `now_ms`, the cluster's time. A single node's clock only hides expired
    /// values.
    pub(super) async fn collect_expired(
        &self,
        replica: &Arc<Replica>,
        start: SweepStart,
        now_ms: u64,
    ) -> Result<SweepResult, MaintenanceError> {
        let mut result = SweepResult { start, ..SweepResult::default() };
        for cf in RAW {
            let mut rest = Some(replica.descriptor().span.clone());
            while let Some(span) = rest {
                let begun = self.parts.runtime.now();
                let handle = self.view(replica, &start).await?;
                let (snapshot, keys) = (handle.snapshot.clone(), span.clone());
                let step = move || {
                    expired_rows(&UncachedView(&*snapshot), cf, &keys, now_ms, STEP_RAW_ROWS)
                };
                let found = self.parts.runtime.blocking(step).await?;
                let ends = [result.next_end_ms, found.next_end_ms];
                result.next_end_ms = ends.into_iter().flatten().min();
                let stale = found.rows.into_iter();
                let stale: Vec<_> = stale
                    .map(|row| ConditionalDelete { cf, key: row.key, head: row.head })
                    .collect();
                if !stale.is_empty() {
                    let (token, count) = (handle.token, stale.len() as u64);
                    drop(handle);
                    replica.delete_if_unchanged(&token, stale).await?;
                    self.parts.metrics.expired.inc_by(count);
                }
                rest = found.resume.map(|from| KeyRange { start: from, end: span.end });
                self.pause(begun).await;
            }
        }
        self.parts.metrics.sweeps.inc();
        Ok(result)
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

    #[test]
    fn expired_values_are_swept_soon_and_a_trickle_backs_off() {
        let at = |second: u64| SweepStart {
            at: Duration::from_secs(second),
            clock_ms: second * 1000,
            size_bytes: 1 << 30,
            ..SweepStart::default()
        };
        let mut before =
            SweepResult { start: at(0), next_end_ms: Some(10_000), ..SweepResult::default() };
        let mut sweeps = Vec::new();
        for second in 0..2000 {
            let start = at(second);
            if start.is_due(Some(&before), Timestamp::ZERO) {
                let expiry_sweeps = start.expiry_sweeps(Some(&before));
                before = SweepResult {
                    start,
                    expiry_sweeps,
                    next_end_ms: Some(start.clock_ms + 1),
                    ..before
                };
                sweeps.push(second);
            }
        }
        assert_eq!(sweeps, [10, 16, 28, 52, 100, 196, 388, 772, 1372, 1972]);
        let refilled = SweepStart { written_bytes: 1 << 29, ..at(2000) };
        assert_eq!(refilled.expiry_sweeps(Some(&before)), 0);
    }

    #[test]
    fn kept_versions_are_swept_once_the_safe_point_covers_them() {
        let seconds = Duration::from_secs;
        let start = SweepStart {
            at: seconds(100),
            clock_ms: 100_000,
            version: 1,
            written_bytes: 0,
            size_bytes: 1 << 30,
        };
        let up_to = Timestamp::new(40_000, 0).get();
        let before = SweepResult { start, up_to, more_later: true, ..SweepResult::default() };
        let is_due = |after, safe_point_ms| {
            let now = SweepStart { at: start.at + seconds(after), ..start };
            now.is_due(Some(&before), Timestamp::new(safe_point_ms, 0))
        };
        assert!(!is_due(10, 69_000), "it would find little");
        assert!(is_due(10, 70_000));
        // A client asked for it just before the last walk began.
        assert!(is_due(10, 99_999));
        assert!(!is_due(1, 99_999), "the last walk was a moment ago");
        assert!(is_due(600, 69_000));
    }
}
