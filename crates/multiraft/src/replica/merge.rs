//! Merging a range, the *source*, into its left neighbour, the *target*.
//!
//! ```text
//!  placement driver      target's leader      every store              source's leader
//!  stores the plan  -->  prepare (pin)   -->  applied and synced? -->  prepare (freeze)
//!                                             applied and synced? <--
//!  decides: commit  -->  commit
//!  or: roll back    -->  roll back       --------------------------->  roll back
//! ```
//!
//! A merge is a two-phase commit between two groups, with the placement driver as coordinator. A frozen source serves
//! no reads or writes, and a pinned target keeps its bounds and members, each until it learns the decision. Once all
//! stores report that both prepare entries are applied and durable, nothing can prevent the merge, and the placement
//! driver may commit it. It rolls the merge back if a prepare times out. The placement group is replicated, so the
//! decision is made once and survives a change of placement leader.
//!
//! No data moves: on each store, the target takes over the source's keys where they are. Applying the commit is one
//! batch, which extends the target and writes the source's tombstone.
//!
//! Requests may arrive late. A prepare names the epoch that it was planned for, and a rollback changes that epoch
//! whether or not the prepare has arrived.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, RangeEpoch, RangeId};

use crate::error::RaftError;
use crate::format::command::Body;
use crate::format::records::MergeSide;
use crate::format::tombstone;
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;
use crate::replica::fence::Blocked;
use crate::replica::read::WriteToken;

/// One range's side of a planned merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MergePart {
    /// The id of the merge, which is never reused.
    pub merge: u64,
    /// The range's epoch when it was planned.
    pub planned: RangeEpoch,
    /// The other range.
    pub with: RangeId,
    /// Its version when it was planned.
    pub with_version: u64,
}

impl Replica {
    /// Prepares this range as the source of a merge, which freezes it. Returns the resulting descriptor. Idempotent.
    ///
    /// # Errors
    /// [`RaftError::EpochChanged`] if the range has changed since the merge was planned. [`RaftError::Refused`] if it
    /// cannot take part. Otherwise as [`Replica::propose`].
    pub async fn prepare_merge_source(
        self: &Arc<Self>,
        part: MergePart,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        self.prepare_merge(part, MergeSide::Source).await
    }

    /// Prepares this range as the target of a merge, which pins its bounds and members. Idempotent.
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
        if self.applied_record().destroyed.as_ref().is_some_and(|it| it.is_too_long_to_merge()) {
            let why =
                "it lists many destroyed spans, until garbage collection passes them".to_owned();
            return Err(RaftError::Refused { range: now.id, why });
        }
        let MergePart { merge, planned, with, with_version } = part;
        let body = match side {
            MergeSide::Source => Body::PrepareSource { merge, with, with_version },
            MergeSide::Target => Body::PrepareTarget { merge, with, with_version },
        };
        self.propose_merge(&token.at(planned), body).await
    }

    /// Commits a merge that the placement driver has decided, and returns the resulting descriptor. `right` is the
    /// frozen source. Idempotent.
    ///
    /// A decided merge can only end by this commit. So a range whose later epoch shows that it had prepared, and that
    /// no longer takes part, has committed the merge, whatever has happened to it since.
    ///
    /// # Errors
    /// [`RaftError::Refused`] if this range never took part in the merge. Otherwise as [`Replica::propose`].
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

    /// Rolls back a merge, as decided by the placement driver. The range returns to service, and a late prepare for
    /// that merge has no effect. Idempotent.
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
        // A deposed leader may not have reached the planned epoch yet, so only a later epoch ends the matter.
        if side.is_none() && planned.is_behind(&self.descriptor().epoch) {
            return Ok(());
        }
        self.propose_merge(&token, Body::RollbackMerge { merge, planned }).await.map(drop)
    }

    /// Checks that this replica has applied the prepare entry of `merge`, on either side, and makes that durable. The
    /// target is checked too: a store without its target replica would destroy the source before the commit arrives.
    ///
    /// # Errors
    /// [`RaftError::Refused`] if the entry is not applied here. [`RaftError::Engine`] if the sync fails.
    pub async fn check_merge_prepared(&self, merge: u64) -> Result<(), RaftError> {
        if !mutant!("merge-unready") {
            let prepared = self.applied.record().merging.is_some_and(|it| it.id == merge);
            let is_whole =
                self.is_initialised() && !self.context.installations.contains(self.range_id());
            if !prepared || !is_whole {
                let (range, why) =
                    (self.range_id(), "the merge is not prepared on this replica yet".into());
                return Err(RaftError::Refused { range, why });
            }
            // Applied state is written but not synced.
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
        // Only freezing the source takes keys away. A commit adds keys.
        let blocked = match body {
            Body::PrepareSource { .. } => Blocked::Both,
            _ => Blocked::Members,
        };
        match self.propose_fenced(token, body, blocked).await? {
            ProposalOutcome::Applied(_) => Ok(self.descriptor()),
            outcome => Err(self.failure(outcome)),
        }
    }

    /// True while the range is frozen for a merge, and serves neither reads nor writes.
    pub(crate) fn is_frozen(&self) -> bool {
        self.applied.is_frozen() && !mutant!("frozen-serves")
    }

    /// True while the range takes part in a merge, on either side.
    pub fn is_merging(&self) -> bool {
        self.applied.record().merging.is_some()
    }

    /// The range's first key, which only a merge gives to another range. `None` for the placement group and the first
    /// range, which are never merged away, and for an uninitialised replica from a release that recorded no key.
    pub fn merge_key(&self) -> Option<Bytes> {
        let start = self.descriptor().span.start.clone();
        (self.range_id() != RangeId::PLACEMENT && !start.is_empty()).then_some(start)
    }

    /// The error for a request to a replica that was removed or merged away.
    pub(crate) fn gone(&self) -> RaftError {
        let (range, store) = (self.range_id(), self.context.options.store);
        self.absorbed_error().unwrap_or(RaftError::RangeNotFound { range, store })
    }

    /// The error for a request to this replica, if its range was merged away.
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

    /// Reports `outcome` for all pending proposals of a merged source, and closes its instance.
    pub(crate) fn end_absorbed(self: &Arc<Self>, outcome: ProposalOutcome) {
        self.proposals.pending().decide_rest(&outcome);
        self.leadership.notify();
        let source = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let range = source.range_id();
            let closed = source.close().await;
            // Proposals made meanwhile are only in a log that is being deleted.
            source.proposals.pending().decide_rest(&outcome);
            let ended = match closed {
                // The instance may have written to the log since the tombstone.
                Ok(()) => tombstone::delete_log(source.context().engine.as_ref(), range),
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                tracing::warn!(%range, %error, "cannot delete the log of a merged range");
            }
        }));
    }
}
