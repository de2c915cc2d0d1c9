//! Merging a range, the *source*, into its left neighbour, the *target*.
//!
//! ```text
//!  placement             target's leader    every store             source's leader
//!  plan is stored   -->  pin           -->  applied and synced? -->  freeze
//!                                           applied and synced? <--
//!  decided: merge   -->  absorb
//!  or: not          -->  abandon        ------------------------->  abandon
//! ```
//!
//! It is a transaction of two groups, with placement as the one who decides. Both promise first. A frozen
//! source reads and writes nothing, and a pinned target keeps its bounds and members, each until it is told
//! how it ends. So once all stores have said that their replicas of both have applied that, and that it
//! survives a crash, nothing can stand in the way of the merge, and placement may decide for it; it
//! decides against it when a promise is not given in time. Placement's group is replicated, so a
//! decision is made once and outlives whoever made it.
//!
//! No data moves: the target's replica on each store finds the keys where the source has left them. Applying
//! the merge is one batch, which extends the target and buries the source.
//!
//! Orders may come late. What begins a merge names the epoch that it was planned for, and abandoning it
//! changes that, whether anything had begun or not.

use std::sync::Arc;

use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeDescriptor, RangeEpoch, RangeId};

use crate::error::RaftError;
use crate::format::command::Body;
use crate::format::records::MergeSide;
use crate::format::tombstone;
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;
use crate::replica::fence::Blocked;
use crate::replica::read::WriteToken;

/// The part of a range in a merge, as it was planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergePart {
    /// The merge's name: never used for another one.
    pub merge: u64,
    /// The range's epoch when it was planned.
    pub planned: RangeEpoch,
    /// The other range.
    pub with: RangeId,
    /// Its version when it was planned.
    pub with_version: u64,
}

impl Replica {
    /// Freezes this leader's range, which is about to be absorbed; gives the range as it is then. May be
    /// repeated.
    ///
    /// # Errors
    /// [`RaftError::EpochChanged`] if the range is another one than was planned;
    /// [`RaftError::Refused`] if it cannot take part; else as [`Replica::propose`].
    pub async fn prepare_merge_source(
        self: &Arc<Self>,
        part: MergePart,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        self.prepare_merge(part, MergeSide::Source).await
    }

    /// Keeps the bounds and members of this leader's range as they are: it is about to absorb its right
    /// neighbour. May be repeated.
    ///
    /// # Errors
    /// As [`Replica::prepare_merge_source`].
    pub async fn prepare_merge_target(
        self: &Arc<Self>,
        part: MergePart,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        self.prepare_merge(part, MergeSide::Target).await
    }

    async fn prepare_merge(
        self: &Arc<Self>,
        part: MergePart,
        side: MergeSide,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        let token = self.leading()?;
        if self.takes_part(part.merge, side) {
            return Ok(self.descriptor());
        }
        let now = self.descriptor();
        if now.epoch != part.planned {
            let (range, epoch, current) = (now.id, now.epoch, vec![now.as_ref().clone()]);
            return Err(RaftError::EpochChanged { range, epoch, current });
        }
        let MergePart { merge, planned, with, with_version } = part;
        let body = match side {
            MergeSide::Source => Body::PrepareSource { merge, with, with_version },
            MergeSide::Target => Body::PrepareTarget { merge, with, with_version },
        };
        self.propose_merge(&token.at(planned), body).await
    }

    /// Absorbs the right neighbour of this leader's range, which placement has decided; gives the range as
    /// it is then. `right` is the neighbour as it was frozen. May be repeated.
    ///
    /// A decided merge ends in no other way than this. So a range that had promised, as its later epoch says,
    /// and takes no part any more has absorbed its neighbour, whatever was done to it since.
    ///
    /// # Errors
    /// [`RaftError::Refused`] if this range never took part in the merge; else as [`Replica::propose`].
    pub async fn commit_merge(
        self: &Arc<Self>,
        merge: u64,
        planned: RangeEpoch,
        right: RangeDescriptor,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        let token = self.leading()?;
        let now = self.descriptor();
        if !self.takes_part(merge, MergeSide::Target) && now.epoch.version > planned.version {
            return Ok(now);
        }
        self.propose_merge(&token, Body::CommitMerge { merge, right }).await
    }

