//! Transactional writes: prewrite, commit, rollback, status check, TTL heartbeat and `DeleteRange`.

use std::collections::HashSet;
use std::sync::Arc;

use cribwork_mvcc::{
    Assertion, AssertionLevel, CheckTxnStatusParams, CommitMode, KeyCheck, KeySpan,
    PrewriteMutation, PrewriteOp, PrewriteOutcome, PrewriteParams, StatusAction, StatusOutcome,
    TxnStatus, check_final_primary, check_txn_status, cleanup, commit, destroy_range, heartbeat,
    prewrite_bounded, rollback,
};
use cribwork_proto::kvrpcpb::prewrite_request::PessimisticAction;
use cribwork_proto::kvrpcpb::write_conflict::Reason;
use cribwork_proto::kvrpcpb::{
    self, BatchRollbackRequest, BatchRollbackResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, CleanupRequest, CleanupResponse, CommitRequest, CommitResponse,
    DeleteRangeRequest, DeleteRangeResponse, Mutation, Op, PrewriteRequest, PrewriteResponse,
    TxnHeartBeatRequest, TxnHeartBeatResponse,
};
use cribwork_rpc::dialect::Dialect;
use cribwork_types::mutant;
use cribwork_types::{KeyRange, Timestamp, WriteBatch};

use crate::commands::async_commit::{
    CommitOptions, commit_mode, earliest_commit, recover_if_expired, with_primary_listed,
};
use crate::concurrency::contention::{ConflictKind, is_conflict};
use crate::request::checks;
use crate::request::context::{all_inside, txn_key, txn_span};
use crate::request::failure::Failure;
use crate::request::key_error::{key_error, lock_info};
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::latching::{Locking, txn_keys};
use crate::scheduler::write::Urgency;

fn check_prewrite(request: &PrewriteRequest) -> Result<(), Failure> {
    checks::without("a transaction file", !request.txn_file_chunks.is_empty())?;
    checks::keys(&request.secondaries)?;
    checks::count(request.mutations.len())?;
    checks::key(&request.primary_lock)?;
    let mut seen = HashSet::with_capacity(request.mutations.len());
    for mutation in &request.mutations {
        checks::key(&mutation.key)?;
        checks::value(&mutation.value)?;
        if !seen.insert(&mutation.key) {
            let key = mutation.key.escape_ascii();
            return Err(Failure::Refused(format!("key {key} appears twice in one prewrite")));
        }
    }
    Ok(())
}

/// How each mutation is checked. `for_update_ts` alone says whether the transaction is pessimistic: client-go lists
/// `SKIP_PESSIMISTIC_CHECK` for every key of an optimistic one.
fn key_checks(request: &PrewriteRequest) -> Result<Vec<KeyCheck>, Failure> {
    let count = request.mutations.len();
    let uses_actions = mutant!(OptimisticUnchecked) && !request.pessimistic_actions.is_empty();
    if request.for_update_ts == 0 && !uses_actions {
        return Ok(vec![KeyCheck::SinceStart; count]);
    }
    // The Rust client divides its mutations among ranges, but sends the whole list of actions to each.
    if request.pessimistic_actions.len() < count {
        return Err(Failure::Refused("fewer pessimistic_actions than mutations".to_owned()));
    }
    let check = |action: &i32| match PessimisticAction::try_from(*action) {
        Ok(PessimisticAction::SkipPessimisticCheck) => Ok(KeyCheck::Nothing),
        Ok(PessimisticAction::DoPessimisticCheck) => Ok(KeyCheck::Locked(None)),
        Ok(PessimisticAction::DoConstraintCheck) => Ok(KeyCheck::SinceStart),
        Err(_) => checks::unsupported(&format!("pessimistic action {action}")),
    };
    let actions = request.pessimistic_actions.iter().take(count);
    let mut checks: Vec<_> = actions.map(check).collect::<Result<_, _>>()?;
    for constraint in &request.for_update_ts_constraints {
        let Some(KeyCheck::Locked(expected)) = checks.get_mut(constraint.index as usize) else {
            let why = "a for_update_ts_constraint names a key that has no pessimistic lock check";
            return Err(Failure::Refused(why.to_owned()));
        };
        *expected = Some(Timestamp(constraint.expected_for_update_ts));
    }
    Ok(checks)
}

