//! Reading and evaluating at the leader.
//!
//! The order of a lease read matters: take the engine snapshot FIRST, then check lease, leadership
//! and fences by a clock read after it. A process that was paused in between then finds its lease
//! expired and throws the snapshot away.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::EngineSnapshot;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{Cf, RangeDescriptor, RangeEpoch, RuntimeExt, Timestamp};

use crate::error::RaftError;
use crate::format::command::Evaluated;
use crate::format::keys;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::replica::Replica;
use crate::replica::instance::{ActiveInstance, WriteError};
use crate::replica::mutants;
use crate::replica::state::activity::Event;

/// How long a frozen leader tries to prove that it leads.
const FROZEN_PROOF_MAX: Duration = Duration::from_millis(200);

/// Under which leadership and epoch something was read or evaluated. A command proposed with it
/// takes effect only if both still hold when it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteToken {
    term: u64,
    epoch: RangeEpoch,
}

/// The applied record and descriptor of a replica, with the engine snapshot that they were read from.
pub(crate) type AppliedView = (AppliedRecord, RangeDescriptor, Arc<dyn EngineSnapshot>);

/// An engine snapshot whose lease is not checked yet, and the term in which it was taken.
pub(super) type BegunRead = (Arc<dyn EngineSnapshot>, u64);

impl WriteToken {
    /// The leader's term.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The range's epoch at the evaluation.
    pub fn epoch(&self) -> RangeEpoch {
        self.epoch
    }

    pub(crate) fn of(term: u64, epoch: RangeEpoch) -> Self {
        Self { term, epoch }
    }

    /// The same leadership, another epoch.
    pub(crate) fn at(self, epoch: RangeEpoch) -> Self {
        Self { epoch, ..self }
    }

    pub(crate) fn evaluated(&self) -> Evaluated {
        Evaluated { term: self.term, epoch: self.epoch }
    }
}

/// A view of a range's data.
#[derive(Clone)]
pub struct ReadHandle {
    /// All families at one instant; only keys inside the descriptor's span may be read from it.
    pub snapshot: Arc<dyn EngineSnapshot>,
    /// The range as of that instant or a little later (never larger than what the snapshot holds).
    pub descriptor: Arc<RangeDescriptor>,
    /// For proposals that follow from what is read.
    pub token: WriteToken,
    /// Below this, versions may be missing in it.
    pub safe_point: Timestamp,
}

impl Replica {
    /// A linearizable view without a round trip, if this leader's lease holds.
    pub fn try_read(&self) -> Option<ReadHandle> {
        let begun = self.begin_read()?;
        self.finish_read(begun)
    }

    /// The first half of a read by the lease: the snapshot, and the term it was taken in.
    fn begin_read(&self) -> Option<BegunRead> {
        let term = self.leadership.serving_term();
        if term == 0 {
            return None;
        }
        self.note_read();
        Some((self.context.engine.snapshot(), term))
    }

    /// The second half: what was taken may be read if this leader's lease holds now.
    pub(super) fn finish_read(&self, (snapshot, term): BegunRead) -> Option<ReadHandle> {
        let stale = has(Bug::StaleLeaseRead) && self.quorum_age(term).is_some();
        if !(self.holds_lease(term) || stale) || !self.may_serve(term) {
            return None;
        }
        Some(self.handle(snapshot, term))
    }

    async fn read_by_lease(&self) -> Option<ReadHandle> {
        let begun = self.begin_read()?;
        if has(Bug::LeaseBeforeSnapshot) {
            return mutants::read_after_lease_check(self, begun).await;
        }
        hold_up(Quirk::HeldRead, &*self.context.runtime).await;
        self.finish_read(begun)
    }

    /// The term in which [`Self::try_read`] would serve now, if it would. For observers: it counts as
    /// no read.
    pub fn lease_term(&self) -> Option<u64> {
        let term = self.leadership.serving_term();
        (term != 0 && self.holds_lease(term) && self.may_serve(term)).then_some(term)
    }

    /// A linearizable view: by the lease if it holds, else by asking a majority.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`] if leadership cannot be proven in time.
    pub async fn read(self: &Arc<Self>) -> Result<ReadHandle, RaftError> {
        match self.read_by_lease().await {
            Some(handle) => Ok(handle),
            // In a box, or every request would carry the room that this takes.
            None => Box::pin(self.read_by_read_index()).await,
        }
    }

    async fn read_by_read_index(self: &Arc<Self>) -> Result<ReadHandle, RaftError> {
        let deadline = self.context.runtime.now() + self.context.options.read_timeout;
        loop {
            let term = self.serving(deadline).await?;
            self.context.metrics.read_index.inc();
            let active = self.instance().await?;
            let left = deadline.saturating_sub(self.context.runtime.now());
            if left.is_zero() {
                return Err(self.not_leader());
            }
            let confirmed = match has(Bug::SkipReadIndex) {
                true => Ok(term),
                false => self.read_index(&active, left.min(Duration::from_millis(500))).await,
            };
            match confirmed {
                Ok(confirmed) if confirmed == term && self.may_serve(term) => {
                    return Ok(self.handle(self.context.engine.snapshot(), term));
                }
                Ok(_) | Err(WriteError::LeaseExpired) => {
                    self.pause_for_change(Duration::from_millis(10)).await;
                }
                Err(_) => return Err(self.not_leader()),
            }
        }
    }

