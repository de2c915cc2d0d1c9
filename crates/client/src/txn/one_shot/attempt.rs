//! A one-shot transaction under one start timestamp. Each range gets its *part* of the steps in a prewrite.
//!
//! ```text
//!  one range:       part ===> committed                                               (1PC)
//!  several ranges:  parts ===> committed once all are locked; commit records later    (async commit)
//!
//!  with read spans, or large
//!  one range:       part, whose leader has the spans checked ===> committed           (one round)
//!  otherwise:       parts ---> refresh ---> commit primary ===> committed
//! ```
//!
//! A repeated part finds its own lock or record, so a lost response only means that the part is sent again. The parts
//! are first sent together. Once one has met a lock they are sent one at a time in key order, so that one-shot
//! transactions never wait for each other in a cycle. A part waits in the queue of one key, so it includes at most one
//! key that is known to be busy.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Failure, Part, State, Step};
use cribwork_proto::kvrpcpb::{CheckTxnStatusRequest, LockInfo, PrewriteRequest, PrewriteResponse};
use cribwork_proto::one_shot::prewrite;
use cribwork_router::Route;
use cribwork_types::expiry::Expiry;
use cribwork_types::quirk::fires;
use cribwork_types::{Timestamp, mutant};
use futures_util::future::join_all;

use super::logs::entry_keys;
use super::outcome::{Applied, KeyState, lock_of, malformed, time_of};
use super::reads::{Reads, fits};
use crate::ClientError;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::request::Effect;
use crate::routing::send::{TxnKey, txn_route_key};
use crate::routing::status_cache::TxnId;
use crate::txn::commit::{Committer, is_undetermined};
use crate::txn::finish;
use crate::txn::limits::RESPONSE_MARGIN;
use crate::txn::prewrite::DEADLOCK_WAIT;
use crate::txn::read_ts::is_too_old;
use crate::txn::refresh::for_one_round;
use crate::txn::resolve::Waiter;

/// The longest wait of one request for one holder of a lock.
const PATIENCE_MAX: Duration = Duration::from_secs(1);

/// A step whose evaluation failed. The transaction can never commit.
pub(crate) struct Failed {
    pub(crate) reason: Reason,
    /// For an unmet condition, its index in the step.
    pub(super) index: usize,
    pub(crate) found: KeyState,
    /// True if the primary's part has failed, which looks for the receipt first.
    has_sought_receipt: bool,
}

impl Failed {
    pub(super) fn of(reason: Reason, key: Bytes, version: Timestamp) -> Self {
        let found = KeyState { key, value: None, version, deadline: None };
        Self { reason, index: 0, found, has_sought_receipt: false }
    }

    /// Of the failures of one round, the highest is reported. A repeat may fail on its own earlier changes, and a
    /// condition may be meant to guard another range's change.
    fn rank(&self) -> (bool, bool) {
        (self.reason == Reason::Repeated, self.reason == Reason::Unmet)
    }
}

/// The final outcome of an attempt.
pub(crate) enum Verdict {
    Committed(Applied),
    Failed(Failed),
}

/// How an attempt commits. Once a part has been sent to take locks, it never returns to `OnePhase`, because a 1PC would
/// ignore those locks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    /// One part has all steps, and commits them.
    OnePhase,
    /// The transaction is committed once all parts have taken their locks.
    Async,
    /// The parts take locks. The coordinator then refreshes the reads, and commits the primary. A part with all steps
    /// also carries the reads, and its leader may commit it in one round instead.
    TwoPhase,
}

impl Protocol {
    fn takes_locks(self) -> bool {
        self != Self::OnePhase
    }
}

/// Called when a transaction begins to wait for others, and so needs no work from its node for a while.
pub type OnWait<'w> = &'w (dyn Fn() + Sync);

/// How a transaction waits for locks. It outlasts an attempt.
pub(super) struct Waits<'w> {
    /// The start of the first attempt. The lock TTL counts from here, so it grows with each restart.
    pub(super) begun: Duration,
    in_key_order: bool,
    /// Several parts must commit in two phases: the transaction sees a value that expires, or has grown.
    pub(super) avoids_async_commit: bool,
    /// How long the next request waits for one holder, before the client checks whether that is alive.
    patience: Duration,
    /// Keys that different transactions have held. They may never be free at the same time.
    busy: BTreeSet<Bytes>,
    on_wait: OnWait<'w>,
}

