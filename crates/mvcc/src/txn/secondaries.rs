//! `CheckSecondaryLocks`: an async commit is committed once all its keys are locked.

use bytes::Bytes;
use cribwork_types::{Timestamp, WriteBatch, key, mutant};

use super::rollback::{put_rollback, rollback_lock};
use crate::reader::versions::{TxnRecord, Versions, load_lock};
use crate::{LockInfo, LockKind, MvccError, ReadView};

/// A transaction's status according to some of its secondary keys, once the outcome's batch is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecondariesStatus {
    /// All of them are locked. The locks, in the order of the keys.
    Locked(Vec<LockInfo>),
    /// The transaction is committed.
    Committed(Timestamp),
    /// A key is not locked and never will be.
    RolledBack,
}

/// The result of [`check_secondary_locks`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecondariesOutcome {
    /// Must be applied before the response is sent.
    pub batch: WriteBatch,
    /// The status.
    pub status: SecondariesStatus,
}

/// Checks whether `start_ts` has prewritten all of `keys` (plain). The first key that it has not prewritten gets a
/// rollback record, which makes the result final.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn check_secondary_locks(
    view: &dyn ReadView,
    keys: &[Bytes],
    start_ts: Timestamp,
) -> Result<SecondariesOutcome, MvccError> {
    let mut versions = Versions::of(view, keys.iter().map(|key| &key[..]));
    let mut batch = WriteBatch::new();
    let mut locks = Vec::with_capacity(keys.len());
    for key in keys {
        let encoded = key::encode(key);
        match load_lock(view, &encoded)?.filter(|lock| lock.start_ts == start_ts) {
            Some(lock) if lock.kind != LockKind::Pessimistic => {
                locks.push(lock.info(key.clone()));
                continue;
            }
            Some(lock) => rollback_lock(view, &mut batch, encoded, &lock)?,
            None => match versions.txn_record(&encoded, start_ts)? {
                TxnRecord::Committed { commit_ts } => {
                    let status = SecondariesStatus::Committed(commit_ts);
                    return Ok(SecondariesOutcome { batch, status });
                }
                TxnRecord::RolledBack => {}
                TxnRecord::Missing if mutant!("secondaries-unrecorded") => {}
                TxnRecord::Missing => put_rollback(view, &mut batch, &encoded, start_ts)?,
            },
        }
        return Ok(SecondariesOutcome { batch, status: SecondariesStatus::RolledBack });
    }
    Ok(SecondariesOutcome { batch, status: SecondariesStatus::Locked(locks) })
}
