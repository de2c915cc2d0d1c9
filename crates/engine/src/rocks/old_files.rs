//! Rewrites the table files of older releases, which have no summary.

use cribwork_types::{Cf, KeyRange};
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use super::database::Database;
use super::summaries;

/// The files that were there at the start and have not been looked at. So each is rewritten at most once in a process.
pub(super) struct OldFiles {
    /// The family and the first key of each. Those of the last level come last, and are rewritten first.
    unchecked: Mutex<Vec<(Cf, Vec<u8>)>>,
}

impl OldFiles {
    pub(super) fn among(files: &[LiveFile]) -> Self {
        let mut files: Vec<&LiveFile> = files.iter().collect();
        files.sort_by_key(|file| file.level);
        let entry = |file: &LiveFile| {
            let mut families = Cf::DATA.into_iter().chain([Cf::Meta]);
            let cf = families.find(|cf| cf.name() == file.column_family_name)?;
            Some((cf, file.start_key.clone().unwrap_or_default()))
        };
        Self { unchecked: Mutex::new(files.into_iter().filter_map(entry).collect()) }
    }

    /// [`Engine::rewrite_old_file`](crate::Engine::rewrite_old_file).
    pub(super) fn rewrite_one(&self, database: &Database) -> Option<KeyRange> {
        loop {
            let (cf, key) = self.unchecked.lock().pop()?;
            let at_key = KeyRange::new(key.clone(), [&key[..], &[0]].concat());
            let (files, summaries) = summaries::in_range(database, cf, &at_key);
            let Some(old) = summaries.iter().rposition(|summary| !summary.is_known) else {
                continue;
            };
            let mut options = CompactOptions::default();
            options.set_exclusive_manual_compaction(false);
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            // One key selects one file in each level. The file's whole span could cover most of the levels below it.
            database.db.compact_range_cf_opt(
                &database.family(cf),
                Some(&key),
                Some(&key),
                &options,
            );
            let old = &files[old];
            return Some(KeyRange::new(old.first.clone(), [&old.last[..], &[0]].concat()));
        }
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::{Options, SstFileWriter};

    use super::*;
    use crate::summary::{Search, Sought};
    use crate::{Engine, EngineOptions, RocksEngine};

    #[test]
    fn files_without_a_summary_are_rewritten_once() {
        let dir = tempfile::tempdir().unwrap();
        let open = || RocksEngine::open(&dir.path().join("store"), EngineOptions::small()).unwrap();
        let (engine, options) = (open(), Options::default());
        // Two files side by side, and one above them. No value has an expiry.
        for keys in [0..100, 100..200, 50..150_u8] {
            let (mut file, path) = (SstFileWriter::create(&options), dir.path().join("old.sst"));
            file.open(&path).unwrap();
            keys.for_each(|key| file.put([key], [0x10; 50]).unwrap());
            file.finish().unwrap();
            let database = &engine.database;
            database.db.ingest_external_file_cf(&database.family(Cf::Raw), vec![path]).unwrap();
        }
        drop(engine);
        let may_expire = |engine: &RocksEngine| {
            let search = Search { sought: Sought::Expiry, after: 0, up_to: u64::MAX - 1 };
            !engine.snapshot().search(Cf::Raw, &KeyRange::all(), search).unwrap().spans.is_empty()
        };
        let rewrite_all = |engine: &RocksEngine| {
            std::iter::from_fn(|| engine.rewrite_old_file().unwrap()).count()
        };
        let engine = open();
        assert!(may_expire(&engine));
        assert!((1..=3).contains(&rewrite_all(&engine)));
        assert!(!may_expire(&engine));
        assert!((0..200).all(|key| engine.get(Cf::Raw, &[key]).unwrap().is_some()));
        drop(engine);
        assert_eq!(rewrite_all(&open()), 0);
    }
}
