//! The proposal batcher: what queued while the last round of a range ran goes into one entry.
//!
//! A round costs the same for one command or a hundred, so commands per round decide throughput.
//! Batches form from what is waiting when the node's next wave begins ([`crate::context::group_commit`]). What nobody waits for is
//! held back for longer, for others to go with ([`Replica::propose_lazily`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::limits::ENTRY_BYTES_MAX;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RuntimeExt, Timestamp, WriteBatch};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::RaftError;
use crate::format::command::{Body, Command, Evaluated, ProposalId, encode_payload};
use crate::format::conditional_delete::StaleRow;
use crate::options::{ENTRY_BYTES_TARGET, PROPOSAL_BYTES_QUEUED_MAX, PROPOSALS_QUEUED_MAX};
use crate::raft::WriteError;
use crate::replica::pending::{Applied, Fate, FateSender};
use crate::replica::read::WriteToken;
use crate::replica::{LiveInstance, Replica};

/// An election is under way until its winner serves, but no longer than this: one without a majority must
/// not keep others from beginning.
const ESTABLISHING_MAX: Duration = Duration::from_millis(500);

/// Most entries that [`Quirk::EmptyEntries`] appends at once.
const EMPTY_ENTRIES_MAX: u64 = 20;

struct Queued {
    term: u64,
    bytes: Bytes,
    caller: FateSender,
    /// Runtime clock.
    since: Duration,
}

#[derive(Default)]
struct Queue {
    commands: Vec<Queued>,
    bytes: usize,
    /// So many of them, from the first on, are to leave now. The others wait for company. Zero while no round
    /// runs.
    due: usize,
    running: bool,
    /// A timer sees to it that those others do not wait for too long.
    timed: bool,
}

/// Commands of one range that wait for the next round.
#[derive(Default)]
pub(crate) struct Batcher {
    queue: Mutex<Queue>,
}

impl Batcher {
    /// True if no command waits, and no round runs.
    pub(crate) fn is_empty(&self) -> bool {
        let queue = self.queue.lock();
        queue.commands.is_empty() && !queue.running
    }

    /// Keeps no room for more than it holds.
    pub(crate) fn shrink(&self) {
        self.queue.lock().commands.shrink_to_fit();
    }

    /// Whatever is here is to leave now. True if the caller has to start the rounds for that.
    fn hurry(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.due = queue.commands.len();
        queue.due > 0 && !std::mem::replace(&mut queue.running, true)
    }

    /// For how much longer the first of those that wait for company may do so, if each may for `limit`. None if
    /// there are none: the timer ends then.
    fn patience(&self, now: Duration, limit: Duration) -> Option<Duration> {
        let mut queue = self.queue.lock();
        let until = queue.commands.get(queue.due).map(|command| command.since + limit);
        queue.timed = until.is_some();
        until.map(|until| until.saturating_sub(now))
    }

    /// Whether another round is due. If not, the rounds are over until somebody starts them again.
    fn goes_on(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.running = queue.due > 0;
        queue.running
    }

