//! A cache of the most recently written rows of the `lock` column family.
//!
//! Every transactional command reads the lock on its key, and that row was usually written a moment ago. A memtable
//! lookup costs about a dozen CPU cache misses; this cache costs one hash lookup.
//!
//! ```text
//!  write:  invalidate the rows --> write to RocksDB --> increment the count --> cache the rows with the count
//!  read:   load the count --> take a RocksDB snapshot --> a cached row with a count no higher than that
//!                                                         is what the snapshot holds; otherwise ask RocksDB
//! ```
//!
//! Invariant: rows of concurrent writes are not cached, because only RocksDB knows their order.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_types::{Cf, Mutation, WriteBatch};
use parking_lot::Mutex;

/// Maximum cached rows. A typical row takes 200 bytes.
const ROWS_MAX: usize = 16 * 1024;
/// Maximum size of a cached row: bytes of key and value.
const ROW_BYTES_MAX: usize = 512;

/// A key and its lock, if it has one.
type Row<'b> = (&'b [u8], Option<&'b [u8]>);

/// The cache.
pub(crate) struct RecentLocks {
    /// Direct-mapped: each key hashes to one slot, which holds the last row written to it.
    slots: Box<[Mutex<Slot>]>,
    /// Number of completed writes.
    writes: AtomicU64,
}

#[derive(Default)]
struct Slot {
    /// In-flight writes that touch this slot.
    writers: usize,
    /// Two of those writes overlapped.
    contested: bool,
    /// The write count at which the row was written; `None` if the slot is empty.
    written: Option<u64>,
    key: Vec<u8>,
    lock: Option<Bytes>,
}

impl RecentLocks {
    /// An empty cache.
    pub(crate) fn new() -> Self {
        let slots = (0..ROWS_MAX).map(|_| Mutex::default()).collect();
        Self { slots, writes: AtomicU64::new(0) }
    }

    /// Number of completed writes. A RocksDB snapshot taken after this call includes all of them.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Acquire)
    }

    /// The lock on the stored `key` in a snapshot taken after [`Self::writes`] returned `writes`. `Some(None)` means
    /// that there is no lock, `None` a cache miss.
    pub(crate) fn get(&self, key: &[u8], writes: u64) -> Option<Option<Bytes>> {
        let slot = self.slot(key).lock();
        let known = slot.written.is_some_and(|written| written <= writes) && slot.key == key;
        known.then(|| slot.lock.clone())
    }

    /// Calls `write`, which writes `batch` to RocksDB, and caches the batch's locks if it succeeds.
    pub(crate) fn write_through<E>(
        &self,
        batch: &WriteBatch,
        write: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        self.visit(batch, |slot, _| slot.begin());
        let written = write();
        let count = self.writes.fetch_add(1, Ordering::AcqRel) + 1;
        self.visit(batch, |slot, row| slot.end(row.filter(|_| written.is_ok()), count));
        written
    }

    fn slot(&self, key: &[u8]) -> &Mutex<Slot> {
        &self.slots[crc32c::crc32c(key) as usize % ROWS_MAX]
    }

    /// Calls `visit` with each slot that `batch` touches, and with the row if it is cacheable.
    fn visit(&self, batch: &WriteBatch, mut visit: impl FnMut(&mut Slot, Option<Row<'_>>)) {
        for mutation in &batch.mutations {
            let (key, lock) = match mutation {
                Mutation::Put { cf: Cf::Lock, key, value } => (key, Some(&value[..])),
                Mutation::Delete { cf: Cf::Lock, key } => (key, None),
                Mutation::DeleteRange { cf: Cf::Lock, .. } => {
                    // Rare: all or much of a range is deleted.
                    self.slots.iter().for_each(|slot| visit(&mut slot.lock(), None));
                    continue;
                }
                _ => continue,
            };
            let is_short = mutation.size_bytes() <= ROW_BYTES_MAX;
            visit(&mut self.slot(key).lock(), is_short.then_some((&key[..], lock)));
        }
    }
}

