//! Pessimistic locks: acquiring them, waiting for them, and releasing them.
//!
//! The locks are replicated like any other write, so they survive a leader change. A request in force-lock mode is
//! pipelined: its lock is parked, and it gets its response at once. Its prewrite identifies the lock by `for_update_ts`,
//! so a lost lock only makes the transaction retry. Other requests wait for replication. Their clients may lock a key
//! once to read it and again to write it, as TiKV's Rust client does, and the second lock would hide the loss of the
//! first.

use std::sync::Arc;
use std::time::Duration;

use cribwork_mvcc::{
    Find, KeyError, LockInfo, LockedKey, MvccError, PessimisticLockOutcome, PessimisticLockParams,
    ReadView, pessimistic_lock, pessimistic_lock_expiring, pessimistic_rollback,
};
use cribwork_proto::kvrpcpb::{
    self, Assertion, Context, Op, PessimisticLockKeyResult, PessimisticLockKeyResultType,
    PessimisticLockRequest, PessimisticLockResponse, PessimisticLockWakeUpMode,
    PessimisticRollbackRequest, PessimisticRollbackResponse,
};
use cribwork_types::timing::{PARK_LONG, PARK_SHORT};
use cribwork_types::{RangeId, Timestamp, WriteBatch, mutant};

use crate::commands::foreign_locks::{partition, refuse_foreign, resolve_finished};
use crate::commands::reserve::yield_to_older;
use crate::commands::resolve::release_in_range;
use crate::concurrency::contention::{ConflictKind, is_conflict};
use crate::concurrency::lock_waits::{Waiter, WakeUp};
use crate::concurrency::parked::Parked;
use crate::request::checks;
use crate::request::context::{all_inside, txn_key};
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::latching::txn_keys;
use crate::scheduler::lock_wait::LockWait;
use crate::scheduler::paged_scan::value_bytes_max;
use crate::scheduler::parking::Plan;
use crate::scheduler::snapshot::RangeSnapshot;
use crate::scheduler::write::Urgency;

/// Maximum wait for a lock. By default, clients time out after two seconds and retry.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a request may wait. `wait_timeout` is in milliseconds; 0 means the server's default, and below 0 no wait.
fn wait_limit(wait_timeout: i64) -> Duration {
    match u64::try_from(wait_timeout) {
        Err(_) => Duration::ZERO,
        Ok(0) => WAIT_MAX,
        Ok(ms) => WAIT_MAX.min(Duration::from_millis(ms)),
    }
}

fn lock_params(request: PessimisticLockRequest) -> Result<PessimisticLockParams, Failure> {
    checks::count(request.mutations.len())?;
    checks::key(&request.primary_lock)?;
    checks::without("force", request.force)?;
    let only_if_exists = request.lock_only_if_exists;
    checks::without(
        "lock_only_if_exists without values",
        only_if_exists && !request.return_values,
    )?;
    let with_conflict = match PessimisticLockWakeUpMode::try_from(request.wake_up_mode) {
        Ok(PessimisticLockWakeUpMode::WakeUpModeNormal) => false,
        Ok(PessimisticLockWakeUpMode::WakeUpModeForceLock) => true,
        Err(_) => return checks::unsupported(&format!("wake-up mode {}", request.wake_up_mode)),
    };
    let mut keys = Vec::with_capacity(request.mutations.len());
    for mutation in request.mutations {
        checks::key(&mutation.key)?;
        checks::without("a shared lock", mutation.op == Op::SharedPessimisticLock as i32)?;
        let other = mutation.op != Op::PessimisticLock as i32;
        checks::without("an op other than PessimisticLock in a pessimistic lock", other)?;
        keys.push((mutation.key, mutation.assertion == Assertion::NotExist as i32));
    }
    Ok(PessimisticLockParams {
        value_bytes_max: value_bytes_max(keys.len()),
        keys,
        primary: request.primary_lock,
        start_ts: Timestamp(request.start_version),
        for_update_ts: Timestamp(request.for_update_ts),
        lock_ttl_ms: request.lock_ttl,
        min_commit_ts: Timestamp(request.min_commit_ts),
        find: match (request.return_values, request.check_existence) {
            (true, _) => Find::Values,
            (false, true) => Find::Existence,
            (false, false) => Find::Nothing,
        },
        only_if_exists,
        with_conflict,
    })
}

