//! `health`, `status`, `nodes`, `version` and `node-config` on clusters with and without faults.

use std::time::Duration;

use cribwork_tests::{Cluster, Finished, free_address, http_get, run, wait_until};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(30);

/// The JSON on stdout, which these commands also print when they fail.
fn printed(finished: &Finished) -> Value {
    serde_json::from_str(&finished.stdout).unwrap_or_else(|error| panic!("{error}: {finished:?}"))
}

/// Waits until `health` fails with this as its most serious problem.
#[track_caller]
fn wait_for_problem(cluster: &Cluster, kind: &str, store: Option<u64>) -> Value {
    wait_until(kind, LIMIT, || {
        let health = cluster.run(&["health", "--output", "json"]);
        let report = printed(&health);
        let worst = &report["problems"][0];
        match health.code == Some(1) && worst["kind"] == kind && worst["store"] == json!(store) {
            true => Ok(report),
            false => Err(report.to_string()),
        }
    })
}

#[track_caller]
pub(super) fn wait_healthy(cluster: &Cluster) {
    cluster.run(&["health", "--wait", "--timeout", "60s"]).ok();
}

/// Waits until one of the running nodes publishes this line.
#[track_caller]
fn wait_for_metric(cluster: &mut Cluster, line: &str) {
    wait_until(line, LIMIT, || {
        let pages =
            cluster.nodes().iter().filter_map(|it| http_get(&it.flags().http, "/metrics").ok());
        let pages: String = pages.map(|(_, page)| page).collect();
        let found: Vec<_> =
            pages.lines().filter(|it| it.starts_with("cribwork_cluster_")).collect();
        if found.contains(&line) { Ok(()) } else { Err(found.join("\n")) }
    });
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("a list").iter().map(|row| row[field].clone()).collect()
}

#[test]
fn status_is_right_after_init_and_without_a_quorum() {
    let mut cluster = Cluster::start(3);
    assert_eq!(wait_for_problem(&cluster, "not_initialised", None)["verdict"], "unavailable");
    cluster.init(4).ok();
    let status = cluster.json(&["status"]);
    let figures =
        ["nodes_up", "nodes_down", "leaderless", "under_replicated"].map(|it| &status[it]);
    assert_eq!(json!(figures), json!([3, 0, 0, 0]), "{status}");
    cluster.ignore_slow_disks();
    wait_healthy(&cluster);
    assert!(cluster.run(&["status"]).ok().starts_with("healthy: 3 nodes, 5 ranges\n"));
    wait_for_metric(&mut cluster, "cribwork_cluster_healthy 1");

    cluster.node(2).kill9();
    let report = wait_for_problem(&cluster, "down", Some(3));
    assert_eq!(report["verdict"], "degraded");
    assert!(cluster.run(&["status"]).ok().contains("cribwork decommission 3"));
    wait_for_metric(&mut cluster, "cribwork_cluster_nodes_down 1");

    cluster.node(1).kill9();
    assert_eq!(wait_for_problem(&cluster, "no_quorum", None)["verdict"], "unavailable");
    let status = wait_until("the last node gives placement up", LIMIT, || {
        let status = cluster.run(&["status", "--timeout", "1h"]);
        if status.code == Some(1) { Ok(status) } else { Err(status.stdout) }
    });
    assert!(status.stdout.starts_with("unavailable: no quorum"), "{status:?}");
    assert!(status.stderr.contains("cribwork store recover"), "{status:?}");
    for (endpoint, state) in cluster.endpoints().iter().zip(["not ready", "refused", "refused"]) {
        let is_its_line = |line: &str| line.trim().starts_with(endpoint) && line.contains(state);
        assert!(status.stdout.lines().any(is_its_line), "{endpoint}: {status:?}");
    }
    let nodes = cluster.run(&["nodes", "--output", "json"]);
    assert_eq!(nodes.code, Some(1));
    assert_eq!(column(&printed(&nodes), "state"), json!(["up", "down", "down"]));

    cluster.node(1).restart();
    cluster.node(2).restart();
    wait_healthy(&cluster);
}

#[test]
fn a_node_that_hangs_holds_no_command_up() {
    let mut cluster = Cluster::with_ranges(3, 1);
    cluster.node(0).signal("STOP");
    wait_for_problem(&cluster, "down", Some(1));
    let status = cluster.json(&["status", "--timeout", "1h"]);
    assert_eq!(column(&status["endpoints"], "reason")[0], "timed out", "{status}");
    cluster.node(0).signal("CONT");
    wait_healthy(&cluster);
}

#[test]
fn a_node_with_a_wrong_advertised_address_is_not_up() {
    let mut cluster = Cluster::with_ranges(3, 1);
    let taken = cluster.endpoints()[1].clone();
    for (address, kind) in [(free_address(), "unreachable"), (taken, "duplicate_address")] {
        cluster.node(2).reconfigure(&format!("advertise = \"{address}\""));
        let report = wait_for_problem(&cluster, kind, Some(3));
        assert!(report["problems"][0]["hint"].as_str().unwrap().contains("--advertise"));
        assert_eq!(column(&cluster.json(&["nodes"]), "state"), json!(["up", "up", "unreachable"]));
        wait_for_metric(&mut cluster, &format!("cribwork_cluster_problems{{kind=\"{kind}\"}} 1"));
        wait_for_metric(&mut cluster, "cribwork_cluster_nodes_up 2");
    }
    cluster.node(2).reconfigure("");
    wait_healthy(&cluster);
}

#[test]
fn one_node_is_healthy_and_tells_its_version_and_settings() {
    let mut cluster = Cluster::in_zones(&["attic"], 1);
    wait_healthy(&cluster);
    let status = cluster.json(&["status"]);
    assert!(status["notes"][0].as_str().unwrap().starts_with("no redundancy"), "{status}");
    assert_eq!((&status["under_replicated"], &status["below_factor"]), (&json!(0), &json!(2)));

    let version = cluster.json(&["version"]);
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(column(&version["nodes"], "version"), json!([env!("CARGO_PKG_VERSION")]));
    let commits = json!([version["commit"].as_str().unwrap()]);
    assert_eq!(column(&version["nodes"], "commit"), commits);
    assert_eq!(column(&cluster.json(&["nodes"]), "commit"), commits);
    let address = cluster.endpoints()[0].clone();
    for command in [&["node-config"][..], &["node-config", "1"]] {
        let config = cluster.json(command);
        for (key, value) in [("zone", "attic"), ("advertise", &address)] {
            let setting = json!({"key": key, "value": format!("\"{value}\"")});
            assert!(config["settings"].as_array().unwrap().contains(&setting), "{config}");
        }
    }
    cluster.run(&["node-config", "9"]).fails(1, &["store 9 does not exist"]);

    let http = cluster.node(0).flags().http.clone();
    let wrong_port = run(&["health", "--endpoints", &http], LIMIT);
    assert!(wrong_port.stderr.contains("not the HTTP port"), "{wrong_port:?}");
    cluster.node(0).kill9();
    wait_for_problem(&cluster, "no_node", None);
    assert_eq!(column(&cluster.json(&["version"])["nodes"], "version"), json!([null]));
}
