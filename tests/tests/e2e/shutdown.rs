//! Graceful shutdown of nodes.

use std::time::Duration;

use cribwork_tests::{Cluster, Node, NodeFlags, Workload, assert_sound, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn a_stopped_node_hands_its_ranges_over() {
    let mut cluster = Cluster::without_elections(3, 1);
    let load = Workload::start(&cluster, ["kv", "--workers", "8"]);
    wait_until("the node leads something", LIMIT, || match cluster.led_by(2) {
        0 => Err("nothing".to_owned()),
        _ => Ok(()),
    });
    cluster.node(1).stop("INT").ok();
    assert_eq!(cluster.led_by(2) + cluster.led_by(0), 0, "others lead all of its ranges already");

    let report = load.finish();
    assert_eq!(report["errors"], 0, "operations have failed: {report}");
    wait_until("the node is seen as down", Duration::from_secs(30), || {
        let status = cluster.json(&["status"]);
        if status["nodes_down"] == 1 { Ok(()) } else { Err(status.to_string()) }
    });
    cluster.node(1).restart();
    cluster.wait_ready();
}

#[test]
fn a_rolling_restart_fails_no_request() {
    let mut cluster = Cluster::without_elections(3, 1);
    let bank = Workload::start(&cluster, ["bank", "--workers", "8"]);
    for (number, store) in ["1", "2", "3"].into_iter().enumerate() {
        cluster.run(&["drain", store]).ok();
        cluster.node(number).stop("TERM").ok();
        cluster.node(number).restart();
        cluster.wait_ready();
        cluster.run(&["drain", store, "--undo"]).ok();
    }
    let report = bank.finish();
    assert_sound(&report);
    assert_eq!(report["unknown"], 0, "an outcome was lost: {report}");
}

#[test]
fn a_cluster_stops_and_starts_with_its_data() {
    let mut cluster = Cluster::with_ranges(3, 4);
    cluster.run(&["kv", "put", "k", "raw"]).ok();
    cluster.run(&["txn", "put", "k", "txn"]).ok();
    let before = cluster.json(&["ranges"]);
    // One by one: the last node has no peer to transfer leadership to.
    for number in 0..3 {
        cluster.node(number).stop("TERM").ok();
    }
    for node in cluster.nodes() {
        node.restart();
    }
    cluster.wait_ready();
    assert_eq!(cluster.run(&["kv", "get", "k"]).ok(), "raw\n");
    assert_eq!(cluster.run(&["txn", "get", "k"]).ok(), "txn\n");
    let after = cluster.json(&["ranges"]);
    let ids = |ranges: &Value| -> Vec<_> {
        let ranges = ranges.as_array().expect("a list").iter();
        ranges.map(|range| (range["id"].clone(), range["start_hex"].clone())).collect()
    };
    assert_eq!(ids(&before), ids(&after));
}

#[test]
fn a_node_without_a_cluster_stops_at_once() {
    for signal in ["INT", "TERM"] {
        let directory = TempDir::new().unwrap();
        let mut node = Node::start(NodeFlags::alone(&directory.path().join("data"))).unwrap();
        let ended = node.stop(signal);
        assert_eq!(ended.ok(), "");
        assert!(!ended.stderr.contains("panicked"), "{ended:?}");
    }
}