/// Builds the response. Clients read either `results` or the other lists, which are empty or have one entry for each
/// key.
fn lock_response(params: &PessimisticLockParams, keys: Vec<LockedKey>) -> PessimisticLockResponse {
    let mut response = PessimisticLockResponse::default();
    if params.with_conflict {
        let result = |key: LockedKey| PessimisticLockKeyResult {
            r#type: match key.conflict_ts {
                Some(_) => PessimisticLockKeyResultType::LockResultLockedWithConflict.into(),
                None => PessimisticLockKeyResultType::LockResultNormal.into(),
            },
            value: key.value.unwrap_or_default(),
            existence: key.exists,
            locked_with_conflict_ts: key.conflict_ts.unwrap_or_default().get(),
            ..Default::default()
        };
        response.results = keys.into_iter().map(result).collect();
        return response;
    }
    if params.find != Find::Nothing {
        response.not_founds = keys.iter().map(|key| !key.exists).collect();
    }
    if params.find == Find::Values {
        response.values = keys.into_iter().map(|key| key.value.unwrap_or_default()).collect();
    }
    response
}

/// The response to a failed request in force-lock mode. client-go needs a result in addition to the error, or it
/// neither waits for nor resolves the lock that it found.
fn forced_failure(
    params: &PessimisticLockParams,
    error: kvrpcpb::KeyError,
) -> PessimisticLockResponse {
    let r#type = PessimisticLockKeyResultType::LockResultFailed.into();
    let results =
        vec![PessimisticLockKeyResult { r#type, ..Default::default() }; params.keys.len()];
    PessimisticLockResponse { errors: vec![error], results, ..Default::default() }
}

/// Locks keys despite newer commits, by TiKV's rules for force-lock mode. A newer commit that changes whether the key
/// exists is still a write conflict, so that the statement is retried. Any other newer commit is returned with its
/// value, which client-go caches.
fn force_as_tikv(
    view: &dyn ReadView,
    params: &PessimisticLockParams,
) -> Result<PessimisticLockOutcome, MvccError> {
    let outcome = pessimistic_lock(view, params);
    let newer = |key: &LockedKey| key.conflict_ts.is_some();
    let is_conflict = match &outcome {
        Ok(taken) => {
            params.only_if_exists && taken.keys.iter().any(|key| newer(key) && !key.exists)
        }
        Err(MvccError::Key(error)) => matches!(**error, KeyError::AlreadyExist { .. }),
        Err(_) => false,
    };
    if is_conflict {
        return pessimistic_lock(
            view,
            &PessimisticLockParams { with_conflict: false, ..params.clone() },
        );
    }
    match outcome {
        Ok(taken) if params.find != Find::Values && taken.keys.iter().any(newer) => {
            pessimistic_lock(view, &PessimisticLockParams { find: Find::Values, ..params.clone() })
        }
        outcome => outcome,
    }
}

/// The result of one attempt to lock the keys.
enum Attempt {
    /// With the indices of the keys whose values have a deadline.
    Taken(Vec<LockedKey>, Vec<usize>),
    /// Another transaction holds this lock, or is older, has waited for it and is about to take it. There is no waiter
    /// if too many requests wait.
    Locked(Box<LockInfo>, Option<Waiter>),
}

/// Takes the locks if they are free and no older waiter is about to retry one of them. Passes `wake_up` on once it has
/// checked the keys.
async fn try_lock(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    params: &PessimisticLockParams,
    origin: &Origin,
    mut wake_up: Option<WakeUp>,
) -> Result<(Attempt, Option<Parked>), Failure> {
    let locking = txn_keys(params.keys.iter().map(|(key, _)| key));
    let is_pipelined = params.with_conflict;
    let plan = if is_pipelined { Plan::Park } else { Plan::Propose(Urgency::Immediate) };
    // A request that has to wait leaves the holder's rows parked.
    let blocked = |lock, waiter| (WriteBatch::new(), (Attempt::Locked(lock, waiter), Plan::Park));
    let evaluate = move |snapshot: &RangeSnapshot<'_>| {
        params.keys.iter().try_for_each(|(key, _)| txn_key(snapshot.range, key))?;
        snapshot.check_lock(params.start_ts)?;
        let (range, keys) = (snapshot.range.id, params.keys.iter().map(|(key, _)| key));
        if !mutant!("lock-passes-destroyed") {
            snapshot.destroyed.check_keys(keys.clone(), params.start_ts)?;
        }
        refuse_foreign(snapshot, origin, Kind::PessimisticLock, keys, params.start_ts)?;
        let outcome = match params.with_conflict && origin.dialect.is_tikv() {
            true => force_as_tikv(&snapshot.view, params).map(|outcome| (outcome, Vec::new())),
            false => pessimistic_lock_expiring(&snapshot.view, params),
        };
        // The evaluation runs again after a cache miss, and still needs `wake_up` then.
        if let Err(error @ MvccError::View(_)) = outcome {
            return Err(error.into());
        }
        // A request that writes no new lock overtakes no waiter.
        if outcome.as_ref().is_ok_and(|(outcome, _)| !outcome.batch.is_empty()) {
            let locks = params.keys.iter().map(|(key, _)| params.wanted(key));
            if let Some((lock, waiter)) = scheduler.lock_waits.yield_to_older(range, locks) {
                return Ok(blocked(Box::new(lock), waiter));
            }
        }
        let _passed_on = wake_up.take();
        match outcome {
            Ok((outcome, expiring)) => {
                Ok((outcome.batch, (Attempt::Taken(outcome.keys, expiring), plan)))
            }
            Err(MvccError::Key(error)) => match *error {
                // Enqueued under the latch, so that the release of the lock cannot be missed.
                KeyError::Locked(lock) => {
                    let wanted = params.wanted(&lock.key);
                    let waiter = scheduler.lock_waits.enqueue(range, wanted, lock.lock_version);
                    Ok(blocked(lock, waiter))
                }
                error => {
                    if is_conflict(&error) {
                        scheduler.metrics.conflict(range, ConflictKind::Write);
                    }
                    Err(MvccError::from(error).into())
                }
            },
            Err(error) => Err(error.into()),
        }
    };
    scheduler.write_or_park(context, locking, evaluate).await
}

/// Replicates parked locks after `delay`, unless their prewrite comes first.
fn replicate_later(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    parked: Parked,
    delay: Duration,
) {
    let (owned, context) = (scheduler.clone(), context.cloned());
    scheduler.runtime.spawn_request(Box::pin(async move {
        match owned.write_parked(context.as_ref(), parked, delay).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(failure) => {
                tracing::debug!(error = failure.into_text(), "a pipelined lock may be lost");
            }
        }
        // No write will delete a lost lock, so nothing else would wake its waiters.
        if let Some(context) = context {
            owned.lock_waits.wake_all(RangeId(context.region_id));
        }
    }));
}

