//! Nodes and commands whose stdout or stderr cannot be written.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use cribwork_tests::{Cluster, Process, free_address, http_get, run, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

/// A pipe whose reader has ended.
fn closed() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

fn full() -> Stdio {
    File::options().write(true).open("/dev/full").unwrap().into()
}

/// A cluster of one node, which logs to a given stderr.
struct Logger {
    process: Process,
    listen: String,
    http: String,
    _data: TempDir,
}

impl Logger {
    fn start(stderr: Stdio, format: &str, level: &str) -> Self {
        let (listen, http, data) = (free_address(), free_address(), TempDir::new().unwrap());
        let flags = [
            ["--data-dir", data.path().to_str().unwrap()],
            ["--listen", listen.as_str()],
            ["--http", http.as_str()],
            ["--join", listen.as_str()],
            ["--log-format", format],
            ["--log-level", level],
        ];
        let args: Vec<&str> = ["start"].into_iter().chain(flags.into_iter().flatten()).collect();
        let process = Process::start_with(&args, &[], |command| _ = command.stderr(stderr));
        wait_until("the node listens", LIMIT, || http_get(&http, "/health"));
        run(&["init", "--endpoints", listen.as_str()], LIMIT).ok();
        Self { process, listen, http, _data: data }
    }

    /// Writes a key until the node has dropped log lines, and returns their number.
    fn serve_until_lines_are_dropped(&self) -> u64 {
        wait_until("the node drops lines", LIMIT, || -> Result<u64, String> {
            run(&["kv", "put", "k", "v", "--endpoints", self.listen.as_str()], LIMIT).ok();
            let (_, metrics) = http_get(&self.http, "/metrics")?;
            let name = "cribwork_log_dropped_lines_total ";
            let dropped = metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            dropped.parse::<u64>().ok().filter(|it| *it > 0).ok_or_else(|| "none yet".to_owned())
        })
    }

    fn stop(mut self) {
        self.process.signal("TERM");
        self.process.wait(LIMIT).ok();
    }
}

#[test]
fn a_node_serves_and_stops_while_its_log_is_closed_or_full() {
    for (stderr, format) in [(closed(), "json"), (full(), "human")] {
        let node = Logger::start(stderr, format, "info");
        node.serve_until_lines_are_dropped();
        node.stop();
    }
}

#[test]
fn a_node_serves_and_stops_while_its_reader_stalls_and_reports_the_gap() {
    let (reader, writer) = std::io::pipe().unwrap();
    // With this filter, each connection logs hundreds of lines.
    let node = Logger::start(writer.into(), "json", "info,h2=trace");
    let dropped = node.serve_until_lines_are_dropped();
    wait_until("health names the stalled log", LIMIT, || {
        let args = ["health", "--output", "json", "--endpoints", node.listen.as_str()];
        let report = run(&args, LIMIT).stdout;
        report.contains(r#""subject":"stderr""#).then_some(()).ok_or(report)
    });

    let mut lines = BufReader::new(reader).lines();
    let reading = std::thread::spawn(move || {
        let notice = lines.find(|line| line.as_ref().unwrap().contains("dropped log lines"));
        (notice.unwrap().unwrap(), lines)
    });
    wait_until("the log reports the gap", LIMIT, || {
        reading.is_finished().then_some(()).ok_or_else(|| "it has not".to_owned())
    });
    let (notice, _stalled_again) = reading.join().unwrap();
    let notice: Value = serde_json::from_str(&notice).unwrap();
    assert!(notice["fields"]["count"].as_u64().unwrap() >= dropped, "{notice}");
    node.stop();
}

#[test]
fn a_command_keeps_its_exit_status_if_its_output_is_closed() {
    let cluster = Cluster::with_ranges(1, 1);
    cluster.run(&["kv", "put", "k", "v"]).ok();
    let endpoint = cluster.endpoints().remove(0);
    let long_word = "x".repeat(20_000);
    for (line, status) in [
        ("--help", 0),
        ("completion bash", 0),
        ("start --print-config", 0),
        ("kv scan --log-level debug", 0),
        ("kv export", 0),
        ("kv export --compress gzip", 0),
        ("workload kv --duration 2s --keys 10 --ranges 1 --workers 1", 0),
        ("kv get absent", 1),
        ("kv get absent --output json", 1),
        ("frobnicate", 64),
        (long_word.as_str(), 64),
    ] {
        let args: Vec<_> = line.split(' ').collect();
        let mut process = Process::start_with(&args, &[], |command| {
            command.env("CRIBWORK_ENDPOINTS", &endpoint).stdout(closed()).stderr(closed());
        });
        assert_eq!(process.wait(LIMIT).code, Some(status), "{line:.60}");
    }
    for line in ["kv get k", "kv export", "start --print-config"] {
        let args: Vec<_> = line.split(' ').collect();
        let mut process = Process::start_with(&args, &[], |command| {
            command.env("CRIBWORK_ENDPOINTS", &endpoint).stdout(full());
        });
        process.wait(LIMIT).fails(1, &["No space left on device"]);
    }
}
