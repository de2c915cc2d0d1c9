//! Placement rules from the command line, in the console's API, and through a backup.

use std::time::Duration;

use cribwork_tests::{Cluster, http_get, wait_until};
use serde_json::Value;
use tempfile::TempDir;

/// Allows for moving replicas on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);
const RULE: &str = "prefix=eu/ voters=eu:3 non_voters=us:1 leaders=eu/b";

/// Repeats a command until it succeeds and its output `holds`. The placement leader may move meanwhile.
fn eventually(cluster: &Cluster, line: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let args: Vec<&str> = line.split(' ').chain(["--output", "json"]).collect();
    wait_until(line, LIMIT, || {
        let ended = cluster.run(&args);
        serde_json::from_str(&ended.stdout).ok().filter(&holds).ok_or_else(|| format!("{ended:?}"))
    })
}

#[test]
fn a_rule_places_its_prefix_and_is_restored() {
    let mut cluster = Cluster::in_zones(&["eu/a", "eu/b", "eu/c", "us/a"], 1);
    let set = "rule set home --prefix eu/ --voters eu:3 --non-voters us:1 --leaders eu/b";
    assert_eq!(eventually(&cluster, set, Value::is_array)[0]["rule"], RULE);
    cluster.run(&["rule", "set", "default", "--voters", "us:3"]).fails(1, &["3 nodes in us"]);
    eventually(&cluster, "rule list", |rules| rules[0]["met"] == true);
    let is_learner = |it: &Value| it["store"] == 4 && it["role"] == "learner";
    let ranges = eventually(&cluster, "ranges", |ranges| {
        ranges[1]["leader_store"] == 2
            && ranges[1]["replicas"].as_array().unwrap().iter().any(is_learner)
    });
    assert!(cluster.run(&["ranges"]).ok().contains("4(learner)"));
    cluster.run(&["merge", &ranges[1]["id"].to_string()]).fails(1, &["a placement rule"]);
    let http = cluster.node(0).flags().http.clone();
    wait_until("the console to show the rule", LIMIT, || {
        let (_, body) = http_get(&http, "/api/v1/config")?;
        body.contains(RULE).then_some(()).ok_or(body)
    });

    let directory = TempDir::new().unwrap();
    let backup = directory.path().to_str().unwrap();
    cluster.run(&["backup", "create", backup]).ok();
    assert_eq!(cluster.json(&["rule", "delete", "home"]), Value::Array(Vec::new()));
    cluster.run(&["rule", "delete", "home"]).fails(64, &["no rule"]);
    cluster.run(&["restore", backup, "--settings", "replace"]).ok();
    assert_eq!(cluster.json(&["rule", "list"])[0]["rule"], RULE);
}
