//! Follower reads and stale reads.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::tikv_server::Tikv;
use cribwork_testkit::{wait_for, wait_until};
use cribwork_types::{RuntimeExt, Timestamp};
use tonic::Request;

use crate::testing::{HIGH, LOW, Node, TIMESTAMPS};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

/// A context for a read at any replica.
fn anywhere(node: &Node) -> Option<Context> {
    Some(Context { replica_read: true, ..node.context(LOW)? })
}

async fn put(node: &Node, value: &str) -> RawPutResponse {
    let (context, value) = (node.context(LOW), value.to_owned().into());
    node.call(RawPutRequest { context, key: "a".into(), value, ..Default::default() }).await
}

/// Reads "a" from the replica on `node`.
async fn read(node: &Node) -> Result<String, Box<errorpb::Error>> {
    let request = RawGetRequest { context: anywhere(node), key: "a".into(), ..Default::default() };
    let response = node.call(request).await;
    assert!(response.error.is_empty(), "{response:?}");
    match response.region_error {
        None => Ok(String::from_utf8(response.value.into()).unwrap()),
        Some(error) => Err(error),
    }
}

fn get(node: &Node, version: u64) -> GetRequest {
    GetRequest { context: anywhere(node), key: "a".into(), version, ..Default::default() }
}

/// Commits "a" with 1PC, and returns the commit timestamp.
async fn commit(node: &Node, start: u64, value: &'static str) -> u64 {
    let put = Mutation { key: "a".into(), value: value.into(), ..Default::default() };
    let request = PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![put],
        primary_lock: "a".into(),
        start_version: ts(start),
        lock_ttl: 1,
        try_one_pc: true,
        ..Default::default()
    };
    let response = node.call(request).await;
    assert!(response.errors.is_empty() && response.region_error.is_none(), "{response:?}");
    response.one_pc_commit_ts
}

async fn three() -> (Vec<Node>, std::sync::Arc<crate::testing::Network>) {
    Node::three(Duration::from_secs(5)).await
}

#[tokio::test(start_paused = true)]
async fn every_replica_returns_acknowledged_writes() {
    let (nodes, _network) = three().await;
    for round in 0..50 {
        let value = round.to_string();
        assert_eq!(put(&nodes[0], &value).await, RawPutResponse::default());
        for node in &nodes {
            assert_eq!(read(node).await, Ok(value.clone()), "store {}", node.store);
        }
    }
    let follower = &nodes[1];
    let (context, start_key) = (anywhere(follower), "a".into());
    let scan = RawScanRequest { context, start_key, limit: 10, ..Default::default() };
    assert_eq!(follower.call(scan).await.kvs.len(), 1);
    assert_eq!(follower.service.scheduler.metrics.follower_reads.get(), 51);
}

