//! A copy of the disk is put back, under a chain of backups with etcd's keys and under an open transaction.

use std::fs;

use cribwork_client::{Client, ClientError};
use cribwork_tests::{Cluster, Load, copy_directory};
use tempfile::TempDir;

use super::backups::keys;
use super::{connect, start};

/// Copies the disk of the only node while it is stopped.
fn copy_disk(cluster: &mut Cluster) -> TempDir {
    let copy = TempDir::new().unwrap();
    let node = cluster.node(0);
    node.stop("TERM");
    copy_directory(&node.flags().data, copy.path());
    node.restart();
    cluster.wait_ready();
    copy
}

fn put_back(cluster: &mut Cluster, copy: &TempDir) {
    let node = cluster.node(0);
    node.stop("TERM");
    fs::remove_dir_all(&node.flags().data).unwrap();
    copy_directory(copy.path(), &node.flags().data);
    node.restart();
    cluster.wait_ready();
}

#[test]
fn a_backup_after_a_rollback_has_no_undone_write() {
    let directory = TempDir::new().unwrap();
    let location = directory.path().to_str().unwrap();
    let create = ["backup", "create", location];
    let (mut cluster, etcd) = start(1);
    etcd.put("kept", "v").unwrap();
    cluster.run(&create).ok();
    let copy = copy_disk(&mut cluster);
    let undone = connect(&mut cluster, 0, "default").put("undone", "v").unwrap();
    assert_eq!(cluster.json(&create)["kind"], "increment");

    put_back(&mut cluster, &copy);
    let etcd = connect(&mut cluster, 0, "default");
    // The revision is used again, so the namespace looks unchanged since the increment.
    assert_eq!(etcd.put("new", "v").unwrap(), undone);
    assert_eq!(cluster.json(&create)["kind"], "full");
    etcd.put("newer", "v").unwrap();
    assert_eq!(cluster.json(&create)["kind"], "increment");
    cluster.run(&["restore", location, "--replace"]).ok();
    assert_eq!(keys(&etcd), ["kept", "new", "newer"]);
}

#[test]
fn a_transaction_does_not_commit_on_an_undone_write() {
    let (mut cluster, _) = start(1);
    let tasks = Load::new();
    let client = tasks.block_on(Client::connect_to(cluster.endpoints())).unwrap();
    let earlier = tasks.block_on(client.begin()).unwrap();
    let copy = copy_disk(&mut cluster);
    cluster.run(&["txn", "put", "paid", "yes"]).ok();
    let later = tasks.block_on(client.begin()).unwrap();
    assert!(tasks.block_on(later.get("paid")).unwrap().is_some());

    put_back(&mut cluster, &copy);
    later.put("shipped", "yes").unwrap();
    let outcome = tasks.block_on(later.commit());
    assert!(
        matches!(&outcome, Err(ClientError::Aborted { why }) if why.contains("rolled back")),
        "it committed on an undone write: {outcome:?}"
    );
    earlier.put("ordered", "yes").unwrap();
    tasks.block_on(earlier.commit()).unwrap();
}