fn mutation((wire, check): (Mutation, KeyCheck)) -> Result<PrewriteMutation, Failure> {
    let op = match Op::try_from(wire.op) {
        Ok(Op::Put) => PrewriteOp::Put,
        Ok(Op::Del) => PrewriteOp::Delete,
        Ok(Op::Lock) => PrewriteOp::Lock,
        Ok(Op::Insert) => PrewriteOp::Insert,
        Ok(Op::CheckNotExists) => PrewriteOp::CheckNotExists,
        Ok(other) => {
            return checks::unsupported(&format!("op {} in a prewrite", other.as_str_name()));
        }
        Err(_) => return checks::unsupported(&format!("op {} in a prewrite", wire.op)),
    };
    let assertion = match kvrpcpb::Assertion::try_from(wire.assertion) {
        Ok(kvrpcpb::Assertion::Exist) => Assertion::Exist,
        Ok(kvrpcpb::Assertion::NotExist) => Assertion::NotExist,
        Ok(kvrpcpb::Assertion::None) => Assertion::None,
        Err(_) => return checks::unsupported(&format!("assertion {}", wire.assertion)),
    };
    Ok(PrewriteMutation { op, key: wire.key, value: wire.value, assertion, check })
}

fn prewrite_params(request: PrewriteRequest) -> Result<PrewriteParams, Failure> {
    let assertion_level = match kvrpcpb::AssertionLevel::try_from(request.assertion_level) {
        Ok(kvrpcpb::AssertionLevel::Off) => AssertionLevel::Off,
        Ok(kvrpcpb::AssertionLevel::Fast) => AssertionLevel::Fast,
        Ok(kvrpcpb::AssertionLevel::Strict) => AssertionLevel::Strict,
        Err(_) => {
            return checks::unsupported(&format!("assertion level {}", request.assertion_level));
        }
    };
    let checks = key_checks(&request)?;
    let mutations = request.mutations.into_iter().zip(checks);
    Ok(PrewriteParams {
        mutations: mutations.map(mutation).collect::<Result<_, _>>()?,
        primary: request.primary_lock,
        start_ts: Timestamp(request.start_version),
        for_update_ts: Timestamp(request.for_update_ts),
        lock_ttl_ms: request.lock_ttl,
        txn_size: request.txn_size,
        min_commit_ts: Timestamp(request.min_commit_ts),
        mode: commit_mode(request.use_async_commit, request.try_one_pc, request.secondaries),
        assertion_level,
        // As in TiKV, only an optimistic transaction can waive its checks.
        skip_constraint_check: request.skip_constraint_check && request.for_update_ts == 0,
    })
}

/// Adjusts a prewrite error to what TiKV reports to a pessimistic transaction.
fn pessimistic_error(error: &mut kvrpcpb::KeyError) {
    // The transaction writes this key without having locked it. The deadlock detector would not see a wait here, so a
    // TTL of zero makes the client abort the other transaction at once.
    if let Some(lock) = &mut error.locked {
        lock.lock_ttl = 0;
    }
    if let Some(conflict) = error.conflict.as_mut().filter(|it| it.reason() == Reason::Optimistic) {
        conflict.set_reason(Reason::LazyUniquenessCheck);
    }
}

fn prewrite_response(
    outcome: PrewriteOutcome,
    options: &CommitOptions,
) -> (WriteBatch, PrewriteResponse) {
    let mut response = PrewriteResponse::default();
    match outcome {
        PrewriteOutcome::Done { batch, min_commit_ts, committed } => {
            match committed {
                Some(commit_ts) if options.one_phase => response.one_pc_commit_ts = commit_ts.get(),
                Some(commit_ts) => response.min_commit_ts = commit_ts.get(),
                None => response.min_commit_ts = min_commit_ts.get(),
            }
            (batch, response)
        }
        PrewriteOutcome::Refused(errors) => {
            response.errors = errors.into_iter().map(key_error).collect();
            (WriteBatch::new(), response)
        }
    }
}

