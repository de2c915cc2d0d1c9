//! `cribwork verify`: the consistency check runs on a live cluster and names the inconsistent replica.

use std::time::Duration;

use cribwork_tests::{Cluster, Finished, Workload, http_get};
use cribwork_types::Cf;
use serde_json::Value;

use crate::stores::{change_a_value, directories};

const LIMIT: Duration = Duration::from_secs(120);

fn verify(cluster: &Cluster) -> Finished {
    cluster.spawn(&["verify", "--output", "json"]).wait(LIMIT)
}

/// How many inconsistent replicas the nodes report in their metrics.
fn counted(cluster: &mut Cluster) -> u64 {
    let count = |http: &str| {
        let (_, text) = http_get(http, "/metrics").expect("metrics");
        let line = text.lines().find_map(|it| it.strip_prefix("cribwork_verify_differing_total "));
        line.expect("a counter").parse::<u64>().expect("a number")
    };
    cluster.nodes().iter().map(|node| count(&node.flags().http)).sum()
}

/// The output of a failed consistency check that exited with this status.
fn said(ended: &Finished, exit: i32) -> Value {
    assert_eq!(ended.code, Some(exit), "{ended:?}");
    serde_json::from_str(&ended.stdout).expect("one JSON document")
}

#[test]
fn replicas_are_equal_under_load_until_one_is_tampered_with() {
    let mut cluster = Cluster::with_ranges(3, 4);
    let mut bank = Workload::start(&cluster, ["bank", "--workers", "8"]);
    for _ in 0..3 {
        let report = verify(&cluster).json();
        assert_eq!(report["ok"], true, "{report}");
        assert_eq!(report["ranges"], report["compared"], "{report}");
        bank.wait_for(10);
    }
    assert_eq!(bank.finish()["ok"], true);

    assert_eq!(counted(&mut cluster), 0);

    // Simulate silent disk corruption or a software bug.
    let stopped = cluster.node(1).stop("TERM");
    assert_eq!(stopped.code, Some(0), "{stopped:?}");
    change_a_value(&directories(&mut cluster)[1], Cf::Write);
    cluster.node(1).restart();
    cluster.wait_ready();
    let report = said(&verify(&cluster), 2);
    assert_eq!(report["ok"], false, "{report}");
    let differing = report["differing"].as_array().expect("a list");
    assert_eq!(differing.len(), 1, "{report}");
    assert_eq!(differing[0]["stores"], serde_json::json!([2]), "{report}");
    assert!(counted(&mut cluster) > 0, "no node counted the inconsistency");

    // An unreachable node counts neither as inconsistent nor as consistent.
    cluster.node(2).kill9();
    let others = cluster.json(&["ranges"]);
    let mut others = others.as_array().expect("a list").iter();
    let other = others.find(|it| it["id"] != differing[0]["range"]);
    let other = other.expect("another range")["id"].to_string();
    let args = ["verify", "--range", &other, "--output", "json", "--timeout", "60s"];
    let report = said(&cluster.spawn(&args).wait(LIMIT), 1);
    assert_eq!(report["missing"][0]["store"], 3, "{report}");
}
