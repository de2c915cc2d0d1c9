//! `health` warns of future trouble, names its cause, and still exits with 0.

use std::time::Duration;

use cribwork_tests::{Cluster, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(120);

/// Waits until `health` succeeds with warnings of exactly these kinds and subjects, and returns its JSON.
#[track_caller]
fn wait_for_warnings(cluster: &Cluster, expected: &[(&str, &str)]) -> Value {
    wait_until("the warnings", LIMIT, || {
        // GC measures time by the timestamps that are issued.
        cluster.run(&["txn", "put", "key", "value"]);
        let ended = cluster.run(&["health", "--output", "json"]);
        if ended.code != Some(0) {
            return Err(ended.stdout);
        }
        let health = ended.json();
        let warnings = health["warnings"].as_array().unwrap().iter();
        let found: Vec<_> = warnings
            .map(|it| (it["kind"].as_str().unwrap(), it["subject"].as_str().unwrap()))
            .collect();
        if found == expected { Ok(health) } else { Err(ended.stdout) }
    })
}

#[test]
fn a_zone_with_a_quorum_is_named_until_there_is_a_third() {
    let mut cluster = Cluster::in_zones(&["east", "east", "west"], 2);
    wait_for_warnings(&cluster, &[("zone_holds_quorum", "east")]);
    let text = cluster.run(&["health"]);
    let expected = "  warning: the loss of zone east would take the quorum of 3 ranges and the placement group\n     \
                    hint: start nodes in at least three zones";
    assert!(text.ok().contains(expected), "{text:?}");
    cluster.grow_in(&["north"]);
    wait_for_warnings(&cluster, &[]);
}

#[test]
fn a_cursor_that_blocks_gc_is_named_and_a_backup_chain_only_once_it_has_stopped() {
    let (cluster, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let backup = |max_lag| {
        cluster
            .run(&["backup", "create", directory.path().to_str().unwrap(), "--max-lag", max_lag])
            .ok();
    };
    let cursors = || cluster.run(&["feed", "cursors", "--output", "json"]);
    wait_until("feeds are supported", LIMIT, || {
        cursors().code.filter(|it| *it == 0).ok_or("not yet".to_owned())
    });
    backup("36h");
    let chain = cursors().json()[0]["name"].as_str().unwrap().to_owned();
    let mut consumer = cluster.spawn(&["feed", "follow", "--cursor", "indexer"]);
    wait_until("the cursor exists", LIMIT, || {
        cursors().json().get(1).map(drop).ok_or("not yet".to_owned())
    });
    consumer.kill9();
    cluster.run(&["config", "set", "gc_life_time", "1s"]).ok();
    let health = wait_for_warnings(&cluster, &[("gc_blocked", "indexer")]);
    assert!(health["notes"].to_string().contains(&format!("chain {chain} keeps")), "{health}");
    cluster.run(&["feed", "delete-cursor", "indexer"]).ok();
    wait_for_warnings(&cluster, &[]);

    backup("2s");
    wait_for_warnings(&cluster, &[("backup_stopped", &chain)]);
    backup("36h");
    wait_for_warnings(&cluster, &[]);
}
