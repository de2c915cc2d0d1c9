//! Expiry, logs and waiting on the command line, and the deadlines in feeds, exports and copies.

use std::time::Duration;

use cribwork_tests::{Cluster, Finished, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

/// One node that has reached the feature level of deadlines.
pub(crate) fn cluster() -> Cluster {
    let cluster = Cluster::with_ranges(1, 1);
    wait_until("deadlines can be written", LIMIT, || {
        let tried = ask(&cluster, "txn apply put probe 1 ttl 1h delete other");
        if tried.stderr.is_empty() { Ok(()) } else { Err(tried.stderr) }
    });
    ask(&cluster, "txn delete probe").ok();
    cluster
}

/// Runs a command line whose words are separated by spaces.
#[track_caller]
fn ask(cluster: &Cluster, line: &str) -> Finished {
    cluster.run(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn deadline(cluster: &Cluster, key: &str) -> Option<u64> {
    cluster.json(&["txn", "get", key])["deadline_ms"].as_u64()
}

#[test]
fn values_expire_and_show_their_deadline() {
    let cluster = cluster();
    ask(&cluster, "txn put a 1 --ttl 1h").ok();
    let got = ask(&cluster, "txn get a");
    assert!(got.ok() == "1\n" && got.stderr.contains("expires at 20"), "{got:?}");

    cluster.pipe(&["txn", "apply"], b"put b 1 ttl 2h\nput c 1\n").ok();
    assert!(deadline(&cluster, "b") > deadline(&cluster, "a"));
    assert_eq!(deadline(&cluster, "c"), None);

    let first =
        ask(&cluster, "txn apply add n 1 ttl 1h --receipt r --receipt-ttl 1h --output json").json();
    let later = ask(&cluster, "txn apply add n 1 ttl 9h");
    assert!(later.ok().contains("EXPIRES") && deadline(&cluster, "r").is_some());
    assert_eq!(first["reads"][0]["deadline_ms"], deadline(&cluster, "n").unwrap());

    ask(&cluster, "txn put a 2 --ttl 300ms").ok();
    ask(&cluster, "txn wait a --absent").ok();
    ask(&cluster, "txn get a").fails(1, &["does not exist"]);
}

#[test]
fn an_append_prints_its_number() {
    let cluster = cluster();
    assert_eq!(ask(&cluster, "txn append orders book").ok(), "1\n");
    for _ in 0..2 {
        assert_eq!(ask(&cluster, r#"txn append ("orders",) pen --ttl 1h --receipt r"#).ok(), "2\n");
    }
    assert!(deadline(&cluster, r#"("orders", 2)"#).is_some());
    let applied =
        ask(&cluster, "txn apply append orders cup append audit x ttl 1h --output json").json();
    assert_eq!((&applied["numbers"], &applied["reads"]), (&json!([3, 1]), &json!([])));
    let table = ask(&cluster, "txn apply append orders ink");
    assert_eq!(
        table.ok().split_whitespace().collect::<Vec<_>>(),
        ["LOG", "NUMBER", r#"("orders",)"#, "4"]
    );
    assert_eq!(ask(&cluster, r#"txn get ("orders",)+0xff"#).ok(), "4\n");
}

#[test]
fn a_wait_ends_with_its_condition_or_its_timeout() {
    let cluster = cluster();
    ask(&cluster, "txn put job/1 new").ok();
    for met in ["job/1 --exists", "job/ --prefix --exists", "job/ --absent", "job/1 --value new"] {
        ask(&cluster, &format!("txn wait {met}")).ok();
    }
    for unmet in ["job/1", "job/ --exists", "job/ --prefix --absent", "job/1 --value done"] {
        ask(&cluster, &format!("txn wait {unmet} --timeout 500ms"))
            .fails(1, &["CW-CLIENT-TIMEOUT"]);
    }
    let mut done = cluster.spawn(&["txn", "wait", "job/1", "--value", "done"]);
    let mut changed = cluster.spawn(&["txn", "wait", "job/", "--prefix"]);
    wait_until("the waiter sees a change", LIMIT, || {
        ask(&cluster, "txn apply add job/2 1").ok();
        if changed.is_running() { Err("it waits".to_owned()) } else { Ok(()) }
    });
    changed.wait(LIMIT).ok();
    assert!(done.is_running());
    ask(&cluster, "txn put job/1 done").ok();
    done.wait(LIMIT).ok();
}

#[test]
fn feeds_exports_and_imports_keep_deadlines() {
    let cluster = cluster();
    let commit = |line: &str| {
        ask(&cluster, &format!("txn apply {line} --output json")).json()["commit_ts"].to_string()
    };
    let after = commit("delete a");
    let until = commit("put a 1 ttl 1h put b 2");
    let expected = cluster.json(&["txn", "scan"]);
    assert!(expected[0]["deadline_ms"].is_u64() && expected[1]["deadline_ms"] == Value::Null);
    let follow = format!("feed follow --after {after} --until {until}");
    assert!(ask(&cluster, &follow).ok().contains("\tput\ta\t1\texpires 20"));
    let refused = ask(&cluster, "txn export --format csv");
    assert!(refused.code == Some(64) && refused.stderr.contains("--deadlines"), "{refused:?}");

    for line in
        ["txn export", "txn export --format csv --deadlines", &format!("{follow} --output json")]
    {
        let file = ask(&cluster, line).ok().to_owned();
        ask(&cluster, "txn delete --all").ok();
        cluster.pipe(&["txn", "import"], file.as_bytes()).ok();
        assert_eq!(cluster.json(&["txn", "scan"]), expected, "{line}");
    }
    let past = br#"{"key":"b","value":"3","deadline_ms":1000000000000}"#;
    cluster.pipe(&["kv", "import"], past).fails(1, &["txn import"]);
    cluster.pipe(&["txn", "import"], past).ok();
    ask(&cluster, "txn get b").fails(1, &["does not exist"]);
}

#[test]
fn an_export_to_tikv_says_that_it_loses_deadlines() {
    let source = cluster();
    // It speaks TiKV's protocol.
    let target = Cluster::with_ranges(1, 1);
    ask(&source, "txn apply put a 1 ttl 1h put b 2").ok();
    let directory = TempDir::new().unwrap();
    let state = directory.path().join("state");
    let line = format!(
        "tikv export --txn --to {} --state {} --output json",
        target.endpoints()[0],
        state.display()
    );
    let copied = ask(&source, &line);
    assert!(copied.stderr.contains("cannot keep deadlines"), "{copied:?}");
    assert_eq!((&copied.json()["lost_deadlines"], deadline(&target, "a")), (&json!(1), None));
}
