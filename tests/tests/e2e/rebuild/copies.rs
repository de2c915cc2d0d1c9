//! Data directories that were restored from an older copy, or that exist twice.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cribwork_tests::{Cluster, Node, NodeFlags};

use super::wait_rebuilt;

const STALE: &str = "CW-SERVER-STALE-STORE";
const EXIT_LIMIT: Duration = Duration::from_secs(30);

/// Copies the directory of a node that is stopped or paused.
fn copy_of(node: &Node) -> PathBuf {
    let (data, copy) = (&node.flags().data, node.flags().data.with_file_name("copy"));
    assert!(Command::new("cp").arg("-a").args([data, &copy]).status().unwrap().success());
    copy
}

fn restore(node: &Node, copy: &Path) {
    fs::remove_dir_all(&node.flags().data).unwrap();
    fs::rename(copy, &node.flags().data).unwrap();
}

/// Three nodes, and a copy of the third from before its last restart.
fn cluster_and_old_copy() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::with_ranges(3, 2);
    cluster.run(&["kv", "put", "k", "old"]).ok();
    cluster.node(2).stop("TERM");
    let copy = copy_of(cluster.node(2));
    cluster.node(2).restart();
    cluster.wait_ready();
    // Every replica takes part in this, so both other nodes have seen the new incarnation.
    cluster.run(&["verify"]).ok();
    (cluster, copy)
}

#[test]
fn an_older_copy_is_refused_and_can_be_rebuilt() {
    let (mut cluster, copy) = cluster_and_old_copy();
    cluster.run(&["kv", "put", "k", "new"]).ok();
    cluster.node(2).stop("TERM");
    restore(cluster.node(2), &copy);
    let refused = cluster.node(2).flags().start().wait(EXIT_LIMIT);
    refused.fails(1, &[STALE, "store 3", "older copy", "--rebuild-damaged"]);

    cluster.node(2).rebuild_damaged();
    cluster.node(2).restart();
    wait_rebuilt(&cluster, 3, 4);
    assert_eq!(cluster.run(&["kv", "get", "k"]).ok().trim(), "new");
    assert!(cluster.node(2).flags().data.join("damaged/db").exists());
}

#[test]
fn an_older_copy_that_starts_alone_helps_elect_no_leader() {
    let (mut cluster, copy) = cluster_and_old_copy();
    cluster.node(1).stop("TERM");
    cluster.run(&["kv", "put", "k", "acknowledged"]).ok();
    cluster.node(0).kill9();
    cluster.node(2).kill9();
    restore(cluster.node(2), &copy);
    cluster.node(2).restart();
    // This node lacks the write too. With the copy it would be a quorum.
    cluster.node(1).restart();
    cluster.node(2).reap().fails(70, &[STALE, "store 2 has seen"]);

    // The refusal holds with no other node to repeat it.
    cluster.node(1).kill9();
    cluster.node(2).flags().start().wait(EXIT_LIMIT).fails(1, &[STALE]);

    cluster.node(0).restart();
    cluster.node(1).restart();
    assert_eq!(cluster.run(&["kv", "get", "k"]).ok().trim(), "acknowledged");
}

#[test]
fn a_clone_is_refused_and_its_original_goes_on() {
    let mut cluster = Cluster::with_ranges(3, 2);
    cluster.node(2).signal("STOP");
    let copy = copy_of(cluster.node(2));
    cluster.node(2).signal("CONT");
    let original = cluster.node(2).flags().clone();
    let clone = NodeFlags { join: original.join.clone(), ..NodeFlags::alone(&copy) };
    clone.start().wait(EXIT_LIMIT).fails(1, &[STALE, "store 3"]);
    cluster.wait_ready();
    cluster.run(&["verify"]).ok();
    assert_eq!(cluster.json(&["nodes"])[2]["address"], original.listen.as_str());
}
