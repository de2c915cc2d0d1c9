//! The schedulers' limits and thresholds.

use crate::PlacementError;

/// Maximum number of concurrent leadership transfers.
pub const OPERATORS_MAX: usize = 32;
/// Maximum number of concurrent leadership transfers that involve one store, as source or as target.
pub const OPERATORS_PER_STORE_MAX: usize = 16;
/// A store whose last heartbeat is older gets no leaders and no replicas. In milliseconds.
pub const HEARTBEAT_AGE_MAX_MS: u64 = 3_000;
/// Minimum number of ranges that leader balance treats as a table. Fewer cannot carry enough load to justify a
/// transfer.
pub const GROUP_RANGES_MIN: usize = 4;
/// How long a store may be down before its ranges are re-replicated, in milliseconds.
pub const REPAIR_AFTER_MS: u64 = 5 * 60 * 1000;
/// How long a learner without an operator is kept, in milliseconds. Longer than any operator takes.
pub const STRAY_LEARNER_MS: u64 = 2 * 60 * 1000;
/// Maximum number of concurrent replica changes. It only bounds the placement leader's work: the limits for each store
/// set the pace.
pub const REPLICA_CHANGES_MAX: usize = 1024;
/// Maximum number of concurrent replica changes that add a replica to one store, or remove one from it.
pub const REPLICA_CHANGES_PER_STORE_MAX: usize = 8;
/// Maximum number of new replicas whose snapshots one store sends concurrently.
const SENDS_PER_STORE_MAX: usize = 4;
/// How many ranges two stores share before they take further peers. So many take a few minutes to send in a repair.
pub(crate) const SHARED_RANGES_MAX: u64 = 256;
/// The fixed weight of a replica, added to its size, because an empty replica has a cost too.
pub const REPLICA_WEIGHT_BYTES: u64 = 4 << 20;
/// The tolerance of replica balance, in percent of the mean. The loads of two stores may differ by this much, and a
/// store's replica count may deviate from the mean by this much, or by one.
pub const LOAD_SPREAD_PERCENT: u64 = 5;
/// The tolerated difference between the leader loads of two stores, in percent of the mean. Ranges do not divide evenly
/// among stores: 16 equally busy ranges on three stores give a difference of 19 percent.
pub const HOT_SPREAD_PERCENT: u64 = 30;
/// Smaller differences in requests per second never justify a transfer. A small machine serves some tens of thousands.
pub const HOT_LOAD_MIN: u64 = 1_000;
/// A store whose files use more than this percentage of its file system gets no replicas.
pub const DISK_USED_MAX_PERCENT: u64 = 85;
/// A store whose syncs take more milliseconds has a slow disk, if the other stores are several times as fast. A
/// spinning disk takes some tens.
pub const SLOW_SYNC_MS: u64 = 100;
/// Adjacent ranges with a smaller combined size in bytes are merged.
pub const MERGE_BELOW_BYTES: u64 = 20 << 20;
/// Adjacent ranges with more combined requests per second are not merged.
pub const MERGE_LOAD_MAX: u64 = 10_000;
/// How long after a split a range may be merged, in milliseconds. This avoids undoing a split that was made for an
/// intermittent load, or ahead of a bulk load. TiKV's `split-merge-interval` is also one hour.
pub const MERGE_AFTER_MS: u64 = 60 * 60 * 1000;
/// How long both descriptors must have been unchanged before a merge, in milliseconds.
pub const MERGE_UNCHANGED_MS: u64 = 10_000;
/// Maximum number of concurrent merges. Each may send snapshots for one replica after another.
pub const MERGES_MAX: usize = 4;

/// The limits of leader balance and hot range scheduling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalancePolicy {
    /// Maximum number of transfers in flight, including those in the view.
    pub operators_max: usize,
    /// Maximum number of transfers in flight that involve one store. Below 2, moves that need an intermediate store are
    /// never made.
    pub operators_per_store_max: usize,
    /// A store with an older heartbeat is excluded. In milliseconds.
    pub heartbeat_age_max_ms: u64,
    /// Minimum number of ranges that are balanced as a separate group.
    pub group_ranges_min: usize,
    /// The tolerated difference between the leader loads of two stores, in percent of the mean.
    pub hot_spread_percent: u64,
    /// Smaller differences in requests per second are tolerated, whatever the mean.
    pub hot_load_min: u64,
}

impl Default for BalancePolicy {
    fn default() -> Self {
        Self {
            operators_max: OPERATORS_MAX,
            operators_per_store_max: OPERATORS_PER_STORE_MAX,
            heartbeat_age_max_ms: HEARTBEAT_AGE_MAX_MS,
            group_ranges_min: GROUP_RANGES_MIN,
            hot_spread_percent: HOT_SPREAD_PERCENT,
            hot_load_min: HOT_LOAD_MIN,
        }
    }
}

