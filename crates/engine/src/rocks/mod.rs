//! The RocksDB [`Engine`].
//!
//! - `options`: RocksDB's configuration.
//! - `checksum`: the CRC-32C that RocksDB calls.
//! - `properties`: the collector of table properties, and access to single files.
//! - `alignment`: table files that end where ranges end.
//! - `file_growth`: larger table files for a large store.
//! - `log_check`: a check of the log files before they are opened.
//! - `blob_check`: a check that no blob file is missing.
//! - `deletions`: the spans in which compaction may reclaim space.
//! - `dead_rows`: whether a span can hold much deleted data.
//! - `old_files`: rewrites files without table properties.
//! - `separation`: whether large values go to blob files.
//! - `blob_gc`: frees the space of dead values in blob files.
//! - `blob_pressure`: slows writers down that outrun that.
//! - `background`: controls of flushes and compactions that the binding lacks.
//! - `pressure`: how far flushes and compactions are behind.
//! - `space`: keeps flushes and compactions within the disk.
//! - `statistics`: the figures behind the metrics.
//! - `reclaim`: gradual freeing of deleted files.
//! - `database`: the open database.
//! - `file_system`, `encrypted`: RocksDB's access to an encrypted store, and the rewriting of its files.
//! - `summaries`: sizes and searches from table properties.
//! - `cursor`: snapshots and cursors.
//! - `incoming`: files to be ingested.
//! - `stopped`: read-only access to the store of a stopped node.
//! - `mod.rs`: the engine.

mod alignment;
mod background;
mod blob_check;
mod blob_gc;
mod blob_pressure;
mod checksum;
mod cursor;
mod database;
mod dead_rows;
mod deletions;
mod encrypted;
mod file_growth;
mod file_system;
mod incoming;
mod log_check;
mod old_files;
mod options;
mod pressure;
mod probe;
mod properties;
mod reclaim;
mod separation;
mod space;
mod statistics;
pub(crate) mod stopped;
mod summaries;

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cribwork_types::scale::scaled;
use cribwork_types::{Cf, FeatureLevel, KeyRange, Mutation, WriteBatch};
use rocksdb::{
    BottommostLevelCompaction, CompactOptions, DB, FlushOptions, Range, ReadOptions, ReadTier,
    WriteOptions,
};

use self::alignment::Alignment;
use self::blob_check::check_blob_files;
use self::blob_pressure::BlobPressure;
use self::cursor::{RocksSnapshot, bound};
use self::database::Database;
use self::deletions::Deletions;
use self::encrypted::RocksEncryption;
use self::file_growth::FileGrowth;
use self::incoming::RocksIncoming;
use self::log_check::check_logs;
use self::old_files::OldFiles;
use self::reclaim::Reclaimer;
use self::space::SpaceGuard;
use crate::api::check_keys;
use crate::data_dir::format::DataDir;
use crate::incoming::Incoming;
use crate::{
    BlobGarbage, DiskSpace, Encryption, Engine, EngineError, EngineOptions, EngineSnapshot,
    EngineStatistics, KEY_STORED_BYTES_MAX, StoreKeys,
};

/// Bytes that RocksDB adds to each record of a batch: tag, column family and two lengths.
const RECORD_OVERHEAD_BYTES: usize = 12;
/// Sorts after every storable key. Stands for the end of a column family where RocksDB requires a key.
const AFTER_ALL_KEYS: &[u8] = &[0xFF; KEY_STORED_BYTES_MAX + 1];
/// Less garbage than this is not worth a compaction, which rewrites whole files.
const GARBAGE_BYTES_MIN: u64 = 1 << 20;
/// Garbage below 1/N of a span's size is not worth a compaction either.
const GARBAGE_PART: u64 = 4;

/// A RocksDB store in a data directory.
///
/// It closes when the engine and all its snapshots are dropped. Unflushed writes are replayed from the write-ahead log
/// at the next start.
pub struct RocksEngine {
    database: Arc<Database>,
    options: EngineOptions,
    /// For batches without range deletions, and for the others.
    write_options: [WriteOptions; 2],
    /// The first failed write or sync. Set once; from then on only reads are served.
    failure: OnceLock<EngineError>,
    deletions: Deletions,
    old_files: OldFiles,
    guard: SpaceGuard,
    file_growth: FileGrowth,
    blob_pressure: BlobPressure,
    encryption: Option<Arc<RocksEncryption>>,
    incoming: Arc<RocksIncoming>,
    _reclaimer: Reclaimer,
}

