//! Store heartbeats and their effects.

use std::time::Duration;

use bytes::Bytes;
use cribwork_placement::InconsistentReplica;
use cribwork_proto::cribwork::admin::operator::Step;
use cribwork_proto::cribwork::admin::{DecisionInfo, HeartbeatRequest, HeartbeatResponse};
use cribwork_router::split;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{Cf, FeatureLevel, RangeDescriptor, RangeId, ReplicaId, StoreId, key};
use futures::FutureExt;

use super::harness::{CLUSTER, TestNode};
use crate::leader::{RangeSummary, meta_storage};

fn lookup(node: &TestNode, encoded: &[u8]) -> RangeSummary {
    // A restarted node has to load the tables first.
    node.wait(node.driver.tso(1)).unwrap();
    node.driver.range_of(encoded).unwrap()
}

fn leader(node: &TestNode, encoded: &[u8]) -> Option<StoreId> {
    lookup(node, encoded).leader.map(|leader| leader.store)
}

fn transfers(heartbeat: &HeartbeatResponse) -> Vec<(u64, u64)> {
    let steps = heartbeat.operators.iter().filter_map(|operator| operator.step.as_ref());
    steps.map(|Step::TransferLeader(transfer)| (transfer.range, transfer.to_store)).collect()
}

/// The ranges below the empty one on top.
fn user_ranges(node: &TestNode) -> Vec<RangeDescriptor> {
    let ranges = node.plan.ranges.iter();
    ranges.filter(|range| range.span.start != key::top_bound()).cloned().collect()
}

#[test]
fn a_split_is_found_after_a_restart() {
    let node = TestNode::first(1);
    let parent = node.plan.ranges[0].clone();
    assert_eq!(node.heartbeat(1, true, &[(parent.clone(), 1)]).placement_leader_store, 1);
    let bound = Bytes::from(key::encode(b"m"));
    let ids: Vec<_> =
        parent.replicas.iter().zip(50..).map(|(it, id)| (it.store, ReplicaId(id))).collect();
    let (left, right) = split(&parent, &bound, RangeId(9), &ids).unwrap();
    node.heartbeat(1, false, &[(left.clone(), 1), (right.clone(), 1)]);
    // Late and repeated reports of the old descriptor change nothing.
    node.heartbeat(1, false, &[(parent, 1)]);

    let below = key::encode(b"lzz");
    let node = node.crash();
    for (asked, wanted) in [(&below[..], &left), (&bound[..], &right), (b"", &left)] {
        assert_eq!(*lookup(&node, asked).descriptor, *wanted);
    }
    assert_eq!(leader(&node, &bound), None, "no store has reported since the restart");
    let heartbeat = node.heartbeat(2, false, &[(right.clone(), 4)]);
    assert!(heartbeat.want_full, "a new leader knows nothing of this store");
    assert!(!node.heartbeat(2, true, &[(right.clone(), 4)]).want_full);
    assert_eq!(leader(&node, &bound), Some(StoreId(2)));
    node.heartbeat(1, true, &[(right.clone(), 3)]);
    assert_eq!(leader(&node, &bound), Some(StoreId(2)), "of an earlier term");
}

#[test]
fn a_descriptor_is_stored_although_its_heartbeat_was_cancelled() {
    let node = TestNode::first(1);
    let mut range = node.plan.ranges[0].clone();
    node.heartbeat(1, true, &[(range.clone(), 1)]);
    range.epoch.conf_ver += 1;
    let request = node.heartbeat_request(1, &[(range.clone(), 1)]);
    node.wait(async {
        let _other_change = node.driver.inner.writing.lock().await;
        assert!(node.driver.heartbeat(request).now_or_never().is_none());
    });
    assert_eq!(*lookup(&node, b"").descriptor, range);
    let (key, row) = meta_storage::range(&range);
    wait_until_blocking("the row", || node.engine().get(Cf::Meta, &key).unwrap() == row);
}

#[test]
fn a_heartbeat_with_a_malformed_report_changes_no_range() {
    let node = TestNode::first(1);
    let mut newer = node.plan.ranges[0].clone();
    newer.epoch.conf_ver += 1;
    let mut request = node.heartbeat_request(1, &[(newer.clone(), 1), (newer, 1)]);
    request.ranges[1].descriptor.truncate(3);
    node.wait(node.driver.heartbeat(request)).unwrap_err();
    assert_eq!(*lookup(&node, b"").descriptor, node.plan.ranges[0]);
}

#[test]
fn a_store_with_too_many_leaders_gets_transfer_operators() {
    let node = TestNode::first(16);
    let ranges: Vec<_> = user_ranges(&node).into_iter().map(|range| (range, 1)).collect();
    node.heartbeat(2, true, &[]);
    node.heartbeat(3, true, &[]);
    let mut reported = Vec::new();
    wait_until_blocking("operators", || {
        node.heartbeat(2, true, &[]);
        node.heartbeat(3, true, &[]);
        reported = transfers(&node.heartbeat(1, true, &ranges));
        !reported.is_empty()
    });
    assert!(reported.len() >= 10, "16 of 16 with store 1, so 10 or 11 must go: {reported:?}");
    let to = |store| reported.iter().filter(|(_, to)| *to == store).count();
    assert!(to(2) >= 5 && to(3) >= 5 && to(1) == 0, "{reported:?}");
    assert!(transfers(&node.heartbeat(2, false, &[])).is_empty(), "store 2 has nothing to give");
}

