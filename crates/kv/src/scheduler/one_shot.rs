//! Runs one-shot transactions: those that want the same keys of one range as a group, in one command.
//!
//! ```text
//!  join or lead a group --> latches, in-memory locks --> evaluate all --> has the oracle reached their timestamps?
//!      --> raise max_ts --> propose --> applied: answer all
//! ```
//!
//! Each version of a key needs its own timestamp. A new transaction has to see every acknowledged commit, so none may
//! lie above the oracle's next timestamp. If the group's timestamps go beyond those that the oracle is known to have
//! issued, the leader allocates one for each transaction before it proposes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::one_shot::{EntryKeys, Evaluation, OneShot, Outcome, Protocol, evaluate_with};
use cribwork_mvcc::{CommitMode, LockInfo, LockKind};
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::{Cf, KeyRange, RuntimeExt, Timestamp, WriteBatch, key, mutant};

use crate::concurrency::groups::{Groups, Turn};
use crate::concurrency::latches::{HeldLatches, slot};
use crate::concurrency::lock_waits::{Waiter, WakeUp};
use crate::request::context::txn_key;
use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::latching::Locking;
use crate::scheduler::one_round::{Reads, Round};
use crate::scheduler::snapshot::RangeSnapshot;
use crate::scheduler::write::{Evaluated, Urgency};
use crate::trace::Stage;

/// How long a group waits for the oracle, while it holds its latches.
const ORACLE_WAIT: Duration = Duration::from_secs(1);
/// The TTL that other transactions are told while a woken one-shot transaction has not retried yet, from now.
const WANTED_TTL_MS: u64 = 3000;

/// Refuses a transaction that has a lock which its caller may not decide.
pub(crate) type LockRule = fn(&RangeSnapshot<'_>, &Part) -> Result<(), Failure>;

/// A validated request.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) txn: OneShot,
    /// The snapshot that the transaction has read, if any.
    pub(crate) read_ts: Option<Timestamp>,
    /// What a 1PC has read besides its keys.
    pub(crate) reads: Option<Reads>,
    pub(crate) context: Option<Context>,
    pub(crate) origin: Origin,
    pub(crate) lock_rule: LockRule,
    /// Bytes of the request.
    pub(crate) bytes: usize,
}

/// One evaluation of a request.
pub(crate) struct Attempt {
    part: Arc<Part>,
    /// Passed on once the keys are checked.
    wake_up: Option<WakeUp>,
}

/// The result of an [`Attempt`].
pub(crate) enum Answer {
    Evaluated {
        outcome: Outcome,
        /// For [`Outcome::Locked`], a place in the queue of the first lock, unless too many requests wait.
        waiter: Option<Waiter>,
    },
    /// Its reads could not be checked at once. Nothing is written.
    Declined,
}

/// The groups of a store.
pub(super) type OneShotGroups = Groups<Attempt, Result<Answer, Failure>>;

/// What the oracle and `max_ts` have to reach before a group is proposed.
#[derive(Clone, Copy)]
struct Timestamps {
    /// The number of timestamps to allocate.
    missing: u32,
    max_ts: Timestamp,
}

/// An evaluated group.
struct GroupResult {
    answers: Vec<Result<Answer, Failure>>,
    timestamps: Timestamps,
    /// How many transactions it commits.
    commits: u64,
    /// See [`Evaluation::counts`].
    counts: BTreeMap<Bytes, u64>,
}

/// The timestamp at which the batch of a group of one would commit its transaction.
fn new_commit(evaluated: &Evaluated<GroupResult>) -> Option<Timestamp> {
    let (batch, result) = evaluated.outcome.as_ref().ok()?;
    match result.answers[..] {
        [Ok(Answer::Evaluated { outcome: Outcome::Committed { commit_ts, .. }, .. })]
            if !batch.is_empty() =>
        {
            Some(commit_ts)
        }
        _ => None,
    }
}