impl<'w> Waits<'w> {
    pub(super) fn new(begun: Duration, on_wait: OnWait<'w>) -> Self {
        let in_key_order = fires("one-shot-in-key-order", 8);
        Self {
            begun,
            in_key_order,
            avoids_async_commit: false,
            patience: DEADLOCK_WAIT,
            busy: BTreeSet::new(),
            on_wait,
        }
    }

    /// Notes one busy key for each holder of `locks`. Returns true if that may divide a part.
    fn note_busy(&mut self, locks: &[LockInfo]) -> bool {
        let known = self.busy.len();
        let mut holders = BTreeSet::new();
        let firsts = locks.iter().filter(|lock| holders.insert(lock.lock_version));
        self.busy.extend(firsts.map(|lock| lock.key.clone()));
        self.busy.len() > known.max(1)
    }
}

/// What the responses of one round leave to do.
#[derive(Default)]
struct Round {
    failed: Option<Failed>,
    error: Option<ClientError>,
    retries: Vec<RetryReason>,
    locks: Vec<LockInfo>,
}

pub(super) struct Attempt<'a, 'w> {
    core: &'a Arc<Core>,
    /// In key order. The first key is the primary.
    steps: &'a [Step],
    /// Set if the transaction has read a snapshot.
    reads: Option<&'a Reads>,
    waits: &'a mut Waits<'w>,
    start_ts: Timestamp,
    /// For each step that a leader has accepted, the state that it returned, or an empty one.
    accepted: Vec<Option<State>>,
    protocol: Protocol,
    min_commit_ts: u64,
    /// The earliest deadline of the values that its parts have seen.
    commit_before: Option<Timestamp>,
    /// Set once a store has reported the transaction as committed.
    commit_ts: Option<Timestamp>,
    /// When it stops waiting for other transactions, once it has met a lock while holding its own.
    releases_at: Option<Duration>,
}

impl<'a, 'w> Attempt<'a, 'w> {
    pub(super) fn new(
        core: &'a Arc<Core>,
        steps: &'a [Step],
        reads: Option<&'a Reads>,
        waits: &'a mut Waits<'w>,
        start_ts: Timestamp,
    ) -> Self {
        let accepted = vec![None; steps.len()];
        let protocol = match reads.is_some_and(Reads::rules_out_async_commit) {
            true => Protocol::TwoPhase,
            false => Protocol::OnePhase,
        };
        Self {
            core,
            steps,
            reads,
            waits,
            start_ts,
            accepted,
            protocol,
            min_commit_ts: 0,
            commit_before: None,
            commit_ts: None,
            releases_at: None,
        }
    }

    pub(super) fn holds_locks(&self) -> bool {
        self.protocol.takes_locks() && self.accepted.iter().any(Option::is_some)
    }

    /// Runs the attempt and starts its cleanup. After an error other than [`ClientError::Unknown`] it can never commit.
    pub(super) async fn run(&mut self, call: &mut Call) -> Result<Verdict, ClientError> {
        let verdict = self.decide(call).await;
        let Some(reads) = self.reads else { return verdict };
        let failed = match verdict {
            Ok(Verdict::Failed(failed)) => failed,
            Err(ClientError::Conflict(it)) => Failed::of(Reason::Unmet, it.key, Timestamp::ZERO),
            // The receipt may lie in a key that still has its history.
            Err(error) if is_too_old(&error) => {
                return self.find_repeat(call, reads).await?.map(Verdict::Failed).ok_or(error);
            }
            verdict => return verdict,
        };
        if failed.has_sought_receipt || mutant!("receipt-not-sought") {
            return Ok(Verdict::Failed(failed));
        }
        Ok(Verdict::Failed(self.find_repeat(call, reads).await?.unwrap_or(failed)))
    }

    /// The verdict of this attempt if an earlier call has committed the transaction.
    async fn find_repeat(
        &self,
        call: &mut Call,
        reads: &Reads,
    ) -> Result<Option<Failed>, ClientError> {
        let primary = &self.steps[0].key;
        let earlier = Box::pin(reads.find_receipt(self.core, call, self.start_ts, primary)).await;
        let earlier = earlier.map_err(ClientError::known_not_committed)?;
        Ok(earlier.map(|ts| Failed::of(Reason::Repeated, primary.clone(), ts)))
    }