impl Command for PrewriteRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        mut self,
        scheduler: &Arc<Scheduler>,
        _: Dialect,
    ) -> Result<PrewriteResponse, Failure> {
        check_prewrite(&self)?;
        let (context, options) = (self.context.take(), CommitOptions::of(&self));
        let mut params = prewrite_params(self)?;
        scheduler.check_written_ts(params.start_ts)?;
        scheduler.check_written_ts(params.min_commit_ts)?;
        scheduler.check_written_ts(params.for_update_ts)?;
        params.lock_ttl_ms = scheduler.capped_ttl_ms(params.start_ts, params.lock_ttl_ms);
        // An existence check is a read that may leave no lock, so it has to raise `max_ts`.
        scheduler.raise_max_ts(params.start_ts).await?;
        let keys = params.mutations.iter().map(|mutation| &mutation.key);
        let locking = match params.mode {
            CommitMode::TwoPhase => txn_keys(keys),
            CommitMode::Async { .. } | CommitMode::OnePhase => {
                scheduler.sync_max_ts(context.as_ref()).await?;
                Locking::MemoryLocks(keys.cloned().collect(), earliest_commit(&params))
            }
        };
        let adds_data =
            params.mutations.iter().any(|it| matches!(it.op, PrewriteOp::Put | PrewriteOp::Insert));
        let mut commits = false;
        let write = scheduler.write(context.as_ref(), locking, |snapshot| {
            for mutation in &params.mutations {
                txn_key(snapshot.range, &mutation.key)?;
            }
            snapshot.check_prewrite(params.start_ts, &params.mode)?;
            if adds_data {
                scheduler.check_room(snapshot.range, context.as_ref())?;
            }
            options.apply(&mut params, snapshot.commit_ts);
            let outcome = prewrite_bounded(&snapshot.view, &params, options.max_commit_ts)?;
            match &outcome {
                PrewriteOutcome::Refused(errors) if errors.iter().any(is_conflict) => {
                    scheduler.metrics.conflict(snapshot.range.id, ConflictKind::Write);
                }
                PrewriteOutcome::Done { batch, committed: Some(_), .. } => {
                    commits = !batch.is_empty();
                }
                _ => {}
            }
            Ok(prewrite_response(outcome, &options))
        });
        let mut response = write.await?;
        if params.for_update_ts != Timestamp::ZERO {
            response.errors.iter_mut().for_each(pessimistic_error);
        }
        if commits {
            scheduler.metrics.commits.inc();
        }
        Ok(response)
    }
}

impl Command for CommitRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(self, scheduler: &Arc<Scheduler>, _: Dialect) -> Result<CommitResponse, Failure> {
        checks::keys(&self.keys)?;
        let (start_ts, commit_ts) = (Timestamp(self.start_version), Timestamp(self.commit_version));
        scheduler.check_commit_ts(commit_ts).await?;
        let mut wrote = false;
        let write = scheduler.write_with_urgency(
            self.context.as_ref(),
            txn_keys(self.keys.iter()),
            |snapshot| {
                all_inside(snapshot.range, &self.keys)?;
                let outcome = commit(&snapshot.view, &self.keys, start_ts, commit_ts)
                    .map_err(|error| snapshot.commit_failed(start_ts, error))?;
                wrote = !outcome.batch.is_empty();
                let commit_version = outcome.commit_ts.get();
                let response = CommitResponse { commit_version, ..Default::default() };
                // Clients report success once the commit is decided, and commit the remaining keys in the background.
                let urgency = if outcome.decides { Urgency::Immediate } else { Urgency::Deferred };
                Ok((outcome.batch, (response, urgency)))
            },
        );
        let response = write.await?;
        if wrote {
            scheduler.metrics.commits.inc();
        }
        Ok(response)
    }
}

impl Command for CleanupRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(self, scheduler: &Arc<Scheduler>, _: Dialect) -> Result<CleanupResponse, Failure> {
        checks::key(&self.key)?;
        let (start_ts, now) = (Timestamp(self.start_version), Timestamp(self.current_ts));
        scheduler.check_written_ts(start_ts)?;
        scheduler.check_ts(now)?;
        let locking = txn_keys(std::iter::once(&self.key));
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            txn_key(snapshot.range, &self.key)?;
            let outcome = cleanup(&snapshot.view, &self.key, start_ts, now)?;
            let commit_version = outcome.committed.unwrap_or_default().get();
            Ok((outcome.batch, CleanupResponse { commit_version, ..Default::default() }))
        });
        write.await
    }
}