/// Takes the locks, and waits for those of other transactions until `until`. `holds_locks` is false if these are the
/// transaction's first.
async fn acquire(
    scheduler: &Arc<Scheduler>,
    context: Option<&Context>,
    params: &PessimisticLockParams,
    origin: &Origin,
    holds_locks: bool,
    until: Duration,
) -> Result<PessimisticLockResponse, Failure> {
    let (mut wake_up, mut waits_since) = (None, None);
    loop {
        match try_lock(scheduler, context, params, origin, wake_up).await? {
            (Attempt::Taken(keys, expiring), parked) => {
                if let Some(parked) = parked {
                    let is_contended =
                        waits_since.is_some() || keys.iter().any(|key| key.conflict_ts.is_some());
                    let delay = if is_contended { PARK_LONG } else { PARK_SHORT };
                    replicate_later(scheduler, context, parked, delay);
                }
                let mut response = lock_response(params, keys);
                for index in expiring {
                    response.results.get_mut(index).into_iter().for_each(|it| it.expires = true);
                }
                return Ok(response);
            }
            // A wait that times out is followed by a last attempt, because the lock may have changed hands.
            (Attempt::Locked(lock, Some(waiter)), _) if scheduler.runtime.now() < until => {
                let since = *waits_since.get_or_insert(scheduler.runtime.now());
                let (start_ts, key) = (params.start_ts, lock.key.clone());
                let wait = LockWait { start_ts, key, holds_locks, since, until, stays_until: None };
                wake_up = scheduler.wait_for_lock(waiter, wait).await?;
            }
            (Attempt::Locked(lock, _), _) => {
                return Err(MvccError::from(KeyError::Locked(lock)).into());
            }
        }
    }
}

