//! The stored security policy.

use cribwork_proto::cribwork::admin::{HeartbeatRequest, HeartbeatResponse};
use cribwork_proto::cribwork::security::{Grant, Password, Policy, Role, Space, TlsLevel};
use cribwork_rpc::ServerError;
use cribwork_types::FeatureLevel;

use super::harness::TestNode;

/// A cluster whose third store supports `level`.
fn cluster(level: FeatureLevel) -> TestNode {
    let node = TestNode::first(1);
    for (store, level) in [(1, FeatureLevel::OWN), (2, FeatureLevel::OWN), (3, level)] {
        node.heartbeat_of_build(store, level).unwrap();
    }
    node
}

fn policy(version: u64, tls: TlsLevel) -> Policy {
    Policy { version, tls: tls.into(), ..Policy::default() }
}

fn commit(node: &TestNode, base: u64, policy: &Policy) -> Result<Policy, ServerError> {
    node.wait(node.driver.commit_policy(base, Some(policy.clone())))
}

/// Sends a heartbeat from a store that offers `copy`.
fn offer(node: &TestNode, copy: &Policy) -> HeartbeatResponse {
    let request = HeartbeatRequest {
        store: 2,
        address: node.plan.stores[1].address.clone(),
        feature_level: FeatureLevel::OWN.0,
        policy_version: copy.version,
        policy: Some(copy.clone()),
        ..HeartbeatRequest::default()
    };
    node.wait(node.driver.heartbeat(request)).unwrap()
}

#[test]
fn no_policy_is_written_while_a_store_runs_an_older_build() {
    let (node, first) = (cluster(FeatureLevel::FEED), policy(1, TlsLevel::Peers));
    assert!(commit(&node, 0, &first).unwrap_err().to_string().contains("upgraded"));
    assert_eq!(offer(&node, &first).policy_version, 0);
}

#[test]
fn passwords_and_etcd_grants_wait_for_the_level_of_etcd() {
    let plain = policy(1, TlsLevel::Peers);
    let grants = vec![Grant { space: Space::Etcd.into(), ..Grant::default() }];
    let with_grant = Policy { roles: vec![Role { name: "app".into(), grants }], ..plain.clone() };
    let with_password = Policy { passwords: vec![Password::default()], ..plain.clone() };
    let older = cluster(FeatureLevel::SECURITY);
    for newer in [with_grant, with_password] {
        assert!(commit(&older, 0, &newer).unwrap_err().to_string().contains("upgraded"));
        assert_eq!(offer(&older, &newer).policy_version, 0);
        assert_eq!(commit(&cluster(FeatureLevel::ETCD), 0, &newer).unwrap(), newer);
    }
    assert_eq!(commit(&older, 0, &plain).unwrap(), plain);
}

#[test]
fn a_policy_is_durable_and_replaces_only_its_base() {
    let (node, first) = (cluster(FeatureLevel::OWN), policy(1, TlsLevel::Required));
    assert_eq!(commit(&node, 0, &first).unwrap(), first);
    assert_eq!(commit(&node, 0, &policy(2, TlsLevel::Off)).unwrap(), first, "a stale base");
    assert_eq!(commit(&node, 1, &policy(1, TlsLevel::Off)).unwrap(), first, "no new version");
    let node = node.crash();
    assert_eq!(offer(&node, &Policy::default()).policy, Some(first.clone()));
    assert_eq!(offer(&node, &first).policy, None, "the store has it already");
}

#[test]
fn a_lost_policy_is_restored_from_the_newest_copy() {
    let (node, newest) = (cluster(FeatureLevel::OWN), policy(7, TlsLevel::Required));
    assert_eq!(offer(&node, &newest).policy_version, 7);
    let node = node.crash();
    assert_eq!(offer(&node, &policy(6, TlsLevel::Off)).policy, Some(newest));
}
