//! Looks up the status of a transaction at its primary key, for garbage collection and change feeds.

use cribwork_mvcc::{LockInfo, LockKind};
use cribwork_proto::kvrpcpb::{CheckTxnStatusRequest, CheckTxnStatusResponse, Op};
use cribwork_proto::txn_status::PrimaryStatus;
use cribwork_rpc::ServerError;
use cribwork_types::{Timestamp, key};

use super::kv_client::InternalKvClient;

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TxnStatus {
    /// Not known to be finished: its client may still commit it.
    Pending,
    /// Not finished, and its primary lock lets it commit only at this timestamp or later.
    NotBefore(Timestamp),
    /// Committed at this timestamp, or rolled back if `None`.
    Decided(Option<Timestamp>),
}

impl InternalKvClient {
    /// Returns the status of the transaction that holds `lock`. Makes one attempt; the caller retries.
    ///
    /// The check rolls the transaction back if its primary lock has expired at `now`. With `push`, it tries to move the
    /// commit above `now`, as a reader does. The status of a pessimistic lock holds only for pessimistic locks.
    ///
    /// # Errors
    /// [`ServerError`] if the primary's leader does not respond.
    pub async fn check_txn_status(
        &self,
        lock: &LockInfo,
        now: Timestamp,
        push: bool,
    ) -> Result<TxnStatus, ServerError> {
        let expiry_ms = lock.lock_version.physical_ms().saturating_add(lock.ttl_ms);
        let request = CheckTxnStatusRequest {
            primary_key: lock.primary.clone(),
            lock_ts: lock.lock_version.get(),
            caller_start_ts: if push { now.get() } else { 0 },
            current_ts: now.get(),
            // The primary may be prewritten last, so a missing one means a rollback only once this lock has expired.
            rollback_if_not_exist: expiry_ms < now.physical_ms(),
            verify_is_primary: true,
            ..CheckTxnStatusRequest::default()
        };
        let call = async {
            let leader = self.leader(&key::encode(&lock.primary).into()).await?;
            Ok(leader.call(request).await?)
        };
        let status = self.with_timeout(call).await?;
        Ok(status.map_or(TxnStatus::Pending, |status| status_of(lock.kind, status)))
    }

    /// Sends `request` to the leader of its primary key. Of its context, only the request source is kept.
    ///
    /// # Errors
    /// [`ServerError`] if that leader does not respond.
    #[allow(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    pub async fn send_status_check(
        &self,
        mut request: CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, ServerError> {
        let call = async {
            let mut route = self.route(&key::encode(&request.primary_key).into()).await?;
            route.context.request_source =
                request.context.take().unwrap_or_default().request_source;
            request.context = Some(route.context);
            Ok(route.client.kv_check_txn_status(request).await?.into_inner())
        };
        self.with_timeout(call).await
    }
}

/// What the primary's status means for a lock of this kind. Anything but a definite outcome counts as pending.
fn status_of(kind: LockKind, primary: PrimaryStatus) -> TxnStatus {
    match primary {
        PrimaryStatus::Committed(commit_ts) => TxnStatus::Decided(Some(commit_ts)),
        PrimaryStatus::RolledBack => TxnStatus::Decided(None),
        // The lock can never commit. Without this rule, two locks that name each other would hold back GC and feeds for
        // ever. A prewritten lock names the final primary, on which a pessimistic lock of an earlier attempt may still
        // lie. That one is removed by its own check.
        PrimaryStatus::NotPrimary(Some(found))
            if kind == LockKind::Pessimistic || found.lock_type() != Op::PessimisticLock =>
        {
            TxnStatus::Decided(None)
        }
        PrimaryStatus::Locked { lock, .. } if !lock.use_async_commit && lock.min_commit_ts > 0 => {
            TxnStatus::NotBefore(Timestamp(lock.min_commit_ts))
        }
        PrimaryStatus::Locked { .. } | PrimaryStatus::Missing | PrimaryStatus::NotPrimary(_) => {
            TxnStatus::Pending
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::kvrpcpb;

    use super::*;

    #[test]
    fn locks_that_name_each_other_do_not_wait_for_ever() {
        let is_rolled_back = |(asking, found): (LockKind, Op)| {
            let found = kvrpcpb::LockInfo { lock_type: found.into(), ..Default::default() };
            status_of(asking, PrimaryStatus::NotPrimary(Some(found))) == TxnStatus::Decided(None)
        };
        let pairs = [
            (LockKind::Put, Op::Put),
            (LockKind::Pessimistic, Op::Put),
            (LockKind::Pessimistic, Op::PessimisticLock),
            (LockKind::Put, Op::PessimisticLock),
        ];
        assert_eq!(pairs.map(is_rolled_back), [true, true, true, false]);
        assert_eq!(status_of(LockKind::Pessimistic, PrimaryStatus::Missing), TxnStatus::Pending);
    }

    #[test]
    fn only_a_two_phase_lock_bounds_the_commit_timestamp() {
        let status = |min_commit_ts, use_async_commit| {
            let lock = kvrpcpb::LockInfo { min_commit_ts, use_async_commit, ..Default::default() };
            status_of(LockKind::Put, PrimaryStatus::Locked { lock, ttl_ms: 1, is_pushed: false })
        };
        assert_eq!(status(9, false), TxnStatus::NotBefore(Timestamp(9)));
        assert_eq!([status(9, true), status(0, false)], [TxnStatus::Pending; 2]);
    }
}
