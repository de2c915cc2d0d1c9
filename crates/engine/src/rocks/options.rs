//! RocksDB's configuration.

use cribwork_types::Cf;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType,
    DBRecoveryMode, LogLevel, Options, SliceTransform,
};

use super::{pressure, separation};
use crate::api::unversioned;
use crate::summary::large::LARGE_BYTES_MIN;
use crate::{EngineError, EngineOptions};

/// Options that the Rust binding has no function for; see [`database`]. The second makes every iterator see all keys in
/// order, unless it asks for a prefix seek. Otherwise a scan of `write` would skip files, and lose rows.
const TEXT_OPTIONS: &str = "track_and_verify_wals=true;prefix_seek_opt_in_only=true";
/// Table files record the name of their prefix extractor. RocksDB seeks without a filter in those with another name, or
/// none, so a change to [`unversioned`] needs a new name.
const VERSIONS_PREFIX: &str = "cribwork.unversioned";
/// For column families whose keys start with a 9-byte prefix of range id and row kind. A memtable insert starts from
/// the last row with the same prefix, which is nearly always adjacent. This costs about 250 bytes per prefix. RocksDB
/// ignores the hint when it writes the batches of several threads concurrently.
const INSERT_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=fixed:9";
/// For the other column families. After each range deletion, the next read fragments all range tombstones in the
/// memtable again, at a cost quadratic in the overlapping ones. The memtable is therefore flushed at this many.
const RANGE_DELETIONS: &str = "memtable_max_range_deletions=256";
/// Erases the blocks of a deleted file from the block cache. RocksDB caches the index and filter of every file that it
/// writes, so without this the cache grows with each compaction until it is full. At 300, RocksDB's planned default,
/// it stops looking for a file's data blocks once fewer than 5 % of them are found.
const UNCACHE_DELETED_FILES: &str = "uncache_aggressiveness=300";
/// For [`KEEPING_LAST_LEVEL`]. RocksDB rewrites a file of the last level once no snapshot is older than its rows, even if
/// that frees nothing. So each received replica would be written twice. The delay is 30 days.
const LAST_LEVEL_DELAY: &str = "bottommost_file_compaction_delay=2592000";
/// The column families in which the store, and not RocksDB, decides when tombstones leave the last level.
pub(super) const KEEPING_LAST_LEVEL: [Cf; 4] = [Cf::Default, Cf::Write, Cf::Raw, Cf::Meta];
/// RocksDB stops writes at this many times the uncompacted bytes at which it delays them.
const STOP_FACTOR: u64 = 4;
/// What a compaction reads at once from a blob file. Its values are in key order.
const BLOB_READAHEAD_BYTES: u64 = 256 << 10;
/// The last of RocksDB's levels, with its default number of them.
pub(super) const LAST_LEVEL: u64 = 6;
/// How much larger the files of a level are than those of the level above; see [`upper_file_bytes`].
pub(super) const FILE_BYTES_MULTIPLIER: i32 = 2;
/// Bloom filter bits per key: 1 % false positives.
const BLOOM_BITS: f64 = 10.0;
/// Fraction of a memtable used for its bloom filter, if it has one: over 10 bits per row.
const MEMTABLE_FILTER_PART: f64 = 1.0 / 64.0;
/// Memtables per column family, including the active one, before writes stall.
const MEMTABLES_MAX: i32 = 4;
const BLOCK_BYTES: usize = 16 << 10;
/// A file of `lock` is compacted at once if it has this many tombstones among twice as many rows.
const LOCK_TOMBSTONES: usize = 1024;
/// The rate limiter's refill period, in microseconds. It retunes the rate every 100 periods.
const RATE_LIMITER_REFILL_US: i64 = 2_500;
/// One compaction request in this many goes ahead of flushes, so that compactions do not starve.
const RATE_LIMITER_FAIRNESS: i32 = 10;
/// Flushes and compactions sync their files in chunks of this size, because the log's fsync waits for in-flight writes.
const BYTES_PER_SYNC: u64 = 256 << 10;
/// The most threads of one compaction out of level 0. Only one such compaction runs in a column family at a time.
const SUBCOMPACTIONS_MAX: i32 = 4;
const INFO_LOG_FILES: usize = 4;
const INFO_LOG_BYTES: usize = 8 << 20;