#[tokio::test(start_paused = true)]
async fn a_lagging_follower_returns_no_stale_value() {
    let (nodes, network) = three().await;
    put(&nodes[0], "old").await;
    assert_eq!(read(&nodes[1]).await, Ok("old".to_owned()));
    network.set_lagging(&[2]);
    put(&nodes[0], "new").await;
    let error = read(&nodes[1]).await.unwrap_err();
    assert!(error.read_index_not_ready.is_some(), "{error:?}");
    network.set_lagging(&[]);
    let found = wait_for("what was missed", async || read(&nodes[1]).await.ok()).await;
    assert_eq!(found, "new");
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_refuses_read_index() {
    let (nodes, network) = three().await;
    put(&nodes[0], "old").await;
    network.raft.isolate(nodes[0].store);
    wait_for("another leader", async || {
        let response = put(&nodes[1], "new").await;
        let other = put(&nodes[2], "new").await;
        (response.region_error.is_none() || other.region_error.is_none()).then_some(())
    })
    .await;
    let request = ReadIndexRequest { context: nodes[0].context(LOW), ..Default::default() };
    let response = nodes[0].service.read_index(Request::new(request)).await.unwrap().into_inner();
    assert!(response.region_error.unwrap().not_leader.is_some());
    for node in &nodes[1..] {
        assert_eq!(read(node).await, Ok("new".to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn commits_are_above_what_followers_have_read() {
    let (nodes, _network) = three().await;
    assert!(nodes[1].call(get(&nodes[1], ts(2000))).await.not_found);
    assert_eq!(
        commit(&nodes[0], 10, "x").await,
        ts(2000) + 1,
        "a commit fell below a follower read"
    );
    assert!(nodes[1].call(get(&nodes[1], ts(2000))).await.not_found, "a snapshot does not change");
    assert_eq!(nodes[2].call(get(&nodes[2], ts(2000) + 1)).await.value, "x");
    let keys = vec!["a".into(), "b".into()];
    let (context, version) = (anywhere(&nodes[2]), ts(3000));
    let batch = BatchGetRequest { context, keys, version, ..Default::default() };
    assert_eq!(nodes[2].call(batch).await.pairs.len(), 1);
    let context = anywhere(&nodes[1]);
    let scan = ScanRequest { context, limit: 10, version: ts(4000), ..Default::default() };
    assert_eq!(nodes[1].call(scan).await.pairs[0].value, "x");
    assert_eq!(commit(&nodes[0], 4500, "y").await, ts(4500) + 1);
}

#[tokio::test(start_paused = true)]
async fn a_follower_read_waits_for_the_leaders_in_memory_locks() {
    let (nodes, _network) = three().await;
    put(&nodes[0], "any").await;
    let (leader, follower) = (&nodes[0].service.scheduler, &nodes[1]);
    let at = |key: &'static str| {
        let (context, version) = (anywhere(follower), ts(2000));
        follower.call(GetRequest { context, key: key.into(), version, ..Default::default() })
    };
    let memory_lock = leader.max_ts.lock_keys(LOW, &["b".into()], Timestamp(ts(1500)));
    assert!(at("a").await.not_found, "another key");
    let mut blocked = pin!(at("b"));
    let soon = Duration::from_millis(100);
    assert!(leader.runtime.timeout(soon, blocked.as_mut()).await.is_err());
    drop(memory_lock);
    assert!(blocked.await.not_found);
}

#[tokio::test(start_paused = true)]
async fn follower_reads_share_read_index_requests() {
    let (nodes, _network) = three().await;
    put(&nodes[0], "x").await;
    assert_eq!(read(&nodes[1]).await, Ok("x".to_owned()));
    let sent = &nodes[1].service.scheduler.metrics.index_questions;
    let before = sent.get();
    for found in futures::future::join_all((0..100).map(|_| read(&nodes[1]))).await {
        assert_eq!(found, Ok("x".to_owned()));
    }
    let requests = sent.get() - before;
    assert!(requests < 10, "{requests} ReadIndex requests for a hundred reads");
}

#[tokio::test(start_paused = true)]
async fn a_follower_read_checks_its_epoch_after_catching_up() {
    let (nodes, _network) = three().await;
    put(&nodes[0], "x").await;
    let (follower, old) = (&nodes[1], anywhere(&nodes[1]).unwrap());
    let split = SplitRegionRequest {
        context: nodes[0].context(LOW),
        split_keys: vec!["f".into()],
        ..Default::default()
    };
    let region = nodes[0].call(split).await.regions.remove(0);
    let with = |context| RawGetRequest { context, key: "a".into(), ..Default::default() };
    let new = Context { region_epoch: region.region_epoch, ..old.clone() };
    assert_eq!(follower.call(with(Some(new))).await.value, "x", "it catches up first");
    let error = follower.call(with(Some(old))).await.region_error.unwrap();
    assert_eq!(error.epoch_not_match.unwrap().current_regions.len(), 2);
}

fn stale(node: &Node, version: u64) -> GetRequest {
    let context = Some(Context { stale_read: true, ..node.context(LOW).unwrap() });
    GetRequest { context, key: "a".into(), version, ..Default::default() }
}

/// The safe timestamp that `node` reports for the keys from `start_key` (encoded) on.
async fn safe_ts(node: &Node, start_key: Bytes) -> u64 {
    let key_range = Some(KeyRange { start_key, ..Default::default() });
    let request = Request::new(StoreSafeTsRequest { key_range });
    node.service.get_store_safe_ts(request).await.unwrap().into_inner().safe_ts
}

#[tokio::test(start_paused = true)]
async fn a_read_below_the_closed_timestamp_needs_no_leader() {
    let (nodes, network) = three().await;
    let follower = &nodes[1];
    let all = Bytes::new;
    let new = safe_ts(follower, all()).await;
    assert!(new > TIMESTAMPS.get() && safe_ts(follower, all()).await > new, "no stale reads yet");
    let committed = commit(&nodes[0], 10, "x").await;
    let closed = wait_for("a stable closed timestamp above the commit", async || {
        assert_eq!(follower.call(stale(follower, committed)).await.value, "x");
        let closed = safe_ts(follower, all()).await;
        let stays = safe_ts(follower, all()).await == closed;
        (stays && closed >= committed).then_some(closed)
    })
    .await;
    let high = follower.multi.replica(HIGH).unwrap().descriptor().span.start.clone();
    assert!(safe_ts(follower, high).await > closed, "that range has no stale reads");
    network.cut(true);
    assert_eq!(follower.call(stale(follower, committed)).await.value, "x");
    let newer = follower.call(stale(follower, committed + ts(1))).await.region_error.unwrap();
    assert_eq!(newer.data_is_not_ready.unwrap().safe_ts, safe_ts(follower, all()).await);
}

#[tokio::test(start_paused = true)]
async fn an_inconsistent_replica_redirects_reads_to_the_leader() {
    let (nodes, _network) = three().await;
    let committed = commit(&nodes[0], 10, "x").await;
    let follower = &nodes[1];
    wait_for("a stale read that needs no ReadIndex", async || {
        assert_eq!(follower.call(stale(follower, committed)).await.value, "x");
        (safe_ts(follower, Bytes::new()).await >= committed).then_some(())
    })
    .await;
    let replica = follower.multi.replica(LOW).unwrap().replica_id();
    follower.multi.set_inconsistent(BTreeSet::from([(LOW, replica)]));
    for request in [get(follower, committed), stale(follower, committed)] {
        let refused = follower.call(request).await.region_error.unwrap();
        let leader = refused.not_leader.unwrap().leader.unwrap();
        assert_eq!(leader.store_id, nodes[0].store.get());
    }
    assert_eq!(nodes[2].call(get(&nodes[2], committed)).await.value, "x", "another follower");
    follower.multi.set_inconsistent(BTreeSet::new());
    assert_eq!(follower.call(get(follower, committed)).await.value, "x");
}

#[tokio::test(start_paused = true)]
async fn a_lagging_follower_serves_no_stale_read_that_misses_a_commit() {
    let (nodes, network) = three().await;
    let (follower, old) = (&nodes[1], commit(&nodes[0], 10, "old").await);
    assert_eq!(follower.call(get(follower, old)).await.value, "old");
    network.set_lagging(&[2]);
    let new = commit(&nodes[0], 2000, "new").await;
    follower.advance_oracle(new);
    // The first read makes the follower close a timestamp.
    for _ in 0..2 {
        let response = follower.call(stale(follower, new)).await;
        assert_ne!(response.value, "old", "a stale read missed a commit at its timestamp");
        assert!(response.region_error.unwrap().data_is_not_ready.unwrap().safe_ts >= new);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_lease_reports_no_failed_comparison() {
    let (nodes, network) = three().await;
    assert_eq!(put(&nodes[0], "old").await, RawPutResponse::default());
    network.raft.isolate(nodes[0].store);
    let replica = nodes[0].multi.replica(LOW).unwrap();
    wait_until("the lease has expired", || replica.try_read().is_none()).await;
    let (context, previous_value) = (nodes[0].context(LOW), "new".into());
    let swap = RawCasRequest { context, key: "a".into(), previous_value, ..Default::default() };
    let response = nodes[0].call(swap).await;
    assert!(
        response.region_error.is_some(),
        "a leader without a lease or a quorum returned a value: {response:?}"
    );
}
