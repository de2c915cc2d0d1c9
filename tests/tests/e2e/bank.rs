//! The bank workload under node crashes, and runs of the other workloads.

use std::time::Duration;

use cribwork_tests::{Cluster, Workload, wait_until};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);

const SUMMARY: [&str; 14] = [
    "workload",
    "workers",
    "duration_s",
    "ops",
    "ops_per_s",
    "errors",
    "p50_ms",
    "p95_ms",
    "p99_ms",
    "max_ms",
    "max_gap_ms",
    "max_range_gap_ms",
    "worker_ops_min",
    "worker_ops_mean",
];
const BANK: [&str; 9] = [
    "committed",
    "conflicts",
    "unknown",
    "total_expected",
    "total_observed",
    "acknowledged_lost",
    "aborted_but_applied",
    "replay_mismatch",
    "ok",
];

#[test]
fn no_money_is_lost_when_each_node_crashes_in_turn() {
    let mut cluster = Cluster::with_ranges(3, 1);
    let mut bank = Workload::start(&cluster, ["bank", "--workers", "8"]);
    for number in 0..3 {
        let store = number as u64 + 1;
        wait_until("the node leads something", LIMIT, || match cluster.led_by(store) {
            0 => Err("nothing".to_owned()),
            _ => Ok(()),
        });
        cluster.node(number).kill9();
        wait_until("others lead in its place", LIMIT, || {
            match cluster.led_by(store) + cluster.led_by(0) {
                0 => Ok(()),
                left => Err(format!("{left} ranges have no new leader")),
            }
        });
        bank.wait_for(40);
        cluster.node(number).restart();
        cluster.wait_ready();
    }
    let report = bank.finish();
    check_report(&report);
}

fn check_report(report: &Value) {
    for field in SUMMARY.iter().chain(&BANK) {
        assert!(report.get(field).is_some(), "{field} is missing: {report}");
    }
    cribwork_tests::assert_sound(report);
}

#[test]
fn one_shot_transfers_on_hot_accounts_survive_a_crash() {
    one_shot_transfers_survive_a_crash("");
}

/// A node with one worker, the default of a small machine, has another kind of runtime.
#[test]
fn transfers_survive_a_crash_on_nodes_with_one_worker() {
    one_shot_transfers_survive_a_crash("workers = 1");
}

fn one_shot_transfers_survive_a_crash(settings: &str) {
    let mut cluster = Cluster::configured(3, settings).initialised(1);
    // Transfers between these accounts take both paths: within one range, and across two.
    let bank = Workload::start(&cluster, "bank --mode one-shot --accounts 6 --ranges 3".split(' '));
    let busiest = (0..3).max_by_key(|number| cluster.led_by(*number as u64 + 1)).unwrap();
    cluster.node(busiest).kill9();
    let report = bank.finish();
    // `ok` covers every check. On a slow machine a transfer may time out, which counts as an error.
    assert_eq!(report["ok"], true, "{report}");
    assert_eq!([&report["mode"], &report["isolation"]], ["one-shot", "serializable"]);
}

#[test]
fn only_unordered_locking_deadlocks_and_the_deadlocks_are_detected() {
    let mut cluster = Cluster::with_ranges(3, 1);
    let http: Vec<String> = cluster.nodes().iter().map(|node| node.flags().http.clone()).collect();
    let deadlocks_after = |locking: &str| -> u64 {
        let args =
            "workload bank --mode pessimistic --accounts 3 --ranges 3 --workers 6 --duration 500ms";
        let report =
            cluster.json(&args.split(' ').chain(["--locking", locking]).collect::<Vec<_>>());
        assert_eq!(report["ok"], true, "{report}");
        let count = |http: &String| {
            let (_, text) = cribwork_tests::http_get(http, "/metrics").unwrap();
            let mut lines = text.lines();
            let count = lines.find_map(|line| line.strip_prefix("cribwork_kv_deadlocks_total "));
            count.unwrap().parse::<u64>().unwrap()
        };
        http.iter().map(count).sum()
    };
    assert_eq!(deadlocks_after("ordered"), 0);
    wait_until("a deadlock is detected", Duration::from_secs(60), || {
        match deadlocks_after("unordered") {
            0 => Err("none".to_owned()),
            _ => Ok(()),
        }
    });
}

#[test]
fn every_kind_of_load_runs_without_an_error() {
    let cluster = Cluster::with_ranges(3, 1);
    let run = |kind: &[&str]| {
        let load = ["--duration", "500ms", "--workers", "4", "--ranges", "2"];
        let report = cluster.json(&[&["workload"], kind, &load[..]].concat());
        assert!(report["ops"].as_u64() > Some(0) && report["errors"] == 0, "{kind:?}: {report}");
        report
    };
    for mode in ["optimistic", "pessimistic"] {
        for isolation in ["snapshot", "serializable"] {
            cribwork_tests::assert_sound(&run(&["bank", "--mode", mode, "--isolation", isolation]));
        }
    }
    cribwork_tests::assert_sound(&run(&["bank", "--mode", "one-shot"]));
    for api in ["raw", "txn"] {
        for mix in ["a", "b", "c", "d", "e", "f"] {
            run(&["ycsb", "--workload", mix, "--api", api, "--keys", "200"]);
        }
    }
}
