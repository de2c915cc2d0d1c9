//! Removing stale replicas: those that the placement driver reports as removed or merged away.

use cribwork_types::{RangeDescriptor, RangeId};

use crate::store::MultiRaft;

impl MultiRaft {
    /// Tells the node what a range's leader has applied, as placement knows it. A replica of this
    /// store that is no member of it any more is removed. True if so.
    pub fn remove_if_stale(&self, now: &RangeDescriptor) -> bool {
        self.node.applier.remove_if_stale(now)
    }
}

impl MultiRaft {
    /// Placement knows `newer`, which holds the first key of a range that this store holds a replica of, at
    /// a later version: that range was merged away. A replica that no merge here waits for is
    /// removed. True if so.
    pub fn remove_if_merged(&self, range: RangeId, newer: &RangeDescriptor) -> bool {
        let Some(replica) = self.node.registry.replica(range) else { return false };
        let mine = replica.descriptor();
        let merged = newer.id != range
            && range != RangeId::PLACEMENT
            && replica.is_initialised()
            && newer.span.contains(&mine.span.start)
            && newer.epoch.version > mine.epoch.version
            && !self.node.registry.is_awaited(&replica);
        if merged {
            self.node.applier.remove(&replica);
        }
        merged
    }
}
