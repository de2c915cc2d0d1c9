//! Proposing commands. Those that queue until the store's next group starts share one log entry.
//!
//! An entry costs about the same for one command as for a hundred, so the batch size determines throughput. Each
//! group ([`crate::context::group_commit`]) takes one batch from a range, whether or not its earlier ones have
//! committed. A write that no client waits for is deferred, to share an entry with later ones
//! ([`Replica::propose_deferred`]).
//!
//! Invariant: commands enter the log in queue order, or not at all. Callers rely on that after a write whose outcome
//! they did not wait for. So a batch keeps the range's *turn* for as long as it may have to be submitted again.
//! The exception is a batch that waits for room in the instance's queue: a later batch may overtake it, but only while
//! its callers still wait for its outcome.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::limits::ENTRY_BYTES_MAX;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{BoxFuture, FeatureLevel, RuntimeExt, Timestamp, WriteBatch};
use tokio::sync::oneshot;

use crate::error::RaftError;
use crate::format::command::{Body, Command, Evaluated, ProposalId};
use crate::format::conditional_delete::ConditionalDelete;
use crate::format::destroyed::Form;
use crate::format::records::CommandsEntry;
use crate::machine::invariants::check_bounds;
use crate::machine::outcome::{Applied, ProposalOutcome};
use crate::options::READ_INDEX_ATTEMPT;
use crate::replica::Replica;
use crate::replica::instance::{ActiveInstance, WriteError};
use crate::replica::pending::OutcomeSender;
use crate::replica::read::WriteToken;
use crate::replica::state::activity::Event;
use crate::replica::state::proposals::{Batch, Queued, Start};

/// How long a new leader's no-op holds an election slot at most. A leader without a quorum must not block other
/// elections.
const NOOP_SLOT_MAX: Duration = Duration::from_millis(500);

/// The shortest interval between two checks of an uncommitted entry: one timer tick.
const PATIENCE_MIN: Duration = Duration::from_millis(1);

/// The next group does not wait until an entry of this size has committed. A larger entry would be no cheaper for each
/// byte, and the network should not be idle while the disks write.
const AWAITED_BYTES_MAX: usize = 256 << 10;

/// Most entries that [`Quirk::EmptyEntries`] appends at once.
const EMPTY_ENTRIES_MAX: u64 = 20;

impl Replica {
    /// Proposes an evaluated write and waits until it is applied here.
    ///
    /// # Errors
    /// Any [`RaftError`]. All but `Undetermined` mean that the write has not been and will not be applied.
    pub async fn propose(
        self: &Arc<Self>,
        token: &WriteToken,
        batch: WriteBatch,
    ) -> Result<Applied, RaftError> {
        self.propose_body(token, Body::Write(batch)).await
    }

    /// Like [`Replica::propose`], for a write that no client waits for. It joins the next batch, or is flushed after
    /// [`crate::MultiRaftOptions::lazy_write`].
    ///
    /// A task that starts waiting for the write calls [`Replica::flush_proposals`]. Such a call has no effect before
    /// the write is queued, so `is_wanted` is checked after queueing.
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

    /// When the entry at `index`, which this replica proposed, was committed, by the runtime's clock. For diagnostics:
    /// only recent times are kept, and an older entry gets the oldest of them.
    pub fn committed_at(&self, index: u64) -> Option<Duration> {
        self.proposals.pending().committed_at(index)
    }

    /// Proposes all deferred writes now.
    pub fn flush_proposals(self: &Arc<Self>) {
        if self.proposals.batcher().flush() {
            self.start_batch();
        }
    }

    /// Raises the range's GC safe point and waits until that is applied here. From then on, reads below it are refused,
    /// and the versions that it hides may be deleted.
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

