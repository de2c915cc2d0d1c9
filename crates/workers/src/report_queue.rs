//! The queue between local replicas and the store heartbeat.
//!
//! Replicas hold the queue as their observer. It refers to no other component, so they do not keep the node alive.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_multiraft::Observer;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Collects the ranges to report in the next heartbeat.
#[derive(Default)]
pub struct ReportQueue {
    /// At most one entry per local range.
    changed: Mutex<BTreeSet<RangeId>>,
    wake: Notify,
    placement_changed: Notify,
}

impl ReportQueue {
    /// Includes `range` in the next heartbeat, without sending that heartbeat sooner.
    pub(crate) fn add(&self, range: RangeId) {
        self.changed.lock().insert(range);
    }

    /// Like [`ReportQueue::add`], for many ranges.
    pub(super) fn extend(&self, ranges: impl IntoIterator<Item = RangeId>) {
        self.changed.lock().extend(ranges);
    }

    /// Completes when a heartbeat should be sent early.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Completes when the placement group's leader or descriptor has changed.
    pub(super) async fn placement_changed(&self) {
        self.placement_changed.notified().await;
    }

    fn push(&self, range: RangeId) {
        if range == RangeId::PLACEMENT {
            return self.placement_changed.notify_one();
        }
        self.changed.lock().insert(range);
        self.wake.notify_one();
    }

    /// Sends the next heartbeat early, because the state of the store has changed.
    pub(crate) fn send_soon(&self) {
        self.wake.notify_one();
    }

    /// Removes and returns the ranges to report.
    pub(super) fn take(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Requeues the ranges of a heartbeat that failed.
    pub(super) fn requeue(&self, mut ranges: BTreeSet<RangeId>) {
        self.changed.lock().append(&mut ranges);
    }
}

impl Observer for ReportQueue {
    fn leader_changed(&self, range: RangeId, _: Option<ReplicaDescriptor>, _: u64, _: bool) {
        self.push(range);
    }

    fn range_changed(&self, descriptor: Arc<RangeDescriptor>) {
        self.push(descriptor.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_a_failed_heartbeat_are_requeued() {
        let queue = ReportQueue::default();
        queue.push(RangeId(4));
        queue.leader_changed(RangeId(2), None, 3, false);
        queue.push(RangeId::PLACEMENT);
        let taken = queue.take();
        assert_eq!(taken, BTreeSet::from([RangeId(2), RangeId(4)]));
        queue.push(RangeId(7));
        queue.requeue(taken);
        assert_eq!(queue.take().len(), 3);
        assert!(queue.take().is_empty());
    }
}
