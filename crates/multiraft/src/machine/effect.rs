//! What a committed entry does to its range. This part of applying is the same on every replica, and in the offline
//! tools.
//!
//! Invariant: it uses no clock, randomness, configuration or engine. The same state and entry give the same effect.

use std::sync::Arc;

use cribwork_types::keyspace::FENCED_VERSION;
use cribwork_types::mutant;
use cribwork_types::{
    RangeDescriptor, RangeEpoch, ReplicaDescriptor, ReplicaRole, StoreId, Timestamp, WriteBatch,
};

use crate::format::command::{Body, Command, SplitCommand};
use crate::format::conditional_delete::ConditionalDelete;
use crate::format::destroyed::DestroyedSpans;
use crate::format::initial_state::InitialState;
use crate::format::log_id::LogId;
use crate::format::membership::with_members;
use crate::format::records::{AppliedRecord, Members, MergeSide, Merging, ReplicaRecord};
use crate::machine::outcome::ProposalOutcome;

/// A range as of its last applied entry.
#[derive(Clone, Debug)]
pub(crate) struct RangeState {
    pub(crate) descriptor: Arc<RangeDescriptor>,
    pub(crate) applied: AppliedRecord,
}

/// What a command that takes effect does.
#[derive(Debug)]
pub(crate) enum Effect {
    Nothing,
    Write(WriteBatch),
    /// Deletes those of these rows that are unchanged.
    ConditionalDelete(Vec<ConditionalDelete>),
    Split(Box<SplitEffect>),
    Checksum,
    /// Only the descriptor or the merge state has changed.
    Changed,
    /// This source range was merged into the range.
    Absorbed(Box<RangeDescriptor>),
}

/// Both sides of a split.
#[derive(Debug)]
pub(crate) struct SplitEffect {
    pub(crate) left: RangeDescriptor,
    pub(crate) right: RangeDescriptor,
    /// Where the right side's first leader is.
    pub(crate) leader: StoreId,
    /// The term of that leader.
    pub(crate) term: u64,
    /// The GC safe point of both sides.
    pub(crate) safe_point: Timestamp,
    /// The destroyed history of the right side.
    pub(crate) destroyed: Option<Arc<DestroyedSpans>>,
}

impl SplitEffect {
    /// The initial state of the right side's replica on `store`, if it has one there.
    pub(crate) fn seed(&self, store: StoreId, keep_vote: bool) -> Option<InitialState> {
        let (mine, first) = (self.right.replica_on(store)?, self.right.replica_on(self.leader)?);
        let record =
            ReplicaRecord { id: mine.id, initialised: true, descriptor: self.right.clone() };
        let (safe_point, destroyed) = (self.safe_point, self.destroyed.clone());
        Some(InitialState {
            record,
            leader: first.id,
            term: self.term,
            keep_vote,
            safe_point,
            destroyed,
        })
    }
}

impl RangeState {
    /// Applies a membership entry, and updates the descriptor.
    pub(crate) fn members(&mut self, position: LogId, members: Members) {
        self.descriptor = Arc::new(with_members(&self.descriptor, &members));
        self.applied.members = members.into();
        self.applied.members_at = Some(position);
    }

    /// Marks the entry at `position` as applied.
    pub(crate) fn advance(&mut self, position: LogId) {
        self.applied.position = Some(position);
    }

    /// Determines the effect of `command`, and updates the descriptor and the applied record.
    ///
    /// # Errors
    /// The reason why the command has no effect.
    pub(crate) fn command(
        &mut self,
        position: LogId,
        command: Command,
    ) -> Result<Effect, ProposalOutcome> {
        let Command { evaluated, body } = command;
        if evaluated.term != position.term && !mutant!("stale-evaluation") {
            return Err(ProposalOutcome::StaleLeader);
        }
        let now = self.descriptor.epoch;
        let stale = match &body {
            Body::Write(_) if mutant!("skip-epoch-check") => false,
            // A write evaluated before a freeze also has the version from before it.
            Body::Write(_)
            | Body::SafePoint(_)
            | Body::ConditionalDelete(_)
            | Body::Destroy(..) => {
                evaluated.epoch.version != now.version || self.applied.is_frozen()
            }
            Body::Split(_) | Body::FenceKeyspaces => evaluated.epoch != now,
            Body::PrepareSource { merge, .. } | Body::PrepareTarget { merge, .. } => {
                evaluated.epoch != now && !self.takes_part_in(*merge)
            }
            Body::Barrier
            | Body::Checksum
            | Body::CommitMerge { .. }
            | Body::RollbackMerge { .. } => false,
        };
        if stale {
            return Err(ProposalOutcome::StaleEpoch(Box::new(self.descriptor.as_ref().clone())));
        }
        match body {
            Body::Write(write) => Ok(Effect::Write(write)),
            Body::Destroy(ts, write, form) => {
                let (earlier, added) =
                    (self.applied.destroyed.take(), DestroyedSpans::by(&write, ts, form));
                self.applied.destroyed = DestroyedSpans::join(earlier, added);
                Ok(Effect::Write(write))
            }
            Body::ConditionalDelete(rows) => Ok(Effect::ConditionalDelete(rows)),
            Body::SafePoint(ts) => {
                self.raise_safe_point(ts);
                Ok(Effect::Nothing)
            }
            Body::Split(split) => self.split(position, &split),
            Body::Barrier => Ok(Effect::Nothing),
            Body::Checksum => Ok(Effect::Checksum),
            Body::FenceKeyspaces => self.fence_keyspaces(),
            Body::PrepareSource { merge: id, with, with_version } => {
                self.begin_merge(Merging { id, with, with_version, side: MergeSide::Source })
            }
            Body::PrepareTarget { merge: id, with, with_version } => {
                self.begin_merge(Merging { id, with, with_version, side: MergeSide::Target })
            }
            Body::CommitMerge { merge, right } => self.commit_merge(merge, right),
            Body::RollbackMerge { merge, planned } => Ok(self.rollback_merge(merge, planned)),
        }
    }

