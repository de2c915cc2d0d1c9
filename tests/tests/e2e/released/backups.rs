//! The backup chains of each release, which `tests/upgrade/backups.py` writes.

use cribwork_tests::{Node, run, wait_until};
use cribwork_types::KeyRange;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    LIMIT, ROWS_MAX, as_json, assert_matches, block_on, check_raw, command, connect, copy, etcd,
    expected_of, items, releases, start_with_etcd, tenants, upgrade_directory,
};

/// The release that has the first three formats only.
const BEFORE_FORMAT_4: &str = "140a897";

/// Restores one point into a new cluster, and compares all rows. `chain` is the location, with the flag for its key.
fn check_point(chain: &[&str], point: &Value) {
    let directory = TempDir::new().unwrap();
    let (node, [port, tenant_port]) = start_with_etcd(&directory.path().join("data"), "");
    command(&node, &["init"]).ok();
    wait_until("the node is ready", LIMIT, || node.is_ready());
    wait_until("the cluster has a feature level", LIMIT, || {
        let status = command(&node, &["status"]).json();
        status["feature_level"].as_u64().filter(|&it| it > 0).ok_or_else(|| status.to_string())
    });
    match point["to"].as_u64() {
        Some(to) => command(&node, &[&["restore", "--to", &to.to_string()], chain].concat()).json(),
        None => command(&node, &[&["restore"], chain].concat()).json(),
    };
    block_on(async {
        let client = connect(&node).await;
        check_raw(&client, point).await;
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        assert_eq!(as_json(snapshot.scan(KeyRange::all(), ROWS_MAX).await.unwrap()), point["txn"]);
    });
    match &point["etcd"] {
        Value::Null => assert_eq!(command(&node, &["etcd", "list"]).json(), json!([])),
        namespace => block_on(etcd::check_restored(&port, namespace)),
    }
    if !point["tenants"].is_null() {
        tenants::check(&node, &tenant_port, &point["tenants"]);
        for kind in ["user", "role"] {
            assert_matches(&command(&node, &[kind, "list"]).json(), &json!(items(&point[kind])));
        }
    }
}

/// `node` is below the level of deadlines, so a restore that has one must not begin.
pub(super) fn check_deadlines_refused(node: &Node) {
    let directory = TempDir::new().unwrap();
    let chain = directory.path().to_str().unwrap();
    let source = crate::deadlines::cluster();
    source.run(&["txn", "apply", "put", "held/a", "1", "put", "held/b", "2", "ttl", "1h"]).ok();
    source.run(&["backup", "create", chain, "--prefix", "held/"]).ok();
    command(node, &["restore", chain]).fails(1, &["values with deadlines", "hold_features"]);
    assert_eq!(command(node, &["txn", "scan", "--prefix", "held/"]).json(), json!([]));
}

fn check_format(format: u64, suffix: &str) {
    for release in releases()[1..].iter().filter(|it| format < 4 || *it != BEFORE_FORMAT_4) {
        let fixture =
            upgrade_directory().join(format!("backups/{release}/format-{format}{suffix}"));
        let (expected, directory) = (expected_of(&fixture), TempDir::new().unwrap());
        assert_eq!(items(&expected["backups"]).last().unwrap()["format"], format);
        let chain = directory.path().join("chain");
        copy(&fixture.join("data"), &chain);
        let (mut chain, key) = (vec![chain.to_str().unwrap()], fixture.join("test-key.txt"));
        if key.exists() {
            chain.extend(["--identity", key.to_str().unwrap()]);
        }
        let verify = [&["backup", "verify", "--output", "json"], &chain[..]].concat();
        let verified = run(&verify, LIMIT).json();
        assert_matches(&verified, &json!({"ok": true, "backups": expected["backups"]}));
        for point in items(&expected["points"]) {
            println!("the chain of {release}, restored to {}", point["to"]);
            check_point(&chain, point);
        }
    }
}

#[test]
fn the_full_backup_of_every_release_is_restored() {
    check_format(1, "");
}

#[test]
fn the_increments_of_every_release_are_restored() {
    check_format(2, "");
}

#[test]
fn the_namespace_in_the_backups_of_every_release_is_restored() {
    check_format(3, "");
}

#[test]
fn the_users_and_keyspaces_in_the_backups_of_every_release_are_restored() {
    check_format(4, "");
}

#[test]
fn the_encrypted_backups_of_every_release_are_restored() {
    check_format(4, "-encrypted");
}