    /// As [`Replica::propose`], for a batch whose range deletions destroy history at `ts`. The range records that for
    /// change feeds, if the cluster supports them.
    ///
    /// # Errors
    /// As [`Replica::propose`]. [`RaftError::Refused`] until this process has learned the cluster's feature level.
    pub async fn propose_destroy(
        self: &Arc<Self>,
        token: &WriteToken,
        batch: WriteBatch,
        ts: Timestamp,
    ) -> Result<Applied, RaftError> {
        let body = match self.context.features() {
            Some(level) if level >= FeatureLevel::SAFEGUARDS => {
                Body::Destroy(ts, batch, Form::Listed)
            }
            Some(level) if level >= FeatureLevel::FEED => Body::Destroy(ts, batch, Form::Covering),
            Some(_) => Body::Write(batch),
            None => {
                let why = "the cluster's feature level is not known yet".to_owned();
                return Err(RaftError::Refused { range: self.range_id(), why });
            }
        };
        self.propose_body(token, body).await
    }

    /// Deletes those of `rows` that have not been overwritten since they were read.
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

    /// Queues `commands` in order, so that they share an entry if they fit. Returns the result of each.
    pub(crate) async fn propose_commands(
        self: &Arc<Self>,
        commands: Vec<Command>,
    ) -> Vec<Result<ProposalOutcome, RaftError>> {
        // All are deferred until the last one is queued.
        let queued: Vec<_> = commands.into_iter().map(|it| self.enqueue(it, true)).collect();
        self.flush_proposals();
        let mut results = Vec::with_capacity(queued.len());
        for outcome in queued {
            results.push(async { self.learn(outcome?).await }.await);
        }
        results
    }

    async fn learn(
        &self,
        outcome: oneshot::Receiver<ProposalOutcome>,
    ) -> Result<ProposalOutcome, RaftError> {
        let (range, why) = (self.range_id(), "the node stopped");
        // The sender is dropped only with the replica, which may have proposed the command by then.
        outcome.await.map_err(|_| RaftError::Undetermined { range, why })
    }

    /// Refuses a write that apply would reject. Once committed, it would stop every replica.
    fn check_write(&self, evaluated: Evaluated, batch: &WriteBatch) -> Result<(), String> {
        cribwork_engine::check_keys(batch).map_err(|error| error.to_string())?;
        let range = self.descriptor();
        // A write of another version has no effect.
        if evaluated.epoch.version == range.epoch.version {
            check_bounds(&range, batch)
        } else {
            Ok(())
        }
    }

    /// Queues a command, and starts the batch task or, for a deferred command, the flush timer.
    fn enqueue(
        self: &Arc<Self>,
        command: Command,
        deferred: bool,
    ) -> Result<oneshot::Receiver<ProposalOutcome>, RaftError> {
        let range = self.range_id();
        if let Some(feature) = command.feature().filter(|it| !self.context.has(*it)) {
            return Err(RaftError::NotAgreed { range, feature });
        }
        if let Body::Write(batch) | Body::Destroy(_, batch, _) = &command.body {
            self.check_write(command.evaluated, batch)
                .map_err(|why| RaftError::Refused { range, why })?;
        }
        let bytes = command.encode();
        if bytes.len() > ENTRY_BYTES_MAX {
            let (size_bytes, max_bytes) = (bytes.len(), ENTRY_BYTES_MAX);
            return Err(RaftError::TooLarge { range, size_bytes, max_bytes });
        }
        if !matches!(command.body, Body::Write(_) | Body::SafePoint(_) | Body::ConditionalDelete(_))
        {
            // Every store must apply this command promptly.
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
            Start::Batch => self.start_batch(),
            Start::Timer => self.start_timer(),
        }
        Ok(outcome)
    }

