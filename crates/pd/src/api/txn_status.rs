//! Looks up the status of a transaction at its primary key, for garbage collection and change feeds.

use cribwork_mvcc::{LockInfo, LockKind};
use cribwork_proto::kvrpcpb::{CheckTxnStatusRequest, CheckTxnStatusResponse, Op};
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
        let response = self.send_status_check(request).await?;
        Ok(if is_orphaned(lock.kind, &response) {
            TxnStatus::Decided(None)
        } else {
            status_of(&response)
        })
    }

    /// Sends `request` to the leader of its primary key. Of its context, only the request source is kept.
    ///
    /// # Errors
    /// [`ServerError`] if that leader does not respond.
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

/// True if a lock of this kind can never commit, because the lock on its primary names another primary. Otherwise two locks that name
/// each other would hold back GC and feeds for ever.
///
/// A prewritten lock names the final primary, on which a pessimistic lock of an earlier attempt may still lie. That
/// one is removed by its own check.
fn is_orphaned(kind: LockKind, response: &CheckTxnStatusResponse) -> bool {
    let found =
        response.error.as_ref().and_then(|it| it.primary_mismatch.as_ref()?.lock_info.as_ref());
    found.is_some_and(|found| {
        kind == LockKind::Pessimistic || found.lock_type() != Op::PessimisticLock
    })
}

/// Interprets a response. Anything but a definite outcome counts as pending.
fn status_of(response: &CheckTxnStatusResponse) -> TxnStatus {
    // A locked primary decides nothing: with async commit, the transaction may already be committed.
    let locked = response.lock_ttl > 0 || response.lock_info.is_some();
    if response.region_error.is_some() || response.error.is_some() {
        return TxnStatus::Pending;
    }
    if locked {
        let primary =
            response.lock_info.as_ref().filter(|it| !it.use_async_commit && it.min_commit_ts > 0);
        return primary
            .map_or(TxnStatus::Pending, |it| TxnStatus::NotBefore(Timestamp(it.min_commit_ts)));
    }
    TxnStatus::Decided((response.commit_version > 0).then_some(Timestamp(response.commit_version)))
}

#[cfg(test)]
mod tests {
    use cribwork_proto::kvrpcpb;

    use super::*;

    #[test]
    fn locks_that_name_each_other_do_not_wait_for_ever() {
        let orphaned = |(asking, found): (LockKind, Op)| {
            let lock_info =
                Some(kvrpcpb::LockInfo { lock_type: found.into(), ..Default::default() });
            let primary_mismatch = Some(kvrpcpb::PrimaryMismatch { lock_info });
            let error =
                Some(Box::new(kvrpcpb::KeyError { primary_mismatch, ..Default::default() }));
            is_orphaned(asking, &CheckTxnStatusResponse { error, ..Default::default() })
        };
        let pairs = [
            (LockKind::Put, Op::Put),
            (LockKind::Pessimistic, Op::Put),
            (LockKind::Pessimistic, Op::PessimisticLock),
            (LockKind::Put, Op::PessimisticLock),
        ];
        assert_eq!(pairs.map(orphaned), [true, true, true, false]);
        assert!(!is_orphaned(LockKind::Pessimistic, &CheckTxnStatusResponse::default()));
    }

    #[test]
    fn only_a_definite_response_decides() {
        let response = CheckTxnStatusResponse::default;
        assert_eq!(status_of(&response()), TxnStatus::Decided(None));
        let committed = CheckTxnStatusResponse { commit_version: 7, ..response() };
        assert_eq!(status_of(&committed), TxnStatus::Decided(Some(Timestamp(7))));
        let lock = kvrpcpb::LockInfo { min_commit_ts: 9, ..Default::default() };
        let running = |lock| CheckTxnStatusResponse { lock_info: Some(lock), ..response() };
        assert_eq!(status_of(&running(lock.clone())), TxnStatus::NotBefore(Timestamp(9)));
        let pending = [
            running(kvrpcpb::LockInfo { use_async_commit: true, ..lock }),
            CheckTxnStatusResponse { lock_ttl: 1, ..response() },
            CheckTxnStatusResponse { lock_info: Some(kvrpcpb::LockInfo::default()), ..response() },
            CheckTxnStatusResponse { error: Some(Box::default()), ..response() },
            CheckTxnStatusResponse { region_error: Some(Box::default()), ..response() },
        ];
        assert!(pending.iter().all(|response| status_of(response) == TxnStatus::Pending));
    }
}
