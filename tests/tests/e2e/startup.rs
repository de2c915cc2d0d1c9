//! How a node starts: `cribwork dev`, its first log lines, and logs in JSON.

use std::path::Path;
use std::time::{Duration, Instant};

use cribwork_tests::{Finished, Process, run, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

/// Starts `command` on free ports.
fn spawn(command: &str, data: &Path, flags: &[&str]) -> Process {
    let ports = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    Process::start(&[&[command, "--data-dir", data.to_str().unwrap()], &ports[..], flags].concat())
}

/// Waits for the line that ends the start, and returns the endpoint that it names.
fn endpoint_of(node: &Process) -> String {
    wait_until("the node to name its endpoint", LIMIT, || {
        let log = node.stderr();
        let named = log.split_once("--endpoints ").and_then(|(_, rest)| rest.split_once('`'));
        named.map(|(endpoint, _)| endpoint.to_owned()).ok_or(log.clone())
    })
}

fn stop(mut node: Process) -> Finished {
    node.signal("TERM");
    let ended = node.wait(LIMIT);
    ended.ok();
    ended
}

fn json_lines(ended: &Finished) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {line}"));
    ended.stderr.lines().map(parse).collect()
}

#[test]
fn dev_serves_without_init_and_restarts_on_its_data() {
    let directory = TempDir::new().unwrap();
    let ask = |endpoint: &str, args: &[&str]| {
        run(&[args, &["--endpoints", endpoint, "--output", "json"]].concat(), LIMIT).json()
    };
    let node = spawn("dev", directory.path(), &[]);
    let endpoint = endpoint_of(&node);
    ask(&format!("http://{endpoint}/, "), &["txn", "put", "greeting", "hello"]);
    assert_eq!(ask(&endpoint, &["config", "get", "replication_factor"])[0]["value"], "1");
    stop(node);

    let node = spawn("dev", directory.path(), &[]);
    assert_eq!(ask(&endpoint_of(&node), &["txn", "get", "greeting"])["value"], "hello");
    stop(node);
}

#[test]
fn dev_has_one_replica_after_a_kill_in_its_first_start() {
    let directory = TempDir::new().unwrap();
    let mut node = spawn("dev", directory.path(), &[]);
    // `wait_until` would pause for longer than the rest of the start takes.
    let begun = Instant::now();
    while !node.stderr().contains("initialised") {
        assert!(begun.elapsed() < LIMIT, "the node is not initialised:\n{}", node.stderr());
        std::thread::yield_now();
    }
    node.kill9();

    let node = spawn("dev", directory.path(), &[]);
    let endpoint = endpoint_of(&node);
    let get = ["config", "get", "replication_factor", "--output", "json", "--endpoints", &endpoint];
    assert_eq!(run(&get, LIMIT).json()[0]["value"], "1");
    stop(node);
}

#[test]
fn a_json_log_has_only_json_and_begins_with_version_and_configuration() {
    let directory = TempDir::new().unwrap();
    let node = spawn("start", directory.path(), &["--log-format", "json", "--memory", "448MiB"]);
    let endpoint = endpoint_of(&node);
    let ended = stop(node);
    let lines = json_lines(&ended);
    assert_eq!(lines[0]["fields"]["version"], env!("CARGO_PKG_VERSION"));
    let commit = lines[0]["fields"]["commit"].as_str().unwrap();
    let version = format!("cribwork {} (commit {commit})\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(run(&["--version"], LIMIT).stdout, version);
    assert_eq!(lines[0]["fields"]["memory_mib"], 448);
    let settings = lines[1]["fields"]["settings"].as_str().unwrap();
    assert!(settings.contains(r#"engine.block-cache="16MiB""#), "{settings}");
    for said in [format!("gRPC on {endpoint}"), "stopping".to_owned()] {
        assert!(ended.stderr.contains(&said), "{said}: {ended:?}");
    }
}

#[test]
fn the_error_that_ends_a_node_is_json_too() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("node.toml");
    let unused = directory.path().join("data");
    for (command, data, setting, status, code) in [
        ("start", unused.as_path(), "zoen = 'a'", 64, "CW-SERVER-CONFIG"),
        ("start", &unused, "engine.block-cache = '1000TiB'", 64, "CW-SERVER-CONFIG"),
        ("start", &unused, "log.level = ']=['", 64, "CW-CLI-USAGE"),
        ("start", directory.path(), "log.level = 'off'", 1, "CW-ENGINE-FOREIGN-DIRECTORY"),
        ("dev", &unused, "join = '127.0.0.1:0'", 64, "CW-CLI-USAGE"),
    ] {
        std::fs::write(&file, format!("log.format = 'json'\n{setting}")).unwrap();
        let ended = spawn(command, data, &["--config", file.to_str().unwrap()]).wait(LIMIT);
        ended.fails(status, &[]);
        let last = json_lines(&ended).pop().unwrap();
        assert!(last["level"] == "ERROR" && last["fields"]["code"] == code, "{setting}: {last}");
    }
    assert!(!unused.exists());
}

#[test]
fn printed_settings_make_a_configuration_file() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("node.toml");
    let printed = run(
        &["start", "--print-config", "--zone", "a \"b\"", "--memory", "448M", "--workers", "5"],
        LIMIT,
    );
    std::fs::write(&file, printed.ok()).unwrap();
    let args = ["start", "--print-config", "--config", file.to_str().unwrap(), "--output", "json"];
    let settings = run(&args, LIMIT).json();
    assert_eq!(settings["zone"], "a \"b\"");
    assert_eq!(settings["engine.block-cache"], "16MiB");
    assert_eq!(settings["workers"], 5);
}
