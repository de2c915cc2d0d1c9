//! RocksDB snapshots that keep their database open, and cursors over them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange};
use rocksdb::{DB, DBRawIterator, ErrorKind, ReadOptions, ReadTier, Snapshot};

use super::database::Database;
use super::summaries;
use crate::summary::{Found, Search, SizeProfile};
use crate::{Cursor, EngineError, EngineSnapshot, cache_only};

/// A cache-only cursor over [`Cf::Meta`] misses if one step passes more deleted or overwritten rows than this. Its
/// caller limits the rows that it reads, but cannot see those.
const SKIPPED_ROWS_MAX: u64 = 4096;

/// Converts a range's end to RocksDB's form: `None` if unbounded.
pub(crate) fn bound(end: &Bytes) -> Option<&[u8]> {
    (!end.is_empty()).then_some(&end[..])
}

/// Where the calling thread may read from.
fn read_tier() -> ReadTier {
    if cache_only::is_active() { ReadTier::BlockCache } else { ReadTier::All }
}

fn read_error(error: rocksdb::Error) -> EngineError {
    match error.kind() {
        ErrorKind::Incomplete if cache_only::is_active() => cache_only::miss(),
        _ => EngineError::from_rocks("read", error),
    }
}

/// A snapshot and its database.
///
/// Invariant: `snapshot` borrows from `database` with a lifetime that the compiler does not check. Fields drop in
/// declaration order, so the snapshot is released before the database. `snapshot` must stay private, because its
/// `'static` lifetime is not valid outside this type.
pub(crate) struct RocksSnapshot {
    /// Options for point reads that may block, and for cache-only ones. They hold `snapshot`'s address.
    read_options: [OnceLock<ReadOptions>; 2],
    snapshot: Snapshot<'static>,
    database: Arc<Database>,
}

impl RocksSnapshot {
    /// A snapshot of `database` as it is now.
    pub(crate) fn new(database: Arc<Database>) -> Self {
        let db: *const DB = &database.db;
        // SAFETY: `db` lives on the heap behind an `Arc` that moves into the value made here and that
        // outlives `snapshot` (see the invariant above); nothing ever borrows it mutably.
        #[expect(unsafe_code, reason = "the binding's snapshots can only borrow their database")]
        let db: &'static DB = unsafe { &*db };
        RocksSnapshot { read_options: Default::default(), snapshot: db.snapshot(), database }
    }

    fn read_options(&self) -> &ReadOptions {
        self.read_options[usize::from(cache_only::is_active())].get_or_init(|| {
            let mut options = ReadOptions::default();
            options.set_snapshot(&self.snapshot);
            options.set_read_tier(read_tier());
            options
        })
    }

    fn cursor_with(
        &self,
        cf: Cf,
        range: &KeyRange,
        mut options: ReadOptions,
    ) -> Box<dyn Cursor + Send + '_> {
        if let Some(cursor) = self.cursor_without_files(cf, range) {
            return Box::new(cursor);
        }
        options.set_read_tier(read_tier());
        if cf == Cf::Meta && cache_only::is_active() {
            options.set_max_skippable_internal_keys(SKIPPED_ROWS_MAX);
        }
        options.set_iterate_lower_bound(&range.start[..]);
        if let Some(end) = bound(&range.end) {
            // An inverted range is an empty one.
            options.set_iterate_upper_bound(end.max(&range.start[..]));
        }
        let family = self.database.family(cf);
        Box::new(RocksCursor { rows: self.snapshot.raw_iterator_cf_opt(&family, options) })
    }

    /// A cursor over raw rows, if no file overlaps `range`. RocksDB's own would still open each file of level 0, of
    /// which the raw families have many, and read a block of it.
    fn cursor_without_files(&self, cf: Cf, range: &KeyRange) -> Option<RocksCursor<'_>> {
        let is_raw = matches!(cf, Cf::Raw | Cf::RawLock | Cf::RawWrite);
        let has_files = || !summaries::list(&self.database, cf, range).is_empty();
        if !is_raw || cache_only::is_active() || range.is_empty() || has_files() {
            return None;
        }
        let cursor = self.memtables(cf, range);
        // A flush may have ended between the first check and the creation of the cursor.
        (!has_files()).then_some(cursor)
    }

    /// A cursor over the rows of `range` that are in memtables. It keeps those memtables, also after a flush.
    fn memtables(&self, cf: Cf, range: &KeyRange) -> RocksCursor<'_> {
        let mut options = ReadOptions::default();
        options.set_total_order_seek(true);
        options.set_read_tier(ReadTier::Memtable);
        options.set_iterate_lower_bound(&range.start[..]);
        if let Some(end) = bound(&range.end) {
            options.set_iterate_upper_bound(end);
        }
        RocksCursor { rows: self.snapshot.raw_iterator_cf_opt(&self.database.family(cf), options) }
    }
}

impl EngineSnapshot for RocksSnapshot {
    fn sizes(&self, cf: Cf, range: &KeyRange) -> Result<SizeProfile, EngineError> {
        if range.is_empty() {
            return Ok(SizeProfile::default());
        }
        summaries::sizes(&self.database, cf, range, &mut self.memtables(cf, range))
    }

