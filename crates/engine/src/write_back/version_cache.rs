//! The version cache: for keys that were read lately, the newest record of the `write` column family in the engine.
//!
//! Reads fill it, so it stays empty on a store that leads no range. Writes only update the entries that exist.
//!
//! Invariant: while no write is in progress, each entry matches the engine.

use std::collections::HashMap;
use std::sync::Arc;

use cribwork_types::{Cf, Mutation, WriteBatch, mutant, quirk};

use crate::api::unversioned;
use crate::sync::Mutex;

/// A full shard is emptied, so this is also the fraction of the cache that is evicted at once.
const SHARDS: usize = 64;
/// The memory of an entry besides its keys and value.
const ENTRY_OVERHEAD_BYTES: usize = 112;

/// A stored key and its value, in one allocation.
#[derive(Clone)]
pub(super) struct Record {
    bytes: Arc<[u8]>,
    key_length: usize,
}

impl Record {
    pub(super) fn new(key: &[u8], value: &[u8]) -> Self {
        Self { bytes: [key, value].concat().into(), key_length: key.len() }
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.bytes[..self.key_length]
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.bytes[self.key_length..]
    }
}

/// A key's newest record, or `None` if it has none.
pub(super) type Newest = Option<Record>;

fn entry_bytes(encoded: &[u8], newest: &Newest) -> usize {
    ENTRY_OVERHEAD_BYTES + encoded.len() + newest.as_ref().map_or(0, |record| record.bytes.len())
}

#[derive(Default)]
struct Shard {
    /// By key without timestamp.
    entries: HashMap<Box<[u8]>, Newest>,
    bytes: usize,
}

impl Shard {
    fn insert(&mut self, encoded: &[u8], newest: Newest, bytes_max: usize) {
        self.bytes += entry_bytes(encoded, &newest);
        if let Some(old) = self.entries.insert(encoded.into(), newest) {
            self.bytes -= entry_bytes(encoded, &old);
        }
        if self.bytes > bytes_max || quirk::fires("full-version-cache", 8) {
            self.clear();
        }
    }

    fn remove(&mut self, encoded: &[u8]) {
        if let Some(old) = self.entries.remove(encoded) {
            self.bytes -= entry_bytes(encoded, &old);
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}

/// The cache of one store.
pub(super) struct VersionCache {
    shards: [Mutex<Shard>; SHARDS],
    shard_bytes_max: usize,
}

impl VersionCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { shards, shard_bytes_max: bytes_max / SHARDS }
    }

    pub(super) fn bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().bytes).sum()
    }

    /// The hash has no random seed, so that the simulator's runs evict the same entries each time.
    fn shard(&self, encoded: &[u8]) -> &Mutex<Shard> {
        &self.shards[crc32c::crc32c(encoded) as usize % SHARDS]
    }

    /// The entry of a key without timestamp.
    pub(super) fn get(&self, encoded: &[u8]) -> Option<Newest> {
        self.shard(encoded).lock().entries.get(encoded).cloned()
    }

    /// Adds what a snapshot has read, if that `is_current`. A write that begins after the check finds the entry.
    pub(super) fn fill(&self, encoded: &[u8], newest: Newest, is_current: impl Fn() -> bool) {
        let early = mutant!("fill-checked-before-lock").then(&is_current);
        let mut shard = self.shard(encoded).lock();
        if early.unwrap_or_else(is_current) {
            shard.insert(encoded, newest, self.shard_bytes_max);
        }
    }

    /// Follows a batch that the engine has written.
    pub(super) fn record(&self, batch: &WriteBatch) {
        for mutation in &batch.mutations {
            match mutation {
                Mutation::Put { cf: Cf::Write, key, value } => self.put(key, value),
                Mutation::Delete { cf: Cf::Write, key } => self.delete(key),
                Mutation::DeleteRange { cf: Cf::Write, .. } => self.clear(),
                _ => {}
            }
        }
    }

    fn put(&self, key: &[u8], value: &[u8]) {
        let encoded = unversioned(key);
        let mut shard = self.shard(encoded).lock();
        // Newer records sort first. A rollback record may be older than the key's last commit.
        let is_newest = |cached: &Newest| cached.as_ref().is_none_or(|it| key <= it.key());
        if shard.entries.get(encoded).is_some_and(is_newest) {
            shard.insert(encoded, Some(Record::new(key, value)), self.shard_bytes_max);
        }
    }

    fn delete(&self, key: &[u8]) {
        let encoded = unversioned(key);
        let mut shard = self.shard(encoded).lock();
        let is_newest = matches!(shard.entries.get(encoded), Some(Some(it)) if it.key() == key);
        if is_newest && !mutant!("deleted-version-cached") {
            shard.remove(encoded);
        }
    }

    pub(super) fn clear(&self) {
        self.shards.iter().for_each(|shard| shard.lock().clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_stays_within_its_limit_also_when_writes_enlarge_its_entries() {
        let (cache, mut batch) = (VersionCache::new(64 << 10), WriteBatch::new());
        let held = || -> usize {
            let bytes = |shard: &Mutex<Shard>| -> usize {
                shard.lock().entries.iter().map(|(key, newest)| entry_bytes(key, newest)).sum()
            };
            cache.shards.iter().map(bytes).sum()
        };
        for number in 0..10_000_u64 {
            cache.fill(&number.to_be_bytes(), None, || true);
            batch.put(Cf::Write, [number.to_be_bytes(), [7; 8]].concat(), vec![1; 500]);
        }
        assert!((1..=64 << 10).contains(&held()), "{}", held());
        cache.record(&batch);
        assert!(held() <= 64 << 10, "{}", held());
    }
}
