//! The engine with its lock index and version cache, and the snapshots that read through them.
//!
//! The caches describe the engine as it is now. So they serve a snapshot only until the next change to locks or commit
//! records begins. An older snapshot reads the engine.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch, mutant};

use super::generation::{Generation, Generations};
use super::lock_index::LockIndex;
use super::version_cache::{Newest, Record, VersionCache};
use crate::api::unversioned;
use crate::{Cursor, Engine, EngineError, EngineSnapshot};

/// The timestamps, as stored, of a key's first and last possible version.
const FIRST_VERSION: [u8; 8] = [0; 8];
const LAST_VERSION: [u8; 8] = [0xFF; 8];

/// True if `mutation` changes locks or commit records.
pub(super) fn is_transactional(mutation: &Mutation) -> bool {
    let (Mutation::Put { cf, .. } | Mutation::Delete { cf, .. } | Mutation::DeleteRange { cf, .. }) =
        mutation;
    matches!(cf, Cf::Lock | Cf::Write)
}

/// An engine whose locks and commit records change only through this type.
pub(super) struct Cached {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) locks: LockIndex,
    versions: VersionCache,
    generations: Generations,
}

impl Cached {
    pub(super) fn new(engine: Arc<dyn Engine>, cache_bytes: usize) -> Self {
        let (locks, generations) = Default::default();
        Self { engine, locks, versions: VersionCache::new(cache_bytes), generations }
    }

    /// The memory of the lock index and the version cache.
    pub(super) fn bytes(&self) -> usize {
        self.locks.bytes() + self.versions.bytes()
    }

    /// Writes `batch` to the engine. The caller serialises writes of the same key, so that the caches see them in the
    /// engine's order.
    pub(super) fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        if !batch.mutations.iter().any(is_transactional) {
            return self.engine.write(batch);
        }
        self.generations.change(|| {
            self.engine.write(batch)?;
            self.locks.record(batch);
            self.versions.record(batch);
            Ok(())
        })
    }

    /// Runs `ingest`, which adds unknown rows to `cf`.
    pub(super) fn ingest(
        &self,
        cf: Cf,
        ingest: impl FnOnce() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        if !matches!(cf, Cf::Lock | Cf::Write) || mutant!("caches-miss-ingestion") {
            return ingest();
        }
        let clear = || if cf == Cf::Lock { self.locks.clear() } else { self.versions.clear() };
        if mutant!("caches-cleared-before-change") {
            clear();
            return self.generations.change(ingest);
        }
        self.generations.change(|| {
            clear();
            ingest()
        })
    }

    /// See [`LockIndex::scan`].
    pub(super) fn scan_locks(&self) {
        self.locks.scan(&*self.engine, &self.generations);
    }

    pub(super) fn snapshot(self: &Arc<Self>) -> CachedSnapshot {
        let early = mutant!("snapshot-before-generation").then(|| self.engine.snapshot());
        let generation = self.generations.current();
        let engine = early.unwrap_or_else(|| self.engine.snapshot());
        CachedSnapshot { engine, generation, cached: self.clone() }
    }
}

/// A snapshot of the engine.
pub(super) struct CachedSnapshot {
    pub(super) engine: Arc<dyn EngineSnapshot>,
    /// From before the snapshot was taken.
    generation: Option<Generation>,
    cached: Arc<Cached>,
}

impl CachedSnapshot {
    fn is_current(&self) -> bool {
        self.generation.is_some_and(|it| self.cached.generations.is_current(it))
    }

    /// The cached newest record of a key without timestamp, if it is that of this snapshot.
    fn newest(&self, encoded: &[u8]) -> Option<Newest> {
        self.cached.versions.get(encoded).filter(|_| self.is_current())
    }

