//! The feature level during a rolling upgrade.

use cribwork_proto::cribwork::admin::{MergeRequest, RegisterRequest};
use cribwork_rpc::ServerError;
use cribwork_types::{CodedError, FeatureLevel, StoreId};

use super::harness::TestNode;

/// The level of builds without merges.
const OLD: FeatureLevel = FeatureLevel(0);
const NEW: FeatureLevel = FeatureLevel::OWN;

fn merge(node: &TestNode) -> Result<(), ServerError> {
    node.driver.merge(&MergeRequest { range: 1, watched: 0 }).map(drop)
}

fn register(node: &TestNode, feature_level: u32) -> Result<u64, ServerError> {
    let request = RegisterRequest {
        address: "new:1".to_owned(),
        instance: 5,
        feature_level,
        ..RegisterRequest::default()
    };
    node.wait(node.driver.register(request)).map(|response| response.store_id)
}

#[test]
fn a_new_feature_waits_for_the_last_node() {
    let node = TestNode::first(2);
    let led: Vec<_> = node.plan.ranges.iter().map(|range| (range.clone(), 1)).collect();
    // The first node is upgraded and leads placement; the second runs the old build, the third is down.
    node.heartbeat(1, true, &led);
    assert_eq!(node.heartbeat_of_build(2, OLD).unwrap().feature_level, OLD.0);
    match merge(&node).unwrap_err() {
        ServerError::NotAgreed { stores, .. } => assert_eq!(stores, [StoreId(2), StoreId(3)]),
        error => panic!("{error}"),
    }
    assert_eq!(node.heartbeat_of_build(3, NEW).unwrap().feature_level, OLD.0);
    assert_eq!(node.heartbeat_of_build(2, NEW).unwrap().feature_level, NEW.0, "the last one");
    merge(&node).unwrap();

    // From now on the old build cannot rejoin, even after a change of placement leader.
    let node = node.crash();
    assert_eq!(node.heartbeat_of_build(2, NEW).unwrap().feature_level, NEW.0);
    for refused in [node.heartbeat_of_build(3, OLD).map(drop), register(&node, OLD.0).map(drop)] {
        let error = refused.unwrap_err();
        assert_eq!(error.code(), "CW-SERVER-OLD-BUILD", "{error}");
        assert!(error.to_string().contains("level 0"), "{error}");
    }
    assert_eq!(register(&node, NEW.0).unwrap(), 4);
}

fn hold(node: &TestNode, value: &str) {
    node.wait(node.driver.config("hold_features", Some(value))).unwrap();
}

/// The cluster's level once the third store has reported that of its build, and the others the newest.
fn level_with(node: &TestNode, third: FeatureLevel) -> FeatureLevel {
    node.heartbeat_of_build(1, NEW).unwrap();
    node.heartbeat_of_build(2, NEW).unwrap();
    FeatureLevel(node.heartbeat_of_build(3, third).unwrap().feature_level)
}

#[test]
fn a_held_level_does_not_rise_until_it_is_released() {
    let (node, old) = (TestNode::first(2), FeatureLevel::MIGRATION);
    assert_eq!(level_with(&node, old), old);
    hold(&node, "on");
    assert_eq!(level_with(&node, NEW), old, "all nodes are upgraded");

    let node = node.crash();
    assert_eq!(level_with(&node, NEW), old, "the next leader holds it too");
    assert_eq!(level_with(&node, old), old, "a node can go back");
    hold(&node, "off");
    assert_eq!(level_with(&node, NEW), NEW);
    hold(&node, "on");
    assert_eq!(level_with(&node, NEW), NEW, "the level never falls");
}

#[test]
fn a_hold_lets_a_new_cluster_reach_its_first_level() {
    for lowest in [NEW, FeatureLevel::ETCD] {
        let node = TestNode::first(2);
        assert_eq!(node.heartbeat_of_build(1, NEW).unwrap().feature_level, 0);
        hold(&node, "on");
        let node = node.crash();
        assert_eq!(level_with(&node, lowest), lowest, "a new cluster was held at level 0");
        assert_eq!(level_with(&node, NEW), lowest, "the first level is held");
    }
}
