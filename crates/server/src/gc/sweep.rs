//! Walks over a range that delete what nobody can read any more: a step, a pause, a step.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_multiraft::{ReadHandle, Replica, StaleRow};
use cribwork_mvcc::raw::expired_rows;
use cribwork_mvcc::{CollectParams, collect};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Cf, KeyRange, Timestamp};

use super::Collector;
use cribwork_kv::context::{as_read, txn_span};
use cribwork_kv::failure::{self, Failure};
use cribwork_kv::txn_write::txn_keys;
use cribwork_kv::view::View;

/// Rows that one step looks at, and bytes of the keys that it deletes.
const STEP_ROWS: usize = 1024;
const STEP_BYTES: usize = 256 << 10;
/// A pause is so many times as long as the step before it.
const PAUSE_FACTOR: u32 = 4;
/// Shortest pause: one step that takes no time must not follow another.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Longest: a step that stood still for a second was no work.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Pause after a step that has deleted all that it looked at, while nobody writes.
const LEISURE: Duration = Duration::from_millis(300);
/// Versions that are deleted for each row that clients write, if that is quicker.
const DELETED_PER_WRITTEN: u64 = 4;
/// Time between two looks at how much they have written.
const LEISURE_LOOK: Duration = Duration::from_millis(10);
/// Rows of the raw API that one step looks at. They come with their values, unlike versions.
const STEP_RAW_ROWS: usize = 256;
/// Families of the raw API.
const RAW: [Cf; 3] = [Cf::Raw, Cf::RawLock, Cf::RawWrite];

/// Time from one walk over a range to the next, at least.
const AGAIN_MIN: Duration = Duration::from_secs(3);
/// A range of which less than this was written is walked over only every so often, unless it is small.
const WRITTEN_PART: u64 = 16;
const AGAIN_SELDOM: Duration = Duration::from_secs(600);
const SMALL_BYTES: u64 = 4 << 20;

/// How a range is when a walk over it begins.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    /// Runtime clock.
    pub(super) at: Duration,
    /// Unix milliseconds, by the cluster's clock as this store knows it.
    pub(super) clock_ms: u64,
    /// Of the range.
    pub(super) version: u64,
    /// [`Replica::written_bytes`].
    pub(super) written_bytes: u64,
    pub(super) size_bytes: u64,
}

/// A walk that has come to its end.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Swept {
    pub(super) pass: Pass,
    /// Of what it was: the safe point, or how many values with an end had been written.
    pub(super) up_to: u64,
    /// There will be garbage even if nothing is written.
    pub(super) more_later: bool,
    /// When the first of the values that were left ends, Unix milliseconds.
    pub(super) next_end_ms: Option<u64>,
    /// Walks in a row, up to this one, that were made only because values had expired.
    pub(super) expiry_walks: u32,
}

impl Pass {
    /// Whether what a walk would find, after the one `before`, is worth its while. Versions may go up to `safe_point`.
    pub(super) fn is_due(&self, before: Option<&Swept>, safe_point: Timestamp) -> bool {
        let Some(before) = before.filter(|before| before.pass.version == self.version) else {
            return true;
        };
        let written = self.written_bytes.saturating_sub(before.pass.written_bytes);
        let since = self.at.saturating_sub(before.pass.at);
        if at_work(Quirk::BriefVersions) {
            return true;
        }
        // Of the time from which the walk before had to leave versions, half or more is open now.
        let up_to_ms = Timestamp(before.up_to).physical_ms();
        let left_ms = before.pass.clock_ms.saturating_sub(up_to_ms);
        let open_ms = safe_point.physical_ms().saturating_sub(up_to_ms);
        let ripe = before.more_later && open_ms > 0 && open_ms >= left_ms / 2;
        let pause = if ripe || self.is_cheap_after(before) {
            AGAIN_MIN
        } else if self.has_expired_since(before) {
            // Values written together are gone soon after they expire. A steady trickle backs off.
            AGAIN_MIN.saturating_mul(2_u32.saturating_pow(before.expiry_walks)).min(AGAIN_SELDOM)
        } else {
            AGAIN_SELDOM
        };
        let anything = written > 0 || before.more_later || before.next_end_ms.is_some();
        anything && since >= pause
    }

