//! Setting placement rules.

use cribwork_proto::cribwork::admin::HeartbeatRequest;
use cribwork_types::FeatureLevel;

use super::harness::TestNode;

fn report(node: &TestNode, zones: [&str; 3], FeatureLevel(feature_level): FeatureLevel) {
    for (store, zone) in (1..).zip(zones.map(str::to_owned)) {
        let usual = node.heartbeat_request(store, &[]);
        let request = HeartbeatRequest { zone, feature_level, full: true, ..usual };
        node.wait(node.driver.heartbeat(request)).unwrap();
    }
}

/// The value and the status, or the error.
fn config(node: &TestNode, key: &str, value: Option<&str>) -> String {
    match node.wait(node.driver.config(key, value)) {
        Ok(settings) => format!("{}: {}", settings[0].value, settings[0].meaning),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_rule_is_refused_unless_the_cluster_can_meet_it() {
    let (node, zones) = (TestNode::first(1), ["eu/a", "eu/b", "us/a"]);
    report(&node, zones, FeatureLevel::ONE_SHOT);
    assert!(config(&node, "rule.default", Some("voters=3")).contains("all nodes upgraded"));
    report(&node, zones, FeatureLevel::OWN);
    for (key, value, answer) in [
        ("rule.default", "voters=eu:3", "needs 3 nodes in eu, which has 2"),
        ("rule.default", "voters=eu:2,1 non_voters=eu/a:1", "needs 3 nodes in eu"),
        ("rule.default", "voters=3 leaders=ap", "no node is in ap"),
        ("rule.default", "voters=5", "needs 5 nodes, and the cluster has 3"),
        ("rule.a", "voters=3  prefix=0x61", "prefix=a voters=3: Not met"),
        ("rule.b", "prefix=a voters=3", "rule a is for the same keys"),
        ("replication_factor", "5", "5: "),
        ("rule.default", "voters=3", "fewer than the replication_factor"),
    ] {
        let found = config(&node, key, Some(value));
        assert!(found.contains(answer), "{value}: {found}");
    }
    assert_eq!(config(&node, "rule.default", None), "none: There is no such rule.");
}

#[test]
fn a_rule_survives_a_restart_and_says_when_it_has_become_impossible() {
    let node = TestNode::first(1);
    report(&node, ["eu/a", "eu/b", "us/a"], FeatureLevel::OWN);
    config(&node, "rule.default", Some("voters=us:1,2"));
    let node = node.crash();
    report(&node, ["eu/a", "eu/b", "eu/c"], FeatureLevel::OWN);
    assert_eq!(config(&node, "rule.default", None), "voters=us:1,2: Impossible: no node is in us.");
    let explained = node.driver.explain_range(node.plan.ranges[0].id).unwrap().decisions;
    assert!(explained.iter().any(|it| it.summary.contains("rule default, which is impossible")));
    assert!(config(&node, "rule.default", Some("none")).starts_with("none"));
}