impl Part {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.txn.steps.iter().map(|step| &step.key)
    }

    /// The slots by which it finds its group. A group is checked by the context of its leader, so requests share slots
    /// only if they expect the same range, bounds and term.
    fn slots(&self) -> Vec<u64> {
        let mut hasher = DefaultHasher::new();
        let expected = |it: &Context| (it.region_id, it.region_epoch.map(|it| it.version), it.term);
        self.context.as_ref().map(expected).hash(&mut hasher);
        let expected = hasher.finish();
        self.keys().map(|key| slot(Cf::Lock, key) ^ expected).collect()
    }

    /// Stands for the request in the queue of `key`.
    fn wanted(&self, key: &Bytes, now_ms: u64) -> LockInfo {
        let start_ts = self.txn.start_ts;
        LockInfo {
            primary: self.txn.protocol.locks().map_or(key, |(primary, _)| primary).clone(),
            lock_version: start_ts,
            key: key.clone(),
            ttl_ms: now_ms.saturating_sub(start_ts.physical_ms()) + WANTED_TTL_MS,
            kind: LockKind::Pessimistic,
            txn_size: 0,
            for_update_ts: start_ts,
            use_async_commit: false,
            min_commit_ts: Timestamp::ZERO,
            secondaries: Vec::new(),
        }
    }
}

impl Scheduler {
    /// Evaluates `part` once, and returns when the command of its group is applied. So no answer rests on a write that
    /// may still be lost.
    pub(crate) async fn one_shot(
        self: &Arc<Self>,
        part: &Arc<Part>,
        wake_up: Option<WakeUp>,
    ) -> Result<Answer, Failure> {
        let attempt = Attempt { part: part.clone(), wake_up };
        // An async commit keeps its locks, so the others of its group would only find them. Reads are checked after
        // the evaluation, when the others may depend on the writes.
        let answer = if part.txn.protocol == Protocol::OnePhase && part.reads.is_none() {
            let turn = self.one_shots.enter(attempt, part.slots(), part.bytes);
            let turn = Stage::Latches.wait(pin!(turn)).await;
            match turn {
                Some(Turn::Lead(mut group)) => {
                    let answers = self.run_group(part, &mut group.requests).await;
                    group.finish(answers)
                }
                Some(Turn::Done(answer)) => Some(answer),
                None => None,
            }
        } else {
            self.run_group(part, &mut [attempt]).await.pop()
        };
        answer.unwrap_or_else(|| Err(Failure::Undetermined("its group was abandoned".into())))
    }

    /// Runs `group` as one command, and returns one answer for each attempt.
    async fn run_group(
        self: &Arc<Self>,
        leader: &Part,
        group: &mut [Attempt],
    ) -> Vec<Result<Answer, Failure>> {
        let count = group.len();
        let written = self.write_group(leader.context.as_ref(), group).await;
        written.unwrap_or_else(|failure| (0..count).map(|_| Err(failure.clone())).collect())
    }

    /// Waits for the turn at the logs to which `group` appends, and predicts the keys of its entries.
    async fn entry_keys(
        &self,
        context: Option<&Context>,
        group: &[Attempt],
    ) -> Result<(EntryKeys, Option<HeldLatches>), Failure> {
        let mut appends: BTreeMap<Bytes, u64> = BTreeMap::new();
        for step in group.iter().flat_map(|it| &it.part.txn.steps).filter(|it| it.appends() > 0) {
            *appends.entry(step.key.clone()).or_default() += step.appends();
        }
        if appends.is_empty() {
            return Ok((EntryKeys::default(), None));
        }
        let turn = Stage::Latches.wait(Box::pin(self.logs.take_turn(&appends))).await;
        let turn = turn.ok_or_else(|| self.busy("too many commands wait for a log"))?;
        // The evaluation fails unless the range has the bounds that the request expects.
        let bounds = &self.target(context)?.replica.descriptor().span;
        let range = KeyRange::new(key::user_bound(&bounds.start), key::user_bound(&bounds.end));
        Ok((EntryKeys { latched: self.logs.next_keys(&appends, &range), range }, Some(turn)))
    }

