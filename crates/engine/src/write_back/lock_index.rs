//! The lock index: the keys that may have a lock in the engine.
//!
//! It answers reads of all other keys, and shows which deletions the engine does not need.
//!
//! Invariant: while it is complete and no write is in progress, it has the key of every stored lock. It may have more.

use std::collections::HashSet;

use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch, mutant, quirk};

use super::generation::Generations;
use crate::sync::RwLock;
use crate::{Engine, EngineError, EngineSnapshot};

/// With more locks than fit into this much memory, the index keeps none until a later scan finds fewer.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// The memory of a key besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 56;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Knowledge {
    #[default]
    Nothing,
    /// The locks that were written since a scan began.
    Recent,
    Complete,
}

#[derive(Default)]
struct Keys {
    knows: Knowledge,
    keys: HashSet<Box<[u8]>>,
    bytes: usize,
}

impl Keys {
    fn insert(&mut self, key: &[u8]) {
        if self.knows != Knowledge::Nothing && self.keys.insert(key.into()) {
            self.bytes += KEY_OVERHEAD_BYTES + key.len();
            if self.bytes > BYTES_MAX || quirk::fires("full-lock-index", 200) {
                *self = Self::default();
            }
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if self.keys.remove(key) {
            self.bytes -= KEY_OVERHEAD_BYTES + key.len();
        }
    }

    fn remove_range(&mut self, range: &KeyRange) {
        self.keys.retain(|key| !range.contains(key));
        self.bytes = self.keys.iter().map(|key| KEY_OVERHEAD_BYTES + key.len()).sum();
    }

    fn excludes(&self, key: &[u8]) -> bool {
        self.knows == Knowledge::Complete && !self.keys.contains(key)
    }
}

/// The index of one store.
#[derive(Default)]
pub(super) struct LockIndex(RwLock<Keys>);

impl LockIndex {
    pub(super) fn bytes(&self) -> usize {
        self.0.read().bytes
    }

    /// True if the engine certainly has no lock on `key`.
    pub(super) fn excludes(&self, key: &[u8]) -> bool {
        self.0.read().excludes(key)
    }

    /// Removes the deletions of locks that the engine does not have. `batch` must change each key at most once.
    pub(super) fn drop_needless_deletions(&self, batch: &mut WriteBatch) {
        let keys = self.0.read();
        batch.mutations.retain(|mutation| match mutation {
            Mutation::Delete { cf: Cf::Lock, key } => {
                !keys.excludes(key) && !mutant!("stored-lock-not-deleted")
            }
            _ => true,
        });
    }

    /// Follows a batch that the engine has written.
    pub(super) fn record(&self, batch: &WriteBatch) {
        let mut keys = self.0.write();
        for mutation in &batch.mutations {
            match mutation {
                Mutation::Put { cf: Cf::Lock, key, .. } => keys.insert(key),
                Mutation::Delete { cf: Cf::Lock, key } => keys.remove(key),
                Mutation::DeleteRange { cf: Cf::Lock, range } => keys.remove_range(range),
                _ => {}
            }
        }
    }

    /// Discards the index, and the result of a scan in progress.
    pub(super) fn clear(&self) {
        *self.0.write() = Keys::default();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0.read().knows == Knowledge::Complete
    }

    /// Builds the index from a scan of `engine`, while writes go on. It stays incomplete if the engine is changing at
    /// the start, or has too many locks. Only one scan may run at a time.
    pub(super) fn scan(&self, engine: &dyn Engine, generations: &Generations) {
        let early = mutant!("locks-scanned-before-recording").then(|| engine.snapshot());
        {
            let mut keys = self.0.write();
            if generations.current().is_none() {
                return;
            }
            // From here on, a lock is either in the scan's snapshot or recorded.
            *keys = Keys { knows: Knowledge::Recent, ..Keys::default() };
        }
        let scanned = self.add_stored(&*early.unwrap_or_else(|| engine.snapshot()));
        let mut keys = self.0.write();
        match scanned.is_ok() && keys.knows == Knowledge::Recent {
            true => keys.knows = Knowledge::Complete,
            false => *keys = Keys::default(),
        }
    }

    fn add_stored(&self, snapshot: &dyn EngineSnapshot) -> Result<(), EngineError> {
        let mut locks = snapshot.uncached_cursor(Cf::Lock, &KeyRange::all());
        let mut more = locks.seek_to_first()?;
        while more && self.0.read().knows == Knowledge::Recent {
            self.0.write().insert(locks.key());
            more = locks.next()?;
        }
        Ok(())
    }
}
