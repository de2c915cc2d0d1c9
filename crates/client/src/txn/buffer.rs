//! The write buffer: a transaction's uncommitted writes.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{self, Op};
use cribwork_types::KeyRange;
use cribwork_types::expiry::Expiry;

use crate::routing::pages::KvPair;

/// The pending operation on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Write {
    Put(Bytes),
    /// A put that fails if the key exists.
    Insert(Bytes),
    Delete,
    /// Inserted and then deleted: only the existence check remains.
    CheckAbsent,
    /// No write, but a concurrent write of the key is a conflict.
    Lock,
    /// As `Lock`, for a key that already has a pessimistic lock. Holds the value read under that lock.
    Held(Option<Bytes>),
}

/// Writes by key.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    writes: BTreeMap<Bytes, Write>,
    /// Of the values in `writes` that expire.
    expiries: BTreeMap<Bytes, Expiry>,
    bytes: usize,
}

impl Buffer {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn put(&mut self, key: Bytes, value: Bytes) {
        let write = match self.writes.get(&key) {
            // Keep the insert's existence check.
            Some(Write::Insert(_) | Write::CheckAbsent) => Write::Insert(value),
            _ => Write::Put(value),
        };
        self.set(key, write);
    }

    pub(super) fn put_expiring(&mut self, key: Bytes, value: Bytes, expiry: Expiry) {
        self.put(key.clone(), value);
        self.expiries.insert(key, expiry);
    }

    /// The keys that are locked, and not written.
    pub(super) fn locked_keys(&self) -> impl Iterator<Item = &Bytes> {
        let is_lock = |write: &Write| matches!(write, Write::Lock | Write::Held(_));
        self.writes.iter().filter(move |(_, write)| is_lock(write)).map(|(key, _)| key)
    }

    /// Buffers an insert. Returns false if the transaction knows that the key exists.
    pub(super) fn insert(&mut self, key: Bytes, value: Bytes) -> bool {
        let write = match self.writes.get(&key) {
            Some(Write::Put(_) | Write::Insert(_) | Write::Held(Some(_))) => return false,
            Some(Write::Delete) => Write::Put(value),
            Some(Write::CheckAbsent | Write::Lock | Write::Held(None)) | None => {
                Write::Insert(value)
            }
        };
        self.set(key, write);
        true
    }

    pub(super) fn delete(&mut self, key: Bytes) {
        let write = match self.writes.get(&key) {
            Some(Write::Insert(_) | Write::CheckAbsent) => Write::CheckAbsent,
            _ => Write::Delete,
        };
        self.set(key, write);
    }

    pub(super) fn lock(&mut self, key: Bytes) {
        if !self.writes.contains_key(&key) {
            self.set(key, Write::Lock);
        }
    }

    /// Records that the key is locked and has `value`. Returns false if the transaction has already written it.
    pub(super) fn hold(&mut self, key: Bytes, value: Option<Bytes>) -> bool {
        let untouched = matches!(self.writes.get(&key), Some(Write::Lock | Write::Held(_)) | None);
        if untouched {
            self.set(key, Write::Held(value));
        }
        untouched
    }

    fn set(&mut self, key: Bytes, write: Write) {
        self.expiries.remove(&key);
        self.bytes += key.len() + write.value().map_or(0, Bytes::len);
        if let Some(old) = self.writes.insert(key.clone(), write) {
            self.bytes -= key.len() + old.value().map_or(0, Bytes::len);
        }
    }