    async fn write_group(
        self: &Arc<Self>,
        context: Option<&Context>,
        group: &mut [Attempt],
    ) -> Result<Vec<Result<Answer, Failure>>, Failure> {
        let (entry_keys, _turn) = self.entry_keys(context, group).await?;
        let keys = group.iter().flat_map(|it| it.part.keys()).chain(&entry_keys.latched);
        let mut keys: Vec<Bytes> = keys.cloned().collect();
        keys.sort_unstable();
        keys.dedup();
        let oldest = group.iter().map(|it| it.part.txn.start_ts).min().unwrap_or_default();
        let locking = Locking::MemoryLocks(keys, oldest.next());
        let mut evaluated = self
            .evaluate(context, locking, |snapshot| {
                self.evaluate_group(snapshot, group, &entry_keys)
            })
            .await?;
        let timestamps = evaluated.outcome.as_ref().ok().map(|(_, result)| result.timestamps);
        if let Some(timestamps) = timestamps {
            self.reach(timestamps).await?;
        }
        if let [Attempt { part, .. }] = &*group
            && let Some(reads) = &part.reads
            && let Some(commit_ts) = new_commit(&evaluated)
        {
            let start_ts = part.txn.start_ts;
            let check =
                self.check_before_proposal(&mut evaluated, context, reads, start_ts, commit_ts);
            if matches!(Box::pin(check).await, Round::Declined) {
                return Ok(vec![Ok(Answer::Declined)]);
            }
        }
        let result = self.complete(evaluated, Urgency::Immediate).await?;
        self.logs.note_counts(&result.counts);
        self.metrics.one_shot_groups.inc();
        self.metrics.commits.inc_by(result.commits);
        Ok(result.answers)
    }

    /// The checks that refuse one request and leave the rest of its group alone.
    fn check_part(&self, snapshot: &RangeSnapshot<'_>, part: &Part) -> Result<(), Failure> {
        if part.origin.requester.deadline.is_some_and(|deadline| self.runtime.now() > deadline) {
            return Err(self.busy("the request's deadline has passed"));
        }
        part.keys().try_for_each(|key| txn_key(snapshot.range, key))?;
        // GC may have removed the record by which a repeat is recognised.
        if !mutant!("one-shot-below-safe-point") {
            snapshot.check_prewrite(part.txn.start_ts, &CommitMode::OnePhase)?;
        }
        // It may also have removed a receipt, or a delete above the snapshot.
        if let Some(read_ts) = part.read_ts.filter(|_| !mutant!("receipt-below-safe-point")) {
            snapshot.check_read(read_ts)?;
        }
        // So may a range deletion.
        if !mutant!("one-shot-passes-destroyed") {
            let begun = part.read_ts.map_or(part.txn.start_ts, |ts| ts.min(part.txn.start_ts));
            snapshot.destroyed.check_keys(part.keys(), begun)?;
        }
        (part.lock_rule)(snapshot, part)?;
        let mut changes = part.txn.steps.iter().flat_map(|step| &step.changes);
        match changes.any(|change| !change.is_deletion()) {
            true => self.check_room(snapshot.range, part.context.as_ref()),
            false => Ok(()),
        }
    }

