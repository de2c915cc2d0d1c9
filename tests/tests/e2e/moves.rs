//! Replicas move under the bank workload: on request, off a draining node, and away from a lost node.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cribwork_tests::{Cluster, Finished, Workload, assert_sound, wait_until};
use serde_json::Value;

use crate::placement_group::status;

/// Allows for moving replicas on a busy machine.
const MOVE_LIMIT: Duration = Duration::from_secs(60);

fn ranges(cluster: &Cluster) -> Vec<Value> {
    cluster.json(&["ranges"]).as_array().expect("a list of ranges").clone()
}

fn stores(range: &Value) -> Vec<u64> {
    let replicas = range["replicas"].as_array().expect("a list of replicas");
    replicas.iter().filter_map(|replica| replica["store"].as_u64()).collect()
}

/// How many ranges have a replica on `store`.
fn held_by(cluster: &Cluster, store: u64) -> usize {
    ranges(cluster).iter().filter(|range| stores(range).contains(&store)).count()
}

/// The condition that a count of ranges is zero.
fn none(ranges: usize) -> Result<(), String> {
    if ranges == 0 { Ok(()) } else { Err(format!("{ranges} ranges are left")) }
}

/// Runs a command that waits for replicas to move.
fn try_order(cluster: &Cluster, args: &[&str]) -> Finished {
    let args = [args, &["--timeout", "60s"]].concat();
    cluster.spawn(&args).wait(MOVE_LIMIT + Duration::from_secs(10))
}

/// As [`try_order`], and checks that the command succeeds.
#[track_caller]
fn order(cluster: &Cluster, args: &[&str]) {
    try_order(cluster, args).ok();
}

/// Orders a replica of the second range to move, and checks the result.
///
/// The balancer moves replicas at the same time. Returns an error if it has interfered, or if a new placement leader cannot
/// say whether it has. Panics on any other failure.
fn move_on_request(cluster: &Cluster) -> Result<(), String> {
    let started = SystemTime::now();
    let listed = ranges(cluster).remove(1);
    let (id, held) = (listed["id"].to_string(), stores(&listed));
    let from = held[0];
    let to = (1..=5).find(|store| !held.contains(store)).expect("a store has no replica");
    let ended = try_order(cluster, &["move-replica", &id, &from.to_string(), &to.to_string()]);
    let range = cluster.json(&["range", &id]);
    let refusals =
        [format!("store {to} already holds a replica"), format!("store {from} holds no replica")];
    if refusals.iter().any(|refusal| ended.stderr.contains(refusal)) {
        assert_ne!(range["conf_ver"], listed["conf_ver"], "no replica has moved: {ended:?}");
        return Err(format!("the listing was stale: {ended:?}"));
    }

    let explained = cluster.json(&["explain", "range", &id]);
    let decisions = explained["decisions"].as_array().expect("a list of decisions");
    // A placement leader knows only its own decisions. The first entry says since when.
    let known_since = decisions[0]["time_ms"].as_u64().expect("a time");
    if UNIX_EPOCH + Duration::from_millis(known_since) >= started {
        return Err(format!("the placement leader has changed: {explained}"));
    }
    let says = |it: &Value, words: &str| it["summary"].as_str().unwrap_or_default().contains(words);
    let is_balanced =
        |it: &Value, words: &str| it["scheduler"] == "replica-balance" && says(it, words);
    let this_move = format!("from store {from} to store {to},");
    let ordered =
        decisions.iter().rposition(|it| it["scheduler"] == "ordered" && says(it, &this_move));
    let Some(ordered) = ordered else {
        ended.ok();
        let target = format!("to store {to} ");
        assert!(decisions.iter().any(|it| is_balanced(it, &target)), "{explained}");
        return Err(format!("the balancer made the move first: {explained}"));
    };
    if stores(&range).contains(&to) && !stores(&range).contains(&from) {
        ended.ok();
        return Ok(());
    }
    let is_undoing = |it: &Value| {
        is_balanced(it, &format!("from store {to} "))
            || is_balanced(it, &format!("to store {from} "))
    };
    assert!(decisions[ordered..].iter().any(is_undoing), "{ended:?} left {range}: {explained}");
    Err(format!("the balancer has moved the replica again: {explained}"))
}

