//! Notifications about a node's replicas.

use std::sync::Arc;

use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor};

/// Receives changes. Called from inside the node's tasks: implementations must not block.
pub trait Observer: Send + Sync + 'static {
    /// The known leader of `range` has changed. `is_self` is true once this replica leads and has applied everything
    /// that earlier leaders committed, so that it can serve.
    fn leader_changed(
        &self,
        range: RangeId,
        leader: Option<ReplicaDescriptor>,
        term: u64,
        is_self: bool,
    );

    /// Bounds, epoch or members of a range changed, or the range is new here.
    fn range_changed(&self, descriptor: Arc<RangeDescriptor>);
}

/// An observer that ignores all changes.
pub struct NoObserver;

impl Observer for NoObserver {
    fn leader_changed(&self, _: RangeId, _: Option<ReplicaDescriptor>, _: u64, _: bool) {}
    fn range_changed(&self, _: Arc<RangeDescriptor>) {}
}
