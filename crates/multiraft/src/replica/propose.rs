//! The proposal batcher: what queued while the last round of a range ran goes into one entry.
//!
//! A round costs the same for one command or a hundred, so commands per round decide throughput.
//! Batches form from what is waiting when the node's next wave begins ([`crate::context::group_commit`]). What nobody waits for is
//! held back for longer, for others to go with ([`Replica::propose_deferred`]).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::limits::ENTRY_BYTES_MAX;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RuntimeExt, Timestamp, WriteBatch};
use tokio::sync::oneshot;

use crate::error::RaftError;
use crate::format::command::{Body, Command, Evaluated, ProposalId, encode_payload};
use crate::format::conditional_delete::ConditionalDelete;
use crate::machine::outcome::{Applied, ProposalOutcome};
use crate::replica::Replica;
use crate::replica::instance::{ActiveInstance, WriteError};
use crate::replica::pending::OutcomeSender;
use crate::replica::read::WriteToken;
use crate::replica::state::activity::Event;
use crate::replica::state::proposals::{Queued, Start};

/// An election is under way until its winner serves, but no longer than this: one without a majority must
/// not keep others from beginning.
const NOOP_SLOT_MAX: Duration = Duration::from_millis(500);

/// Most entries that [`Quirk::EmptyEntries`] appends at once.
const EMPTY_ENTRIES_MAX: u64 = 20;

impl Replica {
    /// Proposes an evaluated write and waits until it is applied here.
    ///
    /// # Errors
    /// Any [`RaftError`]; all but `Undetermined` mean that it has not been and will not be applied.
    pub async fn propose(
        self: &Arc<Self>,
        token: &WriteToken,
        batch: WriteBatch,
    ) -> Result<Applied, RaftError> {
        self.propose_body(token, Body::Write(batch)).await
    }

    /// As [`Replica::propose`], for a write that nobody waits for: it causes no round, but goes with the next
    /// command that does, or after a while ([`crate::MultiRaftOptions::lazy_write`]).
    ///
    /// Whoever comes to wait for it calls [`Replica::flush_proposals`]. One who came before it was queued would have
    /// called in vain, so `is_wanted` is asked afterwards.
    ///
    /// # Errors
    /// As [`Replica::propose`].
    pub async fn propose_deferred(
        self: &Arc<Self>,
        token: &WriteToken,
        batch: WriteBatch,
        is_wanted: impl FnOnce() -> bool + Send,
    ) -> Result<Applied, RaftError> {
        let command = Command { evaluated: token.evaluated(), body: Body::Write(batch) };
        let outcome = self.enqueue(command, true)?;
        if is_wanted() {
            self.flush_proposals();
        }
        self.applied_or_failed(self.learn(outcome).await?)
    }

    /// Somebody waits for a write that was proposed lazily: all of them leave now.
    pub fn flush_proposals(self: &Arc<Self>) {
        if self.proposals.batcher().flush() {
            self.start_batches();
        }
    }

    /// Raises the range's safe point and waits until that is applied here: what is read below it is refused
    /// from then on, and what it hides may be deleted.
    ///
    /// # Errors
    /// As [`Replica::propose`].
    pub async fn raise_safe_point(
        self: &Arc<Self>,
        token: &WriteToken,
        to: Timestamp,
    ) -> Result<Applied, RaftError> {
        self.propose_body(token, Body::SafePoint(to)).await
    }

    /// Deletes those of `rows` that nobody has written since they were looked at.
    ///
    /// # Errors
    /// As [`Replica::propose`].
    pub async fn delete_if_unchanged(
        self: &Arc<Self>,
        token: &WriteToken,
        rows: Vec<ConditionalDelete>,
    ) -> Result<Applied, RaftError> {
        self.propose_body(token, Body::ConditionalDelete(rows)).await
    }

    async fn propose_body(
        self: &Arc<Self>,
        token: &WriteToken,
        body: Body,
    ) -> Result<Applied, RaftError> {
        let command = Command { evaluated: token.evaluated(), body };
        self.applied_or_failed(self.propose_command(command).await?)
    }

    fn applied_or_failed(&self, outcome: ProposalOutcome) -> Result<Applied, RaftError> {
        match outcome {
            ProposalOutcome::Applied(applied) => Ok(applied),
            outcome => Err(self.failure(outcome)),
        }
    }

    pub(crate) async fn propose_command(
        self: &Arc<Self>,
        command: Command,
    ) -> Result<ProposalOutcome, RaftError> {
        let outcome = self.enqueue(command, false)?;
        self.learn(outcome).await
    }

