//! The part of a one-shot transaction that lies in one range, and its waits for other transactions' locks.
//!
//! A request takes all its keys or none, so it holds no lock in this range while it waits. A 1PC holds none elsewhere
//! either, and may wait for anybody. An async commit may do so only if it takes its ranges in key order. Otherwise it
//! waits briefly, and only for older transactions.
//!
//! A request stays in a key's queue while that moves. So the client learns of a lock only if its holder keeps it for
//! long, or if the request finds one key after another locked.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::one_shot::{Condition, OneShot, Outcome, Protocol, Reason};
use cribwork_mvcc::{Conflict, ConflictReason, KeyError, LockInfo, MvccError};
use cribwork_proto::kvrpcpb::PrewriteResponse;
use cribwork_types::{RangeId, mutant};

use crate::commands::foreign_locks::refuse_foreign;
use crate::commands::reserve::{give_way_to_older, yield_to_older};
use crate::concurrency::contention::ConflictKind;
use crate::request::call::Call;
use crate::request::failure::Failure;
use crate::request::key_error::key_error;
use crate::request::kind::Kind;
use crate::request::one_shot::{OneShotRequest, failed, passed};
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::lock_wait::{LockWait, queue_too_long};
use crate::scheduler::one_round::Reads;
use crate::scheduler::one_shot::{Answer, Part};
use crate::scheduler::read_check::declined;
use crate::scheduler::snapshot::RangeSnapshot;

/// Maximum wait for locks. By default, clients time out after two seconds and retry.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum wait of a request that is not in key order. It ends a cycle with requests that are.
const UNORDERED_WAIT_MAX: Duration = Duration::from_millis(20);
/// An async commit is refused at once if this many requests are ahead of it. Each handover updates all that wait.
pub(crate) const AHEAD_MAX: usize = 128;

/// How a request may wait. Instants are on the runtime's clock.
struct Patience {
    /// When it was admitted.
    since: Duration,
    /// The end of its wait for one holder, and of its moves from one key's queue to another's.
    until: Duration,
    /// The end of its wait in a queue that moves.
    stays_until: Option<Duration>,
    only_for_older: bool,
    /// False if the transaction has no lock in any range, and so cannot be part of a deadlock.
    holds_locks: bool,
}

impl Patience {
    fn of(request: &OneShotRequest, origin: &Origin, since: Duration) -> Self {
        let part = request.0.one_shot.as_ref();
        let wanted = Duration::from_millis(part.map_or(0, |part| part.wait_ms.into()));
        let only_for_older = !request.0.try_one_pc && !part.is_some_and(|part| part.in_key_order);
        let most = if only_for_older { UNORDERED_WAIT_MAX } else { WAIT_MAX };
        // A tenth of the client's time is left for the response.
        let left = origin.requester.deadline.map(|deadline| deadline.saturating_sub(since));
        let limit = left.map_or(most, |it| (it - it / 10).min(most));
        // The primary is the lowest key, so in key order its part comes first.
        let mut steps = part.into_iter().flat_map(|part| &part.steps);
        let is_first = request.0.try_one_pc || steps.any(|step| step.key == request.0.primary_lock);
        Self {
            since,
            until: since + wanted.min(limit),
            stays_until: (!only_for_older).then_some(since + limit),
            only_for_older,
            holds_locks: only_for_older || !is_first,
        }
    }

    /// True if `txn` may wait for `lock`. An expired lock goes to the client, which can resolve it.
    fn allows(&self, txn: &OneShot, lock: &LockInfo, now_ms: u64) -> bool {
        let is_expired = lock.lock_version.physical_ms().saturating_add(lock.ttl_ms) < now_ms;
        let is_younger = lock.lock_version > txn.start_ts && !mutant!("one-shot-waits-in-a-cycle");
        !(is_expired || (self.only_for_older && is_younger))
    }
}