    async fn decide(&mut self, call: &mut Call) -> Result<Verdict, ClientError> {
        match self.send_parts(call).await {
            Ok(None) if self.protocol == Protocol::TwoPhase && self.commit_ts.is_none() => {
                Box::pin(self.second_phase(call)).await.map(Verdict::Committed)
            }
            Ok(None) => Ok(Verdict::Committed(self.committed().await)),
            Ok(Some(failed)) => {
                self.roll_back(call.lost).await;
                Ok(Verdict::Failed(failed))
            }
            // A 1PC leaves no lock. Forcing its outcome would take a whole command on a key that is overloaded, so each
            // timeout would cause more.
            Err(error @ ClientError::Unknown { .. })
                if call.has_met_overload && self.protocol == Protocol::OnePhase =>
            {
                Err(error)
            }
            Err(error) if call.lost && !mutant!("one-shot-restarts-unchecked") => {
                Box::pin(self.force_outcome(error)).await.map(Verdict::Committed)
            }
            Err(error) => {
                self.roll_back(false).await;
                Err(error.known_not_committed())
            }
        }
    }

    /// Refreshes the reads and commits the primary, once every key is locked.
    async fn second_phase(&mut self, call: &mut Call) -> Result<Applied, ClientError> {
        // A lost 1PC would now find these locks.
        call.lost = false;
        let spans = self.reads.map(|it| it.spans.clone()).unwrap_or_default();
        let begun = self.waits.begun;
        let keys = self.keys().chain(self.entry_keys());
        let committer = Committer::of_locked(self.core, self.start_ts, begun, keys, spans);
        let mut committer = committer.ok_or_else(|| malformed("it has no key"))?;
        committer.commit_before = self.commit_before;
        let commit_ts = committer.run_second_phase(call, Timestamp(self.min_commit_ts)).await?;
        Ok(self.applied(commit_ts))
    }

    /// Sends parts until every step is accepted, or one has failed.
    async fn send_parts(&mut self, call: &mut Call) -> Result<Option<Failed>, ClientError> {
        while self.accepted.contains(&None) {
            let parts = self.next_parts(call).await?;
            let is_divided = parts.iter().any(|(_, part)| part.len() < self.steps.len());
            if is_divided && self.protocol == Protocol::OnePhase {
                let is_async = !self.waits.avoids_async_commit;
                self.protocol = if is_async { Protocol::Async } else { Protocol::TwoPhase };
            }
            let sent_at = self.core.runtime.now();
            let sent = parts.iter().map(|(route, part)| {
                self.core.attempt(call, route, self.request(call, part.clone()))
            });
            let responses = join_all(sent).await;
            let mut round = Round::default();
            for ((_, part), response) in parts.into_iter().zip(responses) {
                let noted = response.and_then(|response| self.note(part, response, &mut round));
                if let Err(error) = noted {
                    call.lost |= is_undetermined(&error);
                    round.error.get_or_insert(error);
                }
            }
            call.lost |= round.retries.iter().any(|reason| reason.lost);
            if round.failed.is_some() {
                return Ok(round.failed);
            }
            if let Some(error) = round.error {
                return Err(error);
            }
            let is_refused_as_busy = |it: &RetryReason| matches!(it.pause, RetryDelay::AtLeast(_));
            let has_waited = self.core.runtime.now() >= sent_at + DEADLOCK_WAIT;
            if !round.locks.is_empty()
                || (has_waited && round.retries.iter().any(is_refused_as_busy))
            {
                (self.waits.on_wait)();
            }
            if !round.locks.is_empty() {
                Box::pin(self.wait(call, round.locks, sent_at)).await?;
            }
            if !round.retries.is_empty() {
                call.pause(&*self.core.runtime, round.retries).await?;
            }
        }
        Ok(None)
    }

    /// Groups the steps that are left by range, and returns the groups to send now.
    async fn next_parts(&self, call: &mut Call) -> Result<Vec<(Route, Range<usize>)>, ClientError> {
        let mut parts: Vec<(Route, Range<usize>)> = Vec::new();
        let mut has_busy_key = false;
        let is_large = self.waits.avoids_async_commit || self.reads.is_some_and(|it| it.is_large);
        for (at, step) in self.steps.iter().enumerate() {
            if self.accepted[at].is_some() {
                continue;
            }
            // Busy keys are known only once the parts are sent one at a time.
            if self.waits.busy.contains(&step.key) && std::mem::replace(&mut has_busy_key, true) {
                break;
            }
            let key = txn_route_key(&step.key);
            let has_room = |part: &Range<usize>| !is_large || fits(&self.steps[part.start..=at]);
            match parts.last_mut() {
                Some((route, part))
                    if part.end == at && route.descriptor.span.contains(&key) && has_room(part) =>
                {
                    part.end += 1;
                }
                Some(_) if self.waits.in_key_order => break,
                _ => parts.push((self.core.route(call, &key).await?, at..at + 1)),
            }
        }
        Ok(parts)
    }

