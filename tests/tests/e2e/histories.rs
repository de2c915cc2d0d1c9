//! Workloads whose histories are checked, while a range is split and a node crashes.

use std::time::Duration;

use cribwork_tests::{Cluster, wait_until};
use serde_json::Value;
use tempfile::TempDir;

/// Runs a workload, splits one of its ranges and crashes a node meanwhile, and gives cluster and report.
/// `tag` is what the workload's keys begin with.
fn over_a_crash(workload: &[&str], tag: &str, checkers: &[&str]) -> (Cluster, Value) {
    let mut cluster = Cluster::with_ranges(3, 1);
    let directory = TempDir::new().unwrap();
    let history = directory.path().join("history.jsonl");
    let history = history.to_str().unwrap();
    let args = ["--duration", "9s", "--workers", "8", "--output", "json", "--history", history];
    let mut load = cluster.spawn(&[&["workload"], workload, &args[..]].concat());
    load.wait_for_load();
    // In the middle of the first of its 16 ranges.
    let tag: String = tag.bytes().map(|byte| format!("{byte:02x}")).collect();
    let range = cluster.json(&["split", &format!("0x{tag}08000000")])["left"]["id"].to_string();
    assert!(load.is_running(), "the load ended before the crash: {}", load.stderr());
    cluster.node(1).kill9();
    cluster.node(1).restart();
    cluster.wait_ready();
    // The balancer waits for several seconds after a restart, and the load may have ended by then.
    wait_until("the restarted node leads", Duration::from_secs(30), || {
        let transfer = cluster.run(&["transfer-leader", &range, "2"]);
        if transfer.code == Some(0) { Ok(()) } else { Err(format!("{transfer:?}")) }
    });
    assert!(load.is_running(), "the load ended before the node led again: {}", load.stderr());
    let report = load.wait(Duration::from_secs(90)).json();
    eprintln!("{report}");
    assert_eq!(report["ok"], true, "{report}");
    for (index, checker) in checkers.iter().enumerate() {
        let verdict = &report["verdicts"][index];
        assert_eq!(verdict["checker"], *checker, "{report}");
        assert!(verdict["checked"].as_u64() > Some(0), "{report}");
    }
    let lines = std::fs::read_to_string(history).unwrap().lines().count() as u64;
    assert_eq!(report["operations"], lines, "{report}");
    (cluster, report)
}

#[test]
fn registers_are_linearizable_over_a_crash() {
    let (_, report) = over_a_crash(&["register"], "wreg", &["linearizable", "acknowledged"]);
    assert!(report["ops"].as_u64() > Some(100), "{report}");
}

#[test]
fn appends_are_serializable_over_a_crash() {
    let workload = ["append", "--mode", "pessimistic", "--isolation", "serializable"];
    let (_, report) = over_a_crash(&workload, "wapp", &["append", "acknowledged"]);
    assert!(report["ops"].as_u64() > Some(20), "{report}");
    assert_eq!(report["mode"], "pessimistic", "{report}");
    assert_eq!(report["isolation"], "serializable", "{report}");
}

/// Under snapshot isolation the same load shows that the checker detects anomalies.
#[test]
fn only_snapshots_allow_skew() {
    let anomalies = ["write_skews", "read_only_anomalies", "phantoms"];
    let workload = ["skew", "--isolation", "serializable"];
    let checkers = ["long-fork", "acknowledged", "skew"];
    let (cluster, report) = over_a_crash(&workload, "wskw", &checkers);
    assert!(report["ops"].as_u64() > Some(50), "{report}");
    assert_eq!(anomalies.map(|name| report[name].as_u64()), [Some(0); 3], "{report}");

    let report = cluster.json(&["workload", "skew", "--duration", "3s"]);
    eprintln!("{report}");
    assert!(anomalies.iter().all(|name| report[name].as_u64() > Some(0)), "{report}");
}

/// A client that skips read validation violates serializability, and the workload reports the anomaly.
#[test]
fn serializability_violations_are_detected() {
    let cluster = Cluster::with_ranges(3, 1);
    let skew = ["workload", "skew", "--isolation", "serializable", "--duration", "3s"];
    cluster.run(&skew).ok();
    let broken = cluster.run(&[&skew[..], &["--without-refresh"]].concat());
    assert_eq!(broken.code, Some(2), "{broken:?}");
    assert!(broken.stderr.contains("CW-CLI-VIOLATED"), "{broken:?}");
    let anomalies = ["skew: write skew: ", "skew: read-only anomaly: ", "skew: phantom: "];
    assert!(anomalies.iter().any(|name| broken.stderr.contains(name)), "{broken:?}");
}
