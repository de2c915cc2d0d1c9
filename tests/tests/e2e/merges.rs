//! Manual and automatic merges under the bank workload, and on a single node.

use std::time::Duration;

use cribwork_tests::{Cluster, Workload, assert_sound, wait_until};

/// Merging takes its time on a busy machine.
const LIMIT: Duration = Duration::from_secs(240);

fn count(cluster: &Cluster) -> usize {
    cluster.json(&["ranges"]).as_array().expect("a list of ranges").len()
}

#[test]
fn ranges_merge_while_money_moves() {
    let cluster = Cluster::with_ranges(3, 12);
    let bank = Workload::start(&cluster, ["bank", "--workers", "8"]);
    let before = count(&cluster);
    let first = cluster.json(&["ranges"])[0]["id"].to_string();
    wait_until("a merge by command", LIMIT, || {
        let merged = cluster.run(&["merge", &first, "--output", "json"]);
        if merged.code == Some(0) { Ok(()) } else { Err(format!("{merged:?}")) }
    });
    assert!(count(&cluster) < before, "one less");
    cluster.run(&["config", "set", "merge_after", "10s"]).ok();
    wait_until("small ranges are few", LIMIT, || match count(&cluster) {
        0..=3 => Ok(()),
        left => Err(format!("{left} ranges are left")),
    });
    let report = bank.finish();
    assert_sound(&report);
    let verified = cluster.json(&["verify"]);
    assert_eq!(verified["ok"], true, "{verified}");
}

#[test]
fn a_single_node_merges_empty_ranges_although_it_lacks_replicas() {
    let cluster = Cluster::with_ranges(1, 4);
    cluster.run(&["config", "set", "replication_factor", "3"]).ok();
    assert!(count(&cluster) > 2);
    cluster.run(&["config", "set", "merge_after", "1s"]).ok();
    wait_until("only the range above all user keys is apart", LIMIT, || match count(&cluster) {
        2 => Ok(()),
        left => Err(format!("{left} ranges are left")),
    });
}