    /// Commands for one entry: all of one term, up to a size.
    fn next_round(&self) -> Option<(u64, Vec<Queued>)> {
        let mut queue = self.queue.lock();
        let term = queue.commands.first()?.term;
        let mut bytes = 0;
        let count = queue
            .commands
            .iter()
            .take_while(|command| {
                bytes += command.bytes.len();
                command.term == term && bytes <= ENTRY_BYTES_TARGET
            })
            .count()
            .max(1);
        // Those that wait for company and still fit have found it.
        queue.due = queue.due.saturating_sub(count);
        let round: Vec<Queued> = queue.commands.drain(..count).collect();
        queue.bytes -= round.iter().map(|command| command.bytes.len()).sum::<usize>();
        Some((term, round))
    }
}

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
        if self.batcher.hurry() {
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
        if let Some(feature) = command.feature().filter(|it| !self.shared().has(*it)) {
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
        let since = self.shared().runtime.now();
        let (start, time) = {
            let mut queue = self.batcher.queue.lock();
            if queue.commands.len() >= PROPOSALS_QUEUED_MAX
                || queue.bytes + bytes.len() > PROPOSAL_BYTES_QUEUED_MAX
            {
                return Err(RaftError::Busy { range, what: "the proposal queue" });
            }
            queue.bytes += bytes.len();
            queue.commands.push(Queued { term: command.evaluated.term, bytes, caller, since });
            if may_wait {
                (false, !std::mem::replace(&mut queue.timed, true))
            } else {
                queue.due = queue.commands.len();
                (!std::mem::replace(&mut queue.running, true), false)
            }
        };
        self.last_write_ms.store((since.as_millis() as u64).max(1), Ordering::Relaxed);
        if start {
            self.start_rounds();
        }
        if time {
            self.start_timer();
        }
        Ok(fate)
    }

    fn start_rounds(self: &Arc<Self>) {
        let replica = self.clone();
        self.shared().runtime.spawn(Box::pin(async move { replica.run_rounds().await }));
    }

    /// Lets commands that wait for company go when their time is up, until there are none. A timer that sleeps holds
    /// no replica, and so keeps no store open.
    fn start_timer(self: &Arc<Self>) {
        let (replica, runtime) = (Arc::downgrade(self), self.shared().runtime.clone());
        self.shared().runtime.spawn(Box::pin(async move {
            while let Some(left) = replica.upgrade().and_then(|it| it.hurry_overdue()) {
                runtime.sleep(left).await;
            }
        }));
    }

    /// When to look again; none if no command waits for company any more.
    fn hurry_overdue(self: &Arc<Self>) -> Option<Duration> {
        let shared = self.shared();
        loop {
            let left = self.batcher.patience(shared.runtime.now(), shared.options.lazy_write)?;
            if !left.is_zero() {
                return Some(left);
            }
            self.hurry_proposals();
        }
    }

    async fn run_rounds(self: &Arc<Self>) {
        while self.batcher.goes_on() {
            // First: what comes until the wave begins goes with it.
            let _part = self.shared().waves.join().await;
            let Some((term, round)) = self.batcher.next_round() else { continue };
            let (commands, callers): (Vec<Bytes>, Vec<FateSender>) =
                round.into_iter().map(|queued| (queued.bytes, queued.caller)).unzip();
            self.shared().metrics.rounds.inc();
            self.shared().metrics.commands.inc_by(commands.len() as u64);
            self.run_round(term, &commands, callers).await;
        }
    }

    /// One entry, from proposal to fate. Returns once it is applied, refused, or its fate is left to
    /// the fate table.
    async fn run_round(self: &Arc<Self>, term: u64, commands: &[Bytes], callers: Vec<FateSender>) {
        let shared = self.shared();
        let id = ProposalId { nonce: shared.nonce, number: shared.next_number() };
        let payload = encode_payload(id, commands);
        self.fates.register(id.number, term, callers);
        let deadline = shared.runtime.now() + shared.options.fate_timeout;
        loop {
            let Ok(live) = self.instance().await else {
                return self.fates.decide_all(id.number, Fate::NotProposed);
            };
            if strikes(Quirk::EmptyEntries) {
                self.append_empty(&live, term);
            }
            let left = deadline.saturating_sub(shared.runtime.now());
            match shared.runtime.timeout(left, live.raft.write(term, payload.clone())).await {
                Ok(Ok(())) => return,
                Ok(Err(WriteError::NotLeader)) if has(Bug::StaleEvaluation) && !left.is_zero() => {
                    shared.runtime.sleep(Duration::from_millis(20)).await;
                }
                Ok(Err(WriteError::NotLeader)) => {
                    return self.fates.decide_all(id.number, Fate::NotProposed);
                }
                Ok(Err(WriteError::LeaseExpired)) => {
                    let left = deadline.saturating_sub(shared.runtime.now());
                    let limit = left.min(Duration::from_millis(500));
                    let confirmed = Box::pin(self.confirm(&live, limit)).await;
                    if !matches!(confirmed, Ok(now) if now == term) && !self.still_leads(term, left)
                    {
                        return self.fates.decide_all(id.number, Fate::NotProposed);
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
                    return self.fates.decide_all(id.number, Fate::Lost("no majority in time"));
                }
            }
        }
    }

    /// Appends entries without commands; nobody waits for them.
    fn append_empty(&self, live: &LiveInstance, term: u64) {
        let shared = self.shared();
        for _ in 0..=shared.runtime.random_u64() % EMPTY_ENTRIES_MAX {
            let id = ProposalId { nonce: shared.nonce, number: shared.next_number() };
            let write = live.raft.write(term, encode_payload(id, &[]));
            shared.runtime.spawn(Box::pin(async move { drop(write.await) }));
        }
    }

    pub(crate) fn still_leads(&self, term: u64, left: Duration) -> bool {
        let seen = *self.seen.lock();
        !left.is_zero() && seen.leader == Some(self.replica_id()) && seen.term == term
    }

    /// The entry may still be committed by another leader: this replica learns of it by applying
    /// it, or of its end by applying an entry of a later term. Bounded.
    fn decide_later(self: &Arc<Self>, number: u64, why: &'static str) {
        let (replica, shared) = (self.clone(), self.shared().clone());
        let limit = shared.options.fate_timeout;
        self.shared().runtime.spawn(Box::pin(async move {
            shared.runtime.sleep(limit).await;
            replica.fates.decide_all(number, Fate::Lost(why));
        }));
    }

    /// Proposes this leader's barrier, again until it is applied or leadership is gone, and serves
    /// from then on.
    pub(crate) async fn establish(self: &Arc<Self>, term: u64) {
        let shared = self.shared().clone();
        let begun = shared.runtime.now();
        shared.elections.begin();
        let mut work = std::pin::pin!(self.establish_at_last(term));
        let soon = shared.runtime.timeout(ESTABLISHING_MAX, &mut work).await;
        shared.elections.end(shared.runtime.now().saturating_sub(begun));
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
            if !self.still_leads(term, Duration::MAX) || self.shared().is_stopping() {
                return;
            }
            self.shared().runtime.sleep(Duration::from_millis(20)).await;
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
