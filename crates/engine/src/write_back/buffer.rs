//! The write buffer: puts and deletions that readers already see, but that the engine does not have yet.
//!
//! Invariant: a buffer only grows. The changes that it had at some moment are therefore a prefix of its changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch, mutant};

use crate::bounds::{Bounds, bounds, within};
use crate::sync::RwLock;

/// A buffer is full at this much memory.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Or at this many keys besides locks, most of which cancel out. Writing that many delays the apply task only briefly.
const KEYS_MAX: usize = 1024;
/// The memory of a change besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 128;

/// A key and its value, or `None` for a deletion.
pub(super) type Change = (Bytes, Option<Bytes>);

/// The memory that `batch` would take in a buffer.
pub(super) fn memory_bytes(batch: &WriteBatch) -> usize {
    batch.size_bytes() + CHANGE_OVERHEAD_BYTES * batch.mutations.len()
}

struct Version {
    value: Option<Bytes>,
    /// The position of the key's previous version.
    previous: Option<usize>,
}

#[derive(Default)]
struct Changes {
    /// In the order of their writes.
    versions: Vec<Version>,
    /// For each column family, the position of each key's last version.
    last: [BTreeMap<Bytes, usize>; Cf::ALL.len()],
    bytes: usize,
}

/// The changes since the last write to the engine.
#[derive(Default)]
pub(super) struct Buffer(RwLock<Changes>);

impl Buffer {
    pub(super) fn is_empty(&self) -> bool {
        self.0.read().versions.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.read().bytes
    }

    pub(super) fn is_full(&self) -> bool {
        let changes = self.0.read();
        let keys: usize = changes.last.iter().map(BTreeMap::len).sum();
        changes.bytes >= BYTES_MAX || keys - changes.last[Cf::Lock as usize].len() >= KEYS_MAX
    }

    /// Adds `batch` atomically. It must not delete ranges.
    pub(super) fn add(&self, batch: &WriteBatch) {
        let mut changes = self.0.write();
        changes.bytes += memory_bytes(batch);
        for mutation in &batch.mutations {
            let (cf, key, value) = match mutation {
                Mutation::Put { cf, key, value } => (cf, key, Some(value.clone())),
                Mutation::Delete { cf, key } => (cf, key, None),
                Mutation::DeleteRange { .. } => unreachable!("range deletions are never buffered"),
            };
            let position = changes.versions.len();
            let previous = changes.last[*cf as usize].insert(key.clone(), position);
            changes.versions.push(Version { value, previous });
        }
    }

    /// The last change of each key, in key order.
    pub(super) fn net_changes(&self) -> WriteBatch {
        let changes = self.0.read();
        let mut batch = WriteBatch { mutations: Vec::with_capacity(changes.versions.len()) };
        for (cf, last) in Cf::ALL.into_iter().zip(&changes.last) {
            for (key, position) in last {
                match &changes.versions[*position].value {
                    Some(value) => batch.put(cf, key.clone(), value.clone()),
                    None => batch.delete(cf, key.clone()),
                }
            }
        }
        batch
    }

    /// The changes so far, if there are any, and the result of `meanwhile`, during which none is added.
    pub(super) fn view<T>(self: &Arc<Self>, meanwhile: impl FnOnce() -> T) -> (Option<View>, T) {
        let changes = self.0.read();
        let count = changes.versions.len();
        ((count > 0).then(|| View { buffer: self.clone(), count }), meanwhile())
    }
}

/// The first changes of a buffer.
pub(super) struct View {
    buffer: Arc<Buffer>,
    count: usize,
}

impl View {
    /// The last visible version of a key whose last version is at `position`.
    fn visible<'c>(&self, changes: &'c Changes, mut position: usize) -> Option<&'c Version> {
        while position >= self.count && !mutant!("buffer-shows-later-writes") {
            position = changes.versions[position].previous?;
        }
        Some(&changes.versions[position])
    }

    /// The value of `key`, or `None` unless the key has changed.
    pub(super) fn get(&self, cf: Cf, key: &[u8]) -> Option<Option<Bytes>> {
        let changes = self.buffer.0.read();
        let position = *changes.last[cf as usize].get(key)?;
        self.visible(&changes, position).map(|version| version.value.clone())
    }

    /// The change with the first key within `bounds`, or with the last if `backward`.
    pub(super) fn find(&self, cf: Cf, bounds: Bounds<'_>, backward: bool) -> Option<Change> {
        let changes = self.buffer.0.read();
        let keys = within(&changes.last[cf as usize], bounds);
        let mut found = keys.filter_map(|(key, position)| {
            Some((key.clone(), self.visible(&changes, *position)?.value.clone()))
        });
        if backward { found.next_back() } else { found.next() }
    }

    /// The keys and values of the puts in `range`, in order.
    pub(super) fn rows(&self, cf: Cf, range: &KeyRange) -> Vec<(Bytes, Bytes)> {
        let changes = self.buffer.0.read();
        let keys = within(&changes.last[cf as usize], bounds(range));
        keys.filter_map(|(key, position)| {
            Some((key.clone(), self.visible(&changes, *position)?.value.clone()?))
        })
        .collect()
    }
}