    fn search(&self, cf: Cf, range: &KeyRange, search: Search) -> Result<Found, EngineError> {
        if range.is_empty() {
            return Ok(Found::default());
        }
        summaries::search(&self.database, cf, range, search, &mut self.memtables(cf, range))
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let family = self.database.family(cf);
        let value = self.database.db.get_pinned_cf_opt(&family, key, self.read_options());
        let value = value.map_err(read_error)?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        self.cursor_with(cf, range, ReadOptions::default())
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let mut options = ReadOptions::default();
        options.set_prefix_same_as_start(true);
        self.cursor_with(Cf::Write, range, options)
    }

    fn uncached_cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.cursor_with(cf, range, options)
    }
}

struct RocksCursor<'a> {
    rows: DBRawIterator<'a>,
}

impl RocksCursor<'_> {
    fn landed(&self) -> Result<bool, EngineError> {
        if self.rows.valid() {
            return Ok(true);
        }
        // An invalid iterator means either the end of the bounds or an error.
        self.rows.status().map_err(read_error)?;
        Ok(false)
    }
}

impl Cursor for RocksCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        self.rows.seek_to_first();
        self.landed()
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        self.rows.seek_to_last();
        self.landed()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.rows.seek(key);
        self.landed()
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.rows.seek_for_prev(key);
        self.landed()
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        self.rows.next();
        self.landed()
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        self.rows.prev();
        self.landed()
    }

    fn key(&self) -> &[u8] {
        self.rows.key().expect("the cursor is on a key")
    }

    fn value(&self) -> &[u8] {
        self.rows.value().expect("the cursor is on a key")
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::WriteBatch;

    use super::*;
    use crate::{Engine, EngineOptions, RocksEngine, Watched};

    /// The files overlap, and outnumber those that stay open. A read that skipped one would return an older value.
    #[test]
    fn a_cache_only_read_returns_the_right_value_or_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let options = EngineOptions {
            block_cache_bytes: 1 << 20,
            open_files_max: 20,
            data_memtable_bytes: 64 << 10,
            ..EngineOptions::small()
        };
        let engine = RocksEngine::open(directory.path(), options).unwrap();
        let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
        let mut model = std::collections::BTreeMap::new();
        for round in 1..=5_u32 {
            let mut batch = WriteBatch::new();
            for number in (0..4000).step_by(round as usize) {
                let mut random = cribwork_types::SplitMix64::new((number * round).into());
                let value: Bytes = (0..100).flat_map(|_| random.next_u64().to_be_bytes()).collect();
                if round == 4 {
                    batch.delete(Cf::Raw, key(number));
                    model.remove(&key(number));
                } else {
                    batch.put(Cf::Raw, key(number), value.clone());
                    model.insert(key(number), value);
                }
            }
            engine.write(&batch).unwrap();
            engine.flush().unwrap();
            if round == 2 {
                engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
            }
        }
        let failed = Arc::new(|error| panic!("a miss is not a failure: {error}"));
        let snapshot = Watched::new(engine, failed).snapshot();
        let (mut hits, mut misses) = (0, 0);
        for number in (0..8000).map(|turn| turn / 2 * 1237 % 4000) {
            let read = || {
                let value = snapshot.get(Cf::Raw, &key(number))?;
                let mut cursor = snapshot.cursor(Cf::Raw, &KeyRange::all());
                let found = cursor.seek(&key(number))? && cursor.next()?;
                Ok::<_, EngineError>((value, found.then(|| Bytes::copy_from_slice(cursor.value()))))
            };
            let next = model.range(key(number)..).nth(1).map(|(_, value)| value.clone());
            let cached = cache_only(read);
            *(if cached.is_some() { &mut hits } else { &mut misses }) += 1;
            assert_eq!(cached.unwrap_or_else(read), Ok((model.get(&key(number)).cloned(), next)));
        }
        assert!(hits > 1000 && misses > 1000, "{hits} hits, {misses} misses");
    }

    #[test]
    fn an_uncached_cursor_leaves_the_block_cache_alone() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), EngineOptions::small()).unwrap();
        let mut batch = WriteBatch::new();
        (0..1024u32).for_each(|key| batch.put(Cf::Raw, key.to_be_bytes().to_vec(), vec![7; 1024]));
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
        let cached_after = |mut cursor: Box<dyn Cursor + Send + '_>| {
            assert!(cursor.seek_to_first().unwrap());
            while cursor.next().unwrap() {}
            let (db, family) = (&engine.database.db, engine.database.family(Cf::Raw));
            db.property_int_value_cf(&family, "rocksdb.block-cache-usage").unwrap().unwrap()
        };
        let snapshot = Watched::new(engine.clone(), Arc::new(|_| {})).snapshot();
        assert!(cached_after(snapshot.uncached_cursor(Cf::Raw, &KeyRange::all())) < 64 << 10);
        assert!(cached_after(snapshot.cursor(Cf::Raw, &KeyRange::all())) > 1 << 20);
    }

    #[test]
    fn a_cache_only_cursor_gives_up_among_many_deleted_rows() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), EngineOptions::small()).unwrap();
        let mut batch = WriteBatch::new();
        (0..2 * SKIPPED_ROWS_MAX)
            .for_each(|key| batch.delete(Cf::Meta, key.to_be_bytes().to_vec()));
        batch.put(Cf::Meta, "last", "row");
        engine.write(&batch).unwrap();
        let snapshot = engine.snapshot();
        let seek = || snapshot.cursor(Cf::Meta, &KeyRange::all()).seek_to_first();
        assert!(cache_only(seek).is_none());
        assert!(seek().unwrap());
    }
}
