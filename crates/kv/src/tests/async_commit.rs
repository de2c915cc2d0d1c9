//! Async commit and 1PC.

use std::time::Duration;

use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::{wait_for, wait_until};
use cribwork_types::Timestamp;

use crate::testing::{HIGH, LOW, Node, TIMESTAMPS};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

/// A prewrite as the Rust client sends it: every request lists all secondaries.
fn prewrite(
    node: &Node,
    start: u64,
    keys: &[&'static str],
    others: &[&'static str],
) -> PrewriteRequest {
    let put = |key: &&'static str| Mutation {
        key: (*key).into(),
        value: (*key).into(),
        ..Default::default()
    };
    PrewriteRequest {
        context: node.context(if keys[0] < "m" { LOW } else { HIGH }),
        mutations: keys.iter().map(put).collect(),
        primary_lock: "a".into(),
        start_version: ts(start),
        lock_ttl: 1,
        secondaries: others.iter().map(|key| (*key).into()).collect(),
        ..Default::default()
    }
}

fn get(node: &Node, key: &'static str, version: u64) -> GetRequest {
    GetRequest { context: node.context(LOW), key: key.into(), version, ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn one_phase_commit_is_above_all_reads_and_idempotent() {
    let node = Node::single().await;
    assert!(node.call(get(&node, "a", ts(2000))).await.not_found);
    let one = PrewriteRequest { try_one_pc: true, ..prewrite(&node, 10, &["a", "b"], &["b"]) };
    let response = node.call(one.clone()).await;
    assert_eq!(
        (response.one_pc_commit_ts, response.min_commit_ts),
        (ts(2000) + 1, 0),
        "a commit fell below an earlier read"
    );
    assert!(node.call(get(&node, "a", ts(2000))).await.not_found, "a snapshot does not change");
    assert_eq!(node.call(get(&node, "b", ts(2000) + 1)).await.value, "b");
    assert!(node.call(get(&node, "a", ts(3000))).await.error.is_none());
    assert_eq!(node.call(one).await, response);
    assert_eq!(node.service.scheduler.metrics.commits.get(), 1, "the repetition wrote nothing");
}

#[tokio::test(start_paused = true)]
async fn the_first_commit_of_a_leader_is_above_what_others_have_read() {
    let (nodes, _network) = Node::three(Duration::from_secs(5)).await;
    let one = |node: &Node, start, key: &'static str| PrewriteRequest {
        try_one_pc: true,
        primary_lock: key.into(),
        ..prewrite(node, start, &[key], &[])
    };
    let first = nodes[0].call(one(&nodes[0], 10, "a")).await.one_pc_commit_ts;
    assert_eq!(first, TIMESTAMPS.get() + 2);
    nodes[0].transfer_leader(LOW, 2).await;
    let second = wait_for("a leader that serves", async || {
        let response = nodes[1].call(one(&nodes[1], 11, "b")).await;
        response.region_error.is_none().then_some(response.one_pc_commit_ts)
    })
    .await;
    assert_eq!(second, TIMESTAMPS.get() + 3, "a new timestamp was taken");
    let third = nodes[1].call(one(&nodes[1], 12, "c")).await.one_pc_commit_ts;
    assert_eq!(third, second, "and no other one");
}

#[tokio::test(start_paused = true)]
async fn an_async_commit_is_done_when_all_its_keys_are_locked() {
    let node = Node::single().await;
    let with = |keys: &[&'static str]| PrewriteRequest {
        use_async_commit: true,
        ..prewrite(&node, 10, keys, &["b", "z"])
    };
    let low = node.call(with(&["a", "b"])).await;
    assert!(low.errors.is_empty() && low.one_pc_commit_ts == 0);
    assert_eq!(low.min_commit_ts, TIMESTAMPS.get() + 2);
    assert_eq!(node.call(with(&["a", "b"])).await, low);
    let ask = CheckTxnStatusRequest {
        context: node.context(LOW),
        primary_key: "a".into(),
        lock_ts: ts(10),
        current_ts: u64::MAX,
        verify_is_primary: true,
        ..Default::default()
    };
    let alive = node.call(ask.clone()).await;
    let lock = alive.lock_info.expect("its primary does not decide");
    assert_eq!(lock.secondaries, ["b", "z", "a"], "all keys that have to be locked");
    let secondaries = |range, keys: &[&'static str]| CheckSecondaryLocksRequest {
        context: node.context(range),
        keys: keys.iter().map(|key| (*key).into()).collect(),
        start_version: ts(10),
    };
    assert_eq!(node.call(secondaries(LOW, &["b", "a"])).await.locks.len(), 2);
    // The last key has no lock and is now rolled back. The response sends the client to the primary.
    let missing = node.call(secondaries(HIGH, &["z"])).await;
    assert!(missing.commit_ts == 0 && !missing.locks[0].use_async_commit);
    assert!(node.call(with(&["z"])).await.errors[0].conflict.is_some());
    let decided = node.call(CheckTxnStatusRequest { force_sync_commit: true, ..ask }).await;
    assert_eq!((decided.commit_version, decided.lock_ttl, decided.lock_info), (0, 0, None));
}

#[tokio::test(start_paused = true)]
async fn an_async_commit_of_one_request_leaves_nothing_to_finish() {
    let node = Node::single().await;
    let request =
        PrewriteRequest { use_async_commit: true, ..prewrite(&node, 10, &["a", "b"], &["b"]) };
    let commit_version = node.call(request).await.min_commit_ts;
    assert_eq!(node.call(get(&node, "b", commit_version)).await.value, "b");
    let keys = vec!["a".into(), "b".into()];
    let context = node.context(LOW);
    let commit = CommitRequest { context, start_version: ts(10), keys, commit_version };
    assert_eq!(node.call(commit).await, CommitResponse { commit_version, ..Default::default() });
    let late = PrewriteRequest {
        use_async_commit: true,
        max_commit_ts: Timestamp(commit_version).prev().get(),
        ..prewrite(&node, 1500, &["a"], &[])
    };
    assert_eq!(node.call(late).await, PrewriteResponse::default(), "falls back to two phases");
    assert!(node.call(get(&node, "a", ts(2000))).await.error.unwrap().locked.is_some());
}

/// client-go does not list keys that are only checked, and such a check may fail.
#[tokio::test(start_paused = true)]
async fn a_check_may_still_end_an_async_commit_whose_named_keys_are_here() {
    let node = Node::single().await;
    // The check is in another request; or it is in this one, and a key to be written is not.
    let without = prewrite(&node, 10, &["a"], &[]);
    let mut with = prewrite(&node, 20, &["a"], &["z"]);
    let (op, key) = (Op::CheckNotExists.into(), "b".into());
    with.mutations.push(Mutation { op, key, ..Default::default() });
    for request in [without, with] {
        let rollback = BatchRollbackRequest {
            context: node.context(LOW),
            start_version: request.start_version,
            keys: vec!["a".into(), "b".into()],
        };
        let request =
            PrewriteRequest { use_async_commit: true, max_commit_ts: ts(5000), ..request };
        let response = node.call(request).await;
        assert!(response.errors.is_empty() && response.min_commit_ts > 0, "{response:?}");
        assert_eq!(node.call(rollback).await, BatchRollbackResponse::default());
        assert!(node.call(get(&node, "a", u64::MAX)).await.not_found);
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_a_commit_in_flight() {
    let (nodes, network) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    assert!(node.call(get(node, "a", ts(5))).await.not_found);
    network.raft.set_round_trip(Duration::from_millis(40));
    let commit = node.call(PrewriteRequest { try_one_pc: true, ..prewrite(node, 10, &["a"], &[]) });
    let read = async {
        wait_until("the proposal", || node.service.scheduler.metrics.proposals.get() > 0).await;
        node.call(get(node, "a", ts(2000))).await
    };
    let (committed, read) = tokio::join!(commit, read);
    assert!((1..ts(2000)).contains(&committed.one_pc_commit_ts), "{committed:?}");
    assert_eq!(read.value, "a", "a read missed a commit below its timestamp");
}

#[tokio::test(start_paused = true)]
async fn of_two_concurrent_writers_of_a_key_one_gets_the_lock() {
    let (nodes, network) = Node::three(Duration::from_secs(5)).await;
    network.raft.set_round_trip(Duration::from_millis(40));
    let lock = async |start| {
        nodes[0].call(prewrite(&nodes[0], start, &["a"], &[])).await == PrewriteResponse::default()
    };
    let (first, second) = tokio::join!(lock(10), lock(11));
    assert!(!(first && second), "two transactions locked the same key");
    assert!(first || second);
}
