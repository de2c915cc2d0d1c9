//! The write buffer: puts and deletions that readers already see, but that the engine does not have yet.
//!
//! One thread writes at a time. Readers wait for it only on the key that it is changing.
//!
//! Invariant: a buffer only grows. The changes that it had at some moment are therefore a prefix of its changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch, mutant};
use crossbeam_skiplist::SkipMap;

use crate::bounds::{Bounds, bounds};
use crate::sync::{AtomicUsize, Mutex};

/// A buffer is full at this much memory.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Or at this many keys besides locks, most of which cancel out. Writing that many delays the apply task only briefly.
const KEYS_MAX: usize = 1024;
/// The memory of a change besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 176;

/// A key and its value, or `None` for a deletion.
pub(super) type Change = (Bytes, Option<Bytes>);

/// The memory that `batch` would take in a buffer.
pub(super) fn memory_bytes(batch: &WriteBatch) -> usize {
    batch.size_bytes() + CHANGE_OVERHEAD_BYTES * batch.mutations.len()
}

/// The values of one key, oldest first. Each has the number of its batch, from 1.
type Versions = Mutex<Vec<(usize, Option<Bytes>)>>;

/// The changes since the last write to the engine.
#[derive(Default)]
pub(super) struct Buffer {
    families: [SkipMap<Bytes, Versions>; Cf::ALL.len()],
    /// The batches that have been added completely.
    batches: AtomicUsize,
    bytes: AtomicUsize,
}

impl Buffer {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.load(Ordering::SeqCst) == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn keys(&self) -> usize {
        self.families.iter().map(SkipMap::len).sum()
    }

    pub(super) fn is_full(&self) -> bool {
        let locks = self.families[Cf::Lock as usize].len();
        self.bytes() >= BYTES_MAX || self.keys() - locks >= KEYS_MAX
    }

    /// For the only writer: adds `batch` atomically. It must not delete ranges.
    pub(super) fn add(&self, batch: &WriteBatch) {
        let number = self.batches.load(Ordering::SeqCst) + 1;
        if mutant!("batch-counted-before-rows") {
            self.batches.store(number, Ordering::SeqCst);
        }
        self.bytes.fetch_add(memory_bytes(batch), Ordering::Relaxed);
        for mutation in &batch.mutations {
            let (cf, key, value) = match mutation {
                Mutation::Put { cf, key, value } => (cf, key, Some(value.clone())),
                Mutation::Delete { cf, key } => (cf, key, None),
                Mutation::DeleteRange { .. } => unreachable!("range deletions are never buffered"),
            };
            // A lock is put and deleted. Most other keys change once.
            let new = || Mutex::new(Vec::with_capacity(2));
            let entry = self.families[*cf as usize].get_or_insert_with(key.clone(), new);
            entry.value().lock().push((number, value));
        }
        self.batches.store(number, Ordering::SeqCst);
    }

    /// For the only writer: the last change of each key, in key order.
    pub(super) fn net_changes(&self) -> WriteBatch {
        let mut batch = WriteBatch { mutations: Vec::with_capacity(self.keys()) };
        for (cf, family) in Cf::ALL.into_iter().zip(&self.families) {
            for entry in family {
                match entry.value().lock().last().and_then(|(_, value)| value.clone()) {
                    Some(value) => batch.put(cf, entry.key().clone(), value),
                    None => batch.delete(cf, entry.key().clone()),
                }
            }
        }
        batch
    }

    /// The changes so far, if there are any.
    pub(super) fn view(self: &Arc<Self>) -> Option<View> {
        let batches = self.batches.load(Ordering::SeqCst);
        (batches > 0).then(|| View { buffer: self.clone(), batches })
    }
}

/// The first batches of a buffer.
pub(super) struct View {
    buffer: Arc<Buffer>,
    batches: usize,
}

impl View {
    /// The last visible one of `versions`.
    fn visible(&self, versions: &Versions) -> Option<Option<Bytes>> {
        let is_visible = |number| number <= self.batches || mutant!("buffer-shows-later-writes");
        versions.lock().iter().rfind(|(number, _)| is_visible(*number)).map(|it| it.1.clone())
    }

    /// The changed keys within `bounds`, in order.
    fn changes(&self, cf: Cf, bounds: Bounds<'_>) -> impl DoubleEndedIterator<Item = Change> {
        let entries = self.buffer.families[cf as usize].range::<[u8], _>(bounds);
        entries.filter_map(|entry| Some((entry.key().clone(), self.visible(entry.value())?)))
    }

    /// The value of `key`, or `None` unless the key has changed.
    pub(super) fn get(&self, cf: Cf, key: &[u8]) -> Option<Option<Bytes>> {
        self.visible(self.buffer.families[cf as usize].get(key)?.value())
    }

    /// The change with the first key within `bounds`, or with the last if `backward`.
    pub(super) fn find(&self, cf: Cf, bounds: Bounds<'_>, backward: bool) -> Option<Change> {
        let mut found = self.changes(cf, bounds);
        if backward { found.next_back() } else { found.next() }
    }

    /// The keys and values of the puts in `range`, in order.
    pub(super) fn rows(&self, cf: Cf, range: &KeyRange) -> Vec<(Bytes, Bytes)> {
        self.changes(cf, bounds(range)).filter_map(|(key, value)| Some((key, value?))).collect()
    }
}