impl Slot {
    fn begin(&mut self) {
        self.contested = self.writers > 0;
        self.writers += 1;
        self.written = None;
    }

    fn end(&mut self, row: Option<Row<'_>>, count: u64) {
        if let Some((key, lock)) = row.filter(|_| !self.contested) {
            self.written = Some(count);
            self.key.clear();
            self.key.extend_from_slice(key);
            // Copy the value: a slice would pin the larger buffer that it came from.
            self.lock = lock.map(Bytes::copy_from_slice);
        }
        self.writers -= 1;
        self.contested &= self.writers > 0;
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::KeyRange;

    use super::*;

    fn batch(fill: impl FnOnce(&mut WriteBatch)) -> WriteBatch {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        batch
    }

    fn put(key: &'static str, lock: &'static str) -> WriteBatch {
        batch(|batch| batch.put(Cf::Lock, key, lock))
    }

    fn written(locks: &RecentLocks, batch: &WriteBatch) {
        locks.write_through(batch, || Ok::<_, ()>(())).unwrap();
    }

    /// Looks `key` up in the newest state.
    fn newest(locks: &RecentLocks, key: &str) -> Option<Option<Bytes>> {
        locks.get(key.as_bytes(), locks.writes())
    }

    #[test]
    fn a_cached_row_is_visible_to_later_snapshots_only() {
        let locks = RecentLocks::new();
        assert_eq!(newest(&locks, "k"), None);
        written(&locks, &put("k", "1"));
        let first = locks.writes();
        assert_eq!(newest(&locks, "k"), Some(Some("1".into())));
        written(&locks, &batch(|batch| batch.delete(Cf::Lock, "k")));
        assert_eq!(newest(&locks, "k"), Some(None));
        assert_eq!(locks.get(b"k", first), None, "it was there then");
        written(&locks, &batch(|batch| batch.put(Cf::Raw, "k", "raw")));
        assert_eq!(newest(&locks, "k"), Some(None), "other column families are ignored");
    }

    #[test]
    fn in_flight_and_failed_writes_are_not_cached() {
        let locks = RecentLocks::new();
        written(&locks, &put("k", "1"));
        let change = put("k", "2");
        let failed = locks.write_through(&change, || {
            assert_eq!(newest(&locks, "k"), None);
            Err("disk")
        });
        assert_eq!((failed, newest(&locks, "k")), (Err("disk"), None));
        written(&locks, &change);
        assert_eq!(newest(&locks, "k"), Some(Some("2".into())));
    }

    #[test]
    fn overlapping_writes_are_not_cached() {
        let locks = RecentLocks::new();
        let (outer, inner) = (put("k", "outer"), put("k", "inner"));
        let both = locks.write_through(&outer, || {
            written(&locks, &inner);
            assert_eq!(newest(&locks, "k"), None);
            Ok::<_, ()>(())
        });
        assert_eq!((both, newest(&locks, "k")), (Ok(()), None));
        let mut two = outer;
        two.append(inner.clone());
        written(&locks, &two);
        assert_eq!(newest(&locks, "k"), None, "nor do two of one batch");
        written(&locks, &inner);
        assert_eq!(newest(&locks, "k"), Some(Some("inner".into())));
    }

    #[test]
    fn deleted_intervals_and_long_rows_are_forgotten() {
        let locks = RecentLocks::new();
        written(&locks, &put("k", "1"));
        let all = batch(|batch| batch.delete_range(Cf::Lock, KeyRange::all()));
        written(&locks, &all);
        assert_eq!(newest(&locks, "k"), None);
        written(&locks, &put("k", "1"));
        written(&locks, &batch(|batch| batch.put(Cf::Lock, "k", vec![0; ROW_BYTES_MAX])));
        assert_eq!(newest(&locks, "k"), None);
    }
}
