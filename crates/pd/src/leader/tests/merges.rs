//! A merge outlives the placement leader that started it. The stores never respond, so no range prepares.

use cribwork_proto::cribwork::admin::MergeRequest;

use super::harness::TestNode;
use crate::leader::meta_storage::MergeState;

/// Sends heartbeats from all stores. Store 1 leads all ranges.
fn heartbeat_all(node: &TestNode) {
    let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    node.heartbeat(1, true, &led);
    node.heartbeat(2, true, &[]);
    node.heartbeat(3, true, &[]);
}

fn states(node: &TestNode) -> Vec<MergeState> {
    let states = |state: &mut crate::leader::state::LeaderState| {
        state.merges.values().map(|row| row.state).collect()
    };
    node.driver.with_state(states).unwrap_or_default()
}

#[test]
fn a_merge_that_was_begun_is_driven_by_the_next_leader() {
    let node = TestNode::paused(2, 1);
    heartbeat_all(&node);
    let begun = node.driver.merge(&MergeRequest { range: 1, watched: 0 }).unwrap();
    assert!(!begun.done && begun.other_range == 2, "{begun:?}");
    node.run_until("its row", || {
        heartbeat_all(&node);
        states(&node) == [MergeState::Preparing]
    });
    // The row was applied, so it survives a power failure.
    let node = node.crash();
    node.run_until("the row again", || {
        heartbeat_all(&node);
        !states(&node).is_empty()
    });
    // The next leader gets no response either, and rolls the merge back.
    node.run_until("the decision", || {
        heartbeat_all(&node);
        states(&node) == [MergeState::Abandoned]
    });
    let node = node.crash();
    node.run_until("the decision once more", || states(&node) == [MergeState::Abandoned]);
}
