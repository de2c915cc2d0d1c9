//! Workloads whose histories are checked, while a range is split and a node crashes.

use std::time::Duration;

use cribwork_tests::{Cluster, Workload, wait_until};
use serde_json::Value;
use tempfile::TempDir;

/// How long a load may take to provoke an anomaly.
const LIMIT: Duration = Duration::from_secs(120);

/// Runs a workload, splits one of its ranges and crashes a node meanwhile, and gives cluster and report.
/// `tag` is what the workload's keys begin with.
fn over_a_crash(workload: &[&str], tag: &str, checkers: &[&str]) -> (Cluster, Value) {
    let mut cluster = Cluster::with_ranges(3, 1);
    let directory = TempDir::new().unwrap();
    let history = directory.path().join("history.jsonl");
    let history = history.to_str().unwrap();
    let args = [workload, &["--workers", "8", "--history", history]].concat();
    let mut load = Workload::start(&cluster, args);
    // In the middle of the first of its 16 ranges.
    let tag: String = tag.bytes().map(|byte| format!("{byte:02x}")).collect();
    let range = cluster.json(&["split", &format!("0x{tag}08000000")])["left"]["id"].to_string();
    cluster.node(1).kill9();
    cluster.node(1).restart();
    cluster.wait_ready();
    // The balancer waits for several seconds after a restart.
    wait_until("the restarted node leads", Duration::from_secs(30), || {
        let transfer = cluster.run(&["transfer-leader", &range, "2"]);
        if transfer.code == Some(0) { Ok(()) } else { Err(format!("{transfer:?}")) }
    });
    load.wait_for(100);
    let report = load.finish();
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
    over_a_crash(&["register"], "wreg", &["linearizable", "acknowledged"]);
}

#[test]
fn appends_are_serializable_over_a_crash() {
    let workload = ["append", "--mode", "pessimistic", "--isolation", "serializable"];
    let (_, report) = over_a_crash(&workload, "wapp", &["append", "acknowledged"]);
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
    assert_eq!(anomalies.map(|name| report[name].as_u64()), [Some(0); 3], "{report}");

    let mut unseen = anomalies.to_vec();
    wait_until("every anomaly occurs", LIMIT, || {
        let report = cluster.json(&["workload", "skew", "--duration", "2s"]);
        unseen.retain(|name| report[name].as_u64().expect("a count") == 0);
        if unseen.is_empty() { Ok(()) } else { Err(format!("{unseen:?}: {report}")) }
    });
}

/// A client that skips read validation violates serializability, and the workload reports the anomaly.
#[test]
fn serializability_violations_are_detected() {
    let cluster = Cluster::with_ranges(3, 1);
    let skew = ["workload", "skew", "--isolation", "serializable", "--duration", "3s"];
    cluster.run(&skew).ok();
    let broken = wait_until("two transactions race", LIMIT, || {
        let ended = cluster.run(&[&skew[..], &["--without-refresh"]].concat());
        if ended.code == Some(0) { Err(ended.stdout) } else { Ok(ended) }
    });
    assert_eq!(broken.code, Some(2), "{broken:?}");
    assert!(broken.stderr.contains("CW-CLI-VIOLATED"), "{broken:?}");
    let anomalies = ["skew: write skew: ", "skew: read-only anomaly: ", "skew: phantom: "];
    assert!(anomalies.iter().any(|name| broken.stderr.contains(name)), "{broken:?}");
}
