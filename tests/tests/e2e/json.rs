//! Large integers in what commands print. `Finished::json` checks the same for every other test.

use std::process::Command;

use cribwork_tests::{Cluster, count_exact_integers};
use serde_json::{Deserializer, Value};
use tempfile::TempDir;

fn count(text: &str) -> usize {
    let documents = Deserializer::from_str(text).into_iter::<Value>();
    documents.map(|it| count_exact_integers(&it.unwrap())).sum()
}

#[test]
fn every_large_integer_has_its_string() {
    let (cluster, directory) = (Cluster::with_ranges(1, 1), TempDir::new().unwrap());
    let path = |name| directory.path().join(name).to_str().unwrap().to_owned();
    let commit = || cluster.json(&["txn", "apply", "put", "a", "1"])["commit_ts_str"].clone();
    let (after, until, backup) = (commit(), commit(), path("backup"));
    let (after, until) = (after.as_str().unwrap(), until.as_str().unwrap());
    for command in [
        &["feed", "follow", "--cursor", "c", "--after", after, "--until", until][..],
        &["feed", "status"],
        &["feed", "cursors"],
        &["txn", "show", until],
        &["backup", "create", &backup],
        &["backup", "list", &backup],
        &["backup", "verify", &backup],
    ] {
        let ended = cluster.run(&[command, &["--output", "json"]].concat());
        assert!(count(ended.ok()) > 0, "{ended:?}");
    }

    let (bundle, history) = (path("bundle.tar.gz"), path("history.jsonl"));
    cluster.run(&["debug", "bundle", &bundle]).ok();
    let files = Command::new("tar").args(["-xzOf", &bundle, "--wildcards", "*.json"]).output();
    assert!(count(&String::from_utf8(files.unwrap().stdout).unwrap()) > 0);
    cluster.json(&["workload", "append", "--duration", "1s", "--history", &history]);
    assert!(count(&std::fs::read_to_string(&history).unwrap()) > 0);
    cluster.json(&["workload", "check", &history]);
}
