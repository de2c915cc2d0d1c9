//! What stays of a decommissioned store.

use std::time::Duration;

use cribwork_proto::cribwork::admin::{HeartbeatRequest, HeartbeatResponse, RegisterRequest};
use cribwork_types::{FeatureLevel, StoreId};

use super::cursors::{now, upgraded};
use super::harness::TestNode;
use crate::leader::meta_storage::Stored;
use crate::leader::removal::TOMBSTONES_MAX;

const ADDRESS: &str = "127.0.0.1:9";

fn join(node: &TestNode) -> u64 {
    let request = RegisterRequest {
        address: ADDRESS.to_owned(),
        instance: 1,
        feature_level: FeatureLevel::OWN.0,
        ..Default::default()
    };
    node.wait(node.driver.register(request)).unwrap().store_id
}

fn report_full_disk(node: &TestNode, store: u64) -> HeartbeatResponse {
    let request = HeartbeatRequest {
        store,
        address: ADDRESS.to_owned(),
        disk_full: true,
        ..node.heartbeat_request(1, &[])
    };
    node.wait(node.driver.heartbeat(request)).unwrap()
}

fn decommission(node: &TestNode, store: u64) {
    let is_done = || node.wait(node.driver.decommission(StoreId(store))).unwrap().done;
    node.run_until("the store is decommissioned", is_done);
}

#[test]
fn nothing_that_a_removed_store_has_reported_or_reports_counts() {
    let node = upgraded();
    let store = join(&node);
    assert_eq!(report_full_disk(&node, store).full_stores, [store]);
    decommission(&node, store);
    let response = report_full_disk(&node, store);
    let is_full = node.driver.stores().unwrap().iter().any(|it| it.disk_full);
    assert!(!is_full && response.full_stores.is_empty(), "a removed store's full disk counts");
    assert!(!response.want_full, "it would send heartbeats without a pause");
    assert_eq!(response.stores[3].state, "decommissioned");
}

#[test]
fn the_full_disk_of_a_store_that_is_down_does_not_count() {
    let node = upgraded();
    report_full_disk(&node, join(&node));
    node.run_for(Duration::from_secs(4));
    assert_eq!(node.heartbeat(1, true, &[]).full_stores, [0; 0]);
}

#[test]
fn only_the_newest_tombstones_stay_and_a_store_without_one_stays_removed() {
    let node = upgraded();
    for _ in 0..TOMBSTONES_MAX + 2 {
        decommission(&node, join(&node));
    }
    let node = node.crash();
    now(&node);
    let stored = Stored::load(&*node.engine().snapshot()).unwrap();
    assert_eq!(stored.stores.len(), 3 + TOMBSTONES_MAX);
    assert_eq!(stored.stores[3].id, StoreId(6));
    assert_eq!(stored.registered_by.len(), 3);

    let listed = report_full_disk(&node, 4).stores;
    assert!(listed.iter().any(|it| it.id == 4 && it.state == "decommissioned"));
    assert!(node.wait(node.driver.decommission(StoreId(4))).unwrap().done);
    assert!(node.wait(node.driver.drain(StoreId(4), true)).is_err());
    assert_eq!(node.driver.store_infos().unwrap(), stored.stores);
}

/// Only the `live` stores send heartbeats.
fn run_with(node: &TestNode, live: &[u64], seconds: u64) {
    for _ in 0..seconds {
        live.iter().for_each(|store| drop(node.heartbeat(*store, true, &[])));
        node.run_for(Duration::from_secs(1));
    }
}

#[test]
fn an_empty_node_does_not_replace_a_store_that_a_quorum_needs() {
    let node = upgraded();
    run_with(&node, &[1, 2, 3], 1);
    let address = node.plan.stores[2].address.clone();
    let feature_level = FeatureLevel::OWN.0;
    let empty = RegisterRequest { address, instance: 7, feature_level, ..Default::default() };
    run_with(&node, &[1], 4);
    let refusal = node.wait(node.driver.register(empty.clone()));
    let refusal = refusal.expect_err("an empty node replaced a store that a quorum needs");
    assert!(refusal.to_string().contains("ranges have no quorum"), "{refusal}");
    run_with(&node, &[1, 2], 1);
    assert_eq!(node.wait(node.driver.register(empty)).unwrap().store_id, 4);
}

#[test]
fn a_dead_store_is_removed_although_the_factor_wants_more_stores() {
    let node = upgraded();
    node.wait(node.driver.config("replication_factor", Some("5"))).unwrap();
    let store = StoreId(join(&node));
    assert!(node.wait(node.driver.decommission(store)).is_err(), "it may still get replicas");
    run_with(&node, &[1, 2, 3], 4);
    node.wait(node.driver.decommission(store)).unwrap();
    run_with(&node, &[1, 2], 4);
    assert!(node.wait(node.driver.decommission(StoreId(3))).is_err(), "no store can replace it");
}

#[test]
fn a_new_placement_leader_calls_no_store_drained_before_its_report() {
    let node = upgraded().crash();
    now(&node);
    let drain = || node.wait(node.driver.drain(StoreId(2), false)).unwrap();
    assert!(!drain().done, "a drain was done before the store had reported");
    node.heartbeat(2, true, &[]);
    assert!(drain().done);
}
