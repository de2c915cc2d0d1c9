//! Snapshot reads of single keys.

use bytes::Bytes;
use cribwork_types::{Timestamp, key};

use super::versions::{Versions, load_lock, load_value};
use crate::record::expiry::has_expired;
use crate::record::stored::Stored;
use crate::{
    KeyError, Lock, LockInfo, LockKind, LockVerdict, MvccError, ReadOptions, ReadView, WriteKind,
};

/// The result for one key of a batch get or scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadItem {
    /// The key (plain) has this value; empty if only keys were asked for.
    Pair(Bytes, Bytes),
    /// The key is locked; its value is not known yet.
    Locked(Box<LockInfo>),
}

impl ReadItem {
    /// Bytes of its key and value.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            ReadItem::Pair(key, value) => key.len() + value.len(),
            ReadItem::Locked(lock) => lock.key.len(),
        }
    }
}

/// An item, and the deadline of its value.
#[doc(hidden)]
pub type Dated = (ReadItem, Option<Timestamp>);

/// The value that a read has found.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundVersion {
    pub value: Bytes,
    /// Zero if the value was read from a lock.
    pub commit_ts: Timestamp,
    /// A read at `MAX` finds a value whatever its deadline. Its caller must then read again at a real timestamp.
    pub deadline: Option<Timestamp>,
}

/// Reads at any timestamp over one view. For a read at `ts` the view must have been taken after every
/// commit at or below `ts` that is not protected by a lock in it.
#[derive(Clone, Copy)]
pub struct Reader<'v> {
    pub(crate) view: &'v dyn ReadView,
    pub(crate) known: &'v [KnownTxn],
}

/// What a transaction's primary has said about its locks. Unlike an entry of [`ReadOptions`], it does not apply to the
/// locks of another transaction with the same start timestamp.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownTxn {
    pub start_ts: Timestamp,
    pub primary: Bytes,
    pub verdict: LockVerdict,
}

/// As [`Lock::verdict`], but a lock that blocks gets the verdict of its transaction if that is `known`.
///
/// A committed lock with an expiry still blocks, because its deadline may depend on the unknown commit timestamp.
pub(crate) fn verdict_of(
    lock: &Stored<Lock>,
    key: &[u8],
    ts: Timestamp,
    options: &ReadOptions,
    known: &[KnownTxn],
) -> LockVerdict {
    let is_owner = |txn: &&KnownTxn| txn.start_ts == lock.start_ts && txn.primary == lock.primary;
    let verdict = match lock.verdict(key, ts, options) {
        LockVerdict::Blocked => {
            known.iter().find(is_owner).map_or(LockVerdict::Blocked, |txn| txn.verdict)
        }
        verdict => verdict,
    };
    match verdict {
        LockVerdict::Committed if lock.expiry().is_some() => LockVerdict::Blocked,
        verdict => verdict,
    }
}

impl<'v> Reader<'v> {
    /// Reads from `view`.
    pub fn new(view: &'v dyn ReadView) -> Self {
        Self { view, known: &[] }
    }

    /// The same reader, which gets past the locks of the `known` transactions.
    #[doc(hidden)]
    pub fn knowing(self, known: &'v [KnownTxn]) -> Self {
        Self { known, ..self }
    }

    /// The value of `key` (plain) at `ts`: its newest put or delete with `commit_ts <= ts`, unless that has
    /// expired. `MAX` reads the newest version.
    ///
    /// # Errors
    /// [`KeyError::Locked`] in [`MvccError::Key`] if a lock blocks the read. Otherwise a storage error.
    pub fn get(
        &self,
        key: &[u8],
        ts: Timestamp,
        options: &ReadOptions,
    ) -> Result<Option<Bytes>, MvccError> {
        Ok(self.get_version(key, ts, options)?.map(|(value, _)| value))
    }

    /// Like [`Reader::get`], but also returns the commit timestamp. It is zero for a value read through
    /// [`ReadOptions::committed_locks`], where it is unknown.
    ///
    /// # Errors
    /// As [`Reader::get`].
    pub fn get_version(
        &self,
        key: &[u8],
        ts: Timestamp,
        options: &ReadOptions,
    ) -> Result<Option<(Bytes, Timestamp)>, MvccError> {
        Ok(self.find(key, ts, options)?.map(|found| (found.value, found.commit_ts)))
    }