impl RocksEngine {
    /// Opens the store in `dir`, creating one if the directory is empty or missing.
    ///
    /// # Errors
    /// - [`EngineError::Locked`], [`EngineError::ForeignDirectory`], [`EngineError::UnknownFormat`] for a directory
    ///   that must not be modified;
    /// - [`EngineError::Corruption`] if files are missing or corrupt, except for a torn log tail;
    /// - [`EngineError::Io`], [`EngineError::DiskFull`] from the operating system.
    pub fn open(dir: &Path, options: EngineOptions) -> Result<Arc<RocksEngine>, EngineError> {
        Self::open_with(dir, options, &StoreKeys::default())
    }

    /// As [`Self::open`], for a store that is or becomes encrypted.
    ///
    /// # Errors
    /// As [`Self::open`], and if the store needs another key or must not be encrypted yet. No file has changed then.
    #[doc(hidden)]
    pub fn open_with(
        dir: &Path,
        options: EngineOptions,
        keys: &StoreKeys,
    ) -> Result<Arc<RocksEngine>, EngineError> {
        encrypted::check_level(dir, keys)?;
        let mut dir = DataDir::open(dir)?;
        let encrypted = encrypted::prepare(&dir, keys)?;
        if !dir.is_new() {
            check_logs(&dir.database(), encrypted.as_deref())?;
        }
        let mut db_options = options::database(&options, dir.is_new())?;
        let (mut families, alignment) = (options::families(&options)?, Arc::<Alignment>::default());
        if let Some(files) = &encrypted {
            encrypted::install(files, &mut db_options, &mut families);
        }
        background::allow_empty_outputs(&mut db_options);
        for cf in Cf::DATA.into_iter().chain([Cf::Meta]) {
            alignment.install(&mut families[cf as usize]);
        }
        let (used_bytes, disk) = (bytes_in(&dir.database()), space::volume(dir.path()));
        let guard = SpaceGuard::new(&options, &mut families, used_bytes, disk);
        let db = DB::open_cf_descriptors(&db_options, dir.database(), options::named(&families))
            .map_err(|error| EngineError::from_rocks("open database", error))?;
        if dir.is_new() {
            db.flush_wal(true).map_err(|error| EngineError::from_rocks("sync", error))?;
            dir.finish_creation()?;
            if encrypted.is_some() {
                dir.set_encrypted(true)?;
            }
        }
        let mut hinted = WriteOptions::default();
        // Insert hints speed up adjacent keys of a batch in a concurrent write. They are unsafe for batches with range
        // deletions: RocksDB shares one hint between a column family's point and range-deletion skip lists, and links
        // the range deletion into the point list, where it deletes nothing.
        hinted.set_memtable_insert_hint_per_batch(true);
        let write_options = [hinted, WriteOptions::default()];
        let files =
            db.live_files().map_err(|error| EngineError::from_rocks("list files", error))?;
        let database = Arc::new(Database::new(db, dir, encrypted.clone()));
        check_blob_files(&database)?;
        let encryption = encrypted.map(|files| RocksEncryption::new(database.clone(), files));
        guard.fit(&database, space::volume(database.dir.path()));
        let file_bytes = options::incoming_file_bytes(&options);
        let incoming = RocksIncoming::new(database.clone(), families, file_bytes, alignment);
        Ok(Arc::new(RocksEngine {
            deletions: Deletions::in_files(&files),
            old_files: OldFiles::among(&files),
            guard,
            file_growth: FileGrowth::default(),
            blob_pressure: BlobPressure::default(),
            encryption: encryption.transpose()?.map(Arc::new),
            incoming: Arc::new(incoming),
            _reclaimer: Reclaimer::start(database.directory()),
            database,
            options,
            write_options,
            failure: OnceLock::new(),
        }))
    }

    fn check_failure(&self) -> Result<(), EngineError> {
        self.failure.get().map_or(Ok(()), |first| Err(first.stopped()))
    }

    fn fail(&self, what: &'static str, error: rocksdb::Error) -> EngineError {
        let error = EngineError::from_rocks(what, error);
        // If two operations fail concurrently, the first error is kept.
        self.failure.get_or_init(|| error.clone());
        error
    }

