//! Write pressure: how close flushes and compactions are to making RocksDB stall writes.
//!
//! A stall blocks the writing thread, and starts abruptly. The pressure rises gradually, and reaches 1 before RocksDB's
//! own limits, so that the log writer can slow writers down first.

use std::ops::Range;

use cribwork_types::Cf;
use cribwork_types::scale::scaled;
use rocksdb::properties::{self, PropName};

use super::database::Database;
use super::options::LAST_LEVEL;
use crate::EngineOptions;

/// The memtables that are not flushed, between which the pressure rises from 0 to 1. The active one counts with the part
/// that is filled, so that the steps are small. RocksDB delays writes at three full ones.
const UNFLUSHED_MEMTABLES: Range<f64> = 1.5..3.0;
/// The most that the active memtable counts.
const FILLED_MAX: f64 = 0.75;
/// The bytes that wait to be compacted, between which the pressure rises from 0 to 1 in a store with one level.
const UNCOMPACTED_BYTES: Range<u64> = 16 << 30..60 << 30;
/// The same for the Raft logs, which no store reaches. Their backlog slows no read, and the logs that are kept for a
/// member that is down will be deleted, so it is better left uncompacted.
const UNCOMPACTED_LOG_BYTES: Range<u64> = 1 << 50..1 << 51;
/// RocksDB delays writes this far above the end of that.
const DELAY_MARGIN_BYTES: u64 = 4 << 30;
/// RocksDB expects that a byte which enters a level is compacted with ten others.
const REWRITTEN_PER_LEVEL: u64 = 11;

/// The level-0 files of `cf` that start a compaction, and those between which the pressure rises from 0 to 1.
///
/// Each such compaction rewrites the next level, so more files mean fewer bytes written. But a seek reads every file.
pub(super) fn level0_files(cf: Cf) -> (u64, Range<u64>) {
    match cf {
        // These take most of the bytes, and are mostly read by key, through filters.
        Cf::Raw | Cf::Default => (16, 24..40),
        // Namespaces have large values too, but seek in their index.
        Cf::Meta => (8, 16..32),
        _ => (4, 16..32),
    }
}

/// The bytes that wait to be compacted in `cf`, between which the pressure rises from 0 to 1.
///
/// RocksDB counts the contents of level 0 again for each of the `lower_levels` below the next. That is no backlog, and
/// in a terabyte it alone would exceed fixed limits.
fn uncompacted_bytes(cf: Cf, options: &EngineOptions, lower_levels: u64) -> Range<u64> {
    let level0_bytes = level0_files(cf).1.start.saturating_mul(options.memtable_bytes(cf) as u64);
    let usual = level0_bytes.saturating_mul(REWRITTEN_PER_LEVEL * lower_levels);
    let Range { start, end } =
        if cf == Cf::Raft { UNCOMPACTED_LOG_BYTES } else { UNCOMPACTED_BYTES };
    scaled(start).saturating_add(usual)..scaled(end).saturating_add(usual.saturating_mul(2))
}

/// The bytes that wait to be compacted in `cf` from which RocksDB itself delays writes.
pub(super) fn delayed_from_bytes(cf: Cf, options: &EngineOptions) -> u64 {
    uncompacted_bytes(cf, options, LAST_LEVEL - 1).end.saturating_add(scaled(DELAY_MARGIN_BYTES))
}

/// The highest pressure of any column family.
pub(super) fn of(database: &Database, options: &EngineOptions) -> f64 {
    let level0 = properties::num_files_at_level(0);
    let mut pressure = 0.0;
    for cf in Cf::ALL {
        let base_level = database.property(cf, properties::BASE_LEVEL).clamp(1, LAST_LEVEL);
        let uncompacted = uncompacted_bytes(cf, options, LAST_LEVEL - base_level);
        let measures: [(&PropName, Range<u64>); 2] = [
            (&level0, level0_files(cf).1),
            (properties::ESTIMATE_PENDING_COMPACTION_BYTES, uncompacted),
        ];
        for (name, limits) in measures {
            let excess = database.property(cf, name).saturating_sub(limits.start);
            pressure = f64::max(pressure, excess as f64 / (limits.end - limits.start) as f64);
        }
        let full = database.property(cf, properties::NUM_IMMUTABLE_MEM_TABLE);
        if full > 0 {
            let active_bytes = database.property(cf, properties::CUR_SIZE_ACTIVE_MEM_TABLE);
            let filled = active_bytes as f64 / options.memtable_bytes(cf) as f64;
            pressure = pressure.max(of_memtables(full, filled));
        }
    }
    pressure
}

/// The pressure of `full` memtables and of an active one, of which the fraction `filled` is used.
fn of_memtables(full: u64, filled: f64) -> f64 {
    // Only a third full memtable may stop apply. The active one is replaced only by a further write.
    let unflushed = full as f64 + filled.min(FILLED_MAX);
    let Range { start, end } = UNFLUSHED_MEMTABLES;
    ((unflushed - start) / (end - start)).max(0.0)
}

#[cfg(test)]
mod tests {
    use cribwork_types::{KeyRange, WriteBatch};

    use super::*;
    use crate::{Engine, RocksEngine};

    #[test]
    fn the_pressure_follows_the_active_memtable_while_flushes_are_behind() {
        let steps = [(1, 0.5), (1, 0.65), (2, 0.25), (2, 0.7), (2, 1.1), (3, 0.0)];
        let percents = steps.map(|(full, filled)| (100.0 * of_memtables(full, filled)).round());
        assert_eq!(percents, [0.0, 10.0, 50.0, 80.0, 83.0, 100.0]);
    }

    #[test]
    fn a_terabyte_with_a_full_level_0_is_not_paced() {
        for memtable_mib in [16, 64] {
            let options =
                EngineOptions { data_memtable_bytes: memtable_mib << 20, ..Default::default() };
            let level0_bytes = level0_files(Cf::Raw).0 * options.memtable_bytes(Cf::Raw) as u64;
            // Level 0 and the next, of twice its size, and then three lower levels.
            let estimate = 3 * level0_bytes + 3 * 11 * level0_bytes;
            let limits = uncompacted_bytes(Cf::Raw, &options, 3);
            assert!(estimate < limits.start, "{estimate} bytes are a backlog: {limits:?}");
            assert!(limits.end < delayed_from_bytes(Cf::Raw, &options));
            assert_eq!(uncompacted_bytes(Cf::Raw, &options, 0), UNCOMPACTED_BYTES);
        }
    }

    #[test]
    fn a_terabyte_of_kept_logs_is_not_paced() {
        let limits = uncompacted_bytes(Cf::Raft, &EngineOptions::default(), 0);
        assert!(limits.start > REWRITTEN_PER_LEVEL << 40, "{limits:?}");
    }

    #[test]
    fn the_pressure_follows_the_level_0_files() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), EngineOptions::small()).unwrap();
        let database = &engine.database;
        let off = [("disable_auto_compactions", "true")];
        database.db.set_options_cf(&database.family(Cf::Raw), &off).unwrap();
        let add_files = |count| {
            for _ in 0..count {
                let mut batch = WriteBatch::new();
                batch.put(Cf::Raw, "key", "value");
                engine.write(&batch).unwrap();
                engine.flush().unwrap();
            }
            engine.write_pressure()
        };
        assert_eq!([24, 8, 8].map(add_files), [0.0, 0.5, 1.0]);
        engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
        assert_eq!(engine.write_pressure(), 0.0);
    }
}
