//! `ab` runs each workload, and counts its work.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::Value;

/// Runs `count` operations after a warm-up, and returns the mean cost of one by name.
fn costs(case: &str, count: u32) -> impl Fn(&str) -> f64 + use<> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ab"));
    command.args(["serve", case]);
    let mut side = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    write!(side.stdin.take().unwrap(), "5\n{count}\n").unwrap();
    let output = side.wait_with_output().unwrap();
    assert!(output.status.success(), "{case}: {output:?}");
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let totals: Vec<Value> = lines.map(Result::unwrap).collect();
    move |name| {
        let [before, after] = [0, 1].map(|line| totals[line][name].as_f64().unwrap());
        (after - before) / f64::from(count)
    }
}

#[test]
fn each_workload_runs_and_its_requests_are_counted() {
    // A transfer inside one range is a read and a one-phase commit, or a single one-shot request.
    for (workload, requests, rounds) in
        [("put", 1.0, 1.0), ("get", 1.0, 0.0), ("transfer", 2.0, 1.0), ("one-shot", 1.0, 1.0)]
    {
        let each = costs(&format!("{workload},ranges=1,workers=1,keys=10"), 100);
        // Rounded, because a client repeats a slow request.
        assert_eq!(
            [each("client requests").round(), each("raft rounds").round()],
            [requests, rounds],
            "{workload}"
        );
        assert!(each("engine rows written") >= rounds, "{workload}");
        // A cache serves the reads of transfers.
        assert!(workload != "get" || each("engine reads") >= 1.0);
    }
}

/// Their exact counts depend on timing.
#[test]
fn contended_locks_and_quiesced_ranges_are_measured() {
    let locked = costs("pessimistic,ranges=2,workers=4,keys=4", 20);
    assert!(locked("client requests") >= 2.0);
    let woken = costs("wake,ranges=8,workers=8", 8);
    assert!(woken("raft rounds") >= 1.0, "each put goes to another range");
}

/// The final check of `ab serve` counts the orders.
#[test]
fn an_order_reads_many_ranges_and_writes_its_rows_on_three_stores() {
    let each = costs("order,workers=4", 40);
    assert!(each("client requests") >= 2.0);
    assert!(each("engine rows written") >= 3.0 * 22.0);
    assert!(each("raft rounds") > 0.0);
}
