//! The proposal batcher: what queued while the last round of a range ran goes into one entry.
//!
//! A round costs the same for one command or a hundred, so commands per round decide throughput.
//! Batches form from what is waiting when the node's next wave begins ([`crate::context::group_commit`]). What nobody waits for is
//! held back for longer, for others to go with ([`Replica::propose_lazily`]).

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
use crate::format::conditional_delete::StaleRow;
use crate::machine::outcome::{Applied, Fate};
use crate::replica::Replica;
use crate::replica::instance::{LiveInstance, WriteError};
use crate::replica::pending::FateSender;
use crate::replica::read::WriteToken;
use crate::replica::state::activity::Event;
use crate::replica::state::proposals::{Queued, Start};

/// An election is under way until its winner serves, but no longer than this: one without a majority must
/// not keep others from beginning.
const ESTABLISHING_MAX: Duration = Duration::from_millis(500);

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
    /// Whoever comes to wait for it calls [`Replica::hurry_proposals`]. One who came before it was queued would have
    /// called in vain, so `is_wanted` is asked afterwards.
    ///
    /// # Errors
    /// As [`Replica::propose`].
    pub async fn propose_lazily(
        self: &Arc<Self>,
        token: &WriteToken,
        batch: WriteBatch,
        is_wanted: impl FnOnce() -> bool + Send,
    ) -> Result<Applied, RaftError> {
        let command = Command { evaluated: token.evaluated(), body: Body::Write(batch) };
        let fate = self.enqueue(command, true)?;
        if is_wanted() {
            self.hurry_proposals();
        }
        self.applied_or_failed(self.learn(fate).await?)
    }

    /// Somebody waits for a write that was proposed lazily: all of them leave now.
    pub fn hurry_proposals(self: &Arc<Self>) {
        if self.proposals.batcher().hurry() {
            self.start_rounds();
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
    pub async fn delete_stale(
        self: &Arc<Self>,
        token: &WriteToken,
        rows: Vec<StaleRow>,
    ) -> Result<Applied, RaftError> {
        self.propose_body(token, Body::DeleteStale(rows)).await
    }

    async fn propose_body(
        self: &Arc<Self>,
        token: &WriteToken,
        body: Body,
    ) -> Result<Applied, RaftError> {
        let command = Command { evaluated: token.evaluated(), body };
        self.applied_or_failed(self.propose_command(command).await?)
    }

    fn applied_or_failed(&self, fate: Fate) -> Result<Applied, RaftError> {
        match fate {
            Fate::Applied(applied) => Ok(applied),
            fate => Err(self.failure(fate)),
        }
    }

    pub(crate) async fn propose_command(
        self: &Arc<Self>,
        command: Command,
    ) -> Result<Fate, RaftError> {
        let fate = self.enqueue(command, false)?;
        self.learn(fate).await
    }

    async fn learn(&self, fate: oneshot::Receiver<Fate>) -> Result<Fate, RaftError> {
        let (range, why) = (self.range_id(), "the node stopped");
        // The caller's end is dropped only with the replica, which may have proposed it by then.
        fate.await.map_err(|_| RaftError::Undetermined { range, why })
    }

    /// Puts a command into the queue, and sees to it that it leaves: now, or soon if it may wait for company.
    fn enqueue(
        self: &Arc<Self>,
        command: Command,
        may_wait: bool,
    ) -> Result<oneshot::Receiver<Fate>, RaftError> {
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
        if !matches!(command.body, Body::Write(_) | Body::SafePoint(_) | Body::DeleteStale(_)) {
            // It changes the range, or asks something of it, on every store.
            self.hurry_followers();
        }
        let (caller, fate) = oneshot::channel();
        let since = self.context.runtime.now();
        let queued = Queued { term: command.evaluated.term, bytes, caller, since };
        let Some(start) = self.proposals.batcher().push(queued, may_wait) else {
            return Err(RaftError::Busy { range, what: "the proposal queue" });
        };
        self.activity.note(Event::Write, (since.as_millis() as u64).max(1));
        match start {
            Start::Nothing => {}
            Start::Batches => self.start_rounds(),
            Start::Timer => self.start_timer(),
        }
        Ok(fate)
    }

    fn start_rounds(self: &Arc<Self>) {
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move { replica.run_rounds().await }));
    }

    /// Lets commands that wait for company go when their time is up, until there are none. A timer that sleeps holds
    /// no replica, and so keeps no store open.
    fn start_timer(self: &Arc<Self>) {
        let (replica, runtime) = (Arc::downgrade(self), self.context.runtime.clone());
        self.context.runtime.spawn(Box::pin(async move {
            while let Some(left) = replica.upgrade().and_then(|it| it.hurry_overdue()) {
                runtime.sleep(left).await;
            }
        }));
    }

    /// When to look again; none if no command waits for company any more.
    fn hurry_overdue(self: &Arc<Self>) -> Option<Duration> {
        let context = self.context();
        loop {
            let left = self
                .proposals
                .batcher()
                .patience(context.runtime.now(), context.options.lazy_write)?;
            if !left.is_zero() {
                return Some(left);
            }
            self.hurry_proposals();
        }
    }

    async fn run_rounds(self: &Arc<Self>) {
        while self.proposals.batcher().goes_on() {
            // First: what comes until the wave begins goes with it.
            let _part = self.context.waves.join().await;
            let Some((term, round)) = self.proposals.batcher().next_round() else { continue };
            let (commands, callers): (Vec<Bytes>, Vec<FateSender>) =
                round.into_iter().map(|queued| (queued.bytes, queued.caller)).unzip();
            self.context.metrics.rounds.inc();
            self.context.metrics.commands.inc_by(commands.len() as u64);
            self.run_round(term, &commands, callers).await;
        }
    }

    /// One entry, from proposal to fate. Returns once it is applied, refused, or its fate is left to
    /// the fate table.
    async fn run_round(self: &Arc<Self>, term: u64, commands: &[Bytes], callers: Vec<FateSender>) {
        let context = self.context();
        let id = ProposalId { nonce: context.nonce, number: context.next_number() };
        let payload = encode_payload(id, commands);
        self.proposals.pending().register(id.number, term, callers);
        let deadline = context.runtime.now() + context.options.fate_timeout;
        loop {
            let Ok(live) = self.instance().await else {
                return self.proposals.pending().decide_all(id.number, Fate::NotProposed);
            };
            if strikes(Quirk::EmptyEntries) {
                self.append_empty(&live, term);
            }
            let left = deadline.saturating_sub(context.runtime.now());
            match context.runtime.timeout(left, live.raft.write(term, payload.clone())).await {
                Ok(Ok(())) => return,
                Ok(Err(WriteError::NotLeader)) if has(Bug::StaleEvaluation) && !left.is_zero() => {
                    context.runtime.sleep(Duration::from_millis(20)).await;
                }
                Ok(Err(WriteError::NotLeader)) => {
                    return self.proposals.pending().decide_all(id.number, Fate::NotProposed);
                }
                Ok(Err(WriteError::LeaseExpired)) => {
                    let left = deadline.saturating_sub(context.runtime.now());
                    let limit = left.min(Duration::from_millis(500));
                    let confirmed = Box::pin(self.confirm(&live, limit)).await;
                    if !matches!(confirmed, Ok(now) if now == term) && !self.still_leads(term, left)
                    {
                        return self.proposals.pending().decide_all(id.number, Fate::NotProposed);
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
                        .decide_all(id.number, Fate::Lost("no majority in time"));
                }
            }
        }
    }

    /// Appends entries without commands; nobody waits for them.
    fn append_empty(&self, live: &LiveInstance, term: u64) {
        let context = self.context();
        for _ in 0..=context.runtime.random_u64() % EMPTY_ENTRIES_MAX {
            let id = ProposalId { nonce: context.nonce, number: context.next_number() };
            let write = live.raft.write(term, encode_payload(id, &[]));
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
            replica.proposals.pending().decide_all(number, Fate::Lost(why));
        }));
    }

    /// Proposes this leader's barrier, again until it is applied or leadership is gone, and serves
    /// from then on.
    pub(crate) async fn establish(self: &Arc<Self>, term: u64) {
        let context = self.context.clone();
        let begun = context.runtime.now();
        context.elections.begin();
        let mut work = std::pin::pin!(self.establish_at_last(term));
        let soon = context.runtime.timeout(ESTABLISHING_MAX, &mut work).await;
        context.elections.end(context.runtime.now().saturating_sub(begun));
        if soon.is_err() {
            work.await;
        }
    }

    async fn establish_at_last(self: &Arc<Self>, term: u64) {
        if has(Bug::SkipBarrier) {
            return self.serve(term);
        }
        loop {
            let evaluated = Evaluated { term, epoch: self.descriptor().epoch };
            let command = Command { evaluated, body: Body::Barrier };
            // Whatever goes wrong, a leader that does not serve must go on trying.
            if let Ok(Fate::Applied(_)) = self.propose_command(command).await {
                return self.serve(term);
            }
            if !self.still_leads(term, Duration::MAX) || self.context.is_stopping() {
                return;
            }
            self.context.runtime.sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) fn failure(&self, fate: Fate) -> RaftError {
        let range = self.range_id();
        match fate {
            Fate::StaleEpoch(now) => {
                RaftError::EpochChanged { range, epoch: now.epoch, current: vec![*now] }
            }
            Fate::Refused(why) => RaftError::Refused { range, why: why.into() },
            Fate::Lost(_) if has(Bug::UnknownAsRefused) => self.not_leader(),
            Fate::Lost(why) => RaftError::Undetermined { range, why },
            Fate::StaleLeader | Fate::NotProposed | Fate::Superseded => self.not_leader(),
            Fate::Applied(_) | Fate::Split(_) => {
                RaftError::Refused { range, why: "the command had another effect".into() }
            }
        }
    }
}
