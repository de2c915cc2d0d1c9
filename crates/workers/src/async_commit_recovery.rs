//! Async commit recovery: resolves async-commit transactions whose clients have died.
//!
//! Such a transaction is committed if all of its keys are locked, so its status can only be determined by checking
//! every key. Some clients that run into its locks never do that. Once the primary lock has expired, the store that
//! receives a status check does it for them, with the same requests that a client would send to the ranges' leaders.
//!
//! Any client can use another's start timestamp, so a lock belongs to the transaction only if it also names its primary.

use std::collections::BTreeSet;

use bytes::Bytes;
use cribwork_kv::maintenance::DECIDED;
use cribwork_pd::InternalKvClient;
use cribwork_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckTxnStatusRequest, Context, LockInfo, ResolveLockRequest,
    ScanLockRequest,
};
use cribwork_proto::txn_status::{AsyncCommitStatus, PrimaryStatus, SecondaryLocks, is_own};
use cribwork_rpc::ServerError;

/// Maximum number of locks that one scan returns.
const SCANNED_LOCKS_MAX: u32 = 1024;

/// Recovers async commits through the leaders of their ranges, on any store.
pub struct AsyncCommitRecovery {
    client: InternalKvClient,
}

impl AsyncCommitRecovery {
    pub fn new(client: InternalKvClient) -> Self {
        Self { client }
    }

    /// Determines the status of the transaction with the lock `primary`, and resolves its locks.
    pub async fn finish(&self, primary: LockInfo) -> Result<(), ServerError> {
        // Only the primary's own lock lists all keys.
        if primary.key != primary.primary_lock {
            return Ok(());
        }
        let start_version = primary.lock_version;
        let mut keys = primary.secondaries.clone();
        keys.push(primary.primary_lock.clone());
        keys.sort_unstable();
        keys.dedup();
        let check = |keys| CheckSecondaryLocksRequest { context: None, keys, start_version };
        let found = SecondaryLocks::of(self.client.send_by_range(&keys, check).await?)?;
        let (status, mut locks) = (found.status(&primary), found.into_locks());
        let commit_version = match status {
            AsyncCommitStatus::Committed(ts) | AsyncCommitStatus::Prewritten(ts) => ts.get(),
            AsyncCommitStatus::Incomplete | AsyncCommitStatus::TwoPhase => {
                self.decide_at_primary(&primary).await?
            }
        };
        if own_keys(&primary, &keys, &locks).len() < keys.len() {
            // A range that knows the outcome lists no locks. Readers resolve any that the scan misses.
            locks.extend(self.scan_locks(&keys, start_version).await.unwrap_or_default());
        }
        let resolve = |keys| ResolveLockRequest {
            context: Some(Context { request_source: DECIDED.to_owned(), ..Context::default() }),
            start_version,
            commit_version,
            keys,
            ..Default::default()
        };
        self.client.send_by_range(&own_keys(&primary, &keys, &locks), resolve).await.map(drop)
    }

    /// The first locks up to `max_version` between the lowest and the highest of `keys` in each range.
    async fn scan_locks(
        &self,
        keys: &[Bytes],
        max_version: u64,
    ) -> Result<Vec<LockInfo>, ServerError> {
        let scan = |keys: Vec<Bytes>| {
            let mut end_key = keys.last().map(|last| last.to_vec()).unwrap_or_default();
            end_key.push(0);
            ScanLockRequest {
                context: None,
                max_version,
                start_key: keys.first().cloned().unwrap_or_default(),
                end_key: end_key.into(),
                limit: SCANNED_LOCKS_MAX,
            }
        };
        let responses = self.client.send_by_range(keys, scan).await?;
        Ok(responses.into_iter().flat_map(|(_, response)| response.locks).collect())
    }

    /// Forces a decision at the primary. Returns the commit timestamp, or 0 for a rollback.
    async fn decide_at_primary(&self, primary: &LockInfo) -> Result<u64, ServerError> {
        let decide = |_| CheckTxnStatusRequest {
            primary_key: primary.primary_lock.clone(),
            lock_ts: primary.lock_version,
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            force_sync_commit: true,
            verify_is_primary: true,
            ..Default::default()
        };
        let key = std::slice::from_ref(&primary.primary_lock);
        match self.client.send_by_range(key, decide).await?.pop() {
            Some((_, PrimaryStatus::Committed(commit_ts))) => Ok(commit_ts.get()),
            Some((_, PrimaryStatus::RolledBack)) => Ok(0),
            _ => Err(ServerError::NotFound("the transaction's outcome".to_owned())),
        }
    }
}

/// The primary key, and those of the sorted `keys` on which `locks` has a lock of the transaction. Sorted.
fn own_keys(primary: &LockInfo, keys: &[Bytes], locks: &[LockInfo]) -> Vec<Bytes> {
    let own = locks.iter().filter(|lock| is_own(primary, lock)).map(|lock| &lock.key);
    let own: BTreeSet<&Bytes> = own.chain([&primary.primary_lock]).collect();
    keys.iter().filter(|key| own.contains(key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(key: &'static str, primary: &'static str, min_commit_ts: u64) -> LockInfo {
        LockInfo {
            key: key.into(),
            primary_lock: primary.into(),
            lock_version: 5,
            use_async_commit: true,
            min_commit_ts,
            ..LockInfo::default()
        }
    }

    #[test]
    fn a_lock_of_another_primary_is_not_resolved() {
        let (primary, keys) = (lock("a", "a", 6), ["a", "b", "c"].map(Bytes::from));
        let mut locks = [primary.clone(), lock("b", "a", 8), lock("c", "a", 7)];
        assert_eq!(own_keys(&primary, &keys, &locks), keys);
        locks[2] = lock("c", "z", 7);
        assert_eq!(own_keys(&primary, &keys, &locks), keys[..2]);
        assert_eq!(own_keys(&primary, &keys, &[]), keys[..1]);
    }
}
