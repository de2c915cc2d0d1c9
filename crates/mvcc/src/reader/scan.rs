//! Snapshot scans.
//!
//! One cursor iterates over the locks and one over the write records, merged by user key. Most keys have few versions,
//! so unwanted ones are skipped with `next`. After [`STEPS_BEFORE_SEEK`] steps the scan seeks instead, so a key with
//! many versions costs at most two seeks.

use std::cmp::Ordering;

use bytes::Bytes;
use cribwork_types::{Cf, Timestamp, key};

use super::get::{Dated, KnownTxn, lock_value, verdict_of};
use super::versions::{is_version_of, load_value, versioned};
use crate::key_span::after_versions;
use crate::record::expiry::{deadline_of, has_expired};
use crate::record::stored::Stored;
use crate::{
    KeySpan, Lock, LockVerdict, MvccError, ReadItem, ReadOptions, ReadView, Reader, ViewCursor,
    WriteKind, WriteRef,
};

/// Versions of one key stepped over before a seek.
const STEPS_BEFORE_SEEK: usize = 8;

/// How to scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    /// Snapshot timestamp; MAX means the newest.
    pub ts: Timestamp,
    /// Most items (pairs and locked keys) to return.
    pub limit: usize,
    /// Leave values empty.
    pub key_only: bool,
    /// From the last key of the span to the first.
    pub reverse: bool,
}

impl Reader<'_> {
    /// The keys of `span` with a value at `scan.ts`, in key order or its reverse, at most `scan.limit`.
    /// Locked keys are items among the pairs.
    ///
    /// # Errors
    /// [`MvccError`] if the store failed.
    pub fn scan(
        &self,
        span: &KeySpan,
        scan: &ScanOptions,
        options: &ReadOptions,
    ) -> Result<Vec<ReadItem>, MvccError> {
        self.scan_within(span, scan, options, usize::MAX)
    }

    /// As [`Reader::scan`], but also stops after the item that brings the keys and values to `bytes_max` bytes.
    ///
    /// # Errors
    /// [`MvccError`] if the store failed.
    pub fn scan_within(
        &self,
        span: &KeySpan,
        scan: &ScanOptions,
        options: &ReadOptions,
        bytes_max: usize,
    ) -> Result<Vec<ReadItem>, MvccError> {
        let items = self.scan_dated(span, scan, options, bytes_max)?;
        Ok(items.into_iter().map(|(item, _)| item).collect())
    }

    /// As [`Reader::scan_within`], with the deadlines.
    ///
    /// # Errors
    /// [`MvccError`] if the store failed.
    #[doc(hidden)]
    pub fn scan_dated(
        &self,
        span: &KeySpan,
        scan: &ScanOptions,
        options: &ReadOptions,
        bytes_max: usize,
    ) -> Result<Vec<Dated>, MvccError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        if span.is_empty() || scan.limit == 0 {
            return Ok(items);
        }
        let mut scanner = Scanner::start(self.view, span, scan, options)?;
        scanner.known = self.known;
        while items.len() < scan.limit && bytes < bytes_max && scanner.next_key()? {
            let item = scanner.read_key()?;
            bytes += item.as_ref().map_or(0, |(item, _)| item.bytes());
            items.extend(item);
        }
        Ok(items)
    }
}

/// A put that is visible, before its long value is read.
struct Put {
    start_ts: Timestamp,
    short_value: Option<Bytes>,
    deadline: Option<Timestamp>,
}

/// A cursor and whether it is on a key.
struct Side<'v> {
    cursor: Box<dyn ViewCursor + 'v>,
    valid: bool,
}

impl<'v> Side<'v> {
    fn start(mut cursor: Box<dyn ViewCursor + 'v>, reverse: bool) -> Result<Self, MvccError> {
        let valid = if reverse { cursor.seek_to_last()? } else { cursor.seek_to_first()? };
        Ok(Self { cursor, valid })
    }

    fn advance(&mut self, reverse: bool) -> Result<(), MvccError> {
        self.valid = if reverse { self.cursor.prev()? } else { self.cursor.next()? };
        Ok(())
    }
}

