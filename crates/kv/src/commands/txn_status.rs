//! `CheckTxnStatus` and `Cleanup`: how a client that has found a lock learns the status of its transaction.

use std::sync::Arc;

use cribwork_auth::{Access, Need, Space};
use cribwork_mvcc::{
    CheckTxnStatusParams, KeyError, LockInfo, LockKind, MvccError, StatusAction, StatusOutcome,
    TxnStatus, check_final_primary, check_txn_status, cleanup,
};
use cribwork_proto::kvrpcpb::{
    self, CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest, CleanupResponse,
};
use cribwork_types::{Timestamp, WriteBatch, mutant};

use crate::commands::async_commit::{recover_if_expired, with_primary_listed};
use crate::commands::foreign_locks::{Status, follow_primary, foreign_lock, may_write, refuse};
use crate::request::checks;
use crate::request::context::txn_key;
use crate::request::failure::Failure;
use crate::request::key_error::lock_info;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::latching::txn_keys;

/// The result of a check on the key that the client has named.
enum Checked<A> {
    Response(A),
    /// The key has a lock that only its primary can decide.
    Foreign(Box<LockInfo>),
}

impl Command for CleanupRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<CleanupResponse, Failure> {
        checks::key(&self.key)?;
        let (start_ts, now) = (Timestamp(self.start_version), Timestamp(self.current_ts));
        scheduler.check_written_ts(start_ts).await?;
        scheduler.check_ts(now).await?;
        let locking = txn_keys(std::iter::once(&self.key));
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            txn_key(snapshot.range, &self.key)?;
            if let Some(lock) =
                foreign_lock(snapshot, origin.restriction(), &self.key, |ts| ts == start_ts)?
            {
                return Ok((WriteBatch::new(), Checked::Foreign(Box::new(lock))));
            }
            let outcome = cleanup(&snapshot.view, &self.key, start_ts, now)?;
            if !outcome.batch.is_empty() && !may_write(origin, &self.key) {
                refuse(origin, Kind::Cleanup, Need::Keys(Access::Write, Space::Txn))?;
            }
            Ok((outcome.batch, Checked::Response(outcome.committed)))
        });
        let committed = match write.await? {
            Checked::Response(committed) => committed,
            Checked::Foreign(lock) => {
                match follow_primary(scheduler, self.context.as_ref(), &lock, Timestamp::ZERO)
                    .await?
                {
                    Status::Committed(commit_ts) => Some(commit_ts),
                    Status::RolledBack => None,
                    Status::Alive { ttl_ms, .. } => {
                        let locked = KeyError::Locked(Box::new(LockInfo { ttl_ms, ..*lock }));
                        return Err(MvccError::from(locked).into());
                    }
                }
            }
        };
        let commit_version = committed.unwrap_or_default().get();
        Ok(CleanupResponse { commit_version, ..Default::default() })
    }
}

/// The `action` that a `CheckTxnStatus` response reports.
///
/// A client whose lock request has failed may continue with another primary, and leave locks that name the old one. So
/// when the caller is resolving a pessimistic lock, the result holds for that lock alone. TiKV has separate actions for
/// this case. client-go caches any other action as the status of the whole transaction, and would roll back locks of a
/// transaction that has committed.
fn action(outcome: &StatusOutcome, of_pessimistic: bool) -> i32 {
    match (&outcome.status, outcome.action) {
        (TxnStatus::RolledBack, StatusAction::TtlExpireRollback) if of_pessimistic => {
            kvrpcpb::Action::TtlExpirePessimisticRollback.into()
        }
        (TxnStatus::RolledBack, _) if of_pessimistic => {
            kvrpcpb::Action::LockNotExistDoNothing.into()
        }
        (_, action) => action.number(),
    }
}

/// Builds the response. Clients understand exactly three states: committed, rolled back and alive.
fn status_response(
    outcome: StatusOutcome,
    of_pessimistic: bool,
) -> (WriteBatch, CheckTxnStatusResponse) {
    let action = action(&outcome, of_pessimistic);
    let mut response = CheckTxnStatusResponse { action, ..Default::default() };
    match outcome.status {
        TxnStatus::Committed { commit_ts } => response.commit_version = commit_ts.get(),
        TxnStatus::RolledBack => {}
        TxnStatus::Alive(lock) => {
            response.lock_ttl = lock.ttl_ms;
            response.lock_info = Some(lock_info(with_primary_listed(*lock)));
        }
    }
    (outcome.batch, response)
}