    async fn learn(
        &self,
        outcome: oneshot::Receiver<ProposalOutcome>,
    ) -> Result<ProposalOutcome, RaftError> {
        let (range, why) = (self.range_id(), "the node stopped");
        // The caller's end is dropped only with the replica, which may have proposed it by then.
        outcome.await.map_err(|_| RaftError::Undetermined { range, why })
    }

    /// Puts a command into the queue, and sees to it that it leaves: now, or soon if it may wait for company.
    fn enqueue(
        self: &Arc<Self>,
        command: Command,
        deferred: bool,
    ) -> Result<oneshot::Receiver<ProposalOutcome>, RaftError> {
        let range = self.range_id();
        if let Some(feature) = command.feature().filter(|it| !self.context.has(*it)) {
            return Err(RaftError::NotAgreed { range, feature });
        }
        if let Body::Write(batch) = &command.body {
            // What no store takes must not be committed: applying it would stop every replica.
            cribwork_engine::check_keys(batch)
                .map_err(|error| RaftError::Refused { range, why: error.to_string() })?;
        }
        let bytes = command.encode();
        if bytes.len() > ENTRY_BYTES_MAX {
            let (size_bytes, max_bytes) = (bytes.len(), ENTRY_BYTES_MAX);
            return Err(RaftError::TooLarge { range, size_bytes, max_bytes });
        }
        if !matches!(command.body, Body::Write(_) | Body::SafePoint(_) | Body::ConditionalDelete(_))
        {
            // It changes the range, or asks something of it, on every store.
            self.flush_followers();
        }
        let (caller, outcome) = oneshot::channel();
        let since = self.context.runtime.now();
        let queued = Queued { term: command.evaluated.term, bytes, caller, since };
        let Some(start) = self.proposals.batcher().push(queued, deferred) else {
            return Err(RaftError::Busy { range, what: "the proposal queue" });
        };
        self.activity.note(Event::Write, (since.as_millis() as u64).max(1));
        match start {
            Start::Nothing => {}
            Start::Batches => self.start_batches(),
            Start::Timer => self.start_timer(),
        }
        Ok(outcome)
    }

