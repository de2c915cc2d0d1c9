//! The results of consistency checks: local checksums, and the replicas found to be inconsistent.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::{RangeId, ReplicaId};

use crate::apply::consistency_check::CfChecksums;
use crate::error::RaftError;
use crate::store::MultiRaft;

impl MultiRaft {
    /// Sets the replicas, on all stores, that are known to be inconsistent.
    pub fn set_inconsistent(&self, replicas: BTreeSet<(RangeId, ReplicaId)>) {
        self.node.context.inconsistent.replace(replicas, |range, replica| {
if self.replica(range).is_some_and(|here| here.replica_id() == replica) {
                tracing::error!(%range, "the local replica is inconsistent with the others: it serves no reads");
            }
        });
    }

    /// Returns the checksums of the local replica of `range` at the checksum entry `index`. Waits at most `limit`.
    ///
    /// # Errors
    /// [`RaftError::RangeNotFound`]. [`RaftError::Refused`] if there is no result: the replica passed the entry by a
    /// snapshot or before a restart, is too far behind, or could not read its data.
    pub async fn checksum_at(
        &self,
        range: RangeId,
        index: u64,
        limit: Duration,
    ) -> Result<CfChecksums, RaftError> {
        self.node.applier.checksum_at(range, index, limit).await
    }
}