    fn request(&self, call: &Call, part: Range<usize>) -> PrewriteRequest {
        let wait = self.core.attempt_limit(call).saturating_sub(RESPONSE_MARGIN);
        let has_primary = part.start == 0;
        let has_all = part.len() == self.steps.len();
        let mut request = prewrite(Part {
            steps: self.steps[part].to_vec(),
            wait_ms: wait.min(self.waits.patience).as_millis() as u32,
            in_key_order: self.waits.in_key_order || has_all,
            gives_way: !has_all && !mutant!("reservation-awaited-with-locks"),
            ..self.reads.map(|it| it.part(has_primary)).unwrap_or_default()
        });
        request.start_version = self.start_ts.get();
        request.reads = self.reads.filter(|_| has_all).and_then(|it| for_one_round(&it.spans));
        request.try_one_pc = self.protocol == Protocol::OnePhase;
        if self.protocol.takes_locks() {
            request.use_async_commit = self.protocol == Protocol::Async;
            request.primary_lock = self.steps[0].key.clone();
            request.lock_ttl = self.core.lock_ttl_ms(self.waits.begun);
            if has_primary && request.use_async_commit {
                request.secondaries = self.keys().skip(1).collect();
            }
        }
        request
    }

    fn keys(&self) -> impl Iterator<Item = Bytes> {
        self.steps.iter().map(|step| step.key.clone())
    }

    /// The keys of the entries that the accepted steps have appended to logs. A leader locks them together with the
    /// counter, so the primary of an async commit need not list them.
    fn entry_keys(&self) -> impl Iterator<Item = Bytes> {
        let steps = self.steps.iter().zip(&self.accepted);
        steps.flat_map(|(step, state)| {
            entry_keys(step, state.as_ref().and_then(|it| it.value.as_ref()))
        })
    }

    /// Records the response to `part`.
    fn note(
        &mut self,
        part: Range<usize>,
        response: Result<PrewriteResponse, RetryReason>,
        round: &mut Round,
    ) -> Result<(), ClientError> {
        let response = match response {
            Ok(response) => response,
            Err(reason) => {
                round.retries.push(reason);
                return Ok(());
            }
        };
        if !response.errors.is_empty() {
            for error in response.errors {
                round.locks.push(lock_of(error)?);
            }
            return Ok(());
        }
        let outcome = response.one_shot.ok_or_else(|| malformed("it has no outcome"))?;
        if let Some(failure) = outcome.failure {
            let failed = failed_step(&self.steps[part.clone()], failure, part.start == 0)?;
            if round.failed.as_ref().is_none_or(|known| known.rank() < failed.rank()) {
                round.failed = Some(failed);
            }
            return Ok(());
        }
        match (response.one_pc_commit_ts, response.min_commit_ts) {
            (0, least @ 1..) if self.protocol.takes_locks() => {
                self.min_commit_ts = self.min_commit_ts.max(least)
            }
            (0, _) => return Err(malformed("it has no commit timestamp")),
            (commit_ts, _) => self.commit_ts = Some(Timestamp(commit_ts)),
        }
        let deadline = Some(Timestamp(outcome.commit_before)).filter(|it| *it != Timestamp::ZERO);
        self.commit_before = self.commit_before.into_iter().chain(deadline).min();
        let mut states = outcome.states.into_iter();
        for at in part {
            let state = if self.steps[at].returns { states.next() } else { Some(State::default()) };
            self.accepted[at] = Some(state.ok_or_else(|| malformed("it lacks a key's state"))?);
        }
        Ok(())
    }

    /// Prepares to resend the parts that met `locks`, or fails if the attempt must release its own locks first.
    async fn wait(
        &mut self,
        call: &mut Call,
        locks: Vec<LockInfo>,
        sent_at: Duration,
    ) -> Result<(), ClientError> {
        let was_in_order = std::mem::replace(&mut self.waits.in_key_order, true);
        if self.protocol.takes_locks() && !was_in_order {
            let mut later = self.accepted.iter().skip_while(|state| state.is_some());
            return match call.lost || later.any(Option::is_some) {
                true => Err(ClientError::Aborted { why: "its locks are out of key order".into() }),
                false => Ok(()),
            };
        }
        if self.waits.note_busy(&locks) {
            return Ok(());
        }
        // A holder of another kind may be waiting to read a key that this attempt has locked, and no deadlock detector
        // sees that. So an attempt that holds locks waits only once for a holder that keeps its lock.
        if self.holds_locks() {
            self.releases_at.get_or_insert(sent_at + self.waits.patience);
        }
        self.waits.patience = (self.waits.patience * 2).min(PATIENCE_MAX);
        let until = self.releases_at;
        let waiter = Waiter::Writer { start_ts: self.start_ts, gives_way_at: None, until };
        self.core.wait_for_locks(call, locks, waiter).await.map(drop)
    }