    /// The merge does not take place, which placement has decided: this leader's range goes on, and
    /// nothing that begins that merge has an effect any more. May be repeated.
    ///
    /// # Errors
    /// As [`Replica::propose`].
    pub async fn rollback_merge(
        self: &Arc<Self>,
        merge: u64,
        planned: RangeEpoch,
    ) -> Result<(), RaftError> {
        let token = self.leading()?;
        let side = self.applied_record().merging.filter(|it| it.id == merge);
        // A leader that was deposed may not have got as far as what was planned.
        if side.is_none() && planned.is_behind(&self.descriptor().epoch) {
            return Ok(());
        }
        self.propose_merge(&token, Body::RollbackMerge { merge, planned }).await.map(drop)
    }

    /// Whether what this replica's range has promised to `merge`, on either side, is applied here and will be
    /// after a crash. Of the target, too: a store that has not made its replica of that yet would let go of
    /// the source before the merge comes to it.
    ///
    /// # Errors
    /// [`RaftError::Refused`] if it is not, or not yet; [`RaftError::Engine`] if it cannot be made sure.
    pub async fn check_merge_prepared(&self, merge: u64) -> Result<(), RaftError> {
        if !has(Bug::MergeUnready) {
            let prepared = self.applied.record().merging.is_some_and(|it| it.id == merge);
            let is_whole =
                self.is_initialised() && !self.context.installations.contains(self.range_id());
            if !prepared || !is_whole {
                let (range, why) = (self.range_id(), "its promise is not applied here yet".into());
                return Err(RaftError::Refused { range, why });
            }
            // What was applied is written, but not synced.
            self.context.writer.barrier().await?;
        }
        Ok(())
    }

    fn takes_part(&self, merge: u64, side: MergeSide) -> bool {
        let merging = self.applied.record().merging;
        merging.is_some_and(|merging| merging.id == merge && merging.side == side)
    }

    /// The token of a leader, frozen or not.
    fn leading(&self) -> Result<WriteToken, RaftError> {
        let view = self.leader();
        match view.is_self {
            true => Ok(WriteToken::of(view.term, self.descriptor().epoch)),
            false => Err(self.not_leader()),
        }
    }

    async fn propose_merge(
        self: &Arc<Self>,
        token: &WriteToken,
        body: Body,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        // Only a freeze takes keys away; to absorb gives some.
        let blocked = match body {
            Body::PrepareSource { .. } => Blocked::Both,
            _ => Blocked::Members,
        };
        match self.propose_fenced(token, body, blocked).await? {
            ProposalOutcome::Applied(_) => Ok(self.descriptor()),
            outcome => Err(self.failure(outcome)),
        }
    }

    /// True if nothing of the range is read or written here now.
    pub(crate) fn is_frozen(&self) -> bool {
        self.applied.is_frozen() && !has(Bug::FrozenServes)
    }

    /// True while the range takes part in a merge, on either side.
    pub fn is_merging(&self) -> bool {
        self.applied.record().merging.is_some()
    }

    /// What whoever asks for this replica is told once it is none any more.
    pub(crate) fn gone(&self) -> RaftError {
        let (range, store) = (self.range_id(), self.context.options.store);
        self.absorbed_error().unwrap_or(RaftError::RangeNotFound { range, store })
    }

    /// What whoever asks for this replica is told once its range was absorbed.
    pub(crate) fn absorbed_error(&self) -> Option<RaftError> {
        let into = self.applied.absorbed_by();
        let (range, store) = (self.range_id(), self.context.options.store);
        Some(match self.host.descriptor(into?) {
            Some(target) => {
                let current = vec![target.as_ref().clone()];
                RaftError::EpochChanged { range, epoch: current[0].epoch, current }
            }
            None => RaftError::RangeNotFound { range, store },
        })
    }
}

impl Replica {
    /// Answers whoever waits for a range that was absorbed, by `outcome`, and ends its instance.
    pub(crate) fn end_absorbed(self: &Arc<Self>, outcome: ProposalOutcome) {
        self.proposals.pending().decide_rest(&outcome);
        self.leadership.notify();
        let source = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let range = source.range_id();
            let closed = source.close().await;
            // What was proposed meanwhile is in no log that matters.
            source.proposals.pending().decide_rest(&outcome);
            let ended = match closed {
                // Its instance may have written something since.
                Ok(()) => tombstone::delete_log(source.context().engine.as_ref(), range),
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                tracing::warn!(%range, %error, "a merged range leaves a log behind");
            }
        }));
    }
}
