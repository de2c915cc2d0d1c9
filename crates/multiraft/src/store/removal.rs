//! Removing stale replicas: those that the placement driver reports as removed or merged away.

use cribwork_types::{RangeDescriptor, RangeId};

use crate::store::MultiRaft;

impl MultiRaft {
    /// Starts removing the local replica if `now`, the descriptor that its leader has reported to the placement driver,
    /// shows that it is no longer a member. Returns true in that case.
    pub fn remove_if_stale(&self, now: &RangeDescriptor) -> bool {
        self.node.applier.remove_if_stale(now)
    }

    /// Removes the local replica of `range` if it was merged away: `newer`, a descriptor from the placement driver,
    /// holds its first key at a later version. A replica that a local merge still needs is kept. Returns true if the
    /// replica is being removed.
    pub fn remove_if_merged(&self, range: RangeId, newer: &RangeDescriptor) -> bool {
        let Some(replica) = self.node.registry.replica(range) else { return false };
        let merged = newer.id != range
            && replica.merge_key().is_some_and(|key| newer.span.contains(&key))
            && newer.epoch.version > replica.descriptor().epoch.version
            && !self.node.registry.is_awaited(&replica);
        if merged {
            self.node.applier.remove(&replica);
        }
        merged
    }
}