    /// Like [`Reader::get_version`], but also returns the deadline.
    ///
    /// # Errors
    /// As [`Reader::get`].
    #[doc(hidden)]
    pub fn find(
        &self,
        key: &[u8],
        ts: Timestamp,
        options: &ReadOptions,
    ) -> Result<Option<FoundVersion>, MvccError> {
        let mut versions = Versions::of(self.view, std::iter::once(key));
        match self.read_key(&mut versions, key, ts, options)? {
            Found::Value(value) => Ok(value),
            Found::Locked(lock) => Err(KeyError::Locked(lock).into()),
        }
    }

    /// The values of `keys` (plain) at `ts` in the order asked for, without those that do not exist.
    ///
    /// # Errors
    /// [`MvccError`] if the store failed; locked keys are items.
    pub fn batch_get(
        &self,
        keys: &[Bytes],
        ts: Timestamp,
        options: &ReadOptions,
    ) -> Result<Vec<ReadItem>, MvccError> {
        Ok(self.batch_get_within(keys, ts, options, usize::MAX)?.0)
    }

    /// As [`Reader::batch_get`], but stops after the item that brings the keys and values to `bytes_max` bytes. Also
    /// returns how many of `keys` were read.
    ///
    /// # Errors
    /// As [`Reader::batch_get`].
    pub fn batch_get_within(
        &self,
        keys: &[Bytes],
        ts: Timestamp,
        options: &ReadOptions,
        bytes_max: usize,
    ) -> Result<(Vec<ReadItem>, usize), MvccError> {
        let (items, done) = self.batch_get_dated(keys, ts, options, bytes_max)?;
        Ok((items.into_iter().map(|(item, _)| item).collect(), done))
    }

    /// As [`Reader::batch_get_within`], with the deadlines.
    ///
    /// # Errors
    /// As [`Reader::batch_get`].
    #[doc(hidden)]
    pub fn batch_get_dated(
        &self,
        keys: &[Bytes],
        ts: Timestamp,
        options: &ReadOptions,
        bytes_max: usize,
    ) -> Result<(Vec<Dated>, usize), MvccError> {
        let mut versions = Versions::of(self.view, keys.iter().map(|key| &key[..]));
        let mut items = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for (done, key) in keys.iter().enumerate() {
            if bytes >= bytes_max {
                return Ok((items, done));
            }
            let item = match self.read_key(&mut versions, key, ts, options)? {
                Found::Value(Some(it)) => (ReadItem::Pair(key.clone(), it.value), it.deadline),
                Found::Value(None) => continue,
                Found::Locked(lock) => (ReadItem::Locked(lock), None),
            };
            bytes += item.0.bytes();
            items.push(item);
        }
        Ok((items, keys.len()))
    }

    fn read_key(
        &self,
        versions: &mut Versions<'_>,
        key: &[u8],
        ts: Timestamp,
        options: &ReadOptions,
    ) -> Result<Found, MvccError> {
        let encoded = key::encode(key);
        if let Some(lock) = load_lock(self.view, &encoded)? {
            match verdict_of(&lock, key, ts, options, self.known) {
                LockVerdict::Pass => {}
                LockVerdict::Committed => {
                    let value = lock_value(self.view, &encoded, lock.into_base())?;
                    let found = value.map(|value| FoundVersion { value, ..Default::default() });
                    return Ok(Found::Value(found));
                }
                LockVerdict::Blocked => {
                    return Ok(Found::Locked(Box::new(lock.info(Bytes::copy_from_slice(key)))));
                }
            }
        }
        let mut more = versions.seek(&encoded, ts)?;
        while more {
            let (commit_ts, record) = versions.record()?;
            match record.kind {
                WriteKind::Put => {
                    let deadline = versions.deadline();
                    if has_expired(deadline, ts) {
                        break;
                    }
                    let short = record.short_value.map(Bytes::copy_from_slice);
                    let value = load_value(self.view, &encoded, record.start_ts, short)?;
                    return Ok(Found::Value(Some(FoundVersion { value, commit_ts, deadline })));
                }
                WriteKind::Delete => break,
                WriteKind::Lock | WriteKind::Rollback => more = versions.towards_change()?,
            }
        }
        Ok(Found::Value(None))
    }
}

enum Found {
    Value(Option<FoundVersion>),
    Locked(Box<LockInfo>),
}

/// The value that a lock would write; `None` unless it is a put.
pub(crate) fn lock_value(
    view: &dyn ReadView,
    encoded: &[u8],
    lock: Lock,
) -> Result<Option<Bytes>, MvccError> {
    match lock.kind {
        LockKind::Put => load_value(view, encoded, lock.start_ts, lock.short_value).map(Some),
        LockKind::Delete | LockKind::Lock | LockKind::Pessimistic => Ok(None),
    }
}