    fn start_batches(self: &Arc<Self>) {
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move { replica.propose_batches().await }));
    }

    /// Lets commands that wait for company go when their time is up, until there are none. A timer that sleeps holds
    /// no replica, and so keeps no store open.
    fn start_timer(self: &Arc<Self>) {
        let (replica, runtime) = (Arc::downgrade(self), self.context.runtime.clone());
        self.context.runtime.spawn(Box::pin(async move {
            while let Some(left) = replica.upgrade().and_then(|it| it.flush_overdue()) {
                runtime.sleep(left).await;
            }
        }));
    }

    /// When to look again; none if no command waits for company any more.
    fn flush_overdue(self: &Arc<Self>) -> Option<Duration> {
        let context = self.context();
        loop {
            let left = self
                .proposals
                .batcher()
                .time_left(context.runtime.now(), context.options.lazy_write)?;
            if !left.is_zero() {
                return Some(left);
            }
            self.flush_proposals();
        }
    }

    async fn propose_batches(self: &Arc<Self>) {
        while self.proposals.batcher().has_due() {
            // First: what comes until the wave begins goes with it.
            let _part = self.context.group_commit.join().await;
            let Some((term, batch)) = self.proposals.batcher().next_batch() else { continue };
            let (commands, callers): (Vec<Bytes>, Vec<OutcomeSender>) =
                batch.into_iter().map(|queued| (queued.bytes, queued.caller)).unzip();
            self.context.metrics.rounds.inc();
            self.context.metrics.commands.inc_by(commands.len() as u64);
            self.propose_batch(term, &commands, callers).await;
        }
    }

    /// One entry, from proposal to fate. Returns once it is applied, refused, or its fate is left to
    /// the fate table.
    async fn propose_batch(
        self: &Arc<Self>,
        term: u64,
        commands: &[Bytes],
        callers: Vec<OutcomeSender>,
    ) {
        let context = self.context();
        let id = ProposalId { incarnation: context.incarnation, number: context.next_number() };
        let payload = encode_payload(id, commands);
        self.proposals.pending().register(id.number, term, callers);
        let deadline = context.runtime.now() + context.options.fate_timeout;
        loop {
            let Ok(active) = self.instance().await else {
                return self
                    .proposals
                    .pending()
                    .decide_all(id.number, ProposalOutcome::NotProposed);
            };
            if strikes(Quirk::EmptyEntries) {
                self.append_empty(&active, term);
            }
            let left = deadline.saturating_sub(context.runtime.now());
            match context.runtime.timeout(left, active.raft.write(term, payload.clone())).await {
                Ok(Ok(())) => return,
                Ok(Err(WriteError::NotLeader)) if has(Bug::StaleEvaluation) && !left.is_zero() => {
                    context.runtime.sleep(Duration::from_millis(20)).await;
                }
                Ok(Err(WriteError::NotLeader)) => {
                    return self
                        .proposals
                        .pending()
                        .decide_all(id.number, ProposalOutcome::NotProposed);
                }
                Ok(Err(WriteError::LeaseExpired)) => {
                    let left = deadline.saturating_sub(context.runtime.now());
                    let limit = left.min(Duration::from_millis(500));
                    let confirmed = Box::pin(self.read_index(&active, limit)).await;
                    if !matches!(confirmed, Ok(now) if now == term) && !self.still_leads(term, left)
                    {
                        return self
                            .proposals
                            .pending()
                            .decide_all(id.number, ProposalOutcome::NotProposed);
                    }
                }
                Ok(Err(WriteError::Discarded)) => {
                    return self.decide_later(id.number, "the entry was discarded here");
                }
                Ok(Err(WriteError::Fatal(why))) => {
                    // Routine when the node stops. The driver logs an instance that has failed.
                    tracing::debug!(range = %self.range_id(), why, "a proposal met a dead instance");
                    return self.decide_later(id.number, "the replica restarted");
                }
                Err(_) => {
                    return self
                        .proposals
                        .pending()
                        .decide_all(id.number, ProposalOutcome::Lost("no majority in time"));
                }
            }
        }
    }

    /// Appends entries without commands; nobody waits for them.
    fn append_empty(&self, active: &ActiveInstance, term: u64) {
        let context = self.context();
        for _ in 0..=context.runtime.random_u64() % EMPTY_ENTRIES_MAX {
            let id = ProposalId { incarnation: context.incarnation, number: context.next_number() };
            let write = active.raft.write(term, encode_payload(id, &[]));
            context.runtime.spawn(Box::pin(async move { drop(write.await) }));
        }
    }

    pub(crate) fn still_leads(&self, term: u64, left: Duration) -> bool {
        !left.is_zero() && self.leadership.is_elected_in(term)
    }

    /// The entry may still be committed by another leader: this replica learns of it by applying
    /// it, or of its end by applying an entry of a later term. Bounded.
    fn decide_later(self: &Arc<Self>, number: u64, why: &'static str) {
        let (replica, context) = (self.clone(), self.context.clone());
        let limit = context.options.fate_timeout;
        self.context.runtime.spawn(Box::pin(async move {
            context.runtime.sleep(limit).await;
            replica.proposals.pending().decide_all(number, ProposalOutcome::Lost(why));
        }));
    }

    /// Proposes this leader's barrier, again until it is applied or leadership is gone, and serves
    /// from then on.
    pub(crate) async fn commit_noop(self: &Arc<Self>, term: u64) {
        let context = self.context.clone();
        let begun = context.runtime.now();
        context.elections.begin();
        let mut work = std::pin::pin!(self.retry_noop(term));
        let soon = context.runtime.timeout(NOOP_SLOT_MAX, &mut work).await;
        context.elections.end(context.runtime.now().saturating_sub(begun));
        if soon.is_err() {
            work.await;
        }
    }

    async fn retry_noop(self: &Arc<Self>, term: u64) {
        if has(Bug::SkipBarrier) {
            return self.serve(term);
        }
        loop {
            let evaluated = Evaluated { term, epoch: self.descriptor().epoch };
            let command = Command { evaluated, body: Body::Barrier };
            // Whatever goes wrong, a leader that does not serve must go on trying.
            if let Ok(ProposalOutcome::Applied(_)) = self.propose_command(command).await {
                return self.serve(term);
            }
            if !self.still_leads(term, Duration::MAX) || self.context.is_stopping() {
                return;
            }
            self.context.runtime.sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) fn failure(&self, outcome: ProposalOutcome) -> RaftError {
        let range = self.range_id();
        match outcome {
            ProposalOutcome::StaleEpoch(now) => {
                RaftError::EpochChanged { range, epoch: now.epoch, current: vec![*now] }
            }
            ProposalOutcome::Refused(why) => RaftError::Refused { range, why: why.into() },
            ProposalOutcome::Lost(_) if has(Bug::UnknownAsRefused) => self.not_leader(),
            ProposalOutcome::Lost(why) => RaftError::Undetermined { range, why },
            ProposalOutcome::StaleLeader
            | ProposalOutcome::NotProposed
            | ProposalOutcome::Superseded => self.not_leader(),
            ProposalOutcome::Applied(_) | ProposalOutcome::Split(_) => {
                RaftError::Refused { range, why: "the command had another effect".into() }
            }
        }
    }
}
