//! Quorum loss: two of three nodes are permanently lost. The third recovers with the data it has, and the cluster grows
//! again.

use std::fs;
use std::time::Duration;

use cribwork_tests::{Cluster, Load, Node, NodeFlags, run, wait_until};
use serde_json::json;

use crate::damage::{read_all, write_all};
use crate::factor::voters;
use crate::placement_group::{members, status};
use crate::stores::directories;

/// Allows for re-replication on a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

const REPLACED: &str = "has replaced its cluster";

/// Waits until every range, and placement, has three replicas that vote.
fn wait_whole(cluster: &Cluster) {
    wait_until("all ranges to have their replicas", LIMIT, || {
        let (status, voters) = (status(cluster), voters(cluster)?);
        let are_whole = voters.iter().all(|stores| stores.len() == 3);
        match are_whole && members(&status).len() == 3 && status["operators"] == 0 {
            true => Ok(()),
            false => Err(format!("{status}, {voters:?}")),
        }
    });
}

#[test]
fn the_last_of_three_nodes_goes_on_and_grows_again() {
    let mut cluster = Cluster::with_ranges(3, 4);
    let load = Load::new();
    load.block_on(write_all(&cluster, 1));
    cluster.run(&["txn", "put", "greeting", "hello"]).ok();
    // So every replica has all of it: what only two nodes have may be lost.
    assert_eq!(cluster.json(&["verify"])["ok"], true);
    let former = cluster.json(&["status"])["cluster_id"].clone();
    let directories = directories(&mut cluster);
    cluster.nodes().iter_mut().for_each(Node::kill9);
    fs::remove_dir_all(&directories[0]).unwrap();
    let aside = directories[1].with_file_name("aside");
    fs::rename(&directories[1], &aside).unwrap();

    let last = directories[2].to_str().unwrap();
    let recover = |flags: &[&str]| {
        let args = ["store", "recover", last, "--output", "json"];
        run(&[&args[..], flags].concat(), LIMIT).json()
    };
    let told = recover(&[]);
    assert_eq!((&told["written"], &told["cluster_id"]), (&json!(false), &former));
    assert_eq!(told["lost_stores"], json!([1, 2]));
    let ranges = told["ranges"].as_array().expect("a list of ranges");
    assert_eq!(ranges.len(), 6, "four, the empty one above all keys, and placement: {told}");
    assert!(ranges.iter().all(|it| it["result"] == "alone" && it["store"] == 3), "{told}");
    let written = recover(&["--yes"]);
    assert_eq!((&written["written"], &written["ranges"]), (&json!(true), &told["ranges"]));

    cluster.node(2).restart();
    cluster.wait_ready();
    load.block_on(read_all(&cluster, 1)).unwrap();
    assert_eq!(cluster.run(&["txn", "get", "greeting"]).ok().trim(), "hello");
    assert_eq!(cluster.json(&["status"])["cluster_id"], written["new_cluster_id"]);

    // One of the others comes back after all, with everything that it had.
    let join = cluster.endpoints().join(",");
    let stray = NodeFlags { join, ..NodeFlags::alone(&aside) };
    stray.start().wait(LIMIT).fails(1, &["CW-SERVER-STALE-STORE", REPLACED]);

    // Two new nodes, where the lost ones were.
    for number in [0, 1] {
        cluster.node(number).restart();
    }
    wait_whole(&cluster);
    let nodes = cluster.json(&["nodes"]);
    let nodes = nodes.as_array().expect("a list of nodes").iter();
    let states: Vec<_> = nodes.map(|node| (&node["store"], &node["state"])).collect();
    let (gone, up) = (json!("decommissioned"), json!("up"));
    let expected = [&gone, &gone, &up, &up, &up];
    assert!(states.iter().map(|(_, state)| *state).eq(expected), "{states:?}");
    cluster.wait_ready();
    assert_eq!(cluster.json(&["verify"])["ok"], true);
    load.block_on(write_all(&cluster, 2));
    load.block_on(read_all(&cluster, 2)).unwrap();
}

#[test]
fn an_old_majority_stops_when_it_meets_the_recovered_node_and_can_join_it() {
    let mut cluster = Cluster::with_ranges(3, 1);
    let directories = directories(&mut cluster);
    cluster.node(2).kill9();
    run(&["store", "recover", directories[2].to_str().unwrap(), "--yes"], LIMIT).ok();
    cluster.node(2).restart();
    for number in [0, 1] {
        let old = cluster.node(number);
        wait_until("a node of the replaced cluster stops", LIMIT, || match old.is_running() {
            true => Err(old.log()),
            false => Ok(()),
        });
        old.reap().fails(70, &["CW-SERVER-STALE-STORE", REPLACED]);
    }
    for number in [0, 1] {
        cluster.node(number).rebuild_damaged();
        cluster.node(number).restart();
    }
    wait_whole(&cluster);
}