    fn start_batch(self: &Arc<Self>) {
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move { replica.propose_next().await }));
    }

    /// Flushes deferred commands as they time out, until none is left. The sleeping timer holds only a weak reference,
    /// so it does not keep the store open.
    fn start_timer(self: &Arc<Self>) {
        let (replica, runtime) = (Arc::downgrade(self), self.context.runtime.clone());
        self.context.runtime.spawn(Box::pin(async move {
            while let Some(left) = replica.upgrade().and_then(|it| it.flush_overdue()) {
                runtime.sleep(left).await;
            }
        }));
    }

    /// Flushes if a deferred command has timed out. Returns the time until the next check, or `None` if none is
    /// deferred.
    fn flush_overdue(self: &Arc<Self>) -> Option<Duration> {
        let context = self.context();
        loop {
            let limit = context.options.lazy_write;
            let left = self.proposals.batcher().time_left(context.runtime.now(), limit)?;
            if !left.is_zero() {
                return Some(left);
            }
            self.flush_proposals();
        }
    }

    async fn propose_next(self: &Arc<Self>) {
        // Join first, so that commands that arrive before the group starts are included.
        let mut ticket = self.context.group_commit.join().await;
        let Some(batch) = self.proposals.batcher().next_batch() else { return self.pass_turn() };
        let Batch { term, commands, bytes, overlaps } = batch;
        // If it overlaps, a group has already stopped waiting for this range.
        let is_excused = overlaps || bytes >= AWAITED_BYTES_MAX;
        if is_excused && let Some(ticket) = &mut ticket {
            ticket.excuse();
        }
        let (commands, callers): (Vec<Bytes>, Vec<OutcomeSender>) =
            commands.into_iter().map(|queued| (queued.bytes, queued.caller)).unzip();
        self.context.metrics.rounds.inc();
        self.context.metrics.commands.inc_by(commands.len() as u64);
        self.backlog.add(bytes);
        let mut has_turn = true;
        self.propose_batch(&mut has_turn, term, &commands, callers).await;
        if has_turn {
            self.pass_turn();
        }
        if self.proposals.batcher().finish(bytes) {
            self.start_batch();
        }
    }

    fn pass_turn(self: &Arc<Self>) {
        if self.proposals.batcher().pass_turn() {
            self.start_batch();
        }
    }

    /// Waits for `write` until `deadline`. While it is slow, the deferred followers get the backlog, because a needed
    /// follower may have failed.
    async fn await_commit<T>(&self, mut write: BoxFuture<T>, deadline: Duration) -> Option<T> {
        let (runtime, patience) = (&self.context.runtime, self.context.options.lazy_append);
        loop {
            let left = deadline.saturating_sub(runtime.now());
            match runtime.timeout(left.min(patience.max(PATIENCE_MIN)), &mut write).await {
                Ok(result) => return Some(result),
                Err(_) if runtime.now() >= deadline => return None,
                Err(_) => self.backlog.flush(),
            }
        }
    }

    /// Proposes one entry. Returns once it is applied or refused, or its outcome is left to the pending proposals.
    /// Passes the turn on, and clears `has_turn`, as soon as the entry is unlikely to be refused.
    async fn propose_batch(
        self: &Arc<Self>,
        has_turn: &mut bool,
        term: u64,
        commands: &[Bytes],
        callers: Vec<OutcomeSender>,
    ) {
        let context = self.context();
        let id = ProposalId { incarnation: context.incarnation, number: context.next_number() };
        let entry = CommandsEntry::new(term, id, commands);
        self.proposals.pending().register(id.number, term, callers);
        let deadline = context.runtime.now() + context.options.fate_timeout;
        let not_proposed =
            || self.proposals.pending().decide_all(id.number, ProposalOutcome::NotProposed);
        loop {
            let Ok(active) = self.instance().await else {
                return not_proposed();
            };
            if strikes(Quirk::EmptyEntries) {
                self.append_empty(&active, term);
            }
            let left = deadline.saturating_sub(context.runtime.now());
            let mut write = active.raft.write(term, entry.clone());
            let written = match futures::poll!(&mut write) {
                Poll::Ready(written) => Some(written),
                Poll::Pending => {
                    if active.writes_in(term) && std::mem::take(has_turn) {
                        self.pass_turn();
                    }
                    self.await_commit(write, deadline).await
                }
            };
            active.note_write(term, matches!(written, Some(Ok(()))));
            match written {
                Some(Ok(())) => return,
                Some(Err(WriteError::NotLeader))
                    if mutant!("stale-evaluation") && !left.is_zero() =>
                {
                    context.runtime.sleep(Duration::from_millis(20)).await;
                }
                Some(Err(WriteError::NotLeader)) => {
                    return not_proposed();
                }
                Some(Err(WriteError::LeaseExpired)) => {
                    let may_retry = Box::pin(self.confirm_term(&active, term, deadline)).await;
                    if !may_retry || !*has_turn {
                        return not_proposed();
                    }
                }
                Some(Err(WriteError::Discarded)) => {
                    return self.decide_later(id.number, "the entry was discarded on this replica");
                }
                Some(Err(WriteError::Fatal(why))) => {
                    // This is routine during shutdown. The ticker logs failed instances.
                    tracing::debug!(range = %self.range_id(), why, "a proposal reached a stopped Raft instance");
                    return self.decide_later(id.number, "the replica restarted");
                }
                None => {
                    return self.proposals.pending().decide_all(
                        id.number,
                        ProposalOutcome::Lost(context.stages.timeout_cause()),
                    );
                }
            }
        }
    }

    /// Tries to renew the lease after a write was refused for lack of one. Returns true if a retry may succeed.
    async fn confirm_term(
        self: &Arc<Self>,
        active: &ActiveInstance,
        term: u64,
        deadline: Duration,
    ) -> bool {
        let left = deadline.saturating_sub(self.context.runtime.now());
        match self.read_index(active, left.min(READ_INDEX_ATTEMPT)).await {
            Ok(now) => now == term,
            Err(WriteError::LeaseExpired) => self.still_leads(term, left),
            // A stopped instance fails at once, so retrying would never yield.
            Err(_) => false,
        }
    }

    /// Appends entries without commands, and does not wait for them.
    fn append_empty(&self, active: &ActiveInstance, term: u64) {
        let context = self.context();
        for _ in 0..=context.runtime.random_u64() % EMPTY_ENTRIES_MAX {
            let id = ProposalId { incarnation: context.incarnation, number: context.next_number() };
            let write = active.raft.write(term, CommandsEntry::new(term, id, &[]));
            context.runtime.spawn(Box::pin(async move { drop(write.await) }));
        }
    }

    pub(crate) fn still_leads(&self, term: u64, left: Duration) -> bool {
        !left.is_zero() && self.leadership.is_elected_in(term)
    }

    /// Reports the proposal as lost after a timeout. Until then another leader may commit the entry, and this replica
    /// learns the outcome by applying either it or an entry of a later term.
    fn decide_later(self: &Arc<Self>, number: u64, why: &'static str) {
        let (replica, context) = (self.clone(), self.context.clone());
        let limit = context.options.fate_timeout;
        self.context.runtime.spawn(Box::pin(async move {
            context.runtime.sleep(limit).await;
            replica.proposals.pending().decide_all(number, ProposalOutcome::Lost(why));
        }));
    }

    /// Proposes the new leader's no-op until it is applied or leadership is lost, and then starts serving.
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
        if mutant!("skip-barrier") {
            return self.serve(term);
        }
        loop {
            let evaluated = Evaluated { term, epoch: self.descriptor().epoch };
            let command = Command { evaluated, body: Body::Barrier };
            // A leader that does not serve yet must retry after any error.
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
            ProposalOutcome::Lost(_) if mutant!("unknown-as-refused") => self.not_leader(),
            ProposalOutcome::Lost(why) => RaftError::Undetermined { range, why },
            ProposalOutcome::StaleLeader
            | ProposalOutcome::NotProposed
            | ProposalOutcome::Superseded => self.not_leader(),
            ProposalOutcome::Applied(_) | ProposalOutcome::Split(_) => {
                RaftError::Refused { range, why: "the command had an unexpected outcome".into() }
            }
        }
    }
}
