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
//! key. So does the expiry of the value that was read.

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
    refresh_at(view, params, params.to).map(|(outcome, _)| outcome)
}

/// As [`refresh`], but only the deadlines up to `now` have passed. Also returns the earliest later deadline of the values
/// that were read.
///
/// # Errors
/// As [`refresh`].
#[doc(hidden)]
pub fn refresh_at(
    view: &dyn ReadView,
    params: &RefreshParams<'_>,
    now: Timestamp,
) -> Result<(RefreshOutcome, Option<Timestamp>), MvccError> {
    let mut checker = Checker { params, now, locks: Vec::new(), next_deadline: None };
    let mut resume = None;
    let position = params.resume.clone().unwrap_or_default();
    let reads = params.reads.get(position.read..).unwrap_or_default();
    let within_reach = reads.iter().take(params.keys_max);
    let mut versions = Versions::of(view, within_reach.filter_map(ReadSpan::single_key));
    let mut begun = position.key;
    let mut left = params.keys_max.max(1);
    for (number, read) in (position.read..).zip(reads) {
        if left == 0 {
            resume = Some(RefreshPosition { read: number, key: None });
            break;
        }
        if let Some(plain) = read.single_key() {
            checker.check_key(view, &mut versions, read.from, plain)?;
        } else {
            let start = begun.take().unwrap_or_else(|| read.keys.start.clone());
            let rest = KeyRange { start, end: read.keys.end.clone() };
            let key = checker.check_span(view, read.from, &rest, &mut left)?;
            if key.is_some() {
                resume = Some(RefreshPosition { read: number, key });
                break;
            }
        }
        left = left.saturating_sub(1);
    }
    Ok((RefreshOutcome { locks: checker.locks, resume }, checker.next_deadline))
}

/// One step of a refresh, and what it has found.
struct Checker<'p> {
    params: &'p RefreshParams<'p>,
    now: Timestamp,
    locks: Vec<LockInfo>,
    next_deadline: Option<Timestamp>,
}

/// What the check of a key does after one of its records.
#[derive(PartialEq, Eq)]
enum Next {
    /// The next older record may be a change.
    Older,
    /// No older one is, but the version that was read is still to come.
    VersionRead,
    Done,
}

impl Checker<'_> {
    fn check_key(
        &mut self,
        view: &dyn ReadView,
        versions: &mut Versions<'_>,
        from: Timestamp,
        plain: &[u8],
    ) -> Result<(), MvccError> {
        let encoded = key::encode(plain);
        if let Some(lock) = load_lock(view, &encoded)? {
            self.check_lock(plain, &lock);
        }
        let mut more = versions.seek(&encoded, self.params.to)?;
        while more {
            more =
                match self.check_record(from, &encoded, versions.record()?, versions.deadline())? {
                    Next::Older => versions.older()?,
                    Next::VersionRead => versions.towards_change()?,
                    Next::Done => false,
                };
        }
        Ok(())
    }

    /// Checks up to `left` keys of an interval (plain). Returns the next key if there are more.
    fn check_span(
        &mut self,
        view: &dyn ReadView,
        from: Timestamp,
        keys: &KeyRange,
        left: &mut usize,
    ) -> Result<Option<Bytes>, MvccError> {
        let span = KeySpan::of(keys);
        if span.is_empty() {
            return Ok(None);
        }
        let scan = ScanOptions { ts: self.params.to, limit: *left, key_only: true, reverse: false };
        let mut scanner = Scanner::start(view, &span, &scan, self.params.options)?;
        while scanner.next_key()? {
            if *left == 0 {
                return Ok(Some(Bytes::from(key::decode(scanner.key())?)));
            }
            *left -= 1;
            if let Some(lock) = scanner.take_lock()? {
                self.check_lock(&key::decode(scanner.key())?, &lock);
            }
            scanner.skip_newer()?;
            while scanner.on_current() {
                match self.check_record(
                    from,
                    scanner.key(),
                    scanner.record()?,
                    scanner.deadline(),
                )? {
                    Next::Older => scanner.older()?,
                    Next::VersionRead => scanner.towards_change()?,
                    Next::Done => break,
                }
            }
            scanner.leave_key()?;
        }
        Ok(None)
    }

    /// Notes the lock on `key` (plain) if it may commit a change at or below `to`.
    fn check_lock(&mut self, key: &[u8], lock: &Lock) {
        let passes = lock.start_ts == self.params.start_ts
            || lock.verdict(key, self.params.to, self.params.options) == LockVerdict::Pass
            || mutant!("refresh-through-locks");
        if !passes {
            self.locks.push(lock.info(Bytes::copy_from_slice(key)));
        }
    }

    /// Checks a record at or below `to`. Fails if it is a change, or the value that was read and has expired since.
    fn check_record(
        &mut self,
        from: Timestamp,
        encoded: &[u8],
        (commit_ts, record): (Timestamp, WriteRef<'_>),
        deadline: Option<Timestamp>,
    ) -> Result<Next, MvccError> {
        let is_version = matches!(record.kind, WriteKind::Put | WriteKind::Delete);
        if commit_ts > from {
            if is_version && record.start_ts != self.params.start_ts {
                return self.conflict(encoded, record.start_ts, commit_ts);
            }
            return Ok(if mutant!("refresh-newest-only") { Next::Done } else { Next::Older });
        }
        if !is_version {
            return Ok(Next::VersionRead);
        }
        match deadline.filter(|deadline| *deadline > from && !mutant!("refresh-ignores-expiry")) {
            Some(deadline) if deadline <= self.now => {
                return self.conflict(encoded, record.start_ts, deadline);
            }
            later => self.next_deadline = self.next_deadline.into_iter().chain(later).min(),
        }
        Ok(Next::Done)
    }

    fn conflict(
        &self,
        encoded: &[u8],
        conflict_ts: Timestamp,
        conflict_commit_ts: Timestamp,
    ) -> Result<Next, MvccError> {
        let conflict = Conflict {
            start_ts: self.params.start_ts,
            conflict_ts,
            conflict_commit_ts,
            key: Bytes::from(key::decode(encoded)?),
            primary: Bytes::new(),
            reason: ConflictReason::Optimistic,
        };
        Err(KeyError::Conflict(conflict).into())
    }
}
