//! Splitting a range.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_router::SplitError;
use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaId, StoreId};

use crate::error::RaftError;
use crate::format::command::{Body, SplitCommand};
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;
use crate::replica::fence::Blocked;
use crate::replica::read::WriteToken;

/// Ids for the right side of a split. The placement driver allocates them and never reuses them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRange {
    /// The range's id.
    pub id: RangeId,
    /// One replica for each store that holds the parent.
    pub replicas: Vec<(StoreId, ReplicaId)>,
}

impl Replica {
    /// Splits the range at `key`, an encoded bound strictly inside it, and returns the left and right sides. This
    /// replica serves no read until the outcome is known, even if the caller is cancelled.
    ///
    /// # Errors
    /// [`RaftError::EpochChanged`] if the key belongs to another range, or has moved to one since the token was taken.
    /// [`RaftError::Refused`] if it is not a valid bound or the ids do not fit. Otherwise as [`Replica::propose`].
    pub async fn split(
        self: &Arc<Self>,
        token: &WriteToken,
        key: Bytes,
        right: NewRange,
    ) -> Result<(RangeDescriptor, RangeDescriptor), RaftError> {
        let range = self.range_id();
        if self.is_merging() && !mutant!(SplitWhilePinned) {
            return Err(RaftError::ChangeFailed { range, why: "it is about to be merged" });
        }
        let now = self.descriptor();
        cribwork_router::split(&now, &key, right.id, &right.replicas).map_err(|error| {
            match error {
                // Another split came first, so the caller's route is stale.
                SplitError::Outside { .. } => RaftError::EpochChanged {
                    range,
                    epoch: now.epoch,
                    current: vec![now.as_ref().clone()],
                },
                error => RaftError::Refused { range, why: error.to_string() },
            }
        })?;
        let body = Body::Split(SplitCommand {
            key,
            right: right.id,
            replicas: right.replicas,
            leader: self.context.options.store,
        });
        match self.propose_fenced(token, body, Blocked::Reads).await? {
            ProposalOutcome::Split(both) => Ok(*both),
            outcome => Err(self.failure(outcome)),
        }
    }
}
