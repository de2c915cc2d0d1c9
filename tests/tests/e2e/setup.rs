//! Mistakes at set-up, and what the commands say about them.

use std::time::Duration;

use cribwork_tests::{Cluster, Node, NodeFlags, Process, Turn, free_address, run, wait_until};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn the_first_errors_name_their_cause() {
    let _turn = Turn::take();
    let directory = TempDir::new().unwrap();
    let flags = NodeFlags::alone(&directory.path().join("data"));
    let at =
        |endpoint: &str, args: &[&str]| run(&[args, &["--endpoints", endpoint]].concat(), LIMIT);
    at(&flags.listen, &["kv", "get", "k"]).fails(1, &["no node is running", "cribwork start"]);

    let _node = Node::start(flags.clone()).unwrap();
    let fresh = at(&flags.listen, &["txn", "put", "k", "v"]);
    fresh.fails(1, &["not initialised", "cribwork init", "CW-SERVER-UNINITIALISED"]);
    // Waiting cannot help here, so a long timeout is not used up.
    for command in ["init", "ranges", "status"] {
        let wrong = at(&flags.http, &[command, "--timeout", "1h"]);
        wrong.fails(1, &["HTTP port", &format!("--endpoints {}", flags.listen)]);
    }

    let file = directory.path().join("file");
    std::fs::write(&file, "").unwrap();
    let below = file.join("data");
    let start = ["start", "--data-dir", below.to_str().unwrap(), "--listen", &free_address()];
    run(&start, LIMIT).fails(1, &["Not a directory", "--data-dir"]);
}

#[test]
fn init_waits_for_a_node_that_is_starting() {
    let _turn = Turn::take();
    let directory = TempDir::new().unwrap();
    let flags = NodeFlags::alone(&directory.path().join("data"));
    let mut init = Process::start(&["init", "--endpoints", &flags.listen, "--timeout", "60s"]);
    wait_until("init says what it waits for", LIMIT, || match init.stderr() {
        said if said.contains("no node is running") => Ok(()),
        said => Err(said),
    });
    let _node = Node::start(flags).unwrap();
    init.wait(LIMIT).ok();
}

#[test]
fn separate_nodes_are_not_taken_for_one_cluster() {
    let _turn = Turn::take();
    let directory = TempDir::new().unwrap();
    let start = |name| Node::start(NodeFlags::alone(&directory.path().join(name))).unwrap();
    let nodes = [start("a"), start("b")];
    let [a, b] = nodes.each_ref().map(|node| &*node.flags().listen);
    let both = format!("{a},{b}");
    let at =
        |endpoints: &str, args: &[&str]| run(&[args, &["--endpoints", endpoints]].concat(), LIMIT);
    at(&both, &["init"]).fails(1, &[&format!("--join {both}"), "CW-CLI-NOT-JOINED"]);

    let absent = free_address();
    let made = at(&format!("{a},{absent}"), &["init"]);
    made.ok();
    assert!(made.stderr.contains(&format!("warning: {absent} is not responding")), "{made:?}");
    at(&format!("{b},{a}"), &["init"]).fails(1, &["second cluster", "CW-CLI-NOT-JOINED"]);

    at(b, &["init"]).ok();
    for command in [&["kv", "put", "k", "v"][..], &["txn", "get", "k"], &["ranges"]] {
        at(&both, command).fails(1, &[a, b, "CW-CLIENT-MIXED-CLUSTERS"]);
    }
    at(&format!("{absent},{a}"), &["kv", "get", "k"]).fails(1, &["CW-CLI-ABSENT"]);
}

#[test]
fn a_paused_node_ends_commands_at_their_timeout() {
    let mut cluster = Cluster::with_ranges(1, 1);
    cluster.node(0).signal("STOP");
    // Far less than the default limits of `verify` and `drain`, and than that of each of their requests.
    for command in [&["verify"][..], &["drain", "1"], &["kv", "export"], &["txn", "put", "k", "v"]]
    {
        let mut command = cluster.spawn(&[command, &["--timeout", "300ms"]].concat());
        command.wait(Duration::from_secs(9)).fails(1, &["CW-CLIENT-"]);
    }
}