/// Database-wide options.
///
/// Recovery must silently drop a torn record at the end of the log, which was never synced. It must reject any other
/// invalid record, which may have been acknowledged. What survives must be a prefix of the writes.
/// - `TolerateCorruptedTailRecords` gives the first two. RocksDB's default, `PointInTime`, stops silently at corruption
///   in the middle of the log and so loses synced writes. `AbsoluteConsistency` rejects a torn tail, so no node would
///   start after a power cut. The chosen mode cannot distinguish a torn tail from a corrupt length field in the last 32
///   KiB of a log file.
/// - That mode tolerates a torn tail in *each* log file. Just after a log switch, a power cut may tear the old file's
///   unsynced end and keep the start of the new file, leaving a hole. `track_and_verify_wals` records in each file
///   where its predecessor ended, so a hole is reported as corruption.
/// - Log recycling is off, because it would leave old records after a torn tail. `log_check` rejects records that claim
///   to be recycled.
///
/// Writes are buffered in memory until the next sync (manual WAL flush), so applying entries needs no system call and
/// never blocks in the file system behind a running fsync. A process crash therefore loses at most what a power cut
/// could: a suffix of the unsynced writes. RocksDB flushes the buffer before it switches log files.
pub(crate) fn database(options: &EngineOptions, is_new: bool) -> Result<Options, EngineError> {
    let mut db = Options::default()
        .get_options_from_string(TEXT_OPTIONS)
        .map_err(|error| EngineError::from_rocks("set options", error))?;
    db.create_if_missing(is_new);
    db.create_missing_column_families(is_new);
    db.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    db.set_recycle_log_file_num(0);
    db.set_manual_wal_flush(true);
    db.set_paranoid_checks(true);
    db.set_max_total_wal_size(options.wal_bytes_max);
    db.set_db_write_buffer_size(options.memtables_bytes_max);
    db.set_max_background_jobs(options.background_jobs);
    db.set_max_subcompactions((options.background_jobs / 2).clamp(1, SUBCOMPACTIONS_MAX) as u32);
    db.set_max_open_files(options.open_files_max);
    db.set_bytes_per_sync(BYTES_PER_SYNC);
    db.set_writable_file_max_buffer_size(BYTES_PER_SYNC);
    let rate = i64::try_from(options.background_bytes_per_s_max).unwrap_or(i64::MAX);
    db.set_auto_tuned_ratelimiter(rate, RATE_LIMITER_REFILL_US, RATE_LIMITER_FAIRNESS);
    // Obsolete files are deleted in the background, not by the reader that held them last.
    db.set_avoid_unnecessary_blocking_io(true);
    db.set_log_level(LogLevel::Info);
    db.set_keep_log_file_num(INFO_LOG_FILES);
    db.set_max_log_file_size(INFO_LOG_BYTES);
    db.set_stats_dump_period_sec(0);
    Ok(db)
}

/// The options of each column family, in the order of [`Cf::ALL`].
pub(crate) fn families(options: &EngineOptions) -> Result<Vec<Options>, EngineError> {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    let mut families = Vec::with_capacity(Cf::ALL.len());
    for cf in Cf::ALL {
        let text = match cf {
            Cf::Raft | Cf::State => INSERT_HINTS,
            _ => RANGE_DELETIONS,
        };
        let delay = if KEEPING_LAST_LEVEL.contains(&cf) { LAST_LEVEL_DELAY } else { "" };
        let base = Options::default()
            .get_options_from_string(format!("{text};{UNCACHE_DELETED_FILES};{delay}"))
            .map_err(|error| EngineError::from_rocks("set options", error))?;
        families.push(family(cf, base, options, &cache));
    }
    Ok(families)
}

/// Names the [`families`], and adds RocksDB's own `default`, which stays empty.
pub(crate) fn named(families: &[Options]) -> Vec<ColumnFamilyDescriptor> {
    let own = Cf::ALL.into_iter().map(Cf::name).zip(families.iter().cloned());
    let all = own.chain([(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, Options::default())]);
    all.map(|(name, options)| ColumnFamilyDescriptor::new(name, options)).collect()
}

/// The size of the files that compactions write to the first two levels below level 0. It doubles with each further
/// level. Short-lived files are small, because a disk mounted with `discard` stalls while a file is deleted.
pub(super) fn upper_file_bytes(options: &EngineOptions) -> u64 {
    options.data_memtable_bytes as u64 / 2
}

/// The size of the files of a snapshot, which are meant for the last level.
pub(super) fn incoming_file_bytes(options: &EngineOptions) -> u64 {
    4 * upper_file_bytes(options)
}

