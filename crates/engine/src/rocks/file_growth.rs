//! Lets table files grow with their column family (docs/decisions/0132).
//!
//! RocksDB moves a file down without rewriting it if nothing lies below it. After a load in key order, all files would
//! therefore have the small size of the upper levels. Each flush and compaction takes time in proportion to their number.

use cribwork_types::Cf;
use parking_lot::Mutex;
use rocksdb::properties::LIVE_SST_FILES_SIZE;

use super::database::Database;
use super::options::{FILE_BYTES_MULTIPLIER, upper_file_bytes};
use crate::EngineOptions;

/// A family is large once it would fill this many files of the upper levels, and until it has shrunk to half of that.
const LARGE_FROM_FILES: u64 = 512;
/// All levels of a large family have files of this many times that size. Where files lie below them, they still end
/// early enough to keep a compaction within `max_compaction_bytes`.
const LARGE_FILE_FACTOR: u64 = 8;

/// Which column families are large, indexed by family.
#[derive(Default)]
pub(super) struct FileGrowth(Mutex<[bool; Cf::ALL.len()]>);

impl FileGrowth {
    /// Sets the size of new files in each family of users' data that has become large or small.
    pub(super) fn fit(&self, database: &Database, options: &EngineOptions) {
        let small_bytes = upper_file_bytes(options);
        let mut large = self.0.lock();
        for cf in Cf::DATA.into_iter().chain([Cf::Meta]) {
            let was_large = large[cf as usize];
            let files_min = if was_large { LARGE_FROM_FILES / 2 } else { LARGE_FROM_FILES };
            let is_large = database.property(cf, LIVE_SST_FILES_SIZE) / files_min >= small_bytes;
            if is_large == was_large {
                continue;
            }
            large[cf as usize] = is_large;
            let (file_bytes, multiplier) = match is_large {
                true => (LARGE_FILE_FACTOR * small_bytes, 1),
                false => (small_bytes, FILE_BYTES_MULTIPLIER),
            };
            database.set_options(
                cf,
                &[
                    ("target_file_size_base", &file_bytes.to_string()),
                    ("target_file_size_multiplier", &multiplier.to_string()),
                ],
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use cribwork_types::{KeyRange, SplitMix64, WriteBatch};
    use rocksdb::WaitForCompactOptions;

    use super::*;
    use crate::rocks::summaries;
    use crate::{Engine, RocksEngine};

    const ROW_BYTES: u64 = 1024;
    const SMALL_FILE_BYTES: u64 = 32 << 10;
    /// The rows that make a family large.
    const LARGE_ROWS: u64 = LARGE_FROM_FILES * SMALL_FILE_BYTES / ROW_BYTES;
    const BATCH_ROWS: u64 = 1024;

    fn key(number: u64) -> Vec<u8> {
        number.to_be_bytes().to_vec()
    }

    /// Writes `rows` in batches whose keys follow each other, and returns the mean size of their files. Each batch is
    /// flushed in two halves that overlap, as those of concurrent writers do, so that it is compacted once.
    fn load(engine: &RocksEngine, rows: Range<u64>) -> u64 {
        let mut random = SplitMix64::new(rows.start);
        for first in rows.clone().step_by(BATCH_ROWS as usize) {
            for half in 0..2 {
                let mut batch = WriteBatch::new();
                for number in (first + half..first + BATCH_ROWS).step_by(2) {
                    let value = (0..ROW_BYTES / 8).flat_map(|_| random.next_u64().to_be_bytes());
                    batch.put(Cf::Write, key(number), value.collect::<Vec<_>>());
                }
                engine.write(&batch).unwrap();
                engine.flush().unwrap();
            }
        }
        engine.database.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
        let span = KeyRange::new(key(rows.start), key(rows.end - 1));
        let mut files = summaries::list(&engine.database, Cf::Write, &span);
        files.retain(|file| file.level > 0);
        files.iter().map(|file| file.file_bytes).sum::<u64>() / files.len() as u64
    }

    #[test]
    fn a_load_in_key_order_leaves_larger_files_only_while_the_family_is_large() {
        let directory = tempfile::tempdir().unwrap();
        let data_memtable_bytes = 2 * SMALL_FILE_BYTES as usize;
        let options = EngineOptions { data_memtable_bytes, ..EngineOptions::small() };
        let open = || RocksEngine::open(directory.path(), options.clone()).unwrap();
        let has_large_files = |engine: &RocksEngine, first: u64| {
            engine.fit_compactions();
            load(engine, first..first + 4 * BATCH_ROWS) > 4 * SMALL_FILE_BYTES
        };
        let engine = open();
        load(&engine, 0..LARGE_ROWS / 2);
        assert!(!has_large_files(&engine, LARGE_ROWS / 2));
        load(&engine, LARGE_ROWS..LARGE_ROWS + LARGE_ROWS / 2);
        assert!(has_large_files(&engine, 2 * LARGE_ROWS));
        drop(engine);
        let engine = open();
        assert!(has_large_files(&engine, 3 * LARGE_ROWS), "a restart has shrunk the files");

        let mut deletion = WriteBatch::new();
        deletion.delete_range(Cf::Write, KeyRange::all());
        engine.write(&deletion).unwrap();
        engine.compact(Cf::Write, &KeyRange::all()).unwrap();
        assert!(!has_large_files(&engine, 4 * LARGE_ROWS));
    }
}