pub(crate) struct Scanner<'v> {
    view: &'v dyn ReadView,
    scan: &'v ScanOptions,
    options: &'v ReadOptions,
    known: &'v [KnownTxn],
    locks: Side<'v>,
    writes: Side<'v>,
    /// Encoded user key being read.
    current: Vec<u8>,
    has_lock: bool,
}

impl<'v> Scanner<'v> {
    pub(crate) fn start(
        view: &'v dyn ReadView,
        span: &KeySpan,
        scan: &'v ScanOptions,
        options: &'v ReadOptions,
    ) -> Result<Self, MvccError> {
        let side = |cf| Side::start(view.cursor(cf, span.encoded()), scan.reverse);
        Ok(Self {
            view,
            scan,
            options,
            known: &[],
            locks: side(Cf::Lock)?,
            writes: side(Cf::Write)?,
            current: Vec::new(),
            has_lock: false,
        })
    }

    /// Makes the next user key that has a lock or a record the current one.
    pub(crate) fn next_key(&mut self) -> Result<bool, MvccError> {
        let lock_key = self.locks.valid.then(|| self.locks.cursor.key());
        let write_key = match self.writes.valid {
            true => Some(key::split_versioned(self.writes.cursor.key())?.0),
            false => None,
        };
        let (next, has_lock) = match (lock_key, write_key) {
            (None, None) => return Ok(false),
            (Some(lock), None) => (lock, true),
            (None, Some(write)) => (write, false),
            (Some(lock), Some(write)) => {
                let order = lock.cmp(write);
                match if self.scan.reverse { order.reverse() } else { order } {
                    Ordering::Greater => (write, false),
                    Ordering::Less | Ordering::Equal => (lock, true),
                }
            }
        };
        self.current.clear();
        self.current.extend_from_slice(next);
        self.has_lock = has_lock;
        Ok(true)
    }

    /// The current key, encoded.
    pub(crate) fn key(&self) -> &[u8] {
        &self.current
    }

    /// The lock on the current key, if any. Call at most once per key.
    pub(crate) fn take_lock(&mut self) -> Result<Option<Stored<Lock>>, MvccError> {
        if !self.has_lock {
            return Ok(None);
        }
        let lock = Stored::<Lock>::decode(Bytes::copy_from_slice(self.locks.cursor.value()))?;
        self.locks.advance(self.scan.reverse)?;
        Ok(Some(lock))
    }

    /// Reads the current key, and moves both cursors past it.
    fn read_key(&mut self) -> Result<Option<Dated>, MvccError> {
        if let Some(lock) = self.take_lock()? {
            let plain = Bytes::from(key::decode(&self.current)?);
            match verdict_of(&lock, &plain, self.scan.ts, self.options, self.known) {
                LockVerdict::Pass => {}
                LockVerdict::Committed => {
                    self.leave_key()?;
                    let value = lock_value(self.view, &self.current, lock.into_base())?;
                    return Ok(value.map(|value| (self.pair(plain, value), None)));
                }
                LockVerdict::Blocked => {
                    self.leave_key()?;
                    return Ok(Some((ReadItem::Locked(Box::new(lock.info(plain))), None)));
                }
            }
        }
        let put = match self.scan.reverse {
            false => self.visible()?,
            true => self.visible_from_oldest()?,
        };
        self.leave_key()?;
        let Some(Put { start_ts, short_value, deadline }) = put else { return Ok(None) };
        let value = load_value(self.view, &self.current, start_ts, short_value)?;
        Ok(Some((self.pair(Bytes::from(key::decode(&self.current)?), value), deadline)))
    }

    fn pair(&self, plain: Bytes, value: Bytes) -> ReadItem {
        ReadItem::Pair(plain, if self.scan.key_only { Bytes::new() } else { value })
    }

    /// True if the write cursor is on a record of the current key.
    pub(crate) fn on_current(&self) -> bool {
        self.writes.valid && is_version_of(self.writes.cursor.key(), &self.current)
    }

