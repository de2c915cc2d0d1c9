//! What the responses to `CheckTxnStatus` and `CheckSecondaryLocks` say about a transaction. The client and the nodes
//! share this interpretation, because two resolvers that disagree commit only a part of a transaction.

use cribwork_types::{Timestamp, mutant};

use crate::kvrpcpb::{Action, CheckSecondaryLocksResponse, CheckTxnStatusResponse, LockInfo};
use crate::response::{CheckErrors, ResponseError};

/// A transaction's status according to its primary key.
#[derive(Clone, Debug, PartialEq)]
pub enum PrimaryStatus {
    /// It committed at this timestamp.
    Committed(Timestamp),
    /// It can never commit with this primary.
    RolledBack,
    /// The primary is locked. An async commit may be committed all the same.
    Locked {
        /// The primary lock.
        lock: LockInfo,
        /// The lock's time to live.
        ttl_ms: u64,
        /// It can commit only above the caller's timestamp.
        is_pushed: bool,
    },
    /// The key has no lock or record of the transaction yet.
    Missing,
    /// The transaction's lock on the key names another primary.
    NotPrimary(Option<LockInfo>),
}

impl PrimaryStatus {
    /// Interprets a response.
    ///
    /// # Errors
    /// An error of the response that says nothing about the transaction.
    pub fn of(response: CheckTxnStatusResponse) -> Result<Self, ResponseError> {
        let response = match response.check_errors() {
            Ok(response) => response,
            Err(ResponseError::Key(error)) if error.txn_not_found.is_some() => {
                return Ok(Self::Missing);
            }
            Err(ResponseError::Key(error)) if error.primary_mismatch.is_some() => {
                return Ok(Self::NotPrimary(error.primary_mismatch.and_then(|it| it.lock_info)));
            }
            Err(_) if mutant!("status-error-as-rollback") => return Ok(Self::RolledBack),
            Err(error) => return Err(error),
        };
        let (ttl_ms, is_pushed) =
            (response.lock_ttl, response.action() == Action::MinCommitTsPushed);
        Ok(if response.commit_version > 0 {
            Self::Committed(Timestamp(response.commit_version))
        } else if ttl_ms > 0 || response.lock_info.is_some() {
            Self::Locked { lock: response.lock_info.unwrap_or_default(), ttl_ms, is_pushed }
        } else {
            Self::RolledBack
        })
    }
}

/// An async commit's status according to all of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsyncCommitStatus {
    /// A key has a commit record with this timestamp.
    Committed(Timestamp),
    /// Every key has an async-commit lock, so the transaction is committed at this timestamp.
    Prewritten(Timestamp),
    /// A key is not locked, and never will be.
    Incomplete,
    /// A key has an ordinary lock, or one that names another primary, so the primary decides.
    TwoPhase,
}

/// True if `lock` belongs to the transaction with the lock `primary`. Any client can use another's start timestamp, so
/// the lock must also name that primary.
#[doc(hidden)]
pub fn is_own(primary: &LockInfo, lock: &LockInfo) -> bool {
    lock.lock_version == primary.lock_version
        && (lock.primary_lock == primary.primary_lock || mutant!("secondary-of-any-primary"))
}

/// The combined responses to `CheckSecondaryLocks` for one transaction.
#[derive(Debug, Default)]
pub struct SecondaryLocks {
    commit_ts: u64,
    is_incomplete: bool,
    locks: Vec<LockInfo>,
}

impl SecondaryLocks {
    /// Combines responses, each with the number of keys in its request.
    ///
    /// # Errors
    /// The first error among them. The status is then unknown.
    pub fn of(
        responses: impl IntoIterator<Item = (usize, CheckSecondaryLocksResponse)>,
    ) -> Result<Self, ResponseError> {
        let mut all = Self::default();
        for (keys, response) in responses {
            let response = response.check_errors()?;
            all.commit_ts = all.commit_ts.max(response.commit_ts);
            all.is_incomplete |= response.locks.len() != keys && !mutant!("secondaries-uncounted");
            all.locks.extend(response.locks);
        }
        Ok(all)
    }

    /// The status of the transaction with the lock `primary`.
    pub fn status(&self, primary: &LockInfo) -> AsyncCommitStatus {
        if self.commit_ts > 0 {
            AsyncCommitStatus::Committed(Timestamp(self.commit_ts))
        } else if self.is_incomplete {
            AsyncCommitStatus::Incomplete
        } else if self.locks.iter().all(|lock| lock.use_async_commit && is_own(primary, lock)) {
            let bounds = self.locks.iter().map(|lock| lock.min_commit_ts);
            AsyncCommitStatus::Prewritten(Timestamp(bounds.fold(primary.min_commit_ts, u64::max)))
        } else {
            AsyncCommitStatus::TwoPhase
        }
    }

    /// The locks that the responses list.
    pub fn into_locks(self) -> Vec<LockInfo> {
        self.locks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn primary_status(set: fn(&mut CheckTxnStatusResponse)) -> Option<PrimaryStatus> {
        let mut response = CheckTxnStatusResponse::default();
        set(&mut response);
        PrimaryStatus::of(response).ok()
    }

    #[test]
    fn only_a_definite_response_decides() {
        use PrimaryStatus::*;
        assert_eq!(primary_status(|_| {}), Some(RolledBack));
        assert_eq!(primary_status(|it| it.commit_version = 7), Some(Committed(Timestamp(7))));
        let locked = |ttl_ms| Some(Locked { lock: LockInfo::default(), ttl_ms, is_pushed: false });
        assert_eq!(primary_status(|it| it.lock_ttl = 1), locked(1));
        assert_eq!(primary_status(|it| it.lock_info = Some(LockInfo::default())), locked(0));
        let failed = [
            primary_status(|it| it.error = Some(Box::default())),
            primary_status(|it| it.region_error = Some(Box::default())),
        ];
        assert_eq!(failed, [None, None], "an error decided the transaction");
        let undecided = [
            primary_status(|it| {
                _ = it.error.get_or_insert_default().txn_not_found.get_or_insert_default()
            }),
            primary_status(|it| {
                _ = it.error.get_or_insert_default().primary_mismatch.get_or_insert_default()
            }),
        ];
        assert_eq!(undecided, [Some(Missing), Some(NotPrimary(None))]);
    }

    #[test]
    fn an_async_commit_needs_a_lock_on_every_key() {
        use AsyncCommitStatus::*;
        let lock = |min_commit_ts| LockInfo {
            use_async_commit: true,
            min_commit_ts,
            ..Default::default()
        };
        let with = |locks| CheckSecondaryLocksResponse { locks, ..Default::default() };
        let status = |second| {
            let all = SecondaryLocks::of([(1, with(vec![lock(6)])), (1, second)]);
            all.ok().map(|all| all.status(&lock(7)))
        };
        assert_eq!(status(with(vec![lock(5)])), Some(Prewritten(Timestamp(7))));
        assert_eq!(status(with(vec![lock(8)])), Some(Prewritten(Timestamp(8))));
        assert_eq!(status(with(vec![])), Some(Incomplete), "a key without a lock was overlooked");
        assert_eq!(status(with(vec![LockInfo::default()])), Some(TwoPhase));
        let committed = CheckSecondaryLocksResponse { commit_ts: 9, ..with(vec![]) };
        assert_eq!(status(committed), Some(Committed(Timestamp(9))));
        let failed = CheckSecondaryLocksResponse { error: Some(Box::default()), ..with(vec![]) };
        assert_eq!(status(failed), None);
    }
}