    /// [`Swept::expiry_walks`] of a walk that begins now.
    pub(super) fn expiry_walks(&self, before: Option<&Swept>) -> u32 {
        let before = before.filter(|it| self.has_expired_since(it) && !self.is_cheap_after(it));
        before.map_or(0, |before| before.expiry_walks.saturating_add(1))
    }

    /// True if the range is small, or a walk costs little beside what was written since the one `before`.
    fn is_cheap_after(&self, before: &Swept) -> bool {
        let written = self.written_bytes.saturating_sub(before.pass.written_bytes);
        self.size_bytes <= SMALL_BYTES || written >= self.size_bytes / WRITTEN_PART
    }

    fn has_expired_since(&self, before: &Swept) -> bool {
        before.next_end_ms.is_some_and(|end_ms| end_ms <= self.clock_ms)
    }
}

/// Whether the next step is due, so long `after` one that has `deleted` versions, with rows `written` since.
fn has_rested(deleted: usize, after: Duration, written: u64) -> bool {
    after >= LEISURE * deleted as u32 / STEP_ROWS as u32
        || written * DELETED_PER_WRITTEN >= deleted as u64
}

impl Collector {
    /// A view of the range, if it is still the one that the walk began with.
    async fn view(&self, replica: &Arc<Replica>, pass: &Pass) -> Result<ReadHandle, Failure> {
        let handle = replica.read().await?;
        match handle.descriptor.epoch.version == pass.version {
            true => Ok(handle),
            false => Err(failure::busy("the range has changed", 0)),
        }
    }