#[test]
fn an_ordered_move_ends_although_its_placement_leader_dies() {
    let mut cluster = Cluster::configured(5, "raft.snapshot-rate = '1MiB'").initialised(1);
    // The move takes seconds, because these bytes do not compress.
    let random = RandomState::new();
    let value: Vec<u8> = (0..1 << 17).flat_map(|it| random.hash_one(it).to_le_bytes()).collect();
    for key in ["a", "b", "c", "d"] {
        cluster.pipe(&["txn", "put", key], &value).ok();
    }
    let (mut moving, leader) = wait_until("the move starts", MOVE_LIMIT, || {
        let leader = status(&cluster)["placement_leader"].as_u64().expect("a store");
        let listed = cluster.json(&["txn", "locate", "a"]);
        let (id, held) = (listed["id"].to_string(), stores(&listed));
        let from = if held.contains(&leader) { leader } else { held[0] };
        let to = (1..=5).find(|it| !held.contains(it) && *it != leader).ok_or("no free store")?;
        let args = ["move-replica", &id, &from.to_string(), &to.to_string(), "--timeout", "60s"];
        let mut moving = cluster.spawn(&args);
        let has_started = wait_until("the order arrives", MOVE_LIMIT, || {
            let explained = cluster.json(&["explain", "range", &id]).to_string();
            match (moving.is_running(), explained.contains("on request")) {
                (true, false) => Err(explained),
                (is_running, _) => Ok(is_running),
            }
        });
        if has_started { Ok((moving, leader)) } else { Err(moving.stderr()) }
    });
    cluster.node(leader as usize - 1).kill9();
    moving.wait(MOVE_LIMIT + Duration::from_secs(10)).ok();
}

#[test]
fn replicas_move_and_nodes_leave_while_money_moves() {
    let mut cluster = Cluster::with_ranges(5, 2);
    cluster.run(&["config", "set", "repair_after", "5s"]).ok();
    let bank = Workload::start(&cluster, ["bank", "--workers", "8"]);

    wait_until("a replica moves on request", MOVE_LIMIT, || move_on_request(&cluster));

    order(&cluster, &["drain", "2"]);
    // A drained node still votes, and may win an election if a leader stalls. It then hands the range over again.
    wait_until("a drained node leads nothing", MOVE_LIMIT, || none(cluster.led_by(2)));
    order(&cluster, &["drain", "2", "--undo"]);

    order(&cluster, &["decommission", "5"]);
    assert_eq!(held_by(&cluster, 5), 0, "a node that left holds nothing");
    let last = cluster.node(4).stop("TERM");
    assert_eq!(last.code, Some(0), "{last:?}");
    let left = cluster.node(4);
    left.restart();
    wait_until("the node says that it has left", MOVE_LIMIT, || match left.is_ready() {
        Err(why) if why.contains("decommissioned") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    wait_until("the node logs what to do", MOVE_LIMIT, || match left.log() {
        log if log.contains("start it with an empty data directory") => Ok(()),
        log => Err(log),
    });
    let last = left.stop("TERM");
    assert_eq!(last.code, Some(0), "{last:?}");

    // The node never returns. Three nodes remain for three replicas.
    cluster.node(3).kill9();
    wait_until("all replicas are re-replicated", MOVE_LIMIT, || none(held_by(&cluster, 4)));
    let report = bank.finish();
    assert_sound(&report);
    // A node that stalls counts as down until its next heartbeat.
    wait_until("no range lacks a replica", MOVE_LIMIT, || match status(&cluster) {
        status if status["under_replicated"] == 0 => Ok(()),
        status => Err(status.to_string()),
    });
}
