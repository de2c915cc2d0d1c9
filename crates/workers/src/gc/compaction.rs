//! Reclaims the disk space of deleted rows. A deletion is a tombstone until a compaction drops it together with the
//! row, and RocksDB does not compact key spans that receive no writes.
//!
//! Two things trigger a compaction: many deleted rows in a range, which slow down scans, and deleted values that take a
//! large share of its space ([`space`](super::space)). While the disk is full, any deleted value does.
//!
//! The same thread rewrites the table files of older releases, once. They have no properties, so every sweep, increment
//! and feed would have to scan them. It also frees the dead values in blob files, and
//! brings the files of an encrypted store to its keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::{Encryption, Engine, EngineError};
use cribwork_multiraft::{DiskUsage, MultiRaft, Replica};
use cribwork_types::scale::scaled;
use cribwork_types::{Cf, KeyRange, RangeId, Runtime, RuntimeExt, namespace};
use tokio_util::sync::CancellationToken;

use super::metrics::GcMetrics;
use super::space::{Group, Unchecked, part_starts};
use crate::range_sizes::RangeSizes;

/// Interval between checks.
const PERIOD: Duration = Duration::from_secs(5);
/// The same while space is short. No pause is longer then.
const FULL_PERIOD: Duration = Duration::from_secs(1);
/// Rows deleted in a range before it is worth a compaction.
const ROWS_MIN: u64 = 16_384;
/// Deletions count as finished this long after the last one. A busy machine may stall a sweep for seconds, and rows
/// deleted after a compaction must wait for the next.
const QUIET: Duration = Duration::from_secs(30);
/// With this many deleted rows, a range is compacted without waiting for the deletions to finish.
const ROWS_MANY: u64 = 64 * ROWS_MIN;
/// Minimum interval between compactions of a range.
const INTERVAL_MIN: Duration = Duration::from_secs(300);
/// A pause lasts this many times as long as the compaction before it.
const PAUSE_FACTOR: u32 = 2;
/// The same after a check that found too little garbage: such checks take about a twentieth of a core.
const CHECK_PAUSE_FACTOR: u32 = 19;
/// Maximum pause, so that one slow step does not hold up all others.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A round starts no further check after this time, so that the next round can note new deletions.
const ROUND_MAX: Duration = Duration::from_secs(10);
/// Old files are rewritten only while this much of the disk is free, or a tenth of it.
const REWRITE_SPACE_MIN: u64 = 4 << 30;
/// Minimum interval between compactions of the logs.
const LOGS_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The same while the disk is full.
const FULL_LOGS_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The logs are compacted once their deleted entries have grown by this much, and by more than the live ones take. While
/// all members are up, RocksDB's own compactions leave less.
const DEAD_LOG_BYTES_MIN: u64 = 4 << 30;

/// Notices when the long logs for a member that was down have been deleted. They fill several levels, and their
/// tombstones are too small to start a flush or a compaction.
#[derive(Default)]
struct DeadLogs {
    /// The lowest estimate of the dead bytes since the last compaction. A compaction that frees nothing is not repeated.
    floor_bytes: u64,
}

impl DeadLogs {
    /// Records the size of the logs' files and of their live entries. Returns true if a compaction is due.
    fn observe(&mut self, file_bytes: u64, live_bytes: u64) -> bool {
        let dead_bytes = file_bytes.saturating_sub(live_bytes);
        let new_bytes = dead_bytes.saturating_sub(self.floor_bytes);
        let is_due = new_bytes >= scaled(DEAD_LOG_BYTES_MIN).max(live_bytes);
        self.floor_bytes = if is_due { dead_bytes } else { self.floor_bytes.min(dead_bytes) };
        is_due
    }
}

/// The deletions in one local range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Deletions {
    /// [`Replica::deleted_rows`] at the last check, and when it last changed, by the runtime clock.
    seen: u64,
    since: Duration,
    /// The same count at the last compaction, and the time of that compaction.
    compacted: u64,
    at: Option<Duration>,
}

