//! Aborts a transaction for an administrator.
//!
//! The primary key decides, as it does for a lock that has expired. A lock is removed only after the primary that it
//! names has answered. Every step is an idempotent request to a range's leader, so the abort may stop at any point.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_kv::maintenance::DECIDED;
use cribwork_mvcc::LockKind;
use cribwork_pd::InternalKvClient;
use cribwork_proto::cribwork::inspect::AbortTransactionResponse;
use cribwork_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckTxnStatusRequest, Context, Op, PessimisticRollbackRequest,
    ResolveLockRequest,
};
use cribwork_proto::txn_status::{AsyncCommitStatus, PrimaryStatus, SecondaryLocks};
use cribwork_rpc::ServerError;
use cribwork_types::{Timestamp, key, mutant};

use super::open_transactions::scan;
use crate::state::NodeState;

/// The locks of one start timestamp in the ranges that this node leads.
pub(crate) struct HeldLocks {
    start_ts: Timestamp,
    /// Sorted plain keys, by their primary and by whether their locks are pessimistic. A pessimistic lock may name a
    /// primary that its transaction has abandoned, and any client can use another's start timestamp.
    groups: BTreeMap<(Bytes, bool), Vec<Bytes>>,
    truncated: bool,
}

impl HeldLocks {
    /// Scans the store's locks. It may wait for the disk.
    pub(crate) fn find(node: &NodeState, start_ts: Timestamp) -> Result<Self, ServerError> {
        let mut groups = BTreeMap::<(Bytes, bool), Vec<Bytes>>::new();
        let truncated = scan(node, Some(start_ts), |encoded_key, lock, _| {
            let is_pessimistic = lock.kind == LockKind::Pessimistic;
            let keys = groups.entry((lock.primary, is_pessimistic)).or_default();
            keys.extend(key::decode(encoded_key).ok().map(Bytes::from));
        })?;
        Ok(Self { start_ts, groups, truncated })
    }

    /// Rolls the transaction back unless it has committed, and then removes these locks.
    pub(crate) async fn abort(
        self,
        client: &InternalKvClient,
    ) -> Result<AbortTransactionResponse, ServerError> {
        let (start_version, truncated) = (self.start_ts.get(), self.truncated);
        let mut response = AbortTransactionResponse { truncated, ..Default::default() };
        for ((primary, is_pessimistic), keys) in self.groups {
            match decide(client, start_version, primary, is_pessimistic).await? {
                PrimaryStatus::Committed(commit_ts) => {
                    response.commit_ts = commit_ts.get();
                    continue;
                }
                // Only a prewritten lock is sure to name the final primary. The transaction may have abandoned another
                // one, and committed.
                PrimaryStatus::RolledBack => response.aborted |= !is_pessimistic,
                // These locks can never commit. Garbage collection removes them by the same rule.
                PrimaryStatus::NotPrimary(Some(found))
                    if is_pessimistic || found.lock_type() != Op::PessimisticLock => {}
                // A stale lock covers the primary. It is in another group, perhaps on another node.
                _ => {
                    response.truncated = true;
                    continue;
                }
            }
            release(client, start_version, &keys, is_pessimistic).await?;
            response.released += keys.len() as u64;
        }
        Ok(response)
    }
}

/// Forces a decision at the primary.
async fn decide(
    client: &InternalKvClient,
    start_version: u64,
    primary: Bytes,
    is_pessimistic: bool,
) -> Result<PrimaryStatus, ServerError> {
    let mut request = CheckTxnStatusRequest {
        primary_key: primary.clone(),
        lock_ts: start_version,
        current_ts: u64::MAX,
        rollback_if_not_exist: true,
        force_sync_commit: mutant!("abort-ignores-async-commit"),
        resolving_pessimistic_lock: is_pessimistic,
        verify_is_primary: true,
        ..CheckTxnStatusRequest::default()
    };
    // Only the lock of an async commit survives this request.
    let lock = match check_status(client, &request).await? {
        PrimaryStatus::Locked { lock, .. } => lock,
        status => return Ok(status),
    };
    let mut keys = lock.secondaries.clone();
    keys.push(primary);
    keys.sort_unstable();
    keys.dedup();
    let check = |keys| CheckSecondaryLocksRequest { context: None, keys, start_version };
    let found = SecondaryLocks::of(client.send_by_range(&keys, check).await?)?;
    match found.status(&lock) {
        // Its client may still be running, so the locks stay for it to resolve.
        AsyncCommitStatus::Committed(ts) | AsyncCommitStatus::Prewritten(ts) => {
            Ok(PrimaryStatus::Committed(ts))
        }
        AsyncCommitStatus::Incomplete | AsyncCommitStatus::TwoPhase => {
            request.force_sync_commit = true;
            check_status(client, &request).await
        }
    }
}

async fn check_status(
    client: &InternalKvClient,
    request: &CheckTxnStatusRequest,
) -> Result<PrimaryStatus, ServerError> {
    let key = std::slice::from_ref(&request.primary_key);
    let mut responses = client.send_by_range(key, |_| request.clone()).await?;
    Ok(responses.pop().map_or(PrimaryStatus::Missing, |(_, status)| status))
}

async fn release(
    client: &InternalKvClient,
    start_version: u64,
    keys: &[Bytes],
    is_pessimistic: bool,
) -> Result<(), ServerError> {
    // `ResolveLock` would also remove a prewrite that has since replaced the lock, and names another primary.
    if is_pessimistic {
        let for_update_ts = u64::MAX;
        let request =
            |keys| PessimisticRollbackRequest { context: None, start_version, for_update_ts, keys };
        return client.send_by_range(keys, request).await.map(drop);
    }
    let request = |keys| ResolveLockRequest {
        context: Some(Context { request_source: DECIDED.to_owned(), ..Context::default() }),
        start_version,
        keys,
        ..ResolveLockRequest::default()
    };
    client.send_by_range(keys, request).await.map(drop)
}
