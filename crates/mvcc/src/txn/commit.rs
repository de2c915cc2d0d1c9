//! The second phase of two-phase commit: locks become commit records.

use bytes::Bytes;
use cribwork_types::{Cf, Timestamp, WriteBatch, key, mutant};

use crate::reader::versions::{TxnRecord, Versions, load_lock, load_record_at, versioned};
use crate::record::stored::Stored;
use crate::{KeyError, Lock, LockKind, MvccError, ReadView, WriteKind, WriteRecord};

/// The result of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOutcome {
    /// Empty if a retry found everything committed.
    pub batch: WriteBatch,
    /// The commit timestamp: the requested one, unless an earlier request committed the transaction at another.
    pub commit_ts: Timestamp,
    /// True if this batch is the transaction's commit point, because it commits the primary. False if the transaction
    /// was already committed.
    pub decides: bool,
}

/// Commits the locks of `start_ts` on `keys` (plain). The client commits the primary first, which decides the outcome.
///
/// # Errors
/// In [`MvccError::Key`]: [`KeyError::CommitTsExpired`] if a reader pushed the lock's `min_commit_ts`;
/// [`KeyError::TxnLockNotFound`] if a key has neither a lock nor a commit record of the transaction;
/// [`KeyError::Abort`] for an invalid commit timestamp. Otherwise a storage error.
pub fn commit(
    view: &dyn ReadView,
    keys: &[Bytes],
    start_ts: Timestamp,
    commit_ts: Timestamp,
) -> Result<CommitOutcome, MvccError> {
    commit_observed(view, keys, start_ts, commit_ts, &mut |_, _| {})
}

/// As [`commit`], and shows `observe` each key (plain) and lock that it commits.
///
/// # Errors
/// As [`commit`].
#[doc(hidden)]
pub fn commit_observed(
    view: &dyn ReadView,
    keys: &[Bytes],
    start_ts: Timestamp,
    commit_ts: Timestamp,
    observe: &mut dyn FnMut(&Bytes, &Lock),
) -> Result<CommitOutcome, MvccError> {
    let mut versions = Versions::of(view, keys.iter().map(|key| &key[..]));
    let mut outcome = CommitOutcome { batch: WriteBatch::new(), commit_ts, decides: false };
    for key in keys {
        let encoded = key::encode(key);
        // Only a prewritten lock can be committed.
        let ready =
            |lock: &Stored<Lock>| lock.start_ts == start_ts && lock.kind != LockKind::Pessimistic;
        match load_lock(view, &encoded)?.filter(ready) {
            Some(lock) => {
                observe(key, &lock);
                // An async commit was decided by its locks.
                outcome.decides |= lock.primary == *key && !lock.use_async_commit;
                commit_lock(view, &mut outcome.batch, key, encoded, lock, commit_ts)?;
            }
            None => match versions.txn_record(&encoded, start_ts)? {
                TxnRecord::Committed { commit_ts } => outcome.commit_ts = commit_ts,
                _ if mutant!("commit-without-lock") => {}
                TxnRecord::RolledBack | TxnRecord::Missing => {
                    return Err(KeyError::TxnLockNotFound { start_ts, key: key.clone() }.into());
                }
            },
        }
    }
    Ok(outcome)
}

/// Turns `lock` on `key` into a commit record. A pessimistic lock that a committed transaction left was
/// never prewritten, so it is only removed.
pub(crate) fn commit_lock(
    view: &dyn ReadView,
    batch: &mut WriteBatch,
    key: &[u8],
    encoded: Vec<u8>,
    lock: Stored<Lock>,
    commit_ts: Timestamp,
) -> Result<(), MvccError> {
    // Stores of format 1 may hold a lock on a key that client-go's async commit only checked. The primary does not
    // list that key, so the commit can lie below the lock's minimum. Such a lock has no value to commit.
    let unlisted = lock.kind == LockKind::Lock
        && lock.use_async_commit
        && lock.primary != key
        && commit_ts < lock.min_commit_ts
        && !mutant!("checked-key-locked");
    if lock.kind != LockKind::Pessimistic && !unlisted {
        put_commit(view, batch, key, &encoded, lock, commit_ts)?;
    }
    batch.delete(Cf::Lock, encoded);
    Ok(())
}

/// Adds the commit record for `lock`, which must not be pessimistic.
pub(crate) fn put_commit(
    view: &dyn ReadView,
    batch: &mut WriteBatch,
    key: &[u8],
    encoded: &[u8],
    lock: Stored<Lock>,
    commit_ts: Timestamp,
) -> Result<(), MvccError> {
    let start_ts = lock.start_ts;
    if commit_ts <= start_ts {
        let why = format!("commit timestamp {commit_ts} is not above start timestamp {start_ts}");
        return Err(KeyError::Abort(why).into());
    }
    if commit_ts < lock.min_commit_ts && !mutant!("min-commit-ignored") {
        return Err(KeyError::CommitTsExpired {
            start_ts,
            attempted_commit_ts: commit_ts,
            key: Bytes::copy_from_slice(key),
            min_commit_ts: lock.min_commit_ts,
        }
        .into());
    }
    let kind = match lock.kind {
        LockKind::Put => WriteKind::Put,
        LockKind::Delete => WriteKind::Delete,
        LockKind::Lock | LockKind::Pessimistic => WriteKind::Lock,
    };
    let at = versioned(encoded, commit_ts);
    // This key may hold the rollback record of a transaction that started at `commit_ts`. Keep it as a flag, or a late
    // prewrite of that transaction would succeed.
    let overlapped_rollback = match load_record_at(view, &at)? {
        None => false,
        Some(taken) if taken.kind == WriteKind::Rollback => true,
        Some(taken) => {
            let why = format!(
                "commit timestamp {commit_ts} is taken by transaction {} on the same key",
                taken.start_ts
            );
            return Err(KeyError::Abort(why).into());
        }
    };
    let record = lock.map(|Lock { short_value, .. }| WriteRecord {
        kind,
        start_ts,
        short_value,
        overlapped_rollback,
    });
    batch.put(Cf::Write, at, record.committed_at(commit_ts).encode());
    Ok(())
}
