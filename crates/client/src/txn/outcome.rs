//! Determines the outcome of a commit whose response was lost. The status check also forces a decision: afterwards the
//! transaction is committed or can never commit.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{self, IsolationLevel};
use cribwork_proto::txn_status::PrimaryStatus;
use cribwork_types::{Timestamp, mutant};

use super::commit::{Committed, Committer, Failed};
use super::resolve::key_failure;
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{TxnKey, txn_route_key};

/// The transaction's status according to the stores.
enum Outcome {
    Committed(Timestamp),
    RolledBack,
    /// No record exists: the transaction never wrote one, or it has been collected or destroyed.
    NoTrace,
}

impl Committer {
    /// Determines the outcome of a two-phase commit after the primary's commit request was sent.
    pub(super) async fn check_primary(
        &self,
        error: ClientError,
        locked: Vec<TxnKey>,
    ) -> Result<Committed, Failed> {
        let mut call = self.core.call("commit", Effect::Idempotent);
        let request =
            kvrpcpb::CheckTxnStatusRequest { force_sync_commit: true, ..self.final_status_check() };
        let primary = txn_route_key(&self.primary);
        let response = self.core.send_key(&mut call, &primary, &request).await;
        let outcome = match response.map(|it| (it.action(), PrimaryStatus::of(it))) {
            Ok((_, Ok(PrimaryStatus::Committed(commit_ts)))) => Some(Outcome::Committed(commit_ts)),
            Ok((kvrpcpb::Action::LockNotExistRollback, Ok(PrimaryStatus::RolledBack))) => {
                Some(Outcome::NoTrace)
            }
            Ok((_, Ok(PrimaryStatus::RolledBack))) => Some(Outcome::RolledBack),
            _ => None,
        };
        self.conclude(&mut call, error, outcome, locked).await
    }

    /// Determines the outcome after 1PC or async commit prewrites were sent.
    pub(super) async fn check_all_keys(&self, error: ClientError) -> Result<Committed, Failed> {
        let mut call = self.core.call("commit", Effect::Idempotent);
        let locked = self.locked_keys();
        let status_check = self.final_status_check();
        let keys = locked.iter().map(|key| key.0.clone()).collect();
        let outcome = match self.core.force_outcome(&mut call, status_check, keys).await {
            Ok(Some(commit_ts)) => Some(Outcome::Committed(commit_ts)),
            // Garbage-collected records look the same as a rollback.
            Ok(None) => Some(Outcome::NoTrace),
            Err(_) => None,
        };
        self.conclude(&mut call, error, outcome, locked).await
    }

    /// Builds a status check that rolls back the primary unless the transaction is already decided.
    fn final_status_check(&self) -> kvrpcpb::CheckTxnStatusRequest {
        kvrpcpb::CheckTxnStatusRequest {
            primary_key: self.primary.clone(),
            lock_ts: self.start_ts.get(),
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            verify_is_primary: true,
            ..Default::default()
        }
    }

    /// Turns `status` into the result of the commit. `error` is the original failure; `status` is `None` if the check
    /// failed too.
    async fn conclude(
        &self,
        call: &mut Call,
        error: ClientError,
        outcome: Option<Outcome>,
        locked: Vec<TxnKey>,
    ) -> Result<Committed, Failed> {
        let why = error.to_string();
        let rolled_back = match outcome {
            Some(Outcome::Committed(commit_ts)) => {
                return Ok(Committed { commit_ts, rest: locked });
            }
            // Another client writes a rollback record also if the commit record was destroyed.
            Some(Outcome::RolledBack) => {
                self.core.was_not_destroyed(call, self.start_ts, &self.primary).await
            }
            Some(Outcome::NoTrace) => {
                self.core.records_survive(call, self.start_ts, &self.primary).await
            }
            None => false,
        };
        if !rolled_back {
            // The transaction may be committed, so it must not be rolled back. Readers will resolve its locks.
            let error = ClientError::Unknown { what: "commit", why };
            return Err(Failed { error, to_roll_back: Vec::new() });
        }
        let error = match error {
            ClientError::AlreadyExists { .. } => error,
            error if error.is_transaction_retryable() || error.is_denied() => error,
            _ => ClientError::Aborted { why: format!("its commit did not complete: {why}") },
        };
        Err(Failed { error, to_roll_back: locked })
    }
}

impl Core {
    /// True if nothing can have removed the record of the transaction `start_ts` from its `primary`.
    pub(super) async fn records_survive(
        &self,
        call: &mut Call,
        start_ts: Timestamp,
        primary: &Bytes,
    ) -> bool {
        let asked = self.call_pd(call, |pd| async move { pd.gc_safe_point().await }).await;
        asked.is_ok_and(|safe_point| safe_point < start_ts)
            && self.was_not_destroyed(call, start_ts, primary).await
    }

    /// True if the leader of `key` responds, and reports no destruction of it after `ts`.
    async fn was_not_destroyed(&self, call: &mut Call, ts: Timestamp, key: &Bytes) -> bool {
        if mutant!("destroyed-record-as-rollback") {
            return true;
        }
        let isolation_level = IsolationLevel::Rc.into();
        let request = kvrpcpb::GetRequest {
            context: Some(kvrpcpb::Context { isolation_level, ..Default::default() }),
            key: key.clone(),
            version: ts.get(),
            need_commit_ts: false,
        };
        match Box::pin(self.send_key(call, &txn_route_key(key), &request)).await {
            Ok(response) => {
                let failure = response.error.and_then(|error| key_failure(*error).err());
                failure.is_none_or(|error| error.destroyed_at().is_none())
            }
            // A user whose rights were revoked may still learn the outcome.
            Err(error) => error.is_denied(),
        }
    }
}
