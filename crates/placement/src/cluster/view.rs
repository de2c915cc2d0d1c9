//! The schedulers' input: a snapshot of the cluster's stores, ranges and operators.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, StoreId};

use crate::{Operator, PlacementPolicy};

/// The reason why a store gets no new replicas and no leaders.
pub(crate) const DISK_FULL: &str = "has a full disk";
/// The reason why a store's leaders are evicted until it has recovered.
pub(crate) const DISK_SLOW: &str = "is or was slow";

/// A store's lifecycle state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum StoreState {
    /// In service.
    #[default]
    Up,
    /// It has not sent a heartbeat for too long.
    Down,
    /// About to be stopped: its leaders move away.
    Draining,
    /// Being removed permanently: its replicas move away.
    Decommissioning,
    /// Removed permanently.
    Decommissioned,
}

impl StoreState {
    /// The name that the CLI shows.
    pub const fn name(self) -> &'static str {
        match self {
            StoreState::Up => "up",
            StoreState::Down => "down",
            StoreState::Draining => "draining",
            StoreState::Decommissioning => "decommissioning",
            StoreState::Decommissioned => "decommissioned",
        }
    }
}

/// One store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreView {
    /// Its id.
    pub id: StoreId,
    /// gRPC address, `host:port`.
    pub address: String,
    /// HTTP address, `host:port`.
    pub http: String,
    /// Failure domain; empty for none.
    pub zone: String,
    /// Lifecycle state.
    pub state: StoreState,
    /// Milliseconds since its last heartbeat, or since the placement leader took over.
    pub heartbeat_age_ms: u64,
    /// The number of leaders that it reported. Schedulers count in [`ClusterView::ranges`] instead, which is a
    /// consistent snapshot.
    pub leaders: u64,
    /// The number of replicas that it reported.
    pub replicas: u64,
    /// Size of the store's files, in bytes.
    pub used_bytes: u64,
    /// Size of its file system, or 0 if unknown.
    pub capacity_bytes: u64,
    /// Its disk is full, so it rejects new data.
    pub disk_full: bool,
    /// Recent duration of a disk sync in milliseconds, if reported.
    pub sync_ms: Option<u64>,
    /// For how many more milliseconds it gets no leaders because it is or was slow, assuming that it is well from
    /// now on; 0 if it may lead.
    pub slow_for_ms: u64,
    /// Its wall clock is wrong and is not used.
    pub wrong_clock: bool,
}

impl StoreView {
    /// True if it has sent a heartbeat recently, even if it is draining or decommissioning.
    pub fn is_live(&self, policy: &PlacementPolicy) -> bool {
        !matches!(self.state, StoreState::Down | StoreState::Decommissioned)
            && self.heartbeat_age_ms <= policy.leaders.heartbeat_age_max_ms
    }

    /// True if it is in service, so that leaders may move here.
    pub fn may_lead(&self, policy: &PlacementPolicy) -> bool {
        self.state == StoreState::Up && self.is_live(policy)
    }

    /// True if leaders that move here would not be evicted again.
    pub(crate) fn keeps_leaders(&self, policy: &PlacementPolicy) -> bool {
        self.may_lead(policy) && self.disk_problem().is_none()
    }

    /// The disk problem because of which its leaders are evicted, if any.
    pub(crate) fn disk_problem(&self) -> Option<&'static str> {
        if self.disk_full {
            return Some(DISK_FULL);
        }
        (self.slow_for_ms > 0).then_some(DISK_SLOW)
    }
}

/// One range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeView {
    /// The range's descriptor.
    pub descriptor: Arc<RangeDescriptor>,
    /// Its leader, if known.
    pub leader: Option<ReplicaDescriptor>,
    /// The term of that leader.
    pub term: u64,
    /// Estimated size of its data, in bytes.
    pub size_bytes: u64,
    /// Its leader's load in requests per second. Every 4 KiB read or written count as one more request.
    pub load: u64,
    /// Milliseconds since its descriptor last changed, or since the placement leader first saw it.
    pub unchanged_ms: u64,
    /// Milliseconds since it was last split or created by a split, or since the placement leader first saw it.
    pub uncut_ms: u64,
}

/// Everything that the schedulers base their decisions on. No store or range is listed twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// All registered stores.
    pub stores: Vec<StoreView>,
    /// All ranges of the keyspace, which excludes the placement group.
    pub ranges: Vec<RangeView>,
    /// Operators in flight.
    pub operators: Vec<Operator>,
    /// Ranges to skip for a while, because an operator on them has just finished or failed.
    pub recently_moved: BTreeSet<RangeId>,
    /// Replicas that failed a consistency check. They must not lead.
    pub differing: BTreeSet<(RangeId, StoreId)>,
}

impl ClusterView {
    /// The store with this id.
    pub fn store(&self, id: StoreId) -> Option<&StoreView> {
        self.stores.iter().find(|store| store.id == id)
    }

    /// The range with this id.
    pub fn range(&self, id: RangeId) -> Option<&RangeView> {
        self.ranges.iter().find(|range| range.descriptor.id == id)
    }
}