impl Command for BatchRollbackRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: Dialect,
    ) -> Result<BatchRollbackResponse, Failure> {
        checks::keys(&self.keys)?;
        let start_ts = Timestamp(self.start_version);
        scheduler.check_written_ts(start_ts)?;
        let write =
            scheduler.write(self.context.as_ref(), txn_keys(self.keys.iter()), |snapshot| {
                all_inside(snapshot.range, &self.keys)?;
                let batch = rollback(&snapshot.view, &self.keys, start_ts)?;
                Ok((batch, BatchRollbackResponse::default()))
            });
        write.await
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

impl Command for CheckTxnStatusRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        dialect: Dialect,
    ) -> Result<CheckTxnStatusResponse, Failure> {
        checks::key(&self.primary_key)?;
        let locking = txn_keys(std::iter::once(&self.primary_key));
        let of_pessimistic = self.resolving_pessimistic_lock;
        let params = CheckTxnStatusParams {
            primary: self.primary_key,
            lock_ts: Timestamp(self.lock_ts),
            caller_start_ts: Timestamp(self.caller_start_ts),
            // client-java has no unsigned integers, and sends `i64::MAX` for "expire the lock now".
            current_ts: match self.current_ts == i64::MAX as u64 {
                true => Timestamp::MAX,
                false => Timestamp(self.current_ts),
            },
            rollback_if_not_exist: self.rollback_if_not_exist,
            force_sync_commit: self.force_sync_commit,
            verify_is_primary: self.verify_is_primary,
        };
        scheduler.check_written_ts(params.lock_ts)?;
        scheduler.check_ts(params.current_ts)?;
        // A pushed lock commits above the caller's snapshot, so that snapshot counts as a read.
        scheduler.raise_max_ts(params.caller_start_ts).await?;
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            txn_key(snapshot.range, &params.primary)?;
            // Only TiKV's clients say which kind of lock they are resolving.
            let outcome = match dialect.is_tikv() && !of_pessimistic {
                true => check_final_primary(&snapshot.view, &params)?,
                false => check_txn_status(&snapshot.view, &params)?,
            };
            Ok(status_response(outcome, of_pessimistic))
        });
        let response = write.await?;
        if let Some(lock) = &response.lock_info {
            recover_if_expired(scheduler, lock);
        }
        Ok(response)
    }
}

impl Command for TxnHeartBeatRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: Dialect,
    ) -> Result<TxnHeartBeatResponse, Failure> {
        checks::key(&self.primary_lock)?;
        let start_ts = Timestamp(self.start_version);
        let ttl_ms = scheduler.capped_ttl_ms(start_ts, self.advise_lock_ttl);
        let locking = txn_keys(std::iter::once(&self.primary_lock));
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            txn_key(snapshot.range, &self.primary_lock)?;
            let outcome = heartbeat(&snapshot.view, &self.primary_lock, start_ts, ttl_ms)?;
            let lock_ttl = outcome.ttl_ms;
            Ok((outcome.batch, TxnHeartBeatResponse { lock_ttl, ..Default::default() }))
        });
        write.await
    }
}

impl Command for DeleteRangeRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: Dialect,
    ) -> Result<DeleteRangeResponse, Failure> {
        checks::key(&self.start_key)?;
        checks::key(&self.end_key)?;
        let keys = KeyRange { start: self.start_key, end: self.end_key };
        if scheduler.multi.features().is_none() {
            return Err(scheduler.busy("the store has not learned the cluster's feature level yet"));
        }
        scheduler.sync_max_ts(self.context.as_ref()).await?;
        let locking = Locking::Span(KeySpan::of(&keys));
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            // As in TiKV, `notify_only` deletes nothing.
            let batch = match self.notify_only {
                true => WriteBatch::new(),
                false => destroy_range(&snapshot.view, &txn_span(snapshot.range, &keys))?,
            };
            Ok((batch, DeleteRangeResponse::default()))
        });
        write.await
    }
}