    /// A view for evaluating a command: this replica leads and has applied all that earlier leaders
    /// committed. No lease is needed, because the command is checked again when it is applied.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`] if this replica does not lead.
    pub async fn evaluate(self: &Arc<Self>) -> Result<ReadHandle, RaftError> {
        let token = self.token().await?;
        Ok(ReadHandle {
            snapshot: self.context.engine.snapshot(),
            descriptor: self.descriptor(),
            token,
            safe_point: self.safe_point(),
        })
    }

    /// The token alone, for commands that read nothing.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`] if this replica does not lead.
    pub async fn token(self: &Arc<Self>) -> Result<WriteToken, RaftError> {
        let term = self.leadership.serving_term();
        let transferring = self.leadership.is_transferring();
        let term = match term != 0 && !transferring && !self.is_frozen() {
            true => term,
            false => {
                let now = self.context.runtime.now();
                Box::pin(self.serving(now + self.context.options.read_timeout)).await?
            }
        };
        Ok(WriteToken { term, epoch: self.descriptor().epoch })
    }

    /// Proves that this replica led at a moment after this call began, and that it has applied what
    /// was committed then. Gives the term. Takes no longer than `limit`.
    pub(crate) async fn read_index(
        self: &Arc<Self>,
        active: &ActiveInstance,
        limit: Duration,
    ) -> Result<u64, WriteError> {
        let runtime = &self.context.runtime;
        let started = runtime.now();
        let asked = runtime.timeout(limit, active.raft.read_index(limit)).await;
        let term = asked.unwrap_or(Err(WriteError::LeaseExpired))?;
        match self.acknowledged(term, started, started + limit).await {
            true => Ok(term),
            false => Err(WriteError::LeaseExpired),
        }
    }

    /// The term last: the end of a term takes it away first.
    fn may_serve(&self, term: u64) -> bool {
        self.leadership.may_serve(term, || !self.is_frozen() && self.has_applied_in(term))
    }

    /// Until an entry of its own term is committed, what an earlier leader has left on a minority may still be
    /// committed by a later one (Ongaro's thesis, 3.6.2): a commit would appear below a snapshot that was read here.
    /// Only a leader that was elected cold serves before then.
    fn has_applied_in(&self, term: u64) -> bool {
        self.applied.record().position.is_some_and(|at| at.term == term) || has(Bug::SkipBarrier)
    }

    pub(super) fn handle(&self, snapshot: Arc<dyn EngineSnapshot>, term: u64) -> ReadHandle {
        let descriptor = self.descriptor();
        let token = WriteToken { term, epoch: descriptor.epoch };
        ReadHandle { snapshot, descriptor, token, safe_point: self.safe_point() }
    }

    /// Waits until this replica serves, if it leads, hands over, is frozen, or nobody is known to lead; the
    /// term.
    async fn serving(self: &Arc<Self>, deadline: Duration) -> Result<u64, RaftError> {
        loop {
            let changed = self.leadership.changed();
            let view = self.leader();
            let transferring = self.leadership.is_transferring();
            let frozen = self.is_frozen();
            if let Some(error) = self.absorbed_error() {
                return Err(error);
            }
            if view.is_self && !transferring && !frozen {
                return Ok(view.term);
            }
            let elsewhere = view.leader.is_some_and(|leader| leader.id != self.replica_id());
            if elsewhere && self.has_live_leader() {
                return Err(self.not_leader());
            }
            // Nobody knows yet who leads next, the target of a transfer included: sent there, a client
            // would be sent back, and use up its attempts within a moment. Where somebody waits, the
            // election comes first.
            self.note(Event::LeaderWait);
            // An instance would only make the election of a cold range longer.
            if self.active().is_none() && !self.is_quiet() {
                self.wake();
            }
            let left = deadline.saturating_sub(self.context.runtime.now());
            if self.context.runtime.timeout(left, changed).await.is_err() {
                return Err(match frozen {
                    true => self.frozen_error().await,
                    false => self.not_leader(),
                });
            }
        }
    }

    /// What whoever has waited for a frozen range is told: one that was merged elsewhere, without this store,
    /// has no majority any more, and is to be looked for.
    async fn frozen_error(self: &Arc<Self>) -> RaftError {
        let range = self.range_id();
        let confirmed = match self.instance().await {
            Ok(active) => self.read_index(&active, FROZEN_PROOF_MAX).await.is_ok(),
            Err(error) => return error,
        };
        match confirmed {
            true => RaftError::Merging { range },
            false => RaftError::NotLeader { range, leader: None },
        }
    }

    async fn pause_for_change(&self, limit: Duration) {
        let _ = self.context.runtime.timeout(limit, self.leadership.changed()).await;
    }
}

impl Replica {
    /// The range as of now: applied state and descriptor are read through the same engine snapshot
    /// as the data.
    pub(crate) fn applied_view(&self) -> Result<Option<AppliedView>, RaftError> {
        let snapshot = self.context.engine.snapshot();
        let range = self.range_id();
        let applied = snapshot.get(Cf::State, &keys::applied(range))?;
        let record = snapshot.get(Cf::State, &keys::replica(range))?;
        let (Some(applied), Some(record)) = (applied, record) else {
            return Ok(None);
        };
        let (applied, record) = (AppliedRecord::decode(applied)?, ReplicaRecord::decode(record)?);
        if !record.initialised || applied.position.is_none() {
            return Ok(None);
        }
        Ok(Some((applied, record.descriptor, snapshot)))
    }
}