impl Deletions {
    /// Records the number of rows `deleted` by `now`. Returns true if a compaction is due.
    fn observe(&mut self, deleted: u64, now: Duration) -> bool {
        if deleted != self.seen {
            (self.seen, self.since) = (deleted, now);
        }
        let waiting = deleted.saturating_sub(self.compacted);
        waiting >= ROWS_MIN
            && (now >= self.since + QUIET || waiting >= ROWS_MANY)
            && self.at.is_none_or(|at| now >= at + INTERVAL_MIN)
    }
}

/// Compacts spans with many deletions. Runs on every store, for leaders and followers alike.
pub struct Compaction {
    pub multi: MultiRaft,
    pub engine: Arc<dyn Engine>,
    pub sizes: Arc<RangeSizes>,
    pub runtime: Arc<dyn Runtime>,
    pub metrics: GcMetrics,
    pub data_key_lifetime: Duration,
}

impl Compaction {
    /// Runs until `stop`. Blocks its thread during compactions.
    pub async fn run(self, stop: CancellationToken) {
        // Another thread has to end a compaction, which may take minutes.
        let (engine, runtime, stopped) = (self.engine.clone(), self.runtime.clone(), stop.clone());
        self.runtime.spawn(Box::pin(async move {
            stopped.cancelled().await;
            runtime.blocking(move || engine.cancel_compactions()).await;
        }));
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = self.work() => {}
        }
    }

    async fn work(&self) {
        let (mut deletions, mut unchecked) = (BTreeMap::new(), Unchecked::default());
        // Whether the logs may hold garbage, and when they were last compacted.
        let (mut logs_due, mut logs_at) = (false, None::<Duration>);
        let mut dead_logs = DeadLogs::default();
        let mut is_rewriting_paused = false;
        loop {
            self.runtime.sleep(if self.is_short_of_space() { FULL_PERIOD } else { PERIOD }).await;
            let is_full = self.is_full();
            // Once writes have stopped, nothing else would free the logs.
            logs_due |= is_full && !unchecked.is_urgent;
            unchecked.is_urgent = is_full;
            for replica in self.due(&mut deletions) {
                let span = replica.descriptor().span.clone();
                self.paced(|| self.compact(namespace::data_spans(&span))).await;
            }
            self.note_deletions(&mut unchecked);
            // Parts that fall due during the round wait for the next, which first notes their new deletions.
            let (begun, mut any_due) = (self.runtime.now(), true);
            while any_due && self.runtime.now() < begun + ROUND_MAX {
                let reclaim = || {
                    let size = |cf, span: &KeyRange| self.engine.approximate_size_bytes(cf, span);
                    let group = unchecked.take_due(begun, size);
                    any_due = group.is_some();
                    group.map_or(Ok(false), |group| self.reclaim(&group, is_full))
                };
                logs_due |= self.paced(reclaim).await;
            }
            self.repeat(|| self.rewrite_old_file()).await;
            self.repeat(|| self.engine.maintain_blob_files(is_full)).await;
            if let Some(encryption) = self.engine.encryption() {
                self.maintain_encryption(&*encryption, &mut is_rewriting_paused).await;
            }
            logs_due |= dead_logs.observe(self.log_file_bytes(), self.multi.log_bytes());
            let interval = if is_full { FULL_LOGS_INTERVAL_MIN } else { LOGS_INTERVAL_MIN };
            if logs_due && logs_at.is_none_or(|at| self.runtime.now() >= at + interval) {
                (logs_due, logs_at) = (false, Some(self.runtime.now()));
                self.paced(|| self.shrink_logs()).await;
            }
        }
    }

    fn is_full(&self) -> bool {
        self.multi.own_disk_usage() != DiskUsage::Enough
    }

    /// True if the disk is full, or dead values exceed their bound. Also updates their metric.
    fn is_short_of_space(&self) -> bool {
        let garbage = self.engine.blob_garbage();
        self.metrics.blob_garbage_bytes.set(i64::try_from(garbage.bytes).unwrap_or(i64::MAX));
        garbage.is_over_bound || self.is_full()
    }

    /// Repeats `step` until it has nothing to compact, for at most one round.
    async fn repeat(&self, step: impl Fn() -> Result<bool, EngineError>) {
        let begun = self.runtime.now();
        while self.paced(&step).await && self.runtime.now() < begun + ROUND_MAX {}
    }

    /// Runs `step`, which says whether it compacted anything, and pauses in proportion to the time it took. While space is
    /// short, compactions follow each other at once.
    async fn paced(&self, step: impl FnOnce() -> Result<bool, EngineError>) -> bool {
        let begun = self.runtime.now();
        let compacted = step().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot compact");
            false
        });
        let factor = if compacted { PAUSE_FACTOR } else { CHECK_PAUSE_FACTOR };
        let pause_max = match (self.is_short_of_space(), compacted) {
            (true, true) => Duration::ZERO,
            (true, false) => FULL_PERIOD,
            (false, _) => PAUSE_MAX,
        };
        self.runtime.sleep(((self.runtime.now() - begun) * factor).min(pause_max)).await;
        compacted
    }

    /// Compacts the whole group if it holds enough garbage, or else each part that does. True if it compacted.
    fn reclaim(&self, group: &Group, is_full: bool) -> Result<bool, EngineError> {
        if is_full {
            return self.compact([(group.cf, group.span.clone())]);
        }
        let reclaim = |span: &KeyRange| match self.engine.is_worth_compacting(group.cf, span)? {
            true => self.compact([(group.cf, span.clone())]),
            false => Ok(false),
        };
        let mut compacted = reclaim(&group.span)?;
        if !compacted && group.parts.len() > 1 {
            for part in &group.parts {
                compacted |= reclaim(part)?;
            }
        }
        Ok(compacted)
    }

    /// False if a rewrite would add to a shortage of space or a backlog of compactions.
    fn may_rewrite(&self) -> bool {
        self.has_space_to_rewrite() && self.engine.write_pressure() <= 0.0
    }

    fn has_space_to_rewrite(&self) -> bool {
        let space = self.engine.disk_space();
        space.available_bytes >= REWRITE_SPACE_MIN.min(space.capacity_bytes / 10)
    }

    /// `is_paused` remembers that the rewriting waits for space, so that this is logged once.
    async fn maintain_encryption(&self, encryption: &dyn Encryption, is_paused: &mut bool) {
        let is_rewriting = encryption.status().is_some_and(|it| it.is_rewriting);
        let was_paused = std::mem::replace(is_paused, is_rewriting && !self.has_space_to_rewrite());
        if *is_paused && !was_paused {
            tracing::warn!(
                "files keep their old keys, or stay plain, until the disk has more space"
            );
        }
        if let Err(error) = encryption.rotate_if_due(self.runtime.wall_ms(), self.data_key_lifetime)
        {
            tracing::warn!(%error, "cannot rotate the data key");
        }
        self.repeat(|| Ok(self.may_rewrite() && encryption.rewrite_one()?)).await;
    }

    /// Rewrites a file of an older release.
    fn rewrite_old_file(&self) -> Result<bool, EngineError> {
        if !self.may_rewrite() {
            return Ok(false);
        }
        let Some(span) = self.engine.rewrite_old_file()? else { return Ok(false) };
        self.note_compacted(&span);
        self.metrics.rewritten.inc();
        Ok(true)
    }

    fn note_compacted(&self, span: &KeyRange) {
        let replicas = self.multi.replicas();
        let inside = replicas.iter().filter(|it| it.descriptor().span.overlaps(span));
        self.sizes.note_compacted(&inside.map(|it| it.range_id()).collect::<Vec<_>>());
    }

    fn note_deletions(&self, unchecked: &mut Unchecked) {
        let families = Cf::DATA.into_iter().chain([Cf::Meta]);
        let deleted: Vec<_> = families.map(|cf| (cf, self.engine.take_deleted_spans(cf))).collect();
        if deleted.iter().all(|(_, spans)| spans.is_empty()) {
            return;
        }
        let replicas = self.multi.replicas();
        let ranges = replicas.iter().filter(|it| it.range_id() != RangeId::PLACEMENT);
        let ranges = ranges.filter(|it| it.is_initialised());
        let starts = part_starts(ranges.map(|it| it.descriptor().span.clone()));
        for (cf, spans) in deleted {
            unchecked.note(cf, &spans, &starts, self.runtime.now());
        }
    }

    fn log_file_bytes(&self) -> u64 {
        let families = self.engine.statistics().into_iter().flat_map(|it| it.families);
        families.filter(|family| family.cf == Cf::Raft).map(|family| family.file_bytes).sum()
    }

    /// Deleted values also passed through the Raft logs and the write-ahead log. Both are bounded, but an idle
    /// store never reaches their bounds.
    fn shrink_logs(&self) -> Result<bool, EngineError> {
        // A flush adds a file to level 0, which a family that lacks space cannot compact.
        if self.engine.write_pressure() <= 0.0 {
            self.engine.flush()?;
        }
        if self.engine.is_worth_compacting(Cf::Raft, &KeyRange::all())? {
            self.engine.compact(Cf::Raft, &KeyRange::all())?;
        }
        Ok(true)
    }

    fn due(&self, deletions: &mut BTreeMap<RangeId, Deletions>) -> Vec<Arc<Replica>> {
        let (replicas, now) = (self.multi.replicas(), self.runtime.now());
        deletions.retain(|range, _| self.multi.replica(*range).is_some());
        let mut due = Vec::new();
        for replica in replicas.iter().filter(|it| it.range_id() != RangeId::PLACEMENT) {
            let deleted = replica.deleted_rows();
            if deleted == 0 {
                continue;
            }
            let deletions = deletions.entry(replica.range_id()).or_default();
            if deletions.observe(deleted, now) {
                (deletions.compacted, deletions.at) = (deleted, Some(now));
                due.push(replica.clone());
            }
        }
        due
    }

    fn compact(
        &self,
        spans: impl IntoIterator<Item = (Cf, KeyRange)>,
    ) -> Result<bool, EngineError> {
        for (cf, span) in spans {
            self.engine.compact(cf, &span)?;
            self.note_compacted(&span);
        }
        self.metrics.compactions.inc();
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_compacted_once_for_each_large_deletion() {
        let mut logs = DeadLogs::default();
        let mut is_due =
            |file_gib: u64, live_gib: u64| logs.observe(file_gib << 30, live_gib << 30);
        assert!(!is_due(3, 0), "RocksDB leaves that much by itself");
        assert!(!is_due(100, 60), "most entries are still needed");
        assert!(is_due(100, 40));
        assert!(!is_due(100, 40), "the compaction has freed nothing");
        assert!(!is_due(40, 40));
        assert!(is_due(40, 0));
    }

    #[test]
    fn a_compaction_waits_for_deletions_to_end_and_for_its_interval() {
        let at = Duration::from_secs;
        let mut deletions = Deletions::default();
        assert!(
            !deletions.observe(ROWS_MIN - 1, at(0)) && !deletions.observe(ROWS_MIN - 1, at(100)),
            "too few"
        );
        assert!(!deletions.observe(ROWS_MIN, at(110)), "there may be more to come");
        assert!(
            !deletions.observe(ROWS_MIN + 1, at(130)) && !deletions.observe(ROWS_MIN + 1, at(150)),
            "more were deleted"
        );
        assert!(deletions.observe(ROWS_MIN + 1, at(160)));
        (deletions.compacted, deletions.at) = (ROWS_MIN + 1, Some(at(160)));
        assert!(!deletions.observe(ROWS_MIN + 1, at(200)));
        let more = 3 * ROWS_MIN;
        assert!(
            !deletions.observe(more, at(210)) && !deletions.observe(more, at(300)),
            "compacted recently"
        );
        assert!(deletions.observe(more, at(160) + INTERVAL_MIN));
        assert!(Deletions::default().observe(ROWS_MANY, at(0)), "many rows do not wait");
    }
}
