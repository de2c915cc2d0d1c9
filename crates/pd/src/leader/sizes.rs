//! What the placement leader knows about the sizes of ranges. A range without an entry has an unknown size, which is
//! never taken for zero.

use cribwork_proto::cribwork::admin::{RangeReport, RangeSize};
use cribwork_types::{RangeId, mutant};

use super::state::LeaderState;

/// The size that a report states, if any. An older store counts no rows, and sends 0 bytes while it has no estimate.
pub(super) fn reported(report: &RangeReport) -> Option<RangeSize> {
    let is_known = report.size_bytes > 0 || mutant!("unknown-size-as-zero");
    report.size.or(is_known.then_some(RangeSize { bytes: report.size_bytes, rows: 0 }))
}

/// The size of two ranges together.
pub(super) fn sum(left: RangeSize, right: RangeSize) -> RangeSize {
    RangeSize {
        bytes: left.bytes.saturating_add(right.bytes),
        rows: left.rows.saturating_add(right.rows),
    }
}

impl LeaderState {
    /// The last size that a leader of `range` has reported to this placement leader.
    pub(super) fn size(&self, range: RangeId) -> Option<RangeSize> {
        Some(RangeSize { bytes: *self.sizes.get(&range)?, rows: *self.rows.get(&range)? })
    }

    /// Records the size of `range`, or that it is unknown.
    pub(super) fn set_size(&mut self, range: RangeId, size: Option<RangeSize>) {
        if self.size(range) != size {
            self.directory.mark_changed(range);
        }
        match size {
            Some(size) => {
                (self.sizes.insert(range, size.bytes), self.rows.insert(range, size.rows))
            }
            None => (self.sizes.remove(&range), self.rows.remove(&range)),
        };
    }

    /// Gives `target` the size of both ranges, until its leader reports a new estimate.
    pub(super) fn merge_sizes(&mut self, source: RangeId, target: RangeId) {
        let both = self.size(target).zip(self.size(source));
        self.set_size(target, both.map(|(left, right)| sum(left, right)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::tests::harness::TestNode;

    #[test]
    fn a_report_without_an_estimate_leaves_the_last_known_size() {
        let node = TestNode::paused(1, 1);
        let range = node.plan.ranges[0].clone();
        let report = |size_bytes, size| {
            let mut request = node.heartbeat_request(1, &[(range.clone(), 1)]);
            (request.ranges[0].size_bytes, request.ranges[0].size) = (size_bytes, size);
            node.wait(node.driver.heartbeat(request)).unwrap();
            let known = node.driver.with_state(|state| state.size(range.id)).unwrap();
            known.map(|size| (size.bytes, size.rows))
        };
        assert_eq!(report(0, None), None, "an unknown size was taken for zero");
        assert_eq!(report(9, Some(RangeSize { bytes: 9, rows: 2 })), Some((9, 2)));
        assert_eq!(report(0, None), Some((9, 2)), "its leader has restarted");
        assert_eq!(report(7, None), Some((7, 0)), "its leader runs an older build");
        assert_eq!(report(0, Some(RangeSize::default())), Some((0, 0)));
    }
}
