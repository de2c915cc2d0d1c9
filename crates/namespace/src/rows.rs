//! A snapshot with writes laid over it, which can be undone.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{Cursor, EngineError, EngineSnapshot};
use cribwork_types::{Cf, KeyRange, Mutation};

/// A seek first tries this many steps, which cost far less.
const STEPS_BEFORE_SEEK: usize = 4;

/// Written rows; `None` is a deletion.
type Writes = BTreeMap<Bytes, Option<Bytes>>;

pub(crate) struct Rows {
    pub(crate) snapshot: Arc<dyn EngineSnapshot>,
    writes: Writes,
    /// What `writes` held before each write since [`Rows::keep`].
    undo: Vec<(Bytes, Option<Option<Bytes>>)>,
    /// The rows that scans have passed, including those that `writes` deletes, and the KiB of values that were read.
    pub(crate) cost: Cell<usize>,
}

impl Rows {
    pub(crate) fn new(snapshot: Arc<dyn EngineSnapshot>) -> Self {
        Self { snapshot, writes: Writes::new(), undo: Vec::new(), cost: Cell::new(0) }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.writes.get(key) {
            Some(written) => Ok(written.clone()),
            None => self.snapshot.get(Cf::Meta, key),
        }
    }

    pub(crate) fn set(&mut self, key: Bytes, value: Option<Bytes>) {
        let before = self.writes.insert(key.clone(), value);
        self.undo.push((key, before));
    }

    pub(crate) fn apply(&mut self, mutation: &Mutation) -> Result<(), EngineError> {
        match mutation {
            Mutation::Put { key, value, .. } => self.set(key.clone(), Some(value.clone())),
            Mutation::Delete { key, .. } => self.set(key.clone(), None),
            Mutation::DeleteRange { range, .. } => {
                let (mut scan, mut keys) = (self.scan(range.clone())?, Vec::new());
                while let Some((key, _)) = scan.row() {
                    keys.push(Bytes::copy_from_slice(key));
                    scan.advance()?;
                }
                drop(scan);
                keys.into_iter().for_each(|key| self.set(key, None));
            }
        }
        Ok(())
    }

    /// Makes the writes so far final.
    pub(crate) fn keep(&mut self) {
        self.undo.clear();
    }

    /// Undoes the writes since [`Rows::keep`].
    pub(crate) fn undo(&mut self) {
        for (key, before) in self.undo.drain(..).rev() {
            match before {
                Some(before) => self.writes.insert(key, before),
                None => self.writes.remove(&key),
            };
        }
    }

    /// A scan that is on the first row of `span`, which must be bounded and not empty.
    pub(crate) fn scan(&self, span: KeyRange) -> Result<Scan<'_>, EngineError> {
        let mut stored = self.snapshot.cursor(Cf::Meta, &span);
        let has_stored = stored.seek_to_first()?;
        let mut scan = Scan {
            stored,
            has_stored,
            writes: &self.writes,
            written: None,
            end: span.end,
            cost: &self.cost,
        };
        scan.find_written(Bound::Included(&span.start));
        scan.skip_deleted()?;
        Ok(scan)
    }
}

/// A forward cursor over [`Rows`].
pub(crate) struct Scan<'r> {
    stored: Box<dyn Cursor + Send + 'r>,
    has_stored: bool,
    writes: &'r Writes,
    /// The first write at or after the cursor.
    written: Option<(&'r Bytes, &'r Option<Bytes>)>,
    end: Bytes,
    cost: &'r Cell<usize>,
}

impl<'r> Scan<'r> {
    /// The key and value under the cursor; `None` at the end.
    pub(crate) fn row(&self) -> Option<(&[u8], &[u8])> {
        match self.next_write() {
            Some((key, value)) => Some((key, value.as_ref()?)),
            None => self.has_stored.then(|| (self.stored.key(), self.stored.value())),
        }
    }

    pub(crate) fn advance(&mut self) -> Result<(), EngineError> {
        self.step()?;
        self.skip_deleted()
    }

    /// Moves forward to the first row at or after `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<(), EngineError> {
        let is_before = |scan: &Self| scan.row().is_some_and(|(at, _)| at < key);
        for _ in 0..STEPS_BEFORE_SEEK {
            if !is_before(self) {
                return Ok(());
            }
            self.advance()?;
        }
        if is_before(self) {
            self.has_stored = self.has_stored && self.stored.seek(key)?;
            self.find_written(Bound::Included(key));
        }
        self.skip_deleted()
    }

    /// The write under the cursor, unless a stored row comes first.
    fn next_write(&self) -> Option<(&'r Bytes, &'r Option<Bytes>)> {
        self.written.filter(|(key, _)| !self.has_stored || &key[..] <= self.stored.key())
    }

    fn find_written(&mut self, from: Bound<&[u8]>) {
        let found = self.writes.range::<[u8], _>((from, Bound::Unbounded)).next();
        self.written = found.filter(|(key, _)| **key < self.end);
    }

    fn step(&mut self) -> Result<(), EngineError> {
        self.cost.set(self.cost.get() + 1);
        let write = self.next_write();
        if self.has_stored && write.is_none_or(|(key, _)| key == self.stored.key()) {
            self.has_stored = self.stored.next()?;
        }
        if let Some((key, _)) = write {
            self.find_written(Bound::Excluded(key));
        }
        Ok(())
    }

    fn skip_deleted(&mut self) -> Result<(), EngineError> {
        while matches!(self.next_write(), Some((_, None))) {
            self.step()?;
        }
        Ok(())
    }
}
