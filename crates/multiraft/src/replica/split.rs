//! Splitting a range.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_router::SplitError;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{FeatureLevel, RangeDescriptor, RangeId, ReplicaId, StoreId, key};

use crate::error::RaftError;
use crate::format::command::{Body, Command, SplitCommand};
use crate::machine::outcome::ProposalOutcome;
use crate::replica::Replica;
use crate::replica::fence::Blocked;
use crate::replica::read::WriteToken;

/// The new ranges of this many splits elect their first leaders.
const ELECTED_SPLITS_MIN: usize = 64;

/// Ids for the right side of a split. The placement driver allocates them and never reuses them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRange {
    /// The range's id.
    pub id: RangeId,
    /// One replica for each store that holds the parent.
    pub replicas: Vec<(StoreId, ReplicaId)>,
}

impl Replica {
    /// Splits the range at `key`, a bound strictly inside it, and returns the left and right sides. This
    /// replica serves no read until the outcome is known, even if the caller is cancelled.
    ///
    /// # Errors
    /// [`RaftError::EpochChanged`] if the key belongs to another range, or the range has changed since the token was
    /// taken. [`RaftError::ChangeFailed`] during a conf change or a merge. [`RaftError::Refused`] if the key is not a
    /// valid bound or the ids do not fit. Otherwise as [`Replica::propose`].
    pub async fn split(
        self: &Arc<Self>,
        token: &WriteToken,
        key: Bytes,
        right: NewRange,
    ) -> Result<(RangeDescriptor, RangeDescriptor), RaftError> {
        Ok(self.split_many(token, vec![(key, right)]).await?.swap_remove(0))
    }

    /// Like [`Replica::split`] for several keys, in one log entry if they fit. The keys must descend, so that each
    /// splits the left side of the one before. Returns both sides of each split that was made. If another command
    /// changes the range meanwhile, those may not be the first ones. A split that is not returned may still take effect.
    ///
    /// The new ranges of a few splits are led from this store at once. Those of many splits elect their leaders, which
    /// spreads them over the stores without a Raft instance or a leadership transfer for each.
    ///
    /// # Errors
    /// As [`Replica::split`], if no split was made. An invalid key fails all of them.
    pub async fn split_many(
        self: &Arc<Self>,
        token: &WriteToken,
        splits: Vec<(Bytes, NewRange)>,
    ) -> Result<Vec<(RangeDescriptor, RangeDescriptor)>, RaftError> {
        let range = self.range_id();
        if self.is_merging() && !mutant!("split-while-pinned") {
            return Err(RaftError::ChangeFailed { range, why: "it is about to be merged" });
        }
        let is_raw = splits.iter().any(|(bound, _)| key::is_raw_bound(bound));
        if is_raw && self.context.features() < Some(FeatureLevel::GROWTH) {
            let why = "a split at a raw key needs every node to run this release".to_owned();
            return Err(RaftError::Refused { range, why });
        }
        let now = self.descriptor();
        let epoch_changed = || {
            let current = vec![now.as_ref().clone()];
            RaftError::EpochChanged { range, epoch: now.epoch, current }
        };
        let leader = self.first_leader(&now, splits.len());
        let (mut left, mut evaluated) = (now.as_ref().clone(), token.evaluated());
        let mut commands = Vec::with_capacity(splits.len());
        for (key, NewRange { id, replicas }) in splits {
            left = match cribwork_router::split(&left, &key, id, &replicas) {
                Ok((left, _)) => left,
                // Another split came first, so the caller's route is stale.
                Err(SplitError::Outside { .. }) => return Err(epoch_changed()),
                // The caller has allocated ids for the members before a conf change.
                Err(SplitError::Replicas { .. }) if token.evaluated().epoch != now.epoch => {
                    return Err(epoch_changed());
                }
                Err(error) => return Err(RaftError::Refused { range, why: error.to_string() }),
            };
            let body = Body::Split(SplitCommand { key, right: id, replicas, leader });
            commands.push(Command { evaluated, body });
            evaluated.epoch = left.epoch;
        }
        let (mut made, mut errors) = (Vec::new(), Vec::new());
        for outcome in self.propose_all_fenced(token.term(), commands, Blocked::Reads).await {
            match outcome {
                Ok(ProposalOutcome::Split(both)) => made.push(*both),
                // The split fits this epoch, so only a conf change or a merge can be in its way.
                Ok(ProposalOutcome::Refused(why)) => {
                    errors.push(RaftError::ChangeFailed { range, why });
                }
                Ok(outcome) => errors.push(self.failure(outcome)),
                Err(error) => errors.push(error),
            }
        }
        // Any other error would claim that no split was made.
        let open = errors.iter().position(|error| matches!(error, RaftError::Undetermined { .. }));
        match errors.into_iter().nth(open.unwrap_or(0)) {
            Some(error) if made.is_empty() => Err(error),
            _ => Ok(made),
        }
    }

    /// The store that `count` new ranges name as that of their first leader. A replica never leads its first term
    /// unless it leads the parent, so naming any other store causes an election.
    fn first_leader(&self, parent: &RangeDescriptor, count: usize) -> StoreId {
        let home = self.context.options.store;
        let is_many = count >= ELECTED_SPLITS_MIN || (count > 1 && at_work(Quirk::ElectedSplits));
        let other = parent.voters().map(|voter| voter.store).find(|store| *store != home);
        other.filter(|_| is_many).unwrap_or(home)
    }
}