    fn batch(&self, batch: &WriteBatch) -> rocksdb::WriteBatch {
        let overhead = RECORD_OVERHEAD_BYTES * (batch.mutations.len() + 1);
        let mut out = rocksdb::WriteBatch::with_capacity_bytes(batch.size_bytes() + overhead);
        for mutation in &batch.mutations {
            match mutation {
                Mutation::Put { cf, key, value } => {
                    out.put_cf(&self.database.family(*cf), key, value);
                }
                Mutation::Delete { cf, key } => out.delete_cf(&self.database.family(*cf), key),
                Mutation::DeleteRange { cf, range } => {
                    let end = bound(&range.end).unwrap_or(AFTER_ALL_KEYS);
                    // RocksDB rejects inverted bounds.
                    if &range.start[..] < end {
                        out.delete_range_cf(&self.database.family(*cf), &range.start[..], end);
                    }
                }
            }
        }
        out
    }

    /// Bytes of the keys and values of `range` that are in memtables. RocksDB has an estimate of its
    /// own, but the Rust binding does not expose it.
    fn memtable_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        let mut options = within(range);
        options.set_read_tier(ReadTier::Memtable);
        let mut rows = self.database.db.raw_iterator_cf_opt(&self.database.family(cf), options);
        rows.seek_to_first();
        let mut bytes = 0;
        while let Some((key, value)) = rows.item() {
            bytes += (key.len() + value.len()) as u64;
            rows.next();
        }
        bytes
    }

    /// The compressed bytes of `range` in table files. Values in blob files do not count.
    fn table_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        let span = Range::new(&range.start, bound(&range.end).unwrap_or(AFTER_ALL_KEYS));
        self.database.db.get_approximate_sizes_cf(&self.database.family(cf), &[span]).iter().sum()
    }

    /// The live values that a pass over blob files may always copy: as much as level 0 holds when it is compacted.
    fn pass_bytes(&self, cf: Cf) -> u64 {
        pressure::level0_files(cf).0.saturating_mul(self.options.memtable_bytes(cf) as u64)
    }

    /// True if `range` has tombstones in the last level that RocksDB would leave there.
    fn keeps_tombstones(&self, cf: Cf, range: &KeyRange) -> bool {
        if !options::KEEPING_LAST_LEVEL.contains(&cf) {
            return false;
        }
        let (files, summaries) = summaries::in_range(&self.database, cf, range);
        files.iter().zip(summaries).any(|(file, summary)| {
            file.level == options::LAST_LEVEL
                && summary.point_deletions + summary.range_deletions > 0
        })
    }

    /// True if the live rows of `range` take at most `bytes_max`, uncompressed. Reads no more than that, and returns
    /// false once compactions are cancelled.
    fn are_live_rows_within(
        &self,
        cf: Cf,
        range: &KeyRange,
        bytes_max: u64,
    ) -> Result<bool, EngineError> {
        let mut options = within(range);
        options.fill_cache(false);
        let mut rows = self.database.db.raw_iterator_cf_opt(&self.database.family(cf), options);
        rows.seek_to_first();
        let mut live = 0;
        while let Some((key, value)) = rows.item() {
            live += (key.len() + value.len() + RECORD_OVERHEAD_BYTES) as u64;
            if live > bytes_max || self.database.is_cancelled.load(Ordering::Relaxed) {
                return Ok(false);
            }
            rows.next();
        }
        rows.status().map_err(|error| EngineError::from_rocks("read", error))?;
        Ok(true)
    }

    /// Compacts `range` if the output is sure to fit into `disk`: it is no larger than the input, nor than the family's
    /// live rows. Otherwise the range counts as deleted again, so that the store tries later.
    fn compact_within(&self, cf: Cf, range: &KeyRange, disk: DiskSpace) -> Result<(), EngineError> {
        self.check_failure()?;
        if range.is_empty() {
            return Ok(());
        }
        let room = self.guard.room(&self.database, disk);
        if space::level0_compaction_bytes(&self.database, cf) > room
            && !self.are_live_rows_within(cf, &KeyRange::all(), room)?
        {
            self.deletions.add(cf, &range.start, range.end.clone());
            return Ok(());
        }
        let mut options = CompactOptions::default();
        // Let automatic compactions run concurrently.
        options.set_exclusive_manual_compaction(false);
        if self.keeps_tombstones(cf, range) {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        let (family, end) = (self.database.family(cf), bound(&range.end));
        self.database.db.compact_range_cf_opt(&family, Some(&range.start[..]), end, &options);
        // A snapshot still sees the deleted rows, or their tombstones were only moved.
        if self.keeps_tombstones(cf, range) {
            self.deletions.add(cf, &range.start, range.end.clone());
        }
        Ok(())
    }
}

