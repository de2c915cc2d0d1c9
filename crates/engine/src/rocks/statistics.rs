//! Reads [`EngineStatistics`] from RocksDB's properties. RocksDB's own statistics stay off, because they add work to
//! every read and write.

use cribwork_types::Cf;
use rocksdb::properties;

use super::database::Database;
use super::options::LAST_LEVEL;
use crate::{EngineStatistics, FamilyStatistics};

/// A property of the form `Write Stall (count): CAUSE: N, ..., total-delays: N, total-stops: N`.
const STALLS: &str = "rocksdb.cf-write-stall-stats";

pub(super) fn of(database: &Database) -> EngineStatistics {
    // Any of our column families gives these values. RocksDB's `default` does not share their block cache.
    let shared = |name| database.property(Cf::Raft, name);
    EngineStatistics {
        block_cache_bytes: shared(properties::BLOCK_CACHE_USAGE),
        block_cache_capacity_bytes: shared(properties::BLOCK_CACHE_CAPACITY),
        write_back_bytes: 0,
        running_compactions: shared(properties::NUM_RUNNING_COMPACTIONS),
        is_stalled: shared(properties::IS_WRITE_STOPPED) > 0
            || shared(properties::ACTUAL_DELAYED_WRITE_RATE) > 0,
        families: Cf::ALL.into_iter().map(|cf| of_family(database, cf)).collect(),
    }
}

fn of_family(database: &Database, cf: Cf) -> FamilyStatistics {
    let property = |name| database.property(cf, name);
    let files_at = |level: usize| database.property(cf, properties::num_files_at_level(level));
    let stalls = database.db.property_value_cf(&database.family(cf), STALLS).ok().flatten();
    FamilyStatistics {
        cf,
        memtable_bytes: property(properties::CUR_SIZE_ALL_MEM_TABLES),
        level0_files: files_at(0),
        files: (0..=LAST_LEVEL as usize).map(files_at).sum(),
        file_bytes: property(properties::LIVE_SST_FILES_SIZE)
            + database.property(cf, c"rocksdb.live-blob-file-size"),
        pending_compaction_bytes: property(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
        stalls: stalls.as_deref().map_or(0, total_stalls),
    }
}

fn total_stalls(text: &str) -> u64 {
    let totals = text.split(", ").filter_map(|count| count.strip_prefix("total-"));
    totals.filter_map(|total| total.split_once(": ")?.1.trim().parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use cribwork_types::{KeyRange, WriteBatch};

    use super::*;
    use crate::{Engine, EngineOptions, RocksEngine};

    const VALUE_BYTES: usize = 100_000;

    fn put(engine: &RocksEngine) {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "key", vec![7_u8; VALUE_BYTES]);
        engine.write(&batch).unwrap();
    }

    #[test]
    fn the_statistics_follow_a_value_from_the_memtable_to_the_last_level() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), EngineOptions::small()).unwrap();
        let raw = || of_family(&engine.database, Cf::Raw);
        put(&engine);
        assert!(raw().memtable_bytes >= VALUE_BYTES as u64);
        assert_eq!((raw().files, raw().file_bytes), (0, 0));

        engine.flush().unwrap();
        assert_eq!((raw().files, raw().level0_files), (1, 1));
        assert!(raw().file_bytes > 0);
        engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
        assert_eq!((raw().files, raw().level0_files, raw().stalls), (1, 0, 0));

        engine.get(Cf::Raw, b"key").unwrap();
        let all = engine.statistics().unwrap();
        assert!(all.block_cache_bytes >= VALUE_BYTES as u64 && !all.is_stalled, "{all:?}");
        assert_eq!(all.block_cache_capacity_bytes, EngineOptions::small().block_cache_bytes as u64);
    }

    #[test]
    fn a_stall_is_counted_for_the_column_family_that_caused_it() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), EngineOptions::small()).unwrap();
        let database = &engine.database;
        let at_one_file =
            [("level0_file_num_compaction_trigger", "1"), ("level0_slowdown_writes_trigger", "1")];
        database.db.set_options_cf(&database.family(Cf::Raw), &at_one_file).unwrap();
        put(&engine);
        engine.flush().unwrap();
        let stalled = of(database).families.into_iter().filter(|family| family.stalls > 0);
        assert_eq!(stalled.map(|family| family.cf).collect::<Vec<_>>(), [Cf::Raw]);
    }
}
