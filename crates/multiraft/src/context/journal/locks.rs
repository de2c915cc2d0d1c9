//! A copy of a store's locks. Scanning the `lock` column family instead would step over every recently deleted lock.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_types::SpanSet;

use super::{StoredRow, copy_row};

/// With more locks than this, the journal keeps none, and every round scans them.
pub const JOURNAL_LOCKS_MAX: usize = 16 * 1024;
/// The same for the bytes of their keys and values.
const BYTES_MAX: usize = 16 << 20;

/// Identifies the engine snapshot from which the journal wants to learn the store's locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockScan(pub(super) u64);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Knowledge {
    #[default]
    Nothing,
    /// The changes since this scan's snapshot, including deletions. They apply to every later snapshot too.
    ChangesSince(u64),
    All,
}

#[derive(Default)]
pub(super) struct Locks {
    knows: Knowledge,
    /// An empty value stands for a deletion.
    rows: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl Locks {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        if self.knows == Knowledge::Nothing {
            return;
        }
        // Removed first, because an insertion would keep the old key, and with it the old value's allocation.
        self.remove(key);
        self.bytes += key.len() + value.len();
        let (key, value) = copy_row(key, value);
        self.rows.insert(key, value);
        if self.rows.len() > JOURNAL_LOCKS_MAX || self.bytes > BYTES_MAX {
            *self = Self::default();
        }
    }

    pub(super) fn delete(&mut self, key: &[u8]) {
        match self.knows {
            Knowledge::All => self.remove(key),
            Knowledge::Nothing | Knowledge::ChangesSince(_) => self.put(key, &[]),
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(old) = self.rows.remove(key) {
            self.bytes -= key.len() + old.len();
        }
    }

    /// The locks in `spans`. If they are unknown, starts recording the changes after `scan`.
    pub(super) fn within(
        &mut self,
        spans: &SpanSet,
        scan: LockScan,
    ) -> Result<Vec<StoredRow>, LockScan> {
        match self.knows {
            Knowledge::All => {
                let rows = self.rows.iter().filter(|(key, _)| spans.contains(key));
                return Ok(rows.map(|(key, value)| (key.clone(), value.clone())).collect());
            }
            Knowledge::Nothing => self.knows = Knowledge::ChangesSince(scan.0),
            Knowledge::ChangesSince(_) => {}
        }
        Err(scan)
    }

    /// Completes the copy with all locks of the scanned snapshot.
    pub(super) fn seed(&mut self, scan: LockScan, found: &[StoredRow]) {
        if !matches!(self.knows, Knowledge::ChangesSince(first) if first <= scan.0) {
            return;
        }
        let changes =
            std::mem::replace(self, Self { knows: Knowledge::All, ..Self::default() }).rows;
        for (key, value) in found.iter().map(|(key, value)| (key, value)).chain(&changes) {
            match value.is_empty() {
                true => self.delete(key),
                false => self.put(key, value),
            }
        }
    }
}
