//! What the server and the placement driver tell a running store: features, disk usage, the quiescence delay.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::{FeatureLevel, RangeId, StoreId};

use crate::context::disk_usage::DiskUsage;
use crate::error::RaftError;
use crate::store::MultiRaft;

impl MultiRaft {
    /// All stores of the cluster know the features of `level`, as placement says. Until it does, none that
    /// came after the first build is used.
    pub fn set_features(&self, level: FeatureLevel) {
        self.node.context.raise_features(level);
    }
}

impl MultiRaft {
    /// From now on replicas that were written to go cold when they have been idle for this long (two leases at least); zero
    /// for never, unless there are more instances than [`crate::MultiRaftOptions::live_idle_max`].
    pub fn set_quiesce_after(&self, after: Duration) {
        self.node.context.quiesce.set(after);
    }
}

impl MultiRaft {
    /// How much this store may still write, from now on.
    pub fn set_disk_usage(&self, usage: DiskUsage) {
        self.node.context.disks.set_own(self.node.context.options.store, usage);
    }

    /// Which stores have full disks, as placement says.
    pub fn set_full_stores(&self, full: BTreeSet<StoreId>) {
        self.node.context.disks.set_others(self.node.context.options.store, full);
    }

    /// Whether the leader of `range`, which is this store, may take new data; `from_reserve` if it may use
    /// the reserve for that.
    ///
    /// # Errors
    /// [`RaftError::DiskFull`] if it may not.
    pub fn check_disk_space(&self, range: RangeId, from_reserve: bool) -> Result<(), RaftError> {
        if !self.node.context.disks.any_full() {
            return Ok(());
        }
        self.replica(range).map_or(Ok(()), |replica| replica.check_disk_space(from_reserve))
    }
}
