//! Scheduling passes run beside requests, on a copy of the state.

use bytes::Bytes;
use cribwork_placement::{Operator, STRAY_LEARNER_MS, StoreState};
use cribwork_router::split;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaId, ReplicaRole, StoreId, key};

use super::harness::TestNode;
use crate::admin::placement_view;
use crate::leader::plan::plan;
use crate::leader::queries::PollFindings;
use crate::leader::state::LeaderState;

fn led(ranges: &[RangeDescriptor], term: u64) -> Vec<(RangeDescriptor, u64)> {
    ranges.iter().map(|range| (range.clone(), term)).collect()
}

#[test]
fn timestamps_lookups_and_heartbeats_do_not_wait_for_a_pass() {
    let node = TestNode::first(16);
    let first = node.wait(node.driver.tso(1)).unwrap();
    let planner = node.driver.planner().unwrap();
    let held = planner.lock();
    let is_stuck = |state: &mut LeaderState| state.is_planning;
    wait_until_blocking("a pass", || node.driver.with_state(is_stuck).unwrap());

    node.heartbeat(2, true, &[]);
    node.heartbeat(1, true, &led(&node.plan.ranges, 1));
    assert!(node.wait(node.driver.tso(1)).unwrap() > first);
    let found = node.driver.range_of(&key::encode(b"a")).unwrap();
    assert_eq!(found.leader.map(|leader| leader.store), Some(StoreId(1)));
    assert_eq!(placement_view(&node.driver).unwrap().status.ranges, 17);
    assert_eq!(node.driver.operators(), [], "the pass was not held");

    drop(held);
    wait_until_blocking("leader balance", || {
        node.heartbeat(2, false, &[]);
        !node.heartbeat(1, false, &[]).operators.is_empty()
    });
}

#[test]
fn a_timestamp_does_not_need_the_lock_of_the_leaders_state() {
    let node = TestNode::paused(1, 1);
    let first = node.wait(node.driver.tso(1)).unwrap();
    let next = node.driver.with_state(|_| node.wait(node.driver.tso(1))).unwrap();
    assert!(next.unwrap() > first);
}

/// The operators that start, if `meanwhile` happens while a pass plans transfers from store 1 to store 2.
fn started(meanwhile: impl FnOnce(&TestNode, &[RangeDescriptor])) -> (usize, usize) {
    started_with_lag(0, meanwhile)
}

/// As [`started`], while store 2 is behind in `lagging` ranges.
fn started_with_lag(
    lagging: usize,
    meanwhile: impl FnOnce(&TestNode, &[RangeDescriptor]),
) -> (usize, usize) {
    // On the paused clock, the node's own pass is not due again before the test ends.
    let node = TestNode::paused(16, 1);
    node.wait(node.driver.tso(1)).unwrap();
    node.heartbeat(2, true, &[]);
    node.heartbeat(1, true, &led(&node.plan.ranges, 1));
    assert_eq!(node.driver.operators(), []);
    let lagging = node.plan.ranges[..lagging].iter().map(|it| (it.id, StoreId(2))).collect();
    node.driver.set_findings(PollFindings { lagging, ..Default::default() }).unwrap();
    let planner = node.driver.planner().unwrap();
    node.driver.with_state(|state| state.is_planning = true).unwrap();
    let mut view = std::mem::take(&mut planner.lock().view);
    let (_, inputs) = node.wait(async { node.driver.begin_pass(&planner, &mut view) }).unwrap();
    let planned = plan(&mut view, inputs);
    let is_moved = |range: &&RangeDescriptor| planned.ranges.contains_key(&range.id);
    let moved: Vec<_> = node.plan.ranges.iter().filter(is_moved).cloned().collect();
    meanwhile(&node, &moved);
    // The pass of a leader that has lost its state fails.
    let _ = node.wait(async { node.driver.end_pass(&planner, &mut view, planned) });
    let is_transfer = |(_, it): &(&str, Operator)| matches!(it, Operator::TransferLeader { .. });
    (moved.len(), node.driver.operators().into_iter().filter(is_transfer).count())
}

#[test]
fn an_operator_starts_only_if_what_it_was_planned_on_still_holds() {
    assert_eq!(started(|_, _| {}), (8, 8));
    let new_term = started(|node, moved| drop(node.heartbeat(1, false, &led(&moved[..1], 2))));
    assert_eq!(new_term, (8, 7), "an operator started from an outdated plan");
    let new_epoch = started(|node, moved| {
        let mut changed = moved[..2].to_vec();
        changed.iter_mut().for_each(|range| range.epoch.conf_ver += 1);
        node.heartbeat(1, false, &led(&changed, 1));
    });
    assert_eq!(new_epoch, (8, 6));
    let drained = started(|node, _| {
        node.wait(node.driver.set_state(StoreId(2), StoreState::Draining)).unwrap();
    });
    assert_eq!(drained, (8, 0));
    let reloaded = started(|node, _| {
        let leads = node.wait(async { !node.driver.drop_state() || node.driver.leads() });
        assert!(!leads, "the oracle outlived the state");
        node.wait(node.driver.tso(1)).unwrap();
    });
    assert_eq!(reloaded, (8, 0));
}

#[test]
fn a_store_gets_no_leaders_for_balance_while_it_catches_up() {
    assert_eq!(started_with_lag(7, |_, _| {}), (8, 8));
    assert_eq!(started_with_lag(8, |_, _| {}), (0, 0), "a store that is behind has got leaders");
}

#[test]
fn a_learner_that_a_split_has_copied_is_stray_at_once() {
    let node = TestNode::first(1);
    let mut parent = node.plan.ranges[0].clone();
    parent.replicas[2].role = ReplicaRole::Learner;
    parent.epoch.conf_ver += 1;
    let is_stray = |id| {
        let now = node.driver.parts().runtime.now();
        let range = node.driver.with_state(|state| state.range_view(id, now)).unwrap();
        range.unwrap().unchanged_ms >= STRAY_LEARNER_MS
    };
    node.heartbeat(1, true, &[(parent.clone(), 1)]);
    assert!(!is_stray(parent.id));
    let ids: Vec<_> =
        parent.replicas.iter().zip(50..).map(|(it, id)| (it.store, ReplicaId(id))).collect();
    let (left, right) = split(&parent, &Bytes::from(key::encode(b"m")), RangeId(9), &ids).unwrap();
    node.heartbeat(1, false, &[(left, 1), (right, 1)]);
    assert!(is_stray(RangeId(9)));
}

#[test]
fn a_large_heartbeat_reaches_the_directory_the_view_and_the_counts() {
    let node = TestNode::first(2000);
    node.heartbeat(2, true, &[]);
    let response = node.heartbeat(1, true, &led(&node.plan.ranges[..1500], 1));
    assert!(!response.want_full);
    let (view, _) = node.driver.current_view().unwrap();
    let is_led = |it: &&RangeDescriptor| view.range(it.id).unwrap().leader.is_some();
    assert_eq!(node.plan.ranges.iter().filter(is_led).count(), 1500);
    node.heartbeat(1, false, &[]);
    let seen = placement_view(&node.driver).unwrap();
    let status = seen.status;
    // Store 3 is silent.
    assert_eq!((status.ranges, status.leaderless, status.under_replicated), (2001, 501, 2001));
    assert_eq!(seen.nodes[0].leaders, 1500);
}