/// The number of voters per range: 1, 3 or 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationFactor(u8);

impl ReplicationFactor {
    /// A factor of 1, 3 or 5.
    ///
    /// # Errors
    /// [`PlacementError::BadReplicationFactor`] for any other number. An even factor costs an extra replica, but
    /// tolerates no more failures than the odd one below it.
    pub const fn new(factor: u64) -> Result<Self, PlacementError> {
        match factor {
            1 | 3 | 5 => Ok(Self(factor as u8)),
            asked => Err(PlacementError::BadReplicationFactor { asked }),
        }
    }

    /// The number of voters.
    pub const fn get(self) -> usize {
        self.0 as usize
    }
}

impl Default for ReplicationFactor {
    fn default() -> Self {
        Self(3)
    }
}

/// The limits and thresholds of all schedulers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementPolicy {
    /// The limits on leadership transfers, and the heartbeat age up to which a store is live.
    pub leaders: BalancePolicy,
    /// The number of voters per range.
    pub replication_factor: ReplicationFactor,
    /// How long a store may be down before its ranges are re-replicated, in milliseconds.
    pub repair_after_ms: u64,
    /// How long a learner without an operator is kept, in milliseconds.
    pub stray_learner_ms: u64,
    /// Maximum number of replica changes in flight. Balancing uses at most half of this and of the per-store limit,
    /// which leaves room for repairs.
    pub replica_changes_max: usize,
    /// Maximum number of replica changes in flight that add a replica to one store, or remove one from it.
    pub replica_changes_per_store_max: usize,
    /// The fixed weight of a replica, added to its size.
    pub replica_weight_bytes: u64,
    /// The tolerated deviation of stores' loads and replica counts, in percent of the mean.
    pub load_spread_percent: u64,
    /// The disk usage in percent up to which a store gets new replicas.
    pub disk_used_max_percent: u64,
    /// A store whose syncs take more milliseconds gets no leaders, if the other stores are several times as fast; 0
    /// disables this.
    pub slow_sync_ms: u64,
    /// Adjacent ranges with a smaller combined size in bytes are merged; 0 disables merges. It should be at most half
    /// of the split size, or merged ranges would soon be split again.
    pub merge_below_bytes: u64,
    /// Adjacent ranges with a higher combined [`RangeView::load`](crate::RangeView::load) are not merged. It should be
    /// at most half of the load at which ranges are split.
    pub merge_load_max: u64,
    /// How long after a split a range may be merged, in milliseconds.
    pub merge_after_ms: u64,
    /// How long both descriptors, including their members, must have been unchanged before a merge, in milliseconds.
    pub merge_unchanged_ms: u64,
    /// Maximum number of merges in flight.
    pub merges_max: usize,
}

impl Default for PlacementPolicy {
    fn default() -> Self {
        Self {
            leaders: BalancePolicy::default(),
            replication_factor: ReplicationFactor::default(),
            repair_after_ms: REPAIR_AFTER_MS,
            stray_learner_ms: STRAY_LEARNER_MS,
            replica_changes_max: REPLICA_CHANGES_MAX,
            replica_changes_per_store_max: REPLICA_CHANGES_PER_STORE_MAX,
            replica_weight_bytes: REPLICA_WEIGHT_BYTES,
            load_spread_percent: LOAD_SPREAD_PERCENT,
            disk_used_max_percent: DISK_USED_MAX_PERCENT,
            slow_sync_ms: SLOW_SYNC_MS,
            merge_below_bytes: MERGE_BELOW_BYTES,
            merge_load_max: MERGE_LOAD_MAX,
            merge_after_ms: MERGE_AFTER_MS,
            merge_unchanged_ms: MERGE_UNCHANGED_MS,
            merges_max: MERGES_MAX,
        }
    }
}

/// More limits of the schedulers. [`PlacementPolicy`] is released, and cannot gain fields.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExtraPolicy {
    /// Maximum number of new replicas in flight for the ranges that one store leads, because it sends their snapshots.
    /// Balancing uses at most half of this.
    pub sends_per_store_max: usize,
    /// How many ranges two stores share before they take further peers; 0 places replicas without regard to peers.
    pub shared_ranges_max: u64,
    /// Whether replicas may move for the sake of copysets or of unequal disks.
    pub regroups: bool,
    /// Adjacent ranges with more rows together are not merged.
    pub merge_rows_max: u64,
}

impl Default for ExtraPolicy {
    fn default() -> Self {
        Self {
            sends_per_store_max: SENDS_PER_STORE_MAX,
            shared_ranges_max: SHARED_RANGES_MAX,
            regroups: true,
            merge_rows_max: u64::MAX,
        }
    }
}