    /// The record under the cursor and its commit timestamp.
    pub(crate) fn record(&self) -> Result<(Timestamp, WriteRef<'_>), MvccError> {
        let (_, commit_ts) = key::split_versioned(self.writes.cursor.key())?;
        Ok((commit_ts, WriteRef::decode(self.writes.cursor.value())?))
    }

    /// The deadline of the record under the cursor.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        deadline_of(self.writes.cursor.value())
    }

    /// To the next older record, which may be of another key.
    pub(crate) fn older(&mut self) -> Result<(), MvccError> {
        self.writes.advance(false)
    }

    /// From a lock or rollback record towards the next older put or delete: straight to it if the record names it.
    pub(crate) fn towards_change(&mut self) -> Result<(), MvccError> {
        let (ts, record) = self.record()?;
        match record.last_change().filter(|last| *last < ts) {
            Some(last) => self.seek_version(last),
            None => self.older(),
        }
    }

    /// From the newest record of the current key to the newest one at or below the snapshot.
    pub(crate) fn skip_newer(&mut self) -> Result<(), MvccError> {
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.is_newer()? {
                return Ok(());
            }
            self.older()?;
        }
        if self.is_newer()? { self.seek_snapshot() } else { Ok(()) }
    }

    fn is_newer(&self) -> Result<bool, MvccError> {
        Ok(self.on_current() && key::split_versioned(self.writes.cursor.key())?.1 > self.scan.ts)
    }

    /// The value at the snapshot, searching from the cursor towards older versions.
    fn visible(&mut self) -> Result<Option<Put>, MvccError> {
        self.skip_newer()?;
        while self.on_current() {
            let (_, record) = self.record()?;
            match record.kind {
                WriteKind::Put => return Ok(self.unless_expired(&record)),
                WriteKind::Delete => return Ok(None),
                WriteKind::Lock | WriteKind::Rollback => self.towards_change()?,
            }
        }
        Ok(None)
    }

    /// The same for a reverse scan, where the cursor starts on the oldest version.
    fn visible_from_oldest(&mut self) -> Result<Option<Put>, MvccError> {
        let mut newest = None;
        for _ in 0..STEPS_BEFORE_SEEK {
            let done = !self.on_current() || self.record()?.0 > self.scan.ts;
            if done {
                return Ok(newest);
            }
            let (_, record) = self.record()?;
            match record.kind {
                WriteKind::Put => newest = self.unless_expired(&record),
                WriteKind::Delete => newest = None,
                WriteKind::Lock | WriteKind::Rollback => {}
            }
            self.writes.advance(true)?;
        }
        self.seek_snapshot()?;
        let value = self.visible()?;
        self.writes.valid = self.writes.cursor.seek_for_prev(&self.current)?;
        Ok(value)
    }

    fn seek_snapshot(&mut self) -> Result<(), MvccError> {
        self.seek_version(self.scan.ts)
    }

    fn seek_version(&mut self, ts: Timestamp) -> Result<(), MvccError> {
        self.writes.valid = self.writes.cursor.seek(&versioned(&self.current, ts))?;
        Ok(())
    }

    /// Moves the record cursor to the next user key.
    pub(crate) fn leave_key(&mut self) -> Result<(), MvccError> {
        for _ in 0..STEPS_BEFORE_SEEK {
            if !self.on_current() {
                return Ok(());
            }
            self.writes.advance(self.scan.reverse)?;
        }
        if self.on_current() {
            // No record is keyed by a bare user key, so "at or before it" is the key before.
            self.writes.valid = match self.scan.reverse {
                true => self.writes.cursor.seek_for_prev(&self.current)?,
                false => self.writes.cursor.seek(&after_versions(&self.current))?,
            };
        }
        Ok(())
    }

    /// The put under the cursor, if the snapshot still sees it.
    fn unless_expired(&self, record: &WriteRef<'_>) -> Option<Put> {
        let deadline = self.deadline();
        let short_value = match self.scan.key_only {
            true => Some(Bytes::new()),
            false => record.short_value.map(Bytes::copy_from_slice),
        };
        let put = Put { start_ts: record.start_ts, short_value, deadline };
        (!has_expired(deadline, self.scan.ts)).then_some(put)
    }
}
