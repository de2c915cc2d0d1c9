//! `ab` runs each workload, and counts its work.

use std::io::Write;
use std::process::{Command, Stdio};

use serde_json::Value;

#[test]
fn each_workload_runs_and_its_requests_are_counted() {
    // A transfer inside one range is a read and a one-phase commit.
    for (workload, requests, rounds) in
        [("put", 1.0, 1.0), ("get", 1.0, 0.0), ("transfer", 2.0, 1.0)]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ab"));
        command.args(["serve", &format!("{workload},ranges=1,workers=1,keys=10")]);
        let mut side = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        side.stdin.take().unwrap().write_all(b"5\n100\n").unwrap();
        let output = side.wait_with_output().unwrap();
        assert!(output.status.success(), "{workload}: {output:?}");
        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let totals: Vec<Value> = lines.map(Result::unwrap).collect();
        let each =
            |name| (totals[1][name].as_f64().unwrap() - totals[0][name].as_f64().unwrap()) / 100.0;
        // Rounded, because a client repeats a slow request.
        assert_eq!(
            [each("client requests").round(), each("raft rounds").round()],
            [requests, rounds],
            "{workload}"
        );
        assert!(each("engine rows written") >= rounds && each("engine reads") >= requests - rounds);
    }
}