impl Command for PessimisticLockRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        mut self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<PessimisticLockResponse, Failure> {
        let wait = wait_limit(self.wait_timeout);
        let until = scheduler.runtime.now() + wait;
        let context = self.context.take();
        let holds_locks = !self.is_first_lock;
        // A request that has asked for a short wait expects an answer about the lock within that time.
        if wait == WAIT_MAX {
            let keys = self.mutations.iter().map(|mutation| &mutation.key);
            yield_to_older(
                scheduler,
                context.as_ref(),
                origin,
                Timestamp(self.start_version),
                keys,
            )
            .await?;
        }
        let mut params = lock_params(self)?;
        for ts in [params.start_ts, params.for_update_ts, params.min_commit_ts] {
            scheduler.check_commit_ts(ts).await?;
        }
        // The request reads the keys at `for_update_ts`, whether or not it keeps the lock.
        scheduler.raise_max_ts(params.for_update_ts).await?;
        // After the checks, which may have advanced the clock.
        params.lock_ttl_ms = scheduler.capped_ttl_ms(params.start_ts, params.lock_ttl_ms);
        match acquire(scheduler, context.as_ref(), &params, origin, holds_locks, until).await {
            Ok(response) => {
                let sender = origin.requester.sender.name();
                scheduler.owners.record(params.start_ts, params.lock_ttl_ms, sender);
                Ok(response)
            }
            Err(Failure::Key(error)) if params.with_conflict && origin.dialect.is_tikv() => {
                Ok(forced_failure(&params, *error))
            }
            Err(failure) => Err(failure),
        }
    }
}

impl Command for PessimisticRollbackRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<PessimisticRollbackResponse, Failure> {
        checks::keys(&self.keys)?;
        let (start_ts, as_of) = (Timestamp(self.start_version), Timestamp(self.for_update_ts));
        if self.keys.is_empty() {
            release_in_range(scheduler, self.context.as_ref(), origin, start_ts, as_of).await?;
            return Ok(PessimisticRollbackResponse::default());
        }
        let write =
            scheduler.write(self.context.as_ref(), txn_keys(self.keys.iter()), |snapshot| {
                all_inside(snapshot.range, &self.keys)?;
                let (own, foreign) =
                    partition(snapshot, origin.restriction(), &self.keys, |ts| ts == start_ts)?;
                Ok((pessimistic_rollback(&snapshot.view, &own, start_ts, as_of)?, foreign))
            });
        resolve_finished(scheduler, self.context.as_ref(), write.await?).await?;
        Ok(PessimisticRollbackResponse::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_before_the_client_gives_up() {
        assert_eq!(wait_limit(0), WAIT_MAX);
        assert_eq!(wait_limit(-1), Duration::ZERO);
        assert_eq!(wait_limit(30), Duration::from_millis(30));
        assert_eq!(wait_limit(i64::MAX), WAIT_MAX);
    }
}