    fn raise_safe_point(&mut self, to: Timestamp) {
        let safe_point = self.applied.safe_point.max(to);
        self.applied.safe_point = safe_point;
        self.applied.destroyed = self.applied.destroyed.take().and_then(|it| it.above(safe_point));
    }

    /// Takes over the GC safe point and the destroyed history of a merge source. They apply to the whole range.
    pub(crate) fn absorb_history(&mut self, source: &AppliedRecord) {
        let own = self.applied.destroyed.take();
        self.applied.destroyed = DestroyedSpans::join(own, source.destroyed.clone());
        self.raise_safe_point(source.safe_point);
    }

    fn takes_part_in(&self, merge: u64) -> bool {
        self.applied.merging.is_some_and(|merging| merging.id == merge)
    }

    fn raise_version(&mut self) {
        let mut descriptor = self.descriptor.as_ref().clone();
        descriptor.epoch.version += 1;
        self.descriptor = Arc::new(descriptor);
    }

    fn fence_keyspaces(&mut self) -> Result<Effect, ProposalOutcome> {
        // A merge relies on the versions of both ranges.
        if self.applied.merging.is_some() || self.applied.members.voter_sets.len() != 1 {
            return Err(ProposalOutcome::Refused(
                "the range has a merge or a conf change in progress",
            ));
        }
        let epoch = &mut Arc::make_mut(&mut self.descriptor).epoch;
        epoch.version = FENCED_VERSION.max(epoch.version + 1);
        Ok(Effect::Changed)
    }

    fn begin_merge(&mut self, merge: Merging) -> Result<Effect, ProposalOutcome> {
        match self.applied.merging {
            Some(merging) if merging.id == merge.id => return Ok(Effect::Nothing),
            Some(_) => {
                return Err(ProposalOutcome::Refused("the range takes part in another merge"));
            }
            None => {}
        }
        let votes = |it: &ReplicaDescriptor| it.role == ReplicaRole::Voter;
        if !self.descriptor.replicas.iter().all(votes) {
            return Err(ProposalOutcome::Refused("the range has a conf change in progress"));
        }
        self.applied.merging = Some(merge);
        if merge.side == MergeSide::Source {
            // The new version invalidates all commands evaluated before the freeze.
            self.raise_version();
        }
        Ok(Effect::Changed)
    }

    fn commit_merge(
        &mut self,
        merge: u64,
        right: RangeDescriptor,
    ) -> Result<Effect, ProposalOutcome> {
        if !self.takes_part_in(merge) {
            return Err(ProposalOutcome::Refused("the range does not take part in this merge"));
        }
        let merged = cribwork_router::merge(&self.descriptor, &right)
            .map_err(|_| ProposalOutcome::Refused("the ranges cannot be merged"))?;
        self.descriptor = Arc::new(merged);
        self.applied.merging = None;
        Ok(Effect::Absorbed(Box::new(right)))
    }

    /// Returns the range to service. The epoch changes even if the prepare has not arrived, so that a late one has no
    /// effect.
    fn rollback_merge(&mut self, merge: u64, planned: RangeEpoch) -> Effect {
        if self.takes_part_in(merge) {
            self.applied.merging = None;
        } else if self.descriptor.epoch != planned || self.applied.merging.is_some() {
            return Effect::Nothing;
        }
        self.raise_version();
        Effect::Changed
    }

    fn split(&mut self, position: LogId, split: &SplitCommand) -> Result<Effect, ProposalOutcome> {
        if self.applied.merging.is_some() && !mutant!("split-while-pinned") {
            return Err(ProposalOutcome::Refused("the range is about to be merged"));
        }
        if self.applied.members.voter_sets.len() != 1 && !mutant!("split-while-joint") {
            return Err(ProposalOutcome::Refused("the range has a conf change in progress"));
        }
        let proposer = self.descriptor.replica_on(split.leader);
        if proposer.is_none_or(|proposer| proposer.role != ReplicaRole::Voter) {
            return Err(ProposalOutcome::Refused("the proposer is not a voter of the range"));
        }
        let made =
            cribwork_router::split(&self.descriptor, &split.key, split.right, &split.replicas);
        let Ok((left, right)) = made else {
            return Err(ProposalOutcome::Refused(
                "the split key or the new ids do not fit the range",
            ));
        };
        self.descriptor = Arc::new(left.clone());
        let (leader, term) = (split.leader, position.term);
        let safe_point = self.applied.safe_point;
        let destroyed = self.applied.destroyed.clone().and_then(|it| it.within(&right.span));
        Ok(Effect::Split(Box::new(SplitEffect {
            left,
            right,
            leader,
            term,
            safe_point,
            destroyed,
        })))
    }
}