/// The total size of the files in `dir`.
fn bytes_in(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.flat_map(|entry| entry.metadata()).map(|metadata| metadata.len()).sum()
}

/// Options for an iterator over `range`.
fn within(range: &KeyRange) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(&range.start[..]);
    if let Some(end) = bound(&range.end) {
        options.set_iterate_upper_bound(end);
    }
    options
}

impl Engine for RocksEngine {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.check_failure()?;
        check_keys(batch)?;
        if batch.is_empty() {
            return Ok(());
        }
        self.database.separation.observe(&self.database, batch, None);
        let deletes_ranges =
            batch.mutations.iter().any(|one| matches!(one, Mutation::DeleteRange { .. }));
        let options = &self.write_options[usize::from(deletes_ranges)];
        let written = self.database.db.write_opt(self.batch(batch), options);
        written.map_err(|error| self.fail("write", error))?;
        self.deletions.record(batch);
        Ok(())
    }

    /// `FlushWAL(sync)`: writes the buffered log to the kernel, blocking writers only for that, then `fdatasync`s every
    /// unsynced log file, oldest first. The syncs run outside the write queue, concurrently with writes.
    fn sync(&self) -> Result<(), EngineError> {
        self.check_failure()?;
        self.database.db.flush_wal(true).map_err(|error| self.fail("sync", error))
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.database.db.get_pinned_cf(&self.database.family(cf), key);
        let value = value.map_err(|error| EngineError::from_rocks("read", error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(RocksSnapshot::new(Arc::clone(&self.database)))
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        if range.is_empty() {
            return 0;
        }
        // RocksDB does not know which span the values in blob files belong to.
        if self.database.has_blob_files(cf)
            && let Ok(sizes) = self.snapshot().sizes(cf, range)
        {
            return sizes.total().bytes;
        }
        self.table_bytes(cf, range) + self.memtable_size_bytes(cf, range)
    }

    fn require_level(&self, level: FeatureLevel) -> Result<(), EngineError> {
        self.database.dir.require_level(level)
    }

    fn scratch(&self) -> std::io::Result<Box<dyn crate::Scratch>> {
        crate::scratch::file_in(&self.database.directory(), self.encryption.is_some())
    }

    fn used_bytes(&self) -> u64 {
        bytes_in(&self.database.directory())
    }

    fn disk_space(&self) -> DiskSpace {
        space::volume(self.database.dir.path())
    }

    fn fit_compactions(&self) -> u64 {
        self.file_growth.fit(&self.database, &self.options);
        self.blob_pressure.update(&self.database, |cf| self.pass_bytes(cf));
        // The limiter tunes itself down within one pause, but up only slowly. It must not cause a backlog.
        if self.write_pressure() > 0.0 {
            background::set_rate(&self.database.db, self.options.background_bytes_per_s_max);
        }
        self.guard.fit(&self.database, self.disk_space())
    }

    fn cancel_compactions(&self) {
        self.database.is_cancelled.store(true, Ordering::Relaxed);
        background::cancel_manual_compactions(&self.database.db);
    }

    fn blob_garbage(&self) -> BlobGarbage {
        let bytes = separation::FAMILIES.map(|cf| blob_gc::garbage_bytes(&self.database, cf));
        BlobGarbage { bytes: bytes.iter().sum(), is_over_bound: self.blob_pressure.is_over_bound() }
    }

    fn compact(&self, cf: Cf, range: &KeyRange) -> Result<(), EngineError> {
        self.compact_within(cf, range, self.disk_space())
    }

    fn rewrite_old_file(&self) -> Result<Option<KeyRange>, EngineError> {
        self.check_failure()?;
        if self.guard.is_any_paused() {
            return Ok(None);
        }
        Ok(self.old_files.rewrite_one(&self.database))
    }

    fn maintain_blob_files(&self, is_disk_full: bool) -> Result<bool, EngineError> {
        self.check_failure()?;
        let database = &self.database;
        if database.separation.is_waiting() && self.incoming.sets()?.is_empty() {
            database.separation.start(database);
        }
        let limits = |cf| {
            let room = self.guard.room(database, self.disk_space());
            blob_gc::Limits {
                is_disk_full,
                pass_bytes: self.pass_bytes(cf),
                // The other half is left to the writes and compactions that go on meanwhile.
                room_bytes: room.saturating_sub(space::level0_compaction_bytes(database, cf)) / 2,
            }
        };
        let steps = separation::FAMILIES.map(|cf| blob_gc::step(database, cf, || limits(cf)));
        Ok(steps.contains(&true))
    }

    fn take_deleted_spans(&self, cf: Cf) -> Vec<KeyRange> {
        self.deletions.take(cf)
    }

    /// Compares uncompressed live rows with compressed files, so compression is never mistaken for garbage.
    fn is_worth_compacting(&self, cf: Cf, range: &KeyRange) -> Result<bool, EngineError> {
        let stored = self.approximate_size_bytes(cf, range);
        // Pointers to blob files take less time to compact than their values to read. And the values that they hide
        // add to the garbage in those files.
        let has_only_pointers = self.database.has_blob_files(cf)
            && self.table_bytes(cf, range) < stored / blob_gc::HIDDEN_DIVISOR;
        let part = if has_only_pointers { blob_gc::HIDDEN_DIVISOR } else { GARBAGE_PART };
        let Some(live_max) = stored.checked_sub(scaled(GARBAGE_BYTES_MIN).max(stored / part))
        else {
            return Ok(false);
        };
        if cf != Cf::Raft
            && !self.deletions.has_cleared(cf, range)
            && !dead_rows::may_take(&self.database, cf, range, stored - live_max)?
        {
            return Ok(false);
        }
        Ok(has_only_pointers || self.are_live_rows_within(cf, range, live_max)?)
    }

    fn write_pressure(&self) -> f64 {
        pressure::of(&self.database, &self.options).max(self.blob_pressure.pressure())
    }

    fn probe(&self) -> bool {
        probe::read(&self.database.directory())
    }

    fn statistics(&self) -> Option<EngineStatistics> {
        Some(statistics::of(&self.database))
    }

    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        Some(self.incoming.clone())
    }

    fn encryption(&self) -> Option<Arc<dyn Encryption>> {
        Some(self.encryption.clone()?)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.sync()?;
        let families = Cf::ALL.map(|cf| self.database.family(cf));
        self.database
            .db
            .flush_cfs_opt(&families.each_ref(), &FlushOptions::default())
            .map_err(|error| self.fail("flush", error))
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric};

    use super::*;

    #[test]
    fn locks_and_commits_that_were_never_there_are_not_searched_for() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Lock, "there", "lock");
        batch.put(Cf::Write, "there", "record");
        engine.write(&batch).unwrap();
        let snapshot = engine.snapshot();
        let mut counts = PerfContext::default();
        counts.reset();
        assert_eq!(snapshot.get(Cf::Lock, b"absent").unwrap(), None);
        assert_eq!(snapshot.get(Cf::Write, b"absent").unwrap(), None);
        assert_eq!(counts.metric(PerfMetric::BloomMemtableMissCount), 2);
        assert_eq!(snapshot.get(Cf::Write, b"there").unwrap().unwrap(), "record");
        assert_eq!(counts.metric(PerfMetric::BloomMemtableMissCount), 2);
    }

    #[test]
    fn compaction_reclaims_the_space_of_deleted_rows() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        let (mut puts, mut deletes) = (WriteBatch::new(), WriteBatch::new());
        let mut state = 1_u64;
        for number in 0..2000 {
            // Incompressible bytes.
            let value = (0..500).map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) as u8
            });
            puts.put(Cf::Write, key(number), value.collect::<Vec<_>>());
            if number > 0 {
                deletes.delete(Cf::Write, key(number));
            }
        }
        engine.write(&puts).unwrap();
        engine.flush().unwrap();
        engine.write(&deletes).unwrap();
        engine.flush().unwrap();
        let size = || engine.approximate_size_bytes(Cf::Write, &KeyRange::all());
        assert!(size() > 900_000, "{}", size());
        engine.compact(Cf::Write, &KeyRange::all()).unwrap();
        assert!(size() < 10_000, "{}", size());
        assert!(engine.get(Cf::Write, &key(0)).unwrap().is_some());
    }

    #[test]
    fn after_a_failure_it_reads_but_writes_no_more() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "k", "v");
        engine.write(&batch).unwrap();

        let some_failure = DB::open_default("/dev/null/nowhere").unwrap_err();
        let first = engine.fail("sync", some_failure);
        assert!(matches!(first, EngineError::Io { what: "sync", .. }), "{first}");
        for result in [engine.write(&batch), engine.sync(), engine.flush()] {
            assert_eq!(result, Err(first.stopped()));
        }
        assert_eq!(engine.get(Cf::Raw, b"k").unwrap().unwrap(), "v");
    }
}