fn lock_rule(snapshot: &RangeSnapshot<'_>, part: &Part) -> Result<(), Failure> {
    refuse_foreign(snapshot, &part.origin, Kind::OneShot, part.keys(), part.txn.start_ts)
}

/// The error for a transaction that was rolled back on the key of `step`.
fn rolled_back(txn: &OneShot, step: usize) -> Failure {
    let start_ts = txn.start_ts;
    let key = txn.steps[step].key.clone();
    let conflict = Conflict {
        start_ts,
        conflict_ts: start_ts,
        conflict_commit_ts: start_ts,
        primary: txn.protocol.locks().map_or(&key, |(primary, _)| primary).clone(),
        key,
        reason: ConflictReason::SelfRolledBack,
    };
    MvccError::from(KeyError::Conflict(conflict)).into()
}

fn locked(locks: Vec<LockInfo>) -> PrewriteResponse {
    let errors = locks.into_iter().map(|lock| key_error(KeyError::Locked(Box::new(lock))));
    PrewriteResponse { errors: errors.collect(), ..Default::default() }
}

/// Counts a failure, and also a conflict if the transaction has read a key that another has changed since.
fn count_failure(scheduler: &Scheduler, part: &Part, step: usize, reason: &Reason) {
    scheduler.metrics.one_shot_failures.inc();
    if let Reason::Unmet { index, .. } = reason
        && let Some(Condition::UnchangedSince(_)) = part.txn.steps[step].conditions.get(*index)
        && let Some(context) = &part.context
    {
        scheduler.metrics.conflict(RangeId(context.region_id), ConflictKind::Write);
    }
}

/// Evaluates `part` until it has a result, or may wait no longer. `fallback` is the protocol of a 1PC that has asked for
/// locks in case its reads cannot be checked at once.
async fn decide(
    scheduler: &Arc<Scheduler>,
    mut part: Arc<Part>,
    mut fallback: Option<Protocol>,
    patience: Patience,
) -> Result<PrewriteResponse, Failure> {
    let mut wake_up = None;
    let mut queued_for: Option<Bytes> = None;
    loop {
        let (outcome, waiter) = match scheduler.one_shot(&part, wake_up.take()).await? {
            // A repeat finds the locks that the first request has fallen back to.
            Answer::Declined | Answer::Evaluated { outcome: Outcome::Unknown(_), .. }
                if let Some(protocol) = fallback.take() =>
            {
                let with_locks = Arc::make_mut(&mut part);
                with_locks.txn.protocol = protocol;
                with_locks.reads = None;
                continue;
            }
            Answer::Declined => return Err(declined()),
            Answer::Evaluated { outcome, waiter } => (outcome, waiter),
        };
        let txn = &part.txn;
        let locks = match outcome {
            Outcome::Committed { commit_ts, states } => {
                return Ok(PrewriteResponse {
                    one_pc_commit_ts: commit_ts.get(),
                    ..passed(states, None)
                });
            }
            Outcome::Prewritten { min_commit_ts, commit_before, states } => {
                return Ok(PrewriteResponse {
                    min_commit_ts: min_commit_ts.get(),
                    ..passed(states, commit_before)
                });
            }
            Outcome::NoReceipt => return Ok(passed(Vec::new(), None)),
            Outcome::Failed(step, reason) => {
                count_failure(scheduler, &part, step, &reason);
                return Ok(failed(step, reason));
            }
            Outcome::RolledBack(step) => return Err(rolled_back(txn, step)),
            Outcome::Unknown(why) => return Err(Failure::Undetermined(why.to_owned())),
            Outcome::Postponed => continue,
            Outcome::Locked(locks) => locks,
        };
        let now_ms = scheduler.clock.now_ms();
        let may_wait = locks.iter().all(|lock| patience.allows(txn, lock, now_ms));
        let Some(first) = locks.first().filter(|_| may_wait) else { return Ok(locked(locks)) };
        let Patience { since, until, stays_until, holds_locks, .. } = patience;
        let locks_in_order = txn.protocol != Protocol::OnePhase && !patience.only_for_older;
        if locks_in_order && waiter.as_ref().is_some_and(|it| it.is_behind(AHEAD_MAX)) {
            return Err(queue_too_long());
        }
        // If it was woken and finds the same key locked, that queue moves.
        let key = first.key.clone();
        let has_moved = queued_for.replace(key.clone()).is_some_and(|last| last == key);
        let extended = stays_until.filter(|_| has_moved);
        let until = extended.unwrap_or(until);
        let wait = LockWait { start_ts: txn.start_ts, key, holds_locks, since, until, stays_until };
        wake_up = scheduler.wait_for_lock(waiter, wait).await?;
        if wake_up.is_none() {
            return if extended.is_some() { Err(queue_too_long()) } else { Ok(locked(locks)) };
        }
    }
}

