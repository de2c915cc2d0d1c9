//! Reads and command evaluation at the leader: lease reads and ReadIndex.
//!
//! A lease read must take the engine snapshot first, and then check the lease, leadership and fences against a later
//! clock reading. A process that was paused in between then finds its lease expired and discards the snapshot.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::EngineSnapshot;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{Cf, RangeDescriptor, RangeEpoch, RuntimeExt, Timestamp};

use crate::error::RaftError;
use crate::format::command::Evaluated;
use crate::format::keys;
use crate::format::records::{AppliedRecord, ReplicaRecord};
use crate::options::READ_INDEX_ATTEMPT;
use crate::replica::Replica;
use crate::replica::instance::{ActiveInstance, WriteError};
use crate::replica::mutants;
use crate::replica::state::activity::Event;

/// How long a frozen leader tries to confirm its leadership.
const FROZEN_PROOF_MAX: Duration = Duration::from_millis(200);

/// The term and epoch under which a read or evaluation ran. A command proposed with this token takes effect only if
/// both still hold when it is applied.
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

    /// The same term with another epoch.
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
    /// The store's data at one instant. Only keys inside the descriptor's span may be read from it.
    pub snapshot: Arc<dyn EngineSnapshot>,
    /// The range at that instant or slightly later. It never covers more than the snapshot holds.
    pub descriptor: Arc<RangeDescriptor>,
    /// The token for proposals that depend on this read.
    pub token: WriteToken,
    /// The GC safe point: versions below it may be missing.
    pub safe_point: Timestamp,
}

impl Replica {
    /// Returns a linearizable view without a round trip, if this replica holds the leader lease.
    pub fn try_read(&self) -> Option<ReadHandle> {
        let begun = self.begin_read()?;
        self.finish_read(begun)
    }

    /// The first half of a lease read: takes the engine snapshot.
    fn begin_read(&self) -> Option<BegunRead> {
        let term = self.leadership.serving_term();
        if term == 0 {
            return None;
        }
        self.note_read();
        Some((self.context.engine.data_snapshot(), term))
    }

    /// The second half of a lease read: returns the view if the lease holds now.
    pub(super) fn finish_read(&self, (snapshot, term): BegunRead) -> Option<ReadHandle> {
        let stale = mutant!("stale-lease-read") && self.quorum_age(term).is_some();
        if !(self.holds_lease(term) || stale) || !self.may_serve(term) {
            return None;
        }
        Some(self.handle(snapshot, term))
    }

    async fn read_by_lease(&self) -> Option<ReadHandle> {
        let begun = self.begin_read()?;
        if mutant!("lease-before-snapshot") {
            return mutants::read_after_lease_check(self, begun).await;
        }
        hold_up(Quirk::HeldRead, &*self.context.runtime).await;
        self.finish_read(begun)
    }

    /// The term in which [`Self::try_read`] would serve now, if any. For observers: it does not count as a read.
    pub fn lease_term(&self) -> Option<u64> {
        let term = self.leadership.serving_term();
        (term != 0 && self.holds_lease(term) && self.may_serve(term)).then_some(term)
    }

    /// Returns a linearizable view, by the leader lease if it holds and otherwise by ReadIndex.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`] if leadership cannot be confirmed in time.
    pub async fn read(self: &Arc<Self>) -> Result<ReadHandle, RaftError> {
        match self.read_by_lease().await {
            Some(handle) => Ok(handle),
            // Boxed, so that the large slow path does not enlarge the future of every request.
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
            let confirmed = match mutant!("skip-read-index") {
                true => Ok(term),
                false => self.read_index(&active, left.min(READ_INDEX_ATTEMPT)).await,
            };
            match confirmed {
                Ok(confirmed) if confirmed == term && self.may_serve(term) => {
                    return Ok(self.handle(self.context.engine.data_snapshot(), term));
                }
                Ok(_) | Err(WriteError::LeaseExpired) => {
                    self.pause_for_change(Duration::from_millis(10)).await;
                }
                Err(_) => return Err(self.not_leader()),
            }
        }
    }

    /// Returns a view for evaluating a command, once this leader has applied everything that earlier leaders committed.
    /// It needs no lease, because the command's token is checked when it is applied.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`] if this replica does not lead.
    pub async fn evaluate(self: &Arc<Self>) -> Result<ReadHandle, RaftError> {
        let token = self.token().await?;
        Ok(ReadHandle {
            snapshot: self.context.engine.data_snapshot(),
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
        let term = match term != 0 && !transferring && !self.is_frozen() && !self.is_withdrawn() {
            true => term,
            false => {
                let now = self.context.runtime.now();
                Box::pin(self.serving(now + self.context.options.read_timeout)).await?
            }
        };
        Ok(WriteToken { term, epoch: self.descriptor().epoch })
    }

    /// ReadIndex: confirms that this replica led at some moment after the call began, and has applied everything
    /// committed by then. Returns the term. Takes at most `limit`, plus the network's delay.
    pub(crate) async fn read_index(
        self: &Arc<Self>,
        active: &ActiveInstance,
        limit: Duration,
    ) -> Result<u64, WriteError> {
        let runtime = &self.context.runtime;
        // Its heartbeats may wait for the responses to earlier ones.
        let (started, limit) = (runtime.now(), self.context.timeout_for(limit, 1));
        let asked = runtime.timeout(limit, active.raft.read_index(limit)).await;
        let term = asked.unwrap_or(Err(WriteError::LeaseExpired))?;
        match self.acknowledged(term, started, started + limit).await {
            true => Ok(term),
            false => Err(WriteError::LeaseExpired),
        }
    }

    /// True if nothing but the lease stands in the way of a read taken in `term`.
    fn may_serve(&self, term: u64) -> bool {
        self.leadership.may_serve(term, || !self.is_frozen() && self.has_applied_in(term))
    }

    /// True once an entry of `term` is applied. Until then, a later leader may still commit entries that an earlier one
    /// left on a minority (Ongaro's thesis, 3.6.2), and a commit would appear below a snapshot read here. Only the
    /// winner of a quiesced election serves before that point.
    fn has_applied_in(&self, term: u64) -> bool {
        self.applied.record().position.is_some_and(|at| at.term == term) || mutant!("skip-barrier")
    }

    pub(super) fn handle(&self, snapshot: Arc<dyn EngineSnapshot>, term: u64) -> ReadHandle {
        let descriptor = self.descriptor();
        let token = WriteToken { term, epoch: descriptor.epoch };
        ReadHandle { snapshot, descriptor, token, safe_point: self.safe_point() }
    }

    /// Waits until this replica serves, and returns the term. It waits during an election, a transfer or a freeze, and
    /// fails at once if another live replica leads, or this store has withdrawn.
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
            if elsewhere && self.has_live_leader() || self.is_withdrawn() {
                return Err(self.not_leader());
            }
            // The next leader is unknown, even during a transfer. A client sent to the target would be sent back, and
            // would quickly use up its attempts. Recording the wait gives this range's election priority.
            self.note(Event::LeaderWait);
            // An instance would only slow down the election of a quiesced range.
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

    /// The error for a request that timed out on a frozen range. If the merge was committed without this store, the
    /// range has no quorum any more, and the client must look it up again.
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

    /// Takes an engine snapshot, and reads the applied record and the descriptor from it. Returns `None` if the replica
    /// has no data.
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
