//! How RocksDB is set up.

use cribwork_types::Cf;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, LogLevel,
    Options,
};

use crate::{EngineError, EngineOptions};

/// Options that the Rust binding has no function for; see [`database`].
const TEXT_OPTIONS: &str = "track_and_verify_wals=true";
/// More of them, for families whose keys begin with a range and a kind of row, 9 bytes together: a row finds its place in
/// the memtable from the last one that begins like it, beside which it nearly always belongs. That takes some 250
/// bytes for each such beginning. Where RocksDB writes the batches of several threads at once, it does without.
const NEIGHBOURS: &str = "memtable_insert_with_hint_prefix_extractor=fixed:9";
/// For families of user data. After each range deletion, the next read fragments all of them in the memtable again, at a cost
/// that grows with the square of the overlapping ones. So the memtable is flushed at this many.
const RANGE_DELETIONS: &str = "memtable_max_range_deletions=256";
/// Bits a key in the bloom filters: 1 % false positives.
const BLOOM_BITS: f64 = 10.0;
/// Part of a memtable that its own filter takes, if it has one: over 10 bits a row.
const MEMTABLE_FILTER_PART: f64 = 1.0 / 64.0;
/// Memtables of one family, the one in use included, before writes stall.
const MEMTABLES_MAX: i32 = 4;
const BLOCK_BYTES: usize = 16 << 10;
/// How often background writes are let go on, and a hundredth of how often their rate is adjusted, microseconds.
const BACKGROUND_TURN_US: i64 = 2_500;
/// One request in so many of compactions goes before those of flushes, so that they are not held up for ever.
const BACKGROUND_FAIRNESS: i32 = 10;
/// Bytes in which flushes and compactions hand their files to the disk. An fsync of the log waits for what is on its way.
const BACKGROUND_PIECE_BYTES: u64 = 256 << 10;
/// Flushed files that gather before they are compacted, in families of values. Each such compaction writes the next level
/// anew, so twice as many as usual halve that.
const VALUE_FLUSHES: i32 = 8;
/// The same in the others, of which most reads look into every flushed file: RocksDB's default.
const FLUSHES: i32 = 4;
const INFO_LOG_FILES: usize = 4;
const INFO_LOG_BYTES: usize = 8 << 20;

/// Options of the whole database.
///
/// On recovery, three things have to hold: a record that the crash cut short at the end of the log
/// is dropped silently (it was never synced); anything else that does not check out is refused, since
/// it may have been acknowledged; and what survives is a prefix of what was written.
/// - `TolerateCorruptedTailRecords` gives the first two. `PointInTime`, RocksDB's default, stops
///   silently at damage in the middle of the log and so forgets synced writes; `AbsoluteConsistency`
///   refuses a torn tail, and no node would start after a power cut. What it cannot tell from a
///   torn tail is a damaged length field within the last 32 KiB of a log file.
/// - It does tolerate a torn tail in *each* log file, though: when the log has just moved on to a new
///   file, a power cut may tear the unsynced end of the old file and keep the start of the new one,
///   which is a hole. `track_and_verify_wals` records in each file where its predecessor ended,
///   so that such a hole is refused as corruption.
/// - Recycled log files would carry old records behind the torn tail, so they are off; `log_check` refuses
///   what claims to be one.
///
/// Writes gather in memory until the next sync hands them to the kernel in one piece, so that applying entries
/// costs no system call, and never waits in the file system for an fsync that is under way. A process that dies
/// loses what a power cut might lose, and nothing else: the end of what was not synced. RocksDB hands over the
/// rest of a log file before it moves on to the next one.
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
    db.set_max_open_files(options.open_files_max);
    db.set_bytes_per_sync(BACKGROUND_PIECE_BYTES);
    db.set_writable_file_max_buffer_size(BACKGROUND_PIECE_BYTES);
    let rate = i64::try_from(options.background_bytes_per_s_max).unwrap_or(i64::MAX);
    db.set_auto_tuned_ratelimiter(rate, BACKGROUND_TURN_US, BACKGROUND_FAIRNESS);
    // Obsolete files are deleted in the background, not by the reader that held them last.
    db.set_avoid_unnecessary_blocking_io(true);
    db.set_log_level(LogLevel::Info);
    db.set_keep_log_file_num(INFO_LOG_FILES);
    db.set_max_log_file_size(INFO_LOG_BYTES);
    db.set_stats_dump_period_sec(0);
    Ok(db)
}

/// Every family with its options, and RocksDB's own `default`, which stays empty.
pub(crate) fn families(
    options: &EngineOptions,
) -> Result<Vec<ColumnFamilyDescriptor>, EngineError> {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    let mut families = Vec::with_capacity(Cf::ALL.len() + 1);
    for cf in Cf::ALL {
        let text = match cf {
            Cf::Raft | Cf::State => NEIGHBOURS,
            _ => RANGE_DELETIONS,
        };
        let base = Options::default()
            .get_options_from_string(text)
            .map_err(|error| EngineError::from_rocks("set options", error))?;
        let family = family(cf, base, options, &cache);
        families.push(ColumnFamilyDescriptor::new(cf.name(), family));
    }
    families
        .push(ColumnFamilyDescriptor::new(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, Options::default()));
    Ok(families)
}

fn family(cf: Cf, mut family: Options, options: &EngineOptions, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // The log is read in order and never for a key that may be absent, so a filter would only cost.
    if cf != Cf::Raft {
        table.set_bloom_filter(BLOOM_BITS, false);
    }
    let (memtable_bytes, flushes) = match cf {
        Cf::Raft => (options.raft_memtable_bytes, FLUSHES),
        Cf::Raw | Cf::Default => (2 * options.data_memtable_bytes, VALUE_FLUSHES),
        _ => (options.data_memtable_bytes, FLUSHES),
    };
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_write_buffer_size(memtable_bytes);
    family.set_max_write_buffer_number(MEMTABLES_MAX);
    family.set_level_zero_file_num_compaction_trigger(flushes);
    family.set_max_bytes_for_level_base(2 * flushes as u64 * memtable_bytes as u64);
    // Small where files are short-lived: a disk that is told of freed blocks does nothing else while one is deleted.
    family.set_target_file_size_base(options.data_memtable_bytes as u64 / 2);
    family.set_target_file_size_multiplier(2);
    if matches!(cf, Cf::Lock | Cf::Write) {
        // Single keys that RocksDB is asked for here are mostly absent: locks that nobody wrote lately, and the place
        // that a commit is about to take.
        family.set_memtable_whole_key_filtering(true);
        family.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_PART);
    }
    family
}

#[cfg(test)]
mod tests {
    use cribwork_types::{KeyRange, WriteBatch};
    use rocksdb::perf::{PerfContext, PerfMetric};

    use super::*;
    use crate::{Engine, RocksEngine};

    /// Sixteen ranges write a row each in turn. Says how many keys RocksDB looks at to place one of the later rows.
    fn keys_looked_at(cf: Cf, key: impl Fn(u64, u64) -> Vec<u8>) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        // Of this thread.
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
        let (raft, state) = (keys_looked_at(Cf::Raft, entry), keys_looked_at(Cf::State, applied));
        assert!(raft < 8 && state < 14, "{raft}, {state}");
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