    fn evaluate_group(
        &self,
        snapshot: &RangeSnapshot<'_>,
        group: &mut [Attempt],
        entry_keys: &EntryKeys,
    ) -> Result<(WriteBatch, GroupResult), Failure> {
        let mut checked = Vec::with_capacity(group.len());
        let mut txns = Vec::new();
        for Attempt { part, .. } in group.iter() {
            let check = self.check_part(snapshot, part);
            match check {
                Ok(()) => txns.push(&part.txn),
                Err(Failure::Internal(why)) => return Err(Failure::Internal(why)),
                Err(_) => {}
            }
            checked.push(check);
        }
        let Evaluation { mut batch, outcomes, written, highest_ts, read_ts, counts } =
            evaluate_with(&snapshot.view, &txns, snapshot.commit_ts, entry_keys)?;
        let issued = txns.iter().map(|txn| txn.start_ts).fold(snapshot.commit_ts.prev(), Ord::max);
        let timestamps = Timestamps {
            missing: if highest_ts > issued.next() { written } else { 0 },
            max_ts: highest_ts.prev().max(read_ts),
        };
        // Nothing is read from here on, so what follows is not repeated after a cache miss.
        let mut outcomes = outcomes.into_iter();
        let mut answers = Vec::with_capacity(group.len());
        let mut commits = u64::from(written);
        for (attempt, check) in group.iter_mut().zip(checked) {
            answers.push(check.map(|()| {
                let outcome = outcomes.next().unwrap_or(Outcome::Postponed);
                if matches!(outcome, Outcome::Prewritten { .. }) {
                    commits = 0;
                }
                self.answer(snapshot, &attempt.part, outcome, &mut batch)
            }));
            attempt.wake_up = None;
        }
        Ok((batch, GroupResult { answers, timestamps, commits, counts }))
    }

    /// Queues a request that has to wait. That happens under the latches, so that it cannot miss the release.
    fn answer(
        &self,
        snapshot: &RangeSnapshot<'_>,
        part: &Part,
        outcome: Outcome,
        batch: &mut WriteBatch,
    ) -> Answer {
        let range = snapshot.range.id;
        let wanted = |key| part.wanted(key, self.clock.now_ms());
        // An async commit runs alone, so the batch is its own. Its locks must not overtake an older waiter.
        if matches!(outcome, Outcome::Prewritten { .. })
            && !batch.is_empty()
            && let Some((lock, waiter)) =
                self.lock_waits.yield_to_older(range, part.keys().map(wanted))
        {
            *batch = WriteBatch::new();
            return Answer::Evaluated { outcome: Outcome::Locked(vec![lock]), waiter };
        }
        let waiter = match &outcome {
            Outcome::Locked(locks) => locks.first().and_then(|lock| {
                let wanted = part.wanted(&lock.key, self.clock.now_ms());
                self.lock_waits.enqueue(range, wanted, lock.lock_version)
            }),
            _ => None,
        };
        if let Some(waiter) = waiter.as_ref().filter(|_| part.txn.protocol == Protocol::OnePhase) {
            waiter.share_turn();
        }
        Answer::Evaluated { outcome, waiter }
    }

    /// A new timestamp from the oracle.
    pub(crate) async fn new_timestamp(&self) -> Result<Timestamp, Failure> {
        let limit = self.multi.timeout_for(ORACLE_WAIT, 1);
        let issued = self.runtime.timeout(limit, self.ranges.tso(1)).await;
        let issued = issued.ok().and_then(Result::ok);
        issued.ok_or_else(|| self.busy("the placement driver does not respond"))
    }

    /// Advances the oracle, and then `max_ts`, so that later commits of this store lie above the group's records.
    async fn reach(&self, timestamps: Timestamps) -> Result<(), Failure> {
        if timestamps.missing > 0 && !mutant!("one-shot-ahead-of-oracle") {
            self.metrics.one_shot_allocations.inc();
            let limit = self.multi.timeout_for(ORACLE_WAIT, 1);
            let allocated = self.runtime.timeout(limit, self.ranges.tso(timestamps.missing));
            if !matches!(Stage::Admission.wait(Box::pin(allocated)).await, Ok(Ok(_))) {
                return Err(self.busy("the placement driver does not respond"));
            }
        }
        if !mutant!("one-shot-failure-unnoted") {
            // A key may have a version in the future, which an older release has accepted.
            let raise = pin!(self.raise_max_ts(timestamps.max_ts));
            let limit = self.multi.timeout_for(ORACLE_WAIT, 1);
            if !matches!(self.runtime.timeout(limit, raise).await, Ok(Ok(()))) {
                return Err(
                    self.busy("the placement driver has not reached a key's newest version")
                );
            }
        }
        Ok(())
    }
}