    /// Lets others work, for longer than it took since `begun`.
    async fn pause(&self, begun: Duration) {
        let runtime = &self.parts.runtime;
        let took = runtime.now().saturating_sub(begun);
        runtime.sleep((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }

    /// The same after a step that has deleted so many `versions`. Every replica applies that, and its readers wait
    /// meanwhile: so there are few such steps a second, unless garbage is being made faster.
    async fn pause_after_deleting(&self, versions: usize, begun: Duration) {
        let runtime = &self.parts.runtime;
        let written = || self.parts.kv.core.written_rows.load(Ordering::Relaxed);
        let before = written();
        self.pause(begun).await;
        while !has_rested(versions, runtime.now().saturating_sub(begun), written() - before) {
            runtime.sleep(LEISURE_LOOK).await;
        }
    }

    /// Deletes the versions that reads at `to` and later do without.
    pub(super) async fn collect_versions(
        &self,
        replica: &Arc<Replica>,
        pass: Pass,
        to: Timestamp,
    ) -> Result<Swept, Failure> {
        let mut swept = Swept { pass, up_to: to.get(), ..Swept::default() };
        let mut resume = None;
        loop {
            let begun = self.parts.runtime.now();
            let handle = self.view(replica, &pass).await?;
            let span = txn_span(&handle.descriptor, &KeyRange::all());
            let (records_max, batch_bytes) = (STEP_ROWS, STEP_BYTES);
            let params =
                CollectParams { span: &span, safe_point: to, resume, records_max, batch_bytes };
            let found = collect(&View(&*handle.snapshot), &params)?;
            swept.more_later |= found.more_later;
            if found.records > 0 {
                if handle.safe_point < to {
                    // From here on nobody reads what is about to go.
                    replica.raise_safe_point(&handle.token, to).await?;
                }
                let context = as_read(&handle, self.parts.store);
                drop(handle);
                // Whoever still writes a record of these keys has done so before they are deleted.
                let (core, batch) = (&self.parts.kv.core, found.batch);
                core.write(context.as_ref(), txn_keys(found.keys.iter()), |_| Ok((batch, ())))
                    .await?;
                self.parts.metrics.versions.inc_by(found.records as u64);
            }
            resume = found.resume;
            if resume.is_none() {
                break;
            }
            match self.parts.multi.check_room(replica.range_id(), false) {
                Ok(()) => self.pause_after_deleting(found.records, begun).await,
                // Nobody writes, because all wait for this.
                Err(_) => self.pause(begun).await,
            }
        }
        self.parts.metrics.sweeps.inc();
        Ok(swept)
    }

    /// Deletes raw values whose time is up at `now_ms`, the time of the cluster: clocks of single nodes only hide
    /// them.
    pub(super) async fn collect_expired(
        &self,
        replica: &Arc<Replica>,
        pass: Pass,
        now_ms: u64,
    ) -> Result<Swept, Failure> {
        let mut swept = Swept { pass, ..Swept::default() };
        for cf in RAW {
            let mut rest = Some(replica.descriptor().span.clone());
            while let Some(span) = rest {
                let begun = self.parts.runtime.now();
                let handle = self.view(replica, &pass).await?;
                let found =
                    expired_rows(&View(&*handle.snapshot), cf, &span, now_ms, STEP_RAW_ROWS)?;
                let ends = [swept.next_end_ms, found.next_end_ms];
                swept.next_end_ms = ends.into_iter().flatten().min();
                let stale = found.rows.into_iter();
                let stale: Vec<_> =
                    stale.map(|row| StaleRow { cf, key: row.key, head: row.head }).collect();
                if !stale.is_empty() {
                    let (token, count) = (handle.token, stale.len() as u64);
                    drop(handle);
                    replica.delete_stale(&token, stale).await?;
                    self.parts.metrics.expired.inc_by(count);
                }
                rest = found.resume.map(|start| KeyRange { start, end: span.end });
                self.pause(begun).await;
            }
        }
        self.parts.metrics.sweeps.inc();
        Ok(swept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleting_is_slow_unless_garbage_is_being_made() {
        let ms = Duration::from_millis;
        assert!(!has_rested(1024, ms(290), 255));
        assert!(has_rested(1024, ms(300), 0) && has_rested(1024, ms(1), 256));
        assert!(has_rested(10, ms(3), 0) && has_rested(0, ms(0), 0), "there was little to apply");
    }

    #[test]
    fn expired_values_of_an_idle_range_go_soon_and_a_trickle_backs_off() {
        let at = |second: u64| Pass {
            at: Duration::from_secs(second),
            clock_ms: second * 1000,
            size_bytes: 1 << 30,
            ..Pass::default()
        };
        let mut before = Swept { pass: at(0), next_end_ms: Some(10_000), ..Swept::default() };
        let mut walks = Vec::new();
        for second in 0..2000 {
            let pass = at(second);
            if pass.is_due(Some(&before), Timestamp::ZERO) {
                let expiry_walks = pass.expiry_walks(Some(&before));
                before =
                    Swept { pass, expiry_walks, next_end_ms: Some(pass.clock_ms + 1), ..before };
                walks.push(second);
            }
        }
        assert_eq!(walks, [10, 16, 28, 52, 100, 196, 388, 772, 1372, 1972]);
        let refilled = Pass { written_bytes: 1 << 29, ..at(2000) };
        assert_eq!(refilled.expiry_walks(Some(&before)), 0);
    }

    #[test]
    fn what_had_to_wait_is_collected_as_soon_as_it_may() {
        let seconds = Duration::from_secs;
        let pass = Pass {
            at: seconds(100),
            clock_ms: 100_000,
            version: 1,
            written_bytes: 0,
            size_bytes: 1 << 30,
        };
        let up_to = Timestamp::new(40_000, 0).get();
        let before = Swept { pass, up_to, more_later: true, ..Swept::default() };
        let is_due = |after, safe_point_ms| {
            let now = Pass { at: pass.at + seconds(after), ..pass };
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