    /// Starts to write the commit records, and returns the result.
    async fn committed(&mut self) -> Applied {
        let commit_ts = self.commit_ts.unwrap_or(Timestamp(self.min_commit_ts));
        self.core.note_commit(commit_ts);
        // In one phase or one round, the leader has written them.
        if self.protocol == Protocol::Async {
            let txn = TxnId::new(self.start_ts, &self.steps[0].key);
            self.core.statuses.insert(txn, commit_ts.get());
            let keys = self.keys().chain(self.entry_keys()).map(TxnKey).collect();
            let urgent = self.waits.in_key_order;
            finish::commit(self.core, self.start_ts, commit_ts, keys, urgent).await;
        }
        self.applied(commit_ts)
    }

    /// The result of a commit at `commit_ts`.
    fn applied(&mut self, commit_ts: Timestamp) -> Applied {
        let states = self.steps.iter().zip(std::mem::take(&mut self.accepted));
        let returned = states.filter(|(step, _)| step.returns).map(|(step, state)| {
            let state = state.unwrap_or_default();
            let expiry = Expiry::of_fields(state.ttl_ms, state.deadline_ms);
            let mut state = KeyState::new(step.key.clone(), state);
            if !step.changes.is_empty() && state.value.is_some() {
                state.version = commit_ts;
                state.deadline =
                    expiry.and_then(|it| time_of(it.deadline(commit_ts).physical_ms()));
            }
            state
        });
        Applied { commit_ts, keys: returned.collect(), repeated: false, numbers: Vec::new() }
    }

    /// Starts to remove the locks of an attempt that can never commit. After a `lost` request, any key may have one.
    async fn roll_back(&self, lost: bool) {
        if self.protocol.takes_locks() {
            let locked = self.keys().zip(&self.accepted).filter(|(_, it)| lost || it.is_some());
            let keys = locked.map(|(key, _)| key).chain(self.entry_keys()).map(TxnKey).collect();
            finish::roll_back(self.core, self.start_ts, keys).await;
        }
    }

    /// Decides an attempt that `error` has stopped after a lost request, which may have committed it or may still
    /// arrive. Returns the error if the attempt can never commit.
    async fn force_outcome(&mut self, error: ClientError) -> Result<Applied, ClientError> {
        let unknown = |why| ClientError::Unknown { what: "apply", why };
        let mut call = self.core.call("apply", Effect::Idempotent);
        let primary = &self.steps[0].key;
        let status_check = CheckTxnStatusRequest {
            primary_key: primary.clone(),
            lock_ts: self.start_ts.get(),
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            verify_is_primary: true,
            ..Default::default()
        };
        let keys = self.keys().collect();
        let commit_ts = match self.core.force_outcome(&mut call, status_check, keys).await {
            Ok(Some(commit_ts)) => commit_ts,
            Ok(None) if self.core.records_survive(&mut call, self.start_ts, primary).await => {
                return Err(error.known_not_committed());
            }
            Ok(None) | Err(_) => return Err(unknown(error.to_string())),
        };
        self.commit_ts = Some(commit_ts);
        let lacks = |(step, state): (&Step, &Option<State>)| step.returns && state.is_none();
        let lacks_values = self.steps.iter().zip(&self.accepted).any(lacks);
        if lacks_values && !matches!(self.send_parts(&mut call).await, Ok(None)) {
            return Err(unknown(format!("it committed at {commit_ts}, but its values were lost")));
        }
        Ok(self.committed().await)
    }
}

fn failed_step(part: &[Step], failure: Failure, has_primary: bool) -> Result<Failed, ClientError> {
    let step = part.get(failure.step as usize).ok_or_else(|| malformed("it names no step"))?;
    let reason = failure.reason();
    let index = failure.index as usize;
    let found = KeyState::new(step.key.clone(), failure.found.unwrap_or_default());
    Ok(Failed { reason, index, found, has_sought_receipt: has_primary })
}
