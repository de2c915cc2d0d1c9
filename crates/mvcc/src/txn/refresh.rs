//! Read refresh: checks that a serializable transaction's reads are still valid at its commit timestamp.
//!
//! A read at `from` saw the commits at or below `from`. It is valid at `to` if no other transaction has committed a put
//! or delete in between, and none still can. Locks identify the transactions that still can.
//!
//! ```text
//!  commit_ts:   90 put | 60 rollback   50 put | 30 put      from 40, to 70: changed at 50
//!               later  | checked              | already seen
//! ```
//!
//! This is stricter than comparing values: rewriting the same value counts as a change, and so does deleting an absent
//! key.

use bytes::Bytes;
use cribwork_types::{KeyRange, Timestamp, key, mutant};

use crate::reader::scan::Scanner;
use crate::reader::versions::{Versions, load_lock};
use crate::{
    Conflict, ConflictReason, KeyError, KeySpan, Lock, LockInfo, LockVerdict, MvccError,
    ReadOptions, ReadView, ScanOptions, WriteKind, WriteRef,
};

/// A span that a transaction read, and the read timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadSpan {
    /// Plain keys, including absent ones. A point read is `[key, key + 0x00)`, which is the cheapest to check.
    pub keys: KeyRange,
    /// The read saw the commits at or below this timestamp.
    pub from: Timestamp,
}

impl ReadSpan {
    /// The key, if there can be only one inside.
    fn single_key(&self) -> Option<&[u8]> {
        let KeyRange { start, end } = &self.keys;
        end.strip_prefix(&start[..]).filter(|rest| *rest == [0]).map(|_| &start[..])
    }
}

/// Parameters of [`refresh`].
#[derive(Clone, Debug)]
pub struct RefreshParams<'a> {
    /// The transaction's reads.
    pub reads: &'a [ReadSpan],
    /// The transaction's start timestamp. Its own locks and commits are ignored.
    pub start_ts: Timestamp,
    /// The intended commit timestamp.
    pub to: Timestamp,
    /// The transactions in `resolved_locks` will not commit at or below `to`. Those in `committed_locks` block like any
    /// other, because their commit timestamps are unknown.
    pub options: &'a ReadOptions,
    /// Where the last call stopped.
    pub resume: Option<RefreshPosition>,
    /// Maximum keys to check; at least one.
    pub keys_max: usize,
}

/// The position at which a refresh resumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefreshPosition {
    /// Index of the next read span.
    read: usize,
    /// The next key (plain), if that span is partly checked.
    key: Option<Bytes>,
}

/// The result of [`refresh`]: nothing has changed up to [`RefreshOutcome::resume`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefreshOutcome {
    /// Locks of transactions that may still commit a change at or below `to`.
    pub locks: Vec<LockInfo>,
    /// Pass as [`RefreshParams::resume`], with the same view; `None` when done.
    pub resume: Option<RefreshPosition>,
}

/// Checks a transaction's read spans for changes.
///
/// # Errors
/// [`KeyError::Conflict`] in [`MvccError::Key`] at the first change. Otherwise a storage error.
pub fn refresh(
    view: &dyn ReadView,
    params: &RefreshParams<'_>,
) -> Result<RefreshOutcome, MvccError> {
    let mut outcome = RefreshOutcome::default();
    let position = params.resume.clone().unwrap_or_default();
    let reads = params.reads.get(position.read..).unwrap_or_default();
    let within_reach = reads.iter().take(params.keys_max);
    let mut versions = Versions::of(view, within_reach.filter_map(ReadSpan::single_key));
    let (mut begun, mut left) = (position.key, params.keys_max.max(1));
    for (number, read) in (position.read..).zip(reads) {
        if left == 0 {
            outcome.resume = Some(RefreshPosition { read: number, key: None });
            break;
        }
        if let Some(plain) = read.single_key() {
            let encoded = key::encode(plain);
            let lock = load_lock(view, &encoded)?;
            outcome.locks.extend(lock.and_then(|lock| params.blocking_lock(plain, &lock)));
            let mut more = versions.seek(&encoded, params.to)?;
            while more && params.check_record(read.from, &encoded, versions.record()?)? {
                more = versions.older()?;
            }
        } else {
            let start = begun.take().unwrap_or_else(|| read.keys.start.clone());
            let rest = KeyRange { start, end: read.keys.end.clone() };
            let key = refresh_span(view, params, read.from, &rest, &mut left, &mut outcome.locks)?;
            if key.is_some() {
                outcome.resume = Some(RefreshPosition { read: number, key });
                break;
            }
        }
        left = left.saturating_sub(1);
    }
    Ok(outcome)
}

/// Checks up to `left` keys of an interval (plain). Returns the next key if there are more.
fn refresh_span(
    view: &dyn ReadView,
    params: &RefreshParams<'_>,
    from: Timestamp,
    keys: &KeyRange,
    left: &mut usize,
    locks: &mut Vec<LockInfo>,
) -> Result<Option<Bytes>, MvccError> {
    let span = KeySpan::of(keys);
    if span.is_empty() {
        return Ok(None);
    }
    let scan = ScanOptions { ts: params.to, limit: *left, key_only: true, reverse: false };
    let mut scanner = Scanner::start(view, &span, &scan, params.options)?;
    while scanner.next_key()? {
        if *left == 0 {
            return Ok(Some(Bytes::from(key::decode(scanner.key())?)));
        }
        *left -= 1;
        if let Some(lock) = scanner.take_lock()? {
            locks.extend(params.blocking_lock(&key::decode(scanner.key())?, &lock));
        }
        scanner.skip_newer()?;
        while scanner.on_current() && params.check_record(from, scanner.key(), scanner.record()?)? {
            scanner.older()?;
        }
        scanner.leave_key()?;
    }
    Ok(None)
}

impl RefreshParams<'_> {
    /// Describes the lock on `key` (plain) if it may commit a change at or below `to`.
    fn blocking_lock(&self, key: &[u8], lock: &Lock) -> Option<LockInfo> {
        let passes = lock.start_ts == self.start_ts
            || lock.verdict(key, self.to, self.options) == LockVerdict::Pass
            || mutant!("refresh-through-locks");
        (!passes).then(|| lock.info(Bytes::copy_from_slice(key)))
    }

    /// Checks a record at or below `to`, and returns whether older records need checking too. Fails if it is a change.
    fn check_record(
        &self,
        from: Timestamp,
        encoded: &[u8],
        (commit_ts, record): (Timestamp, WriteRef<'_>),
    ) -> Result<bool, MvccError> {
        if commit_ts <= from {
            return Ok(false);
        }
        let changes = matches!(record.kind, WriteKind::Put | WriteKind::Delete);
        if changes && record.start_ts != self.start_ts {
            return Err(KeyError::Conflict(Conflict {
                start_ts: self.start_ts,
                conflict_ts: record.start_ts,
                conflict_commit_ts: commit_ts,
                key: Bytes::from(key::decode(encoded)?),
                primary: Bytes::new(),
                reason: ConflictReason::Optimistic,
            })
            .into());
        }
        Ok(!mutant!("refresh-newest-only"))
    }
}