    /// Returns the buffered value: `Some(None)` if the key is absent, `None` if the snapshot must be read.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.writes.get(key)? {
            Write::Lock => None,
            write => Some(write.value().cloned()),
        }
    }

    /// Returns a copy of the writes within `span`.
    pub(super) fn part(&self, span: &KeyRange) -> Self {
        let mut part = Self::default();
        self.within(span).for_each(|(key, write)| part.set(key.clone(), write.clone()));
        part
    }

    /// Returns the longest prefix of `span` that contains at most `count` writes.
    pub(super) fn first(&self, span: &KeyRange, count: usize) -> KeyRange {
        let end = self.within(span).nth(count).map_or(&span.end, |(key, _)| key);
        KeyRange { start: span.start.clone(), end: end.clone() }
    }

    /// Returns a suffix of `span` that contains its last `count` writes, and no others.
    pub(super) fn last(&self, span: &KeyRange, count: usize) -> KeyRange {
        let lowest = self.within(span).nth_back(count.saturating_sub(1));
        KeyRange {
            start: lowest.map_or(&span.start, |(key, _)| key).clone(),
            end: span.end.clone(),
        }
    }

    /// Returns how many bytes the write of `key` takes; `None` if there is none.
    pub(super) fn size_of(&self, key: &[u8]) -> Option<usize> {
        Some(key.len() + self.writes.get(key)?.value().map_or(0, Bytes::len))
    }

    /// Returns how many snapshot rows within `span` the buffer may hide.
    pub(super) fn hidden(&self, span: &KeyRange) -> usize {
        let hides =
            |write: &Write| matches!(write, Write::Delete | Write::CheckAbsent | Write::Held(None));
        self.within(span).filter(|(_, write)| hides(write)).count()
    }

    /// Applies the buffer to the first (`reverse`: last) rows of a snapshot. `rows` must contain `limit +
    /// self.hidden(span)` rows unless there are no more.
    pub(super) fn overlay(
        &self,
        span: &KeyRange,
        rows: Vec<KvPair>,
        limit: usize,
        reverse: bool,
    ) -> Vec<KvPair> {
        let mut merged: BTreeMap<Bytes, Bytes> = rows.into_iter().collect();
        for (key, write) in self.within(span) {
            match write {
                Write::Put(value) | Write::Insert(value) | Write::Held(Some(value)) => {
                    merged.insert(key.clone(), value.clone());
                }
                Write::Delete | Write::CheckAbsent | Write::Held(None) => {
                    merged.remove(key);
                }
                Write::Lock => {}
            }
        }
        match reverse {
            false => merged.into_iter().take(limit).collect(),
            true => merged.into_iter().rev().take(limit).collect(),
        }
    }

    fn within(&self, span: &KeyRange) -> impl DoubleEndedIterator<Item = (&Bytes, &Write)> {
        let end = match span.end.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(span.end.clone().max(span.start.clone())),
        };
        self.writes.range((Bound::Included(span.start.clone()), end))
    }

    /// Returns the mutations to prewrite, in key order.
    pub(super) fn into_mutations(self) -> Vec<kvrpcpb::Mutation> {
        self.writes
            .into_iter()
            .map(|(key, write)| {
                let (op, value) = match write {
                    Write::Put(value) => (Op::Put, value),
                    Write::Insert(value) => (Op::Insert, value),
                    Write::Delete => (Op::Del, Bytes::new()),
                    Write::CheckAbsent => (Op::CheckNotExists, Bytes::new()),
                    Write::Lock | Write::Held(_) => (Op::Lock, Bytes::new()),
                };
                let (ttl_ms, deadline_ms) = Expiry::to_fields(self.expiries.get(&key).copied());
                kvrpcpb::Mutation {
                    op: op.into(),
                    key,
                    value,
                    ttl_ms,
                    deadline_ms,
                    ..Default::default()
                }
            })
            .collect()
    }
}

impl Write {
    fn value(&self) -> Option<&Bytes> {
        match self {
            Write::Put(value) | Write::Insert(value) => Some(value),
            Write::Held(value) => value.as_ref(),
            Write::Delete | Write::CheckAbsent | Write::Lock => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn ops(buffer: Buffer) -> Vec<Op> {
        buffer.into_mutations().iter().map(kvrpcpb::Mutation::op).collect()
    }

    #[test]
    fn an_insert_keeps_its_check() {
        let mut buffer = Buffer::default();
        assert!(buffer.insert(bytes("a"), bytes("1")));
        buffer.put(bytes("a"), bytes("2"));
        assert!(!buffer.insert(bytes("a"), bytes("3")));
        assert!(buffer.insert(bytes("b"), bytes("1")));
        buffer.delete(bytes("b"));
        buffer.delete(bytes("c"));
        assert!(buffer.insert(bytes("c"), bytes("1")));
        buffer.lock(bytes("d"));
        assert_eq!(buffer.get(b"b"), Some(None));
        assert_eq!(buffer.get(b"d"), None);
        assert_eq!(buffer.size_bytes(), 2 + 1 + 2 + 1);
        assert_eq!(ops(buffer), [Op::Insert, Op::CheckNotExists, Op::Put, Op::Lock]);
    }

    #[test]
    fn a_locked_key_keeps_the_value_read_under_the_lock() {
        let mut buffer = Buffer::default();
        for (key, value) in [("a", Some("new")), ("b", None), ("c", Some("new"))] {
            buffer.lock(bytes(key));
            buffer.hold(bytes(key), value.map(bytes));
        }
        assert_eq!((buffer.get(b"a"), buffer.get(b"b")), (Some(Some(bytes("new"))), Some(None)));
        assert!(!buffer.insert(bytes("a"), bytes("x")) && buffer.insert(bytes("b"), bytes("x")));
        buffer.hold(bytes("b"), None);
        let rows = vec![(bytes("a"), bytes("old")), (bytes("b"), bytes("old"))];
        let seen = buffer.overlay(&KeyRange::all(), rows, 9, false);
        let row = |key, value| (bytes(key), bytes(value));
        assert_eq!(seen, [row("a", "new"), row("b", "x"), row("c", "new")]);
        assert_eq!(ops(buffer), [Op::Lock, Op::Insert, Op::Lock]);
    }

    #[test]
    fn scans_see_the_buffer() {
        let mut buffer = Buffer::default();
        buffer.put(bytes("b"), bytes("new"));
        buffer.delete(bytes("c"));
        buffer.put(bytes("z"), bytes("outside"));
        let span = KeyRange::new("a", "m");
        assert_eq!(buffer.hidden(&span), 1);
        let row = |key, value| (bytes(key), bytes(value));
        let rows = vec![row("a", "1"), row("c", "3"), row("d", "4")];
        let seen = buffer.overlay(&span, rows.clone(), 2, false);
        assert_eq!(seen, [row("a", "1"), row("b", "new")]);
        let seen = buffer.overlay(&span, rows, 2, true);
        assert_eq!(seen, [row("d", "4"), row("b", "new")]);
        assert_eq!(buffer.hidden(&KeyRange::new("m", "a")), 0, "an inverted span is empty");
    }
}