#[test]
fn a_restarted_store_gets_no_leaders_at_first() {
    let node = TestNode::paused(16, 1);
    node.heartbeat(1, true, &[]);
    let node = node.crash();
    let ranges: Vec<_> = user_ranges(&node).into_iter().map(|range| (range, 1)).collect();
    let round = |_| {
        node.run_for(Duration::from_millis(250));
        node.heartbeat(1, true, &[]);
        node.heartbeat(3, true, &[]);
        transfers(&node.heartbeat(2, true, &ranges)).into_iter().map(|(_, to)| to)
    };
    let early: Vec<u64> = (0..16).flat_map(round).collect();
    assert!(!early.contains(&1), "leaders moved to a store that had just restarted");
    assert!(early.contains(&3));
    assert!((0..100).flat_map(round).any(|to| to == 1), "the store never got a leader");
}

/// The ranges that `store` leads if three stores share them evenly.
fn third(node: &TestNode, store: u64) -> Vec<(RangeDescriptor, u64)> {
    let ranges = user_ranges(node).into_iter().enumerate();
    let mine = ranges.filter(|(at, _)| *at as u64 % 3 + 1 == store);
    mine.map(|(_, range)| (range, 1)).collect()
}

#[test]
fn balanced_leaders_stay() {
    let node = TestNode::paused(16, 1);
    // Many periods of the scheduler.
    for _ in 0..100 {
        node.run_for(Duration::from_millis(250));
        for store in 1..=3 {
            assert!(transfers(&node.heartbeat(store, true, &third(&node, store))).is_empty());
        }
    }
}

#[test]
fn a_store_with_a_slow_disk_transfers_all_its_leaders() {
    let node = TestNode::first(16);
    let heartbeat =
        |store, ms| node.heartbeat_resigned(store, true, &third(&node, store), ms).operators;
    let mut reported = 0;
    wait_until_blocking("operators", || {
        assert!(heartbeat(2, 0).is_empty() && heartbeat(3, 0).is_empty());
        reported = heartbeat(1, 60_000).len();
        reported > 0
    });
    assert_eq!(reported, third(&node, 1).len());
    let explained = node.driver.explain_store(StoreId(1)).unwrap().decisions;
    let says_why = |it: &DecisionInfo| it.summary.contains("store 1: is or was slow");
    assert!(explained.iter().any(says_why), "{explained:?}");
}

#[test]
fn a_split_resets_the_split_age_and_a_conf_change_does_not() {
    let node = TestNode::first(1);
    let parent = node.plan.ranges[0].clone();
    node.heartbeat(1, true, &[(parent.clone(), 1)]);
    let ages = |id: RangeId| {
        let now = node.driver.parts().runtime.now();
        let range = node.driver.with_state(|state| state.range_view(id, now)).unwrap().unwrap();
        (range.uncut_ms, range.unchanged_ms)
    };
    let id = parent.id;
    wait_until_blocking("it grows older", || ages(id).0 > 50);
    let mut moved = parent;
    moved.epoch.conf_ver += 1;
    node.heartbeat(1, false, &[(moved.clone(), 1)]);
    let (uncut, unchanged) = ages(id);
    assert!(uncut > 50 && unchanged < uncut, "{uncut} {unchanged}");

    let bound = Bytes::from(key::encode(b"m"));
    let ids: Vec<_> =
        moved.replicas.iter().zip(50..).map(|(it, id)| (it.store, ReplicaId(id))).collect();
    let (left, right) = split(&moved, &bound, RangeId(9), &ids).unwrap();
    wait_until_blocking("time passes", || ages(id).1 > 50);
    node.heartbeat(1, false, &[(left, 1), (right, 1)]);
    for id in [id, RangeId(9)] {
        let (uncut, unchanged) = ages(id);
        assert_eq!(uncut, unchanged, "{id}");
    }
}

#[test]
fn stores_report_inconsistent_replicas_to_a_new_leader() {
    let node = TestNode::first(100);
    for range in user_ranges(&node) {
        let agreeing = range.replicas[..2].iter().map(|it| it.id).collect();
        let found =
            InconsistentReplica { range: range.id, replica: range.replicas[2], agreeing, index: 9 };
        node.wait(node.driver.report_inconsistent(&found)).unwrap();
    }
    let reported = node.heartbeat(2, true, &[]).differing;
    assert_eq!(reported.len(), 100);

    let node = node.crash();
    node.wait(node.driver.tso(1)).unwrap();
    let heartbeat = node.heartbeat(2, false, &[]);
    assert!(
        heartbeat.want_full && heartbeat.differing.is_empty(),
        "it needs a full report: {heartbeat:?}"
    );
    let request = HeartbeatRequest {
        cluster_id: CLUSTER.get(),
        store: 2,
        address: node.plan.stores[1].address.clone(),
        http: node.plan.stores[1].http.clone(),
        full: true,
        feature_level: FeatureLevel::OWN.0,
        differing: reported.clone(),
        ..HeartbeatRequest::default()
    };
    assert_eq!(node.wait(node.driver.heartbeat(request)).unwrap().differing, reported);
    node.wait(node.driver.report_consistent(RangeId(reported[0].range))).unwrap();
    assert_eq!(node.heartbeat(3, true, &[]).differing, reported[1..], "one is consistent again");
}