/// Builds the response as if the foreign `lock` were the primary.
fn foreign_response(
    lock: LockInfo,
    status: Status,
    of_pessimistic: bool,
) -> CheckTxnStatusResponse {
    let of_pessimistic = of_pessimistic || lock.kind == LockKind::Pessimistic;
    let (status, action) = match status {
        Status::Committed(commit_ts) => (TxnStatus::Committed { commit_ts }, StatusAction::None),
        Status::RolledBack => (TxnStatus::RolledBack, StatusAction::None),
        Status::Alive { ttl_ms, is_pushed } => (
            TxnStatus::Alive(Box::new(LockInfo { ttl_ms, ..lock })),
            if is_pushed { StatusAction::MinCommitTsPushed } else { StatusAction::None },
        ),
    };
    status_response(StatusOutcome { batch: WriteBatch::new(), status, action }, of_pessimistic).1
}

impl Command for CheckTxnStatusRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<CheckTxnStatusResponse, Failure> {
        checks::key(&self.primary_key)?;
        let locking = txn_keys(std::iter::once(&self.primary_key));
        let of_pessimistic = self.resolving_pessimistic_lock;
        let rollback_if_not_exist =
            self.rollback_if_not_exist && may_write(origin, &self.primary_key);
        let mut params = CheckTxnStatusParams {
            primary: self.primary_key,
            lock_ts: Timestamp(self.lock_ts),
            caller_start_ts: Timestamp(self.caller_start_ts),
            // client-java has no unsigned integers, and sends `i64::MAX` for "expire the lock now".
            current_ts: match self.current_ts == i64::MAX as u64 {
                true => Timestamp::MAX,
                false => Timestamp(self.current_ts),
            },
            rollback_if_not_exist,
            force_sync_commit: self.force_sync_commit,
            verify_is_primary: self.verify_is_primary,
        };
        scheduler.check_written_ts(params.lock_ts).await?;
        scheduler.check_ts(params.current_ts).await?;
        // A pushed lock commits above the caller's snapshot, so that snapshot counts as a read.
        scheduler.raise_max_ts(params.caller_start_ts).await?;
        // The push also goes up to `current_ts`, and the transaction could not commit before then.
        if params.caller_start_ts != Timestamp::ZERO && !scheduler.is_reached(params.current_ts) {
            params.current_ts = params.current_ts.min(Box::pin(scheduler.oracle_now()).await?);
        }
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            txn_key(snapshot.range, &params.primary)?;
            let is_wanted = |ts| ts == params.lock_ts;
            if let Some(lock) =
                foreign_lock(snapshot, origin.restriction(), &params.primary, is_wanted)?
            {
                return Ok((WriteBatch::new(), Checked::Foreign(Box::new(lock))));
            }
            let is_spared = params.caller_start_ts != Timestamp::MAX
                && scheduler.pushed.contains(
                    params.lock_ts,
                    &params.primary,
                    scheduler.runtime.now(),
                );
            if is_spared && !mutant!("pushed-again") {
                params.caller_start_ts = Timestamp::ZERO;
            }
            // Only TiKV's clients say which kind of lock they are resolving.
            let outcome = match origin.dialect.is_tikv() && !of_pessimistic {
                true => check_final_primary(&snapshot.view, &params)?,
                false => check_txn_status(&snapshot.view, &params)?,
            };
            let (batch, response) = status_response(outcome, of_pessimistic);
            Ok((batch, Checked::Response(response)))
        });
        let response = match write.await? {
            Checked::Response(response) => response,
            Checked::Foreign(lock) => {
                let status =
                    follow_primary(scheduler, self.context.as_ref(), &lock, params.caller_start_ts);
                let status = status.await?;
                return Ok(foreign_response(*lock, status, of_pessimistic));
            }
        };
        if let Some(lock) = &response.lock_info {
            recover_if_expired(scheduler, lock);
        }
        Ok(response)
    }
}
