//! Transactional writes: prewrite, rollback, TTL heartbeat and `DeleteRange`.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use cribwork_mvcc::{
    Assertion, AssertionLevel, CommitMode, KeyCheck, KeySpan, PrewriteMutation, PrewriteOp,
    PrewriteOutcome, PrewriteParams, destroy_range, heartbeat, prewrite_expiring, rollback,
};
use cribwork_proto::kvrpcpb::prewrite_request::PessimisticAction;
use cribwork_proto::kvrpcpb::write_conflict::Reason;
use cribwork_proto::kvrpcpb::{
    self, BatchRollbackRequest, BatchRollbackResponse, Context, DeleteRangeRequest,
    DeleteRangeResponse, Mutation, Op, PrewriteRequest, PrewriteResponse, TxnHeartBeatRequest,
    TxnHeartBeatResponse,
};
use cribwork_types::FeatureLevel;
use cribwork_types::expiry::Expiry;
use cribwork_types::limits::RECORD_GONE;
use cribwork_types::mutant;
use cribwork_types::redact::Shown;
use cribwork_types::{KeyRange, Timestamp, WriteBatch};

use crate::commands::async_commit::{CommitOptions, commit_mode, earliest_commit};
use crate::commands::foreign_locks::refuse_foreign;
use crate::commands::reserve::yield_to_older;
use crate::concurrency::contention::{ConflictKind, is_conflict};
use crate::request::checks;
use crate::request::context::{all_inside, txn_key, txn_span};
use crate::request::failure::Failure;
use crate::request::key_error::key_error;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::latching::{Locking, txn_keys};
use crate::scheduler::one_round::{Reads, Round};
use crate::scheduler::snapshot::RangeSnapshot;
use crate::scheduler::write::{Evaluated, Urgency};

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
            let key = Shown(&mutation.key);
            return Err(Failure::Refused(format!("key {key} appears twice in one prewrite")));
        }
    }
    Ok(())
}

/// The expiries of the mutations that have one, by key.
fn expiries(request: &PrewriteRequest) -> Result<BTreeMap<bytes::Bytes, Expiry>, Failure> {
    let expiring = request.mutations.iter().filter_map(|it| {
        let expiry = Expiry::of_fields(it.ttl_ms, it.deadline_ms)?.checked();
        Some(expiry.map(|expiry| (it.key.clone(), expiry)).map_err(Failure::Refused))
    });
    expiring.collect()
}

/// How each mutation is checked. `for_update_ts` alone says whether the transaction is pessimistic: client-go lists
/// `SKIP_PESSIMISTIC_CHECK` for every key of an optimistic one.
fn key_checks(request: &PrewriteRequest) -> Result<Vec<KeyCheck>, Failure> {
    let count = request.mutations.len();
    let uses_actions = mutant!("optimistic-unchecked") && !request.pessimistic_actions.is_empty();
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

/// Refuses a transaction that began before one of these keys was destroyed.
///
/// With async commit or 1PC, this may be the retry of a prewrite that has committed. The Rust client finds that out
/// by itself after a lost response, while TiKV's clients would take a key error for a rollback.
fn check_not_destroyed(
    snapshot: &RangeSnapshot<'_>,
    params: &PrewriteParams,
    origin: &Origin,
) -> Result<(), Failure> {
    if mutant!("prewrite-passes-destroyed") {
        return Ok(());
    }
    let keys = params.mutations.iter().map(|mutation| &mutation.key);
    let may_have_committed = !matches!(params.mode, CommitMode::TwoPhase);
    match snapshot.destroyed.check_keys(keys, params.start_ts) {
        Err(_) if may_have_committed && origin.dialect.is_tikv() => {
            Err(Failure::Undetermined(RECORD_GONE.into()))
        }
        checked => checked,
    }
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
        origin: &Origin,
    ) -> Result<PrewriteResponse, Failure> {
        check_prewrite(&self)?;
        let context = self.context.take();
        let options = CommitOptions::of(&self);
        let reads = Reads::of(self.reads.as_deref());
        let expiries = expiries(&self)?;
        if !expiries.is_empty() {
            scheduler.require_level(FeatureLevel::APPLICATIONS, "expiring values")?;
        }
        if self.assertion_level == cribwork_proto::one_shot::WITH_EXPIRY {
            self.assertion_level = 0;
        }
        let mut params = prewrite_params(self)?;
        scheduler.check_written_ts(params.start_ts).await?;
        scheduler.check_commit_ts(params.min_commit_ts).await?;
        scheduler.check_commit_ts(params.for_update_ts).await?;
        params.lock_ttl_ms = scheduler.capped_ttl_ms(params.start_ts, params.lock_ttl_ms);
        // An existence check is a read that may leave no lock, so it has to raise `max_ts`.
        scheduler.raise_max_ts(params.start_ts).await?;
        let context = context.as_ref();
        // A pessimistic transaction has waited when it took its locks.
        if params.for_update_ts == Timestamp::ZERO {
            let keys = params.mutations.iter().map(|mutation| &mutation.key);
            yield_to_older(scheduler, context, origin, params.start_ts, keys).await?;
        }
        let prewrite = Prewrite { scheduler, context, origin, expiries: &expiries };
        let in_one_round = match reads.filter(|_| params.mode == CommitMode::TwoPhase) {
            Some(reads) => Box::pin(prewrite.in_one_round(params.clone(), &reads)).await?,
            None => None,
        };
        let Prewritten { mut response, commits_at } = match in_one_round {
            Some(prewritten) => prewritten,
            None => {
                let evaluated = prewrite.evaluate(&mut params, &options).await?;
                scheduler.complete(evaluated, Urgency::Immediate).await?
            }
        };
        if params.for_update_ts != Timestamp::ZERO {
            response.errors.iter_mut().for_each(pessimistic_error);
        }
        if commits_at.is_some() {
            scheduler.metrics.commits.inc();
            scheduler.owners.forget(params.start_ts);
        } else if response.errors.is_empty() {
            let sender = origin.requester.sender.name();
            scheduler.owners.record(params.start_ts, params.lock_ttl_ms, sender);
        }
        Ok(response)
    }
}

