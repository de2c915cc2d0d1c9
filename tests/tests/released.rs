//! The store that each released commit wrote (`tests/upgrade/stores`) opens, and holds what was written to it.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code, on the real clock")]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cribwork_client::{Client, ClientOptions, KvPair};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Node, NodeFlags, run, wait_until};
use cribwork_types::{KeyRange, Timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);
/// More than a store holds.
const ROWS_MAX: u32 = 1000;

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}

/// Rows as `expected.json` has them: text keys and hexadecimal values.
fn as_json(rows: Vec<KvPair>) -> Value {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    rows.iter().map(|(key, value)| (str::from_utf8(key).unwrap(), hex(value))).collect()
}

fn items(list: &Value) -> &[Value] {
    let items = list.as_array().unwrap();
    assert!(!items.is_empty());
    items
}

fn check_cluster(endpoint: &str, expected: &Value) {
    let ask = |args: &[&str]| {
        run(&[args, &["--endpoints", endpoint, "--output", "json"]].concat(), LIMIT).json()
    };
    assert_eq!(ask(&["status"])["cluster_id"], expected["cluster_id"]);
    let starts: Value = items(&ask(&["ranges"])).iter().map(|it| it["start_hex"].clone()).collect();
    assert_eq!(starts, expected["range_starts"]);
    for (key, value) in expected["settings"].as_object().unwrap() {
        assert_eq!(&ask(&["config", "get", key])[0]["value"], value, "{key}");
    }
    for lock in items(&expected["locks"]) {
        assert_eq!(ask(&["txn", "show", &lock[0].to_string()])["locked"], lock[1], "{lock}");
    }
}

async fn check_raw(client: &Client, expected: &Value) {
    let mut families: BTreeMap<&str, Value> = BTreeMap::new();
    for row in items(&expected["raw"]) {
        let (family, key) = (row["family"].as_str().unwrap(), row["key"].as_str().unwrap());
        families.entry(family).or_insert(json!({}))[key] = row["value_hex"].clone();
        let ttl = client.raw().with_cf(family).get_ttl(key.to_owned()).await.unwrap().unwrap();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let expires = if ttl.is_zero() { 0 } else { (now + ttl).as_secs() };
        assert!(expires.abs_diff(row["expires"].as_u64().unwrap()) < 60, "{row}: {expires}");
    }
    // The scans also show that deleted and expired keys are gone.
    for (family, rows) in families {
        let found = client.raw().with_cf(family).scan(KeyRange::all(), ROWS_MAX).await.unwrap();
        assert_eq!(as_json(found), rows, "{family}");
    }
}

/// Reading resolves the locks that were left behind.
async fn check_transactions(client: &Client, expected: &Value) {
    let then = Timestamp(expected["history_ts"].as_u64().unwrap());
    for (ts, rows) in [(client.timestamp().await.unwrap(), "txn"), (then, "history")] {
        let found = client.snapshot(ts).scan(KeyRange::all(), ROWS_MAX).await.unwrap();
        assert_eq!(as_json(found), expected[rows], "{rows}");
    }
}

fn check_release(store: &Path) {
    let expected = serde_json::from_slice(&fs::read(store.join("expected.json")).unwrap()).unwrap();
    let directory = TempDir::new().unwrap();
    let flags = NodeFlags::alone(&directory.path().join("data"));
    copy(&store.join("data"), &flags.data);
    let mut node = Node::start(flags.clone()).unwrap();
    wait_until("the node is ready", LIMIT, || node.is_ready());
    check_cluster(&flags.listen, &expected);
    let tokio = tokio::runtime::Runtime::new().unwrap();
    tokio.block_on(async {
        let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
        let client = Client::connect(ClientOptions::new([&flags.listen]), runtime).await.unwrap();
        check_raw(&client, &expected).await;
        check_transactions(&client, &expected).await;
        let transaction = client.begin().await.unwrap();
        transaction.put("new", "value").unwrap();
        transaction.commit().await.unwrap();
    });
    node.stop("TERM").ok();
    // This reads every row of every family, and checks every checksum.
    run(&["store", "show", flags.data.to_str().unwrap()], LIMIT).ok();
}

#[test]
fn the_store_of_every_release_opens_and_holds_its_data() {
    let upgrade = Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrade");
    let releases = fs::read_to_string(upgrade.join("releases.txt")).unwrap();
    let commits: Vec<_> =
        releases.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).collect();
    assert!(!commits.is_empty());
    for commit in commits {
        check_release(&upgrade.join("stores").join(&commit[..7]));
    }
}
