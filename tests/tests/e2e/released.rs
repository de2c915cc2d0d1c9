//! The stores and backups that each released commit wrote (`tests/upgrade`) still hold what was written to them.

mod backups;
mod cursors;
mod etcd;
mod receipts;
mod rights;
mod tenants;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cribwork_client::{Client, ClientOptions, KvPair};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Finished, Node, NodeFlags, free_address, run, wait_until, wait_until_async};
use cribwork_types::{FeatureLevel, KeyRange, Timestamp};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::encryption::{reconfigure_and_kill, with_key};

const LIMIT: Duration = Duration::from_secs(60);
/// More than a store holds.
const ROWS_MAX: u32 = 1000;
/// The release without backups, cursors, etcd namespaces and rights.
const FIRST_RELEASE: &str = "7855a27";
/// The first level that a directory states, and the first with blob files and with `Commit`.
const SAFEGUARDS_LEVEL: u64 = 12;

fn upgrade_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrade")
}

/// The first seven digits of each released commit.
fn releases() -> Vec<String> {
    let text = fs::read_to_string(upgrade_directory().join("releases.txt")).unwrap();
    let commits = text.lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
    let releases: Vec<_> = commits.map(|commit| commit[..7].to_owned()).collect();
    assert!(releases.len() > 1 && releases[0] == FIRST_RELEASE, "{releases:?}");
    releases
}

fn expected_of(fixture: &Path) -> Value {
    serde_json::from_slice(&fs::read(fixture.join("expected.json")).unwrap()).unwrap()
}

/// Starts a node on `data` with more `settings`. Returns it with the ports of the namespace `default` and of a tenant's.
fn start_with_etcd(data: &Path, settings: &str) -> (Node, [String; 2]) {
    let (port, tenant, name) = (free_address(), free_address(), tenants::NAMESPACE);
    let etcd = format!("etcd.listen = '{port}'\netcd.namespaces = ['{name}={tenant}']");
    fs::write(data.with_extension("toml"), format!("{etcd}\n{settings}")).unwrap();
    (Node::start(NodeFlags::alone(data)).unwrap(), [port, tenant])
}

#[track_caller]
fn command(node: &Node, args: &[&str]) -> Finished {
    run(&[args, &["--endpoints", &node.flags().listen, "--output", "json"]].concat(), LIMIT)
}

#[track_caller]
fn block_on<T>(work: impl Future<Output = T>) -> T {
    let tokio = tokio::runtime::Runtime::new().unwrap();
    tokio.block_on(async { tokio::time::timeout(LIMIT, work).await }).expect("an end in time")
}

async fn connect(node: &Node) -> Client {
    let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
    Client::connect(ClientOptions::new([&node.flags().listen]), runtime).await.unwrap()
}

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

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Rows as `expected.json` has them: text keys and hexadecimal values.
fn as_json(rows: Vec<KvPair>) -> Value {
    rows.iter().map(|(key, value)| (str::from_utf8(key).unwrap(), hex(value))).collect()
}

fn items(list: &Value) -> &[Value] {
    let items = list.as_array().unwrap();
    assert!(!items.is_empty());
    items
}

/// Compares two documents, but allows fields that a later build has added to an object.
#[track_caller]
fn assert_matches(found: &Value, expected: &Value) {
    fn agrees(found: &Value, expected: &Value) -> bool {
        match (found, expected) {
            (Value::Object(found), Value::Object(expected)) => expected
                .iter()
                .all(|(key, value)| found.get(key).is_some_and(|it| agrees(it, value))),
            (Value::Array(found), Value::Array(expected)) => {
                found.len() == expected.len()
                    && found.iter().zip(expected).all(|(a, b)| agrees(a, b))
            }
            _ => found == expected,
        }
    }
    assert!(agrees(found, expected), "found {found}\nexpected {expected}");
}