/// Where a prewrite runs, and for whom.
struct Prewrite<'p> {
    scheduler: &'p Arc<Scheduler>,
    context: Option<&'p Context>,
    origin: &'p Origin,
    expiries: &'p BTreeMap<bytes::Bytes, Expiry>,
}

/// The result of an evaluation, once its batch is applied.
struct Prewritten {
    response: PrewriteResponse,
    /// Set if that batch commits the transaction.
    commits_at: Option<Timestamp>,
}

impl Prewrite<'_> {
    /// Runs a two-phase prewrite as a 1PC that checks `reads`. `None` if it has to take its locks after all.
    async fn in_one_round(
        &self,
        mut params: PrewriteParams,
        reads: &Reads,
    ) -> Result<Option<Prewritten>, Failure> {
        params.mode = CommitMode::OnePhase;
        let mut evaluated = self.evaluate(&mut params, &CommitOptions::ONE_ROUND).await?;
        if let Ok((_, Prewritten { commits_at: Some(commit_ts), .. })) = evaluated.outcome {
            let check = self.scheduler.check_before_proposal(
                &mut evaluated,
                self.context,
                reads,
                params.start_ts,
                commit_ts,
            );
            if matches!(check.await, Round::Declined) {
                return Ok(None);
            }
        }
        self.scheduler.complete(evaluated, Urgency::Immediate).await.map(Some)
    }

    async fn evaluate(
        &self,
        params: &mut PrewriteParams,
        options: &CommitOptions,
    ) -> Result<Evaluated<Prewritten>, Failure> {
        let Self { scheduler, context, origin, expiries } = *self;
        let keys = params.mutations.iter().map(|mutation| &mutation.key);
        let locking = match params.mode {
            CommitMode::TwoPhase => txn_keys(keys),
            CommitMode::Async { .. } | CommitMode::OnePhase => {
                scheduler.sync_max_ts(context).await?;
                Locking::MemoryLocks(keys.cloned().collect(), earliest_commit(params))
            }
        };
        let adds_data =
            params.mutations.iter().any(|it| matches!(it.op, PrewriteOp::Put | PrewriteOp::Insert));
        let evaluate = scheduler.evaluate(context, locking, |snapshot| {
            for mutation in &params.mutations {
                txn_key(snapshot.range, &mutation.key)?;
            }
            snapshot.check_prewrite(params.start_ts, &params.mode)?;
            check_not_destroyed(snapshot, params, origin)?;
            let keys = params.mutations.iter().map(|mutation| &mutation.key);
            refuse_foreign(snapshot, origin, Kind::Prewrite, keys, params.start_ts)?;
            if adds_data {
                scheduler.check_room(snapshot.range, context)?;
            }
            options.apply(params, snapshot.commit_ts);
            let outcome =
                prewrite_expiring(&snapshot.view, params, options.max_commit_ts, expiries)?;
            let commits_at = match &outcome {
                PrewriteOutcome::Done { batch, committed, .. } => {
                    committed.filter(|_| !batch.is_empty())
                }
                PrewriteOutcome::Refused(errors) => {
                    if errors.iter().any(is_conflict) {
                        scheduler.metrics.conflict(snapshot.range.id, ConflictKind::Write);
                    }
                    None
                }
            };
            let (batch, response) = prewrite_response(outcome, options);
            Ok((batch, Prewritten { response, commits_at }))
        });
        evaluate.await
    }
}

impl Command for BatchRollbackRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<BatchRollbackResponse, Failure> {
        checks::keys(&self.keys)?;
        let start_ts = Timestamp(self.start_version);
        scheduler.check_written_ts(start_ts).await?;
        let write =
            scheduler.write(self.context.as_ref(), txn_keys(self.keys.iter()), |snapshot| {
                all_inside(snapshot.range, &self.keys)?;
                refuse_foreign(snapshot, origin, Kind::BatchRollback, &self.keys, start_ts)?;
                let batch = rollback(&snapshot.view, &self.keys, start_ts)?;
                scheduler.owners.forget(start_ts);
                Ok((batch, BatchRollbackResponse::default()))
            });
        write.await
    }
}

impl Command for TxnHeartBeatRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<TxnHeartBeatResponse, Failure> {
        checks::key(&self.primary_lock)?;
        let start_ts = Timestamp(self.start_version);
        let ttl_ms = scheduler.capped_ttl_ms(start_ts, self.advise_lock_ttl);
        let locking = txn_keys(std::iter::once(&self.primary_lock));
        let write = scheduler.write(self.context.as_ref(), locking, |snapshot| {
            txn_key(snapshot.range, &self.primary_lock)?;
            refuse_foreign(snapshot, origin, Kind::TxnHeartBeat, [&self.primary_lock], start_ts)?;
            let outcome = heartbeat(&snapshot.view, &self.primary_lock, start_ts, ttl_ms)?;
            let lock_ttl = outcome.ttl_ms;
            scheduler.owners.record(start_ts, lock_ttl, origin.requester.sender.name());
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
        _: &Origin,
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