    pub(super) fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let is_absent = match cf {
            Cf::Lock => self.cached.locks.excludes(key) && self.is_current(),
            // A commit looks for a record at its own timestamp, which is nearly always above the newest.
            Cf::Write => (self.newest(unversioned(key)))
                .is_some_and(|newest| newest.is_none_or(|newest| key < newest.key())),
            _ => false,
        };
        if is_absent { Ok(None) } else { self.engine.get(cf, key) }
    }

    /// As [`EngineSnapshot::versions_cursor`].
    pub(super) fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let (range, at) = (range.clone(), Position::Nowhere);
        Box::new(VersionsCursor { snapshot: self, range, stored: None, at })
    }
}

enum Position {
    Nowhere,
    Cached(Record),
    /// That of the engine's cursor.
    Stored,
}

/// Opens the engine's cursor only for what the cache does not have.
struct VersionsCursor<'a> {
    snapshot: &'a CachedSnapshot,
    range: KeyRange,
    stored: Option<Box<dyn Cursor + Send + 'a>>,
    at: Position,
}

impl<'a> VersionsCursor<'a> {
    /// Moves to the position of the engine's cursor, and returns that cursor.
    fn stored(&mut self) -> &mut (dyn Cursor + Send + 'a) {
        self.at = Position::Stored;
        let (snapshot, range) = (self.snapshot, &self.range);
        &mut **self.stored.get_or_insert_with(|| snapshot.engine.versions_cursor(range))
    }

    /// Puts the engine's cursor on the current row. Returns false if there is none.
    fn leave_cache(&mut self) -> Result<bool, EngineError> {
        match std::mem::replace(&mut self.at, Position::Nowhere) {
            Position::Nowhere => Ok(false),
            Position::Cached(record) => self.stored().seek(record.key()),
            Position::Stored => Ok(true),
        }
    }

    /// True if all versions of a key without timestamp are within the bounds.
    fn has_all_versions(&self, encoded: &[u8]) -> bool {
        let end_of_versions = self.range.end.strip_prefix(encoded);
        !encoded.is_empty()
            && self.range.contains(encoded)
            && end_of_versions.is_none_or(|end| end > &LAST_VERSION[..])
    }

    /// Seeks `key` by way of its newest version, which it adds to the cache.
    fn seek_and_fill(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let (snapshot, encoded) = (self.snapshot, unversioned(key));
        let stored = self.stored();
        let exists = stored.seek(&[encoded, &FIRST_VERSION[..]].concat())?
            && unversioned(stored.key()) == encoded;
        let newest = exists.then(|| Record::new(stored.key(), stored.value()));
        snapshot.cached.versions.fill(encoded, newest, || snapshot.is_current());
        if !exists {
            self.at = Position::Nowhere;
            return Ok(false);
        }
        Ok(stored.key() >= key || stored.seek(key)?)
    }

    fn stored_row(&self) -> &(dyn Cursor + Send + 'a) {
        self.stored.as_deref().expect("the cursor is on a key")
    }
}

impl Cursor for VersionsCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let encoded = unversioned(key);
        if !self.has_all_versions(encoded) {
            return self.stored().seek(key);
        }
        self.at = match self.snapshot.newest(encoded) {
            Some(None) => Position::Nowhere,
            Some(Some(newest)) if newest.key() >= key => Position::Cached(newest),
            Some(Some(_)) => return self.stored().seek(key),
            None => return self.seek_and_fill(key),
        };
        Ok(matches!(self.at, Position::Cached(_)))
    }

    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        self.stored().seek_to_first()
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        self.stored().seek_to_last()
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.stored().seek_for_prev(key)
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        Ok(self.leave_cache()? && self.stored().next()?)
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        Ok(self.leave_cache()? && self.stored().prev()?)
    }

    fn key(&self) -> &[u8] {
        match &self.at {
            Position::Cached(record) => record.key(),
            Position::Nowhere | Position::Stored => self.stored_row().key(),
        }
    }

    fn value(&self) -> &[u8] {
        match &self.at {
            Position::Cached(record) => record.value(),
            Position::Nowhere | Position::Stored => self.stored_row().value(),
        }
    }
}
