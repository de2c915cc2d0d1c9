//! Finds a transaction's MVCC records: its locks, and its commit and rollback records.
//!
//! There is no index from a transaction to its keys, so this is a paged scan of everything. The resume position is a
//! stored key, in the order that locks, write records and range bounds share.
//!
//! ```text
//!  lock   enc(a)                        enc(b)
//!  write          enc(a) 90 | enc(a) 60         enc(b) 50
//!                           ' a page may end here
//! ```

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, Timestamp, key};

use crate::{Lock, LockInfo, MvccError, ReadView, WriteKind, WriteRef};

/// Parameters of [`txn_records`].
#[derive(Clone, Debug)]
pub struct TxnRecordsParams<'a> {
    /// The transaction's start timestamp.
    pub start_ts: Timestamp,
    /// The stored keys to scan. Each page starts at the previous [`TxnRecordsOutcome::next`].
    pub stored: &'a KeyRange,
    /// Maximum locks, and maximum write records, to examine; at least one.
    pub rows_max: usize,
    /// A page ends after this many bytes of matching locks, or of matching records.
    pub bytes_max: usize,
}

/// A transaction's commit or rollback record on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnWrite {
    /// The plain user key.
    pub key: Bytes,
    /// The kind of record.
    pub kind: WriteKind,
    /// The commit timestamp; the start timestamp for a rollback.
    pub commit_ts: Timestamp,
}

/// The result of [`txn_records`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRecordsOutcome {
    /// The transaction's locks, in key order.
    pub locks: Vec<LockInfo>,
    /// Its commit and rollback records, in key order.
    pub records: Vec<TxnWrite>,
    /// Where to resume, with the same view or a later one; `None` at the end.
    pub next: Option<Bytes>,
}

/// Scans one page for a transaction's locks and write records.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn txn_records(
    view: &dyn ReadView,
    params: &TxnRecordsParams<'_>,
) -> Result<TxnRecordsOutcome, MvccError> {
    let mut outcome = TxnRecordsOutcome::default();
    if params.stored.is_empty() {
        return Ok(outcome);
    }
    let after_locks = scan_page(view, params, Cf::Lock, params.stored, |stored_key, value| {
        let lock = Lock::decode(Bytes::copy_from_slice(value))?;
        if lock.start_ts != params.start_ts {
            return Ok(0);
        }
        outcome.locks.push(lock.info(key::decode(stored_key)?));
        Ok(stored_key.len() + value.len())
    })?;
    let end = after_locks.clone().unwrap_or_else(|| params.stored.end.clone());
    let stored = KeyRange { start: params.stored.start.clone(), end };
    let after_records = scan_page(view, params, Cf::Write, &stored, |stored_key, value| {
        let (encoded, commit_ts) = key::split_versioned(stored_key)?;
        let Some(kind) = params.kind(commit_ts, &WriteRef::decode(value)?) else {
            return Ok(0);
        };
        outcome.records.push(TxnWrite { key: Bytes::from(key::decode(encoded)?), kind, commit_ts });
        Ok(encoded.len())
    })?;
    if let Some(next) = &after_records {
        // The next page returns these again.
        outcome.locks.retain(|lock| key::encode(&lock.key)[..] < next[..]);
    }
    outcome.next = after_records.or(after_locks);
    Ok(outcome)
}

impl TxnRecordsParams<'_> {
    /// The record's kind, if it belongs to the transaction.
    fn kind(&self, commit_ts: Timestamp, record: &WriteRef<'_>) -> Option<WriteKind> {
        let is_rollback = record.kind == WriteKind::Rollback;
        if commit_ts == self.start_ts && (is_rollback || record.overlapped_rollback) {
            return Some(WriteKind::Rollback);
        }
        (record.start_ts == self.start_ts && !is_rollback).then_some(record.kind)
    }
}

/// Calls `find` on the rows of `stored` until the page is full; `find` returns the bytes that it found. Returns the
/// stored key after the last examined row, if there are more rows.
fn scan_page(
    view: &dyn ReadView,
    params: &TxnRecordsParams<'_>,
    cf: Cf,
    stored: &KeyRange,
    mut find: impl FnMut(&[u8], &[u8]) -> Result<usize, MvccError>,
) -> Result<Option<Bytes>, MvccError> {
    let mut cursor = view.cursor(cf, stored);
    let mut more = cursor.seek_to_first()?;
    let (mut examined, mut bytes) = (0, 0);
    while more {
        // Every page examines at least one row, so that the scan makes progress.
        if examined > 0 && (examined >= params.rows_max || bytes >= params.bytes_max) {
            return Ok(Some(Bytes::copy_from_slice(cursor.key())));
        }
        examined += 1;
        bytes += find(cursor.key(), cursor.value())?;
        more = cursor.next()?;
    }
    Ok(None)
}