fn check_cluster(ask: impl Fn(&[&str]) -> Value, expected: &Value) {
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

/// The feature level rises by itself. From then on raw keys with a long common prefix can be parted.
async fn check_prefix_splits(client: &Client) {
    let raw = client.raw();
    for key in ["session:1", "session:2", "session:3"] {
        raw.put(key, "value").await.unwrap();
    }
    let before = raw.scan(KeyRange::all(), ROWS_MAX).await.unwrap();
    wait_until_async("a split inside the prefix", LIMIT, || async {
        match client.split_raw(["session:2"]).await {
            Ok(ranges) if ranges.iter().any(|it| it.span.start == "session:2") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_eq!(raw.scan(KeyRange::all(), ROWS_MAX).await.unwrap(), before);
}

/// Checks the raw and transactional keys, writes more, and stops the node.
fn check_rows(mut node: Node, expected: &Value) {
    block_on(async {
        let client = connect(&node).await;
        check_raw(&client, expected).await;
        check_transactions(&client, expected).await;
        check_prefix_splits(&client).await;
        let transaction = client.begin().await.unwrap();
        transaction.put("new", "value").unwrap();
        transaction.commit().await.unwrap();
    });
    node.stop("TERM").ok();
    // This reads every row of every family, and checks every checksum.
    run(&["store", "show", node.flags().data.to_str().unwrap()], LIMIT).ok();
}

/// The release has put the row into blob files, as a raw and as a transactional key.
fn check_large_values(node: &Node, expected: &Value) {
    let keyspace = expected["keyspace"].as_str().unwrap();
    for api in ["kv", "txn"] {
        let rows = command(node, &["--keyspace", keyspace, api, "scan"]).json();
        assert_matches(&rows, &json!([expected["row"]]));
    }
}

/// While the level is held, the directory stays one that its release opens. Afterwards it states this build's level.
fn check_hold(node: &Node, held: u64) {
    let format = || fs::read_to_string(node.flags().data.join("FORMAT")).unwrap();
    assert_eq!(command(node, &["status"]).json()["feature_level"], held);
    match held {
        ..SAFEGUARDS_LEVEL => assert_eq!(format(), "cribwork store, format 1\n"),
        _ => assert_eq!(format(), format!("cribwork store, format 1 at feature level {held}\n")),
    }
    backups::check_deadlines_refused(node);
    command(node, &["config", "set", "hold_features", "off"]).ok();
    let raised = format!("cribwork store, format 1 at feature level {}\n", FeatureLevel::OWN);
    wait_until("the directory states the new level", LIMIT, || match format() {
        text if text == raised => Ok(()),
        text => Err(text),
    });
}

fn check_first_store(data: &Path, expected: &Value) {
    let node = Node::start(NodeFlags::alone(data)).unwrap();
    wait_until("the node is ready", LIMIT, || node.is_ready());
    check_cluster(|args| command(&node, args).json(), expected);
    check_rows(node, expected);
}

fn check_store(data: &Path, expected: &Value) {
    let certs = rights::Certs::issue();
    let (node, [port, tenant_port]) = start_with_etcd(data, &certs.node_settings());
    wait_until("the node is ready", LIMIT, || node.is_ready());
    check_cluster(|args| certs.command(&node, "root", args).json(), expected);
    rights::check(&node, &port, &certs, &expected["policy"]);
    // The remaining checks connect in plaintext.
    certs.command(&node, "root", &["config", "set", "auth", "off"]).ok();
    block_on(etcd::check_stored(&port, &expected["etcd"]));
    cursors::check(&node, &expected["cursors"]);
    if !expected["tenants"].is_null() {
        tenants::check(&node, &tenant_port, &expected["tenants"]);
        assert_matches(&command(&node, &["rule", "list"]).json(), &expected["rules"]);
        let level = expected["feature_level"].as_u64().unwrap();
        if level >= SAFEGUARDS_LEVEL {
            check_large_values(&node, &expected["large"]);
            receipts::check(&node, &expected["receipts"]);
        }
        check_hold(&node, level);
    }
    check_rows(node, expected);
}

#[test]
fn the_store_of_every_release_opens_and_holds_its_data() {
    for release in releases() {
        println!("the store of {release}");
        let store = upgrade_directory().join("stores").join(&release);
        let directory = TempDir::new().unwrap();
        let data = directory.path().join("data");
        copy(&store.join("data"), &data);
        match release.as_str() {
            FIRST_RELEASE => check_first_store(&data, &expected_of(&store)),
            _ => check_store(&data, &expected_of(&store)),
        }
    }
}

#[test]
fn the_store_of_the_last_release_is_encrypted_once_its_level_is_not_held() {
    let store = upgrade_directory().join("stores").join(releases().last().unwrap());
    let (directory, expected) = (TempDir::new().unwrap(), expected_of(&store));
    let data = directory.path().join("data");
    copy(&store.join("data"), &data);
    let before = crate::encryption::contents(&data);
    fs::write(data.with_extension("toml"), with_key(1)).unwrap();
    NodeFlags::alone(&data).start().wait(LIMIT).fails(1, &["cannot be encrypted before"]);
    assert!(crate::encryption::contents(&data) == before);

    let certs = rights::Certs::issue();
    let (mut node, _) = start_with_etcd(&data, &certs.node_settings());
    wait_until("the node is ready", LIMIT, || node.is_ready());
    certs.command(&node, "root", &["config", "set", "auth", "off"]).ok();
    check_hold(&node, expected["feature_level"].as_u64().unwrap());
    reconfigure_and_kill(&mut node, &format!("{}{}", with_key(1), certs.node_settings()));
    wait_until("no file is plain", LIMIT, || {
        node.is_ready()?;
        let nodes = command(&node, &["nodes"]).json();
        if nodes[0]["encryption"]["rewriting"] == false { Ok(()) } else { Err(nodes.to_string()) }
    });
    node.kill9();
    node.restart();
    wait_until("the node is ready", LIMIT, || node.is_ready());
    check_large_values(&node, &expected["large"]);
    block_on(async {
        let client = connect(&node).await;
        check_raw(&client, &expected).await;
        check_transactions(&client, &expected).await;
    });
}