fn family(cf: Cf, mut family: Options, options: &EngineOptions, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // The Raft log is read sequentially and never for absent keys, so a filter would not help.
    if cf != Cf::Raft {
        table.set_bloom_filter(BLOOM_BITS, false);
    }
    if !matches!(cf, Cf::Raft | Cf::State) {
        // The indexes and filters of a large store exceed the block cache. A read that misses it loads one partition of
        // 4 KiB, not those of a whole file. Only the small index of the partitions stays in the cache.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        table.set_pin_top_level_index_and_filter(true);
    }
    let memtable_bytes = options.memtable_bytes(cf);
    let (level0_files, pressed) = pressure::level0_files(cf);
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_write_buffer_size(memtable_bytes);
    family.set_max_write_buffer_number(MEMTABLES_MAX);
    family.set_level_zero_file_num_compaction_trigger(level0_files as i32);
    // RocksDB's own stalls are the last resort, after the log writer has slowed writers down.
    family.set_level_zero_slowdown_writes_trigger(pressed.end as i32 + 8);
    family.set_level_zero_stop_writes_trigger(pressed.end as i32 + 16);
    let delayed_from = pressure::delayed_from_bytes(cf, options);
    family.set_soft_pending_compaction_bytes_limit(delayed_from as usize);
    family
        .set_hard_pending_compaction_bytes_limit(delayed_from.saturating_mul(STOP_FACTOR) as usize);
    family.set_max_bytes_for_level_base(2 * level0_files * memtable_bytes as u64);
    family.set_target_file_size_base(upper_file_bytes(options));
    family.set_target_file_size_multiplier(FILE_BYTES_MULTIPLIER);
    if matches!(cf, Cf::Lock | Cf::Write) {
        // Point lookups here are mostly for absent keys: locks that were not written recently, and the key of a commit
        // record that is about to be written.
        family.set_memtable_whole_key_filtering(true);
        family.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_PART);
    }
    if cf == Cf::Lock {
        // Nearly every lock leaves a tombstone, and a feed or GC that looks for locks would read them all.
        family.add_compact_on_deletion_collector_factory(2 * LOCK_TOMBSTONES, LOCK_TOMBSTONES, 0.0);
    }
    if cf == Cf::Write {
        // Gets and prewrites seek a key's newest version, so the filters also hold each key without its timestamp.
        family.set_prefix_extractor(SliceTransform::create(
            VERSIONS_PREFIX,
            unversioned,
            Some(|_| true),
        ));
        family.set_memtable_prefix_bloom_ratio(2.0 * MEMTABLE_FILTER_PART);
    }
    if cf == Cf::Meta {
        // Namespaces read their index by seeks, and their log by keys that exist. Filters in the last level would save
        // few reads, and would take the block cache's space from the index rows.
        family.set_optimize_filters_for_hits(true);
    }
    if separation::FAMILIES.contains(&cf) {
        family.set_min_blob_size(LARGE_BYTES_MIN as u64);
        // Each flush then writes one blob file, and garbage collection writes files of a similar size.
        family.set_blob_file_size(2 * memtable_bytes as u64);
        family.set_blob_cache(cache);
        family.set_blob_compaction_readahead_size(BLOB_READAHEAD_BYTES);
    }
    super::properties::collect(cf, &mut family);
    family
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use cribwork_types::{KeyRange, WriteBatch};
    use rocksdb::perf::{PerfContext, PerfMetric};

    use super::*;
    use crate::{Engine, RocksEngine};

    /// Writes rows for sixteen ranges in turn. Returns the key comparisons per insert, after a warm-up.
    fn comparisons_per_insert(cf: Cf, key: impl Fn(u64, u64) -> Vec<u8>) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        // The counters are thread-local.
        let mut counts = PerfContext::default();
        for turn in 0..200 {
            if turn == 100 {
                counts.reset();
            }
            for range in 0..16 {
                let mut batch = WriteBatch::new();
                batch.put(cf, key(range, turn), "row");
                engine.write(&batch).unwrap();
            }
        }
        counts.metric(PerfMetric::UserKeyComparisonCount) / (100 * 16)
    }

    #[test]
    fn rows_of_a_range_are_placed_without_a_search() {
        let entry =
            |range: u64, turn: u64| [&range.to_be_bytes()[..], &[1], &turn.to_be_bytes()].concat();
        let applied = |range: u64, _| [&b"a"[..], &range.to_be_bytes()].concat();
        // Without a hint they are 20 or more.
        let (raft, state) =
            (comparisons_per_insert(Cf::Raft, entry), comparisons_per_insert(Cf::State, applied));
        assert!(raft < 8 && state < 14, "{raft}, {state}");
    }

    /// The options that RocksDB reports for a store with these settings.
    fn reported(options: EngineOptions) -> String {
        let dir = tempfile::tempdir().unwrap();
        drop(RocksEngine::open(dir.path(), options).unwrap());
        std::fs::read_to_string(dir.path().join("db/LOG")).unwrap()
    }

    #[test]
    fn subcompactions_follow_the_threads_and_files_the_memtables() {
        let small = EngineOptions::small();
        let large = EngineOptions { background_jobs: 8, data_memtable_bytes: 64 << 20, ..small };
        for (options, threads, file_mib) in [(small, 1, 1), (large, 4, 32)] {
            let log = reported(options);
            assert!(log.contains(&format!("max_subcompactions: {threads}\n")));
            assert!(log.contains(&format!("target_file_size_base: {}\n", file_mib << 20)));
        }
    }

    #[test]
    fn a_read_loads_only_a_part_of_a_large_index_and_filter() {
        let dir = tempfile::tempdir().unwrap();
        let options = EngineOptions { block_cache_bytes: 64 << 10, ..EngineOptions::default() };
        let engine = RocksEngine::open(dir.path(), options).unwrap();
        let mut batch = WriteBatch::new();
        (0..200_000).for_each(|number| batch.put(Cf::Raw, format!("{number:08}"), "value"));
        engine.write(&batch).unwrap();
        engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
        let mut counts = PerfContext::default();
        counts.reset();
        for number in (0..200_000).step_by(2000) {
            assert!(engine.get(Cf::Raw, format!("{number:08}").as_bytes()).unwrap().is_some());
        }
        // The whole filter has 250 kB.
        let bytes = counts.metric(PerfMetric::BlockReadByte) / 100;
        assert!(bytes < 32 << 10, "{bytes} bytes for each read");
    }

    #[test]
    fn a_search_for_locks_does_not_keep_reading_their_tombstones() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::default()).unwrap();
        let mut batch = WriteBatch::new();
        (0..5000).for_each(|number| batch.delete(Cf::Lock, format!("{number:08}")));
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        cribwork_testkit::wait_until_blocking("the tombstones are gone", || {
            // RocksDB looks at files of the last level when a snapshot newer than their rows is released.
            let mut later = WriteBatch::new();
            later.put(Cf::Raw, "key", "value");
            engine.write(&later).unwrap();
            let (mut counts, snapshot) = (PerfContext::default(), engine.snapshot());
            counts.reset();
            assert!(!snapshot.cursor(Cf::Lock, &KeyRange::all()).seek_to_first().unwrap());
            counts.metric(PerfMetric::InternalDeleteSkippedCount) == 0
        });
    }

    #[test]
    fn compactions_do_not_grow_the_block_cache() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let mut batch = WriteBatch::new();
        for number in 0..10_000 {
            batch.put(Cf::Raw, format!("{number:08}"), "value");
        }
        let rewrite = || {
            engine.write(&batch).unwrap();
            engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
        };
        let cached = || engine.statistics().unwrap().block_cache_bytes;
        rewrite();
        let first = cached();
        (0..10).for_each(|_| rewrite());
        // A background thread releases obsolete files.
        let deadline = Instant::now() + Duration::from_secs(30);
        while cached() >= 2 * first {
            assert!(Instant::now() < deadline, "the cache grew from {first} to {} bytes", cached());
            std::thread::yield_now();
        }
    }

    #[test]
    fn overlapping_range_deletions_do_not_pile_up_in_a_memtable() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::default()).unwrap();
        let trim = |number: u32| {
            let mut batch = WriteBatch::new();
            batch.delete_range(Cf::Raw, KeyRange::new("q", format!("q{number:08}")));
            engine.write(&batch).unwrap();
        };
        (0..2000).for_each(trim);
        // A full memtable is switched for a new one, and each switch starts a write-ahead log file.
        let log = std::fs::read_to_string(dir.path().join("db/LOG")).unwrap();
        assert!(
            log.contains("[raw] New memtable created"),
            "2,000 deletions take only some kilobytes"
        );
    }
}
