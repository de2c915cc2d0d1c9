//! An in-memory [`Engine`] that can simulate crashes.
//!
//! - `mod.rs`: the engine, its snapshots and cursors.
//! - `state`: the multi-version data and its durable copy.
//! - `incoming`: files to be ingested.

mod incoming;
mod state;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, WriteBatch};

use self::incoming::MemoryIncoming;
use self::state::State;
use crate::api::{check_keys, unversioned};
use crate::bounds::{Bounds, bounds, ending_at, starting_at};
use crate::incoming::Incoming;
use crate::sync::RwLock;
use crate::{Cursor, DiskSpace, Engine, EngineError, EngineSnapshot};

/// An in-memory engine that behaves like [`crate::RocksEngine`] and can simulate a crash.
pub struct MemoryEngine {
    state: Arc<RwLock<State>>,
    incoming: Arc<MemoryIncoming>,
}

impl Default for MemoryEngine {
    fn default() -> Self {
        let incoming = Arc::<MemoryIncoming>::default();
        Self { state: incoming.state.clone(), incoming }
    }
}

impl MemoryEngine {
    /// An empty store.
    pub fn new() -> Arc<MemoryEngine> {
        Arc::default()
    }

    /// Returns the store as it would be recovered after a crash: exactly the synced writes. `self` is unchanged.
    pub fn crash(&self) -> Arc<MemoryEngine> {
        self.crash_keeping(0)
    }

    /// Like [`Self::crash`], but also keeps up to `unsynced` of the batches written since the last sync, oldest first.
    pub fn crash_keeping(&self, unsynced: usize) -> Arc<MemoryEngine> {
        let state = Arc::new(RwLock::new(State::after_crash(&self.state.read(), unsynced)));
        let incoming = Arc::new(self.incoming.after_crash(state.clone()));
        Arc::new(MemoryEngine { state, incoming })
    }
}

impl Engine for MemoryEngine {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        check_keys(batch)?;
        if !batch.is_empty() {
            self.state.write().write(batch);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.state.write().sync();
        Ok(())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let state = self.state.read();
        Ok(state.get(cf, key, state.sequence()))
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        let sequence = self.state.write().pin();
        Arc::new(MemorySnapshot { state: Arc::clone(&self.state), sequence })
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.state.read().size_bytes(cf, range)
    }

    fn used_bytes(&self) -> u64 {
        let state = self.state.read();
        let all = KeyRange::all();
        Cf::ALL.into_iter().map(|cf| state.size_bytes(cf, &all)).sum()
    }

    fn disk_space(&self) -> DiskSpace {
        DiskSpace::default()
    }

    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        Some(self.incoming.clone())
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.sync()
    }
}

struct MemorySnapshot {
    state: Arc<RwLock<State>>,
    sequence: u64,
}

impl Drop for MemorySnapshot {
    fn drop(&mut self) {
        self.state.write().unpin(self.sequence);
    }
}

impl EngineSnapshot for MemorySnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.state.read().get(cf, key, self.sequence))
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        Box::new(MemoryCursor::new(self, cf, range))
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let cursor = MemoryCursor::new(self, Cf::Write, range);
        Box::new(MemoryCursor { only_versions_of: Some(Vec::new()), ..cursor })
    }
}

struct MemoryCursor<'a> {
    snapshot: &'a MemorySnapshot,
    cf: Cf,
    range: KeyRange,
    /// The key and value under the cursor.
    row: Option<(Bytes, Bytes)>,
    /// For a cursor over versions: the key that was last sought, without its timestamp.
    only_versions_of: Option<Vec<u8>>,
}

impl<'a> MemoryCursor<'a> {
    fn new(snapshot: &'a MemorySnapshot, cf: Cf, range: &KeyRange) -> Self {
        Self { snapshot, cf, range: range.clone(), row: None, only_versions_of: None }
    }

    fn find(&self, bounds: Bounds<'_>, backward: bool) -> Option<(Bytes, Bytes)> {
        self.snapshot.state.read().find(self.cf, bounds, self.snapshot.sequence, backward)
    }

    fn land(&mut self, row: Option<(Bytes, Bytes)>) -> Result<bool, EngineError> {
        let sought = self.only_versions_of.as_ref();
        self.row = row.filter(|(key, _)| sought.is_none_or(|sought| unversioned(key) == sought));
        Ok(self.row.is_some())
    }

    fn row(&self) -> &(Bytes, Bytes) {
        self.row.as_ref().expect("the cursor is on a key")
    }
}

impl Cursor for MemoryCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        let row = self.find(bounds(&self.range), false);
        self.land(row)
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        let row = self.find(bounds(&self.range), true);
        self.land(row)
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        if let Some(sought) = &mut self.only_versions_of {
            unversioned(key).clone_into(sought);
        }
        let row = self.find(starting_at(&self.range, key), false);
        self.land(row)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let row = self.find(ending_at(&self.range, key), true);
        self.land(row)
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        let row = self.row.as_ref().and_then(|(key, _)| {
            self.find((Bound::Excluded(&key[..]), bounds(&self.range).1), false)
        });
        self.land(row)
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        let row = self.row.as_ref().and_then(|(key, _)| {
            self.find((bounds(&self.range).0, Bound::Excluded(&key[..])), true)
        });
        self.land(row)
    }

    fn key(&self) -> &[u8] {
        &self.row().0
    }

    fn value(&self) -> &[u8] {
        &self.row().1
    }
}
