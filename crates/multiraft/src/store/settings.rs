//! What the server and the placement driver tell a running store: features, disk usage, the quiescence delay.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::{FeatureLevel, RangeId, StoreId};

use crate::context::disk_usage::DiskUsage;
use crate::error::RaftError;
use crate::store::MultiRaft;

impl MultiRaft {
    /// Records that all stores support the features of `level`, as reported by the placement driver. Until then, only
    /// the features of the first release are used.
    pub fn set_features(&self, level: FeatureLevel) {
        self.node.context.raise_features(level);
    }

    /// The cluster's feature level, once this process has learned it.
    pub fn features(&self) -> Option<FeatureLevel> {
        self.node.context.features()
    }

    /// Sets how long a replica that was written to must be idle before it quiesces (at least two leases). Zero means
    /// never, unless there are more instances than [`crate::MultiRaftOptions::live_idle_max`].
    pub fn set_quiesce_after(&self, after: Duration) {
        self.node.context.quiesce.set(after);
    }

    /// Sets the memory for Raft instances. While they take more, idle replicas quiesce after 30 s instead of
    /// [`crate::QUIESCE_AFTER`].
    #[doc(hidden)]
    pub fn set_instance_budget(&self, bytes: u64) {
        self.node.context.quiesce.set_budget(bytes);
    }

    /// Sets how many snapshots this store sends and receives at once. Call it before [`MultiRaft::start`].
    #[doc(hidden)]
    pub fn set_snapshot_limits(&self, sent_max: usize, received_max: usize) {
        self.node.snapshots.set_limits(sent_max, received_max);
    }

    /// Shows `observe` the rows of all entries that this store applies, once readers can see them. It must not block.
    /// Only the first call counts.
    #[doc(hidden)]
    pub fn on_applied(
        &self,
        observe: impl Fn(&cribwork_types::WriteBatch) + Send + Sync + 'static,
    ) {
        self.node.context.on_applied.get_or_init(|| Box::new(observe));
    }

    /// Sets this store's disk usage.
    pub fn set_disk_usage(&self, usage: DiskUsage) {
        self.node.context.disks.set_own(self.node.context.options.store, usage);
    }

    /// How full this store's disk is, as last set.
    #[doc(hidden)]
    pub fn own_disk_usage(&self) -> DiskUsage {
        self.node.context.disks.own()
    }

    /// Sets the stores with full disks, as reported by the placement driver.
    pub fn set_full_stores(&self, full: BTreeSet<StoreId>) {
        self.node.context.disks.set_others(self.node.context.options.store, full);
    }

    /// Checks that `range`, which this store leads, may accept new data. `from_reserve` allows it to use the reserve.
    ///
    /// # Errors
    /// [`RaftError::DiskFull`] if it may not.
    pub fn check_disk_space(&self, range: RangeId, from_reserve: bool) -> Result<(), RaftError> {
        if !self.node.context.disks.any_full() {
            return Ok(());
        }
        self.replica(range).map_or(Ok(()), |replica| replica.check_disk_space(from_reserve))
    }

    /// How far the engine's flushes and compactions are behind: 0 if not at all, 1 or more once apply waits for them.
    pub fn write_pressure(&self) -> f64 {
        self.node.context.engine.write_pressure()
    }

    /// Capacity and free space of the store's file system.
    #[doc(hidden)]
    pub fn disk_space(&self) -> cribwork_engine::DiskSpace {
        self.node.context.engine.disk_space()
    }

    /// Temporary space on the store's disk.
    ///
    /// # Errors
    /// If no file can be created.
    #[doc(hidden)]
    pub fn scratch(&self) -> std::io::Result<Box<dyn cribwork_engine::Scratch>> {
        self.node.context.engine.scratch()
    }
}
