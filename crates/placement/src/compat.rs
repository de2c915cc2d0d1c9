//! Released names of items that have been renamed.

use std::time::Duration;

use crate::{
    CheckedClock, ClusterView, Decision, InconsistentReplica, PlacementPolicy, RangeView,
    SlowDisks, StoreView, placement_leader_transfer, replace_inconsistent,
};

/// The former name of `DeadlockVictim`.
#[deprecated(note = "renamed to `DeadlockVictim`")]
pub type Refused = crate::DeadlockVictim;
/// The former name of `InconsistentReplica`.
#[deprecated(note = "renamed to `InconsistentReplica`")]
pub type Differing = InconsistentReplica;

/// The released name of [`replace_inconsistent`].
#[deprecated(note = "renamed to `replace_inconsistent`")]
pub fn heal(
    view: &ClusterView,
    policy: &PlacementPolicy,
    found: &InconsistentReplica,
    replaces: bool,
) -> Decision {
    replace_inconsistent(view, policy, found, replaces)
}

/// The released name of [`placement_leader_transfer`].
#[deprecated(note = "renamed to `placement_leader_transfer`")]
pub fn placement_handover(view: &ClusterView, group: &RangeView) -> Option<Decision> {
    placement_leader_transfer(view, group)
}

impl SlowDisks {
    /// The released name of [`Self::update`].
    #[deprecated(note = "renamed to `update`")]
    pub fn look(&mut self, stores: &mut [StoreView], policy: &PlacementPolicy, now: Duration) {
        self.update(stores, policy, now);
    }
}

impl CheckedClock {
    /// The released name of [`Self::observe`].
    #[deprecated(note = "renamed to `observe`")]
    pub fn hear(&mut self, time_ms: u64, now: Duration) {
        self.observe(time_ms, now);
    }
}