/// Prepares the search for a receipt by a call that has found a conflict in another range. Another call with that
/// receipt may still arrive. Without this, it could commit in one round below the conflicting change, and not see it.
async fn exclude_earlier_commits(scheduler: &Scheduler) -> Result<(), Failure> {
    if mutant!("repeat-commits-below-conflict") {
        return Ok(());
    }
    scheduler.raise_max_ts(scheduler.new_timestamp().await?).await
}

impl Command for OneShotRequest {
    fn must_finish(&self) -> bool {
        true
    }

    async fn run(
        mut self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<PrewriteResponse, Failure> {
        let patience = Patience::of(&self, origin, scheduler.runtime.now());
        let bytes = self.weight();
        let read_ts = self.read_ts();
        let gives_way = self.0.one_shot.as_ref().is_some_and(|part| part.gives_way);
        let (needed, what) = self.needed_level();
        let (mut txn, own_reads) = self.take_transaction()?;
        scheduler.require_level(needed, what)?;
        // The transaction commits above its start, so the oracle must have issued that.
        scheduler.check_commit_ts(txn.start_ts).await?;
        if let Protocol::Async { ttl_ms, .. } | Protocol::TwoPhase { ttl_ms, .. } =
            &mut txn.protocol
        {
            *ttl_ms = scheduler.capped_ttl_ms(txn.start_ts, *ttl_ms);
        }
        let context = self.0.context.take();
        scheduler.sync_max_ts(context.as_ref()).await?;
        let keys = txn.steps.iter().map(|step| &step.key);
        if txn.repeatable.is_some_and(|it| it.only_looks) {
            exclude_earlier_commits(scheduler).await?;
        } else if gives_way {
            give_way_to_older(scheduler, context.as_ref(), txn.start_ts, keys)?;
        } else {
            yield_to_older(scheduler, context.as_ref(), origin, txn.start_ts, keys).await?;
        }
        let mut fallback = None;
        let reads = match (&txn.protocol, Reads::of(self.0.reads.as_deref())) {
            (Protocol::TwoPhase { .. }, Some(reads)) => {
                fallback = Some(std::mem::replace(&mut txn.protocol, Protocol::OnePhase));
                Some(reads)
            }
            _ if own_reads.is_empty() => None,
            _ => read_ts.map(|read_ts| Reads::new(read_ts, &own_reads)),
        };
        let origin = origin.clone();
        let part = Arc::new(Part { txn, read_ts, reads, context, origin, lock_rule, bytes });
        decide(scheduler, part, fallback, patience).await
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::FeatureLevel;

    use crate::request::checks;

    fn check_level(level: FeatureLevel, needed: FeatureLevel) -> Result<(), super::Failure> {
        checks::level(level, needed, "one-shot transactions")
    }

    #[test]
    fn a_cluster_with_older_nodes_is_told_to_upgrade() {
        let refusal =
            check_level(FeatureLevel::GROWTH, FeatureLevel::ONE_SHOT).unwrap_err().into_text();
        assert!(refusal.contains("need feature level 9, and the cluster has 8"), "{refusal}");
        assert!(check_level(FeatureLevel::OWN, FeatureLevel::SAFEGUARDS).is_ok());
    }
}
