//! The schedulers for callers that have a [`ClusterView`]. Each call indexes the view, and uses the default
//! [`ExtraPolicy`].

use std::collections::BTreeSet;

use cribwork_types::{RangeId, StoreId};

use crate::schedulers::leader_balance;
use crate::{
    BalancePolicy, ClusterView, Decision, ExtraPolicy, InconsistentReplica, IndexedView, Operator,
    PlacementPolicy, RangeView, Step, StoreNote,
};

fn indexed(view: &ClusterView, policy: &PlacementPolicy) -> IndexedView {
    IndexedView::new(view, policy, ExtraPolicy::default())
}

/// For the schedulers that need neither copysets nor merge candidates.
fn unprepared(view: &ClusterView) -> IndexedView {
    IndexedView::of_ranges(view, view.ranges.iter())
}

/// The operators to start now: as many as the policy allows in addition to those in flight, and at most one per range.
///
/// Repair runs first, then drain, then zone spread. Replica balance and merge run only if no repair is under way.
/// Leader balance follows. Hot range scheduling, and after it the copyset scheduler, run only if there is nothing else
/// to do.
pub fn schedule(view: &ClusterView, policy: &PlacementPolicy) -> Vec<Decision> {
    schedule_during_restarts(view, policy, &BTreeSet::new())
}

/// As [`schedule`], but drain, leader balance and hot range scheduling move no leaders to the `restarting` stores,
/// whose clients may not have reconnected yet.
pub fn schedule_during_restarts(
    view: &ClusterView,
    policy: &PlacementPolicy,
    restarting: &BTreeSet<StoreId>,
) -> Vec<Decision> {
    indexed(view, policy).schedule(policy, restarting)
}

/// What each scheduler would do about a range now, or why it would do nothing. Empty if the range is not in the view.
pub fn explain_range(
    view: &ClusterView,
    policy: &PlacementPolicy,
    range: RangeId,
) -> Vec<Decision> {
    indexed(view, policy).explain_range(policy, range)
}

/// Each scheduler's assessment of a store, and the store's role in the placement `group`, if that is given. Empty if
/// the store is not in the view.
pub fn explain_store(
    view: &ClusterView,
    policy: &PlacementPolicy,
    group: Option<&RangeView>,
    store: StoreId,
) -> Vec<StoreNote> {
    indexed(view, policy).explain_store(policy, group, store)
}

/// The next step of an operator, given the current state of its range. The caller executes the step, and calls this
/// again after the range's next report.
pub fn next_step(
    operator: &Operator,
    range: &RangeView,
    view: &ClusterView,
    policy: &PlacementPolicy,
) -> Step {
    let view = match operator {
        // Only a range that grows may have to choose a second store, which depends on the other ranges.
        Operator::ChangeReplicas { add: Some(_), remove: None, .. } => indexed(view, policy),
        _ => IndexedView::of_ranges(view, operator.ranges().filter_map(|id| view.range(id))),
    };
    view.next_step(operator, range, policy)
}

/// The decisions that spread `ranges` further, at most one per range. Empty if they are as spread out as the limits
/// allow. The ranges in `settled` are counted but not moved, because the ranges of one table are often submitted one
/// after another.
pub fn scatter(
    view: &ClusterView,
    policy: &PlacementPolicy,
    ranges: &BTreeSet<RangeId>,
    settled: &BTreeSet<RangeId>,
) -> Vec<Decision> {
    indexed(view, policy).scatter(policy, ranges, settled)
}

/// The decision for the placement group's membership. The group is not among the view's ranges, but its operators are
/// among the view's operators.
///
/// First the group is repaired like any range. Then members that share a zone unnecessarily move, one at a time, and
/// only while all members are live. With too few stores for three members, the group does not grow to two, because the
/// failure of either would stop it. It does keep the members that it already has.
pub fn placement_members(
    view: &ClusterView,
    group: &RangeView,
    policy: &PlacementPolicy,
) -> Decision {
    unprepared(view).placement_members(group, policy)
}

/// Transfers the placement group's leadership if the leader's store is draining or being removed. Also does so if that
/// store has a wrong clock or a slow disk and another member is healthy.
pub fn placement_leader_transfer(view: &ClusterView, group: &RangeView) -> Option<Decision> {
    IndexedView::of_ranges(view, std::iter::empty()).placement_leader_transfer(group)
}

/// The decision for an inconsistent replica. It always loses leadership, but is only replaced if `replaces` is true.
pub fn replace_inconsistent(
    view: &ClusterView,
    policy: &PlacementPolicy,
    found: &InconsistentReplica,
    replaces: bool,
) -> Decision {
    unprepared(view).replace_inconsistent(policy, found, replaces)
}

/// The decommissioning stores that have no replicas left.
pub fn decommissioned_stores(view: &ClusterView) -> Vec<StoreId> {
    unprepared(view).decommissioned_stores()
}

/// The transfers that improve leader balance now: as many as the policy allows in addition to those in flight, and at
/// most one per range. Empty if the leaders are balanced. All of them may run concurrently.
pub fn balance_leaders(view: &ClusterView, policy: &BalancePolicy) -> Vec<Decision> {
    leader_balance::schedule(&unprepared(view), policy)
}

/// The leader balance scheduler's decision for one range. A decision without an operator says why the leader stays.
/// `None` if the range is not in the view.
pub fn explain_leader(
    view: &ClusterView,
    policy: &BalancePolicy,
    range: RangeId,
) -> Option<Decision> {
    leader_balance::decide(&unprepared(view), policy, range)
}
