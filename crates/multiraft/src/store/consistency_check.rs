//! The results of consistency checks: local checksums, and the replicas found to be inconsistent.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::{RangeId, ReplicaId};

use crate::apply::consistency_check::CfChecksums;
use crate::error::RaftError;
use crate::store::MultiRaft;

impl MultiRaft {
    /// Which replicas of all stores are known to differ from the others of their ranges.
    pub fn set_inconsistent(&self, replicas: BTreeSet<(RangeId, ReplicaId)>) {
        self.node.context.inconsistent.replace(replicas, |range, replica| {
if self.replica(range).is_some_and(|here| here.replica_id() == replica) {
                tracing::error!(%range, "the replica here differs from the others: it serves no reads");
            }
        });
    }

    /// What this store's replica of `range` held behind the entry at `index`, which asked for it. Waits
    /// until that is known, at most for `limit`.
    ///
    /// # Errors
    /// [`RaftError::RangeNotFound`]; [`RaftError::Refused`] with the reason if there is none: the replica
    /// got past the entry by a snapshot or in an earlier life, is too far behind, or could not read.
    pub async fn checksum_at(
        &self,
        range: RangeId,
        index: u64,
        limit: Duration,
    ) -> Result<CfChecksums, RaftError> {
        self.node.applier.checksum_at(range, index, limit).await
    }
}
