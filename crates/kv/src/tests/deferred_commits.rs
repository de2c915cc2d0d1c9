//! Deferred commits, of transactions whose outcome is already decided. On these nodes they are proposed only together
//! with another write, or when a request waits for them.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest, RefreshResponse};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_testkit::wait_for;
use cribwork_types::{BoxFuture, Cf};

use crate::concurrency::latches::slot;
use crate::request::origin::Origin;
use crate::testing::{LOW, Node};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

fn prewrite(node: &Node, start: u64, key: &'static str, primary: &'static str) -> PrewriteRequest {
    PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { key: key.into(), value: key.into(), ..Default::default() }],
        primary_lock: primary.into(),
        start_version: ts(start),
        lock_ttl: 20_000,
        ..Default::default()
    }
}

fn commit(node: &Node, start: u64, key: &'static str) -> CommitRequest {
    CommitRequest {
        context: node.context(LOW),
        start_version: ts(start),
        commit_version: ts(start + 1),
        keys: vec![key.into()],
    }
}

/// Runs a commit until it is pending.
async fn waiting(node: &Node, request: CommitRequest) -> BoxFuture<CommitResponse> {
    let scheduler = node.service.scheduler.clone();
    let mut commit: BoxFuture<CommitResponse> =
        Box::pin(async move { scheduler.serve(request, Origin::local()).await.unwrap() });
    assert!(futures::poll!(commit.as_mut()).is_pending());
    commit
}

/// Prewrites `key` for a transaction whose primary is in another range, and starts its commit.
async fn waiting_secondary(
    node: &Node,
    start: u64,
    key: &'static str,
) -> BoxFuture<CommitResponse> {
    assert_eq!(node.call(prewrite(node, start, key, "z")).await.errors, []);
    waiting(node, commit(node, start, key)).await
}

async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(10), work).await.expect("nothing to wait for")
}

/// Runs `other` concurrently with the commit, and returns its result once both have completed.
async fn concurrently<T>(commit: BoxFuture<CommitResponse>, other: impl Future<Output = T>) -> T {
    let (committed, response) = soon(futures::future::join(commit, other)).await;
    assert_eq!(committed.error, None);
    response
}

/// Reads `key` by a get, an inline get, a batch get or a scan.
async fn read(node: &Node, way: usize, key: &'static str) -> Bytes {
    let (context, version) = (node.context(LOW), ts(30));
    let get =
        GetRequest { context: context.clone(), key: key.into(), version, ..Default::default() };
    match way {
        0 => node.call(get).await.value,
        1 => match node.service.execute(Cmd::Get(get)).await {
            Reply::Get(response) => response.value,
            other => panic!("{other:?}"),
        },
        2 => {
            let keys = vec![key.into()];
            let request = BatchGetRequest { context, keys, version, ..Default::default() };
            node.call(request).await.pairs[0].value.clone()
        }
        _ => {
            let (start_key, limit) = (key.into(), 1);
            let request = ScanRequest { context, start_key, limit, version, ..Default::default() };
            node.call(request).await.pairs[0].value.clone()
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_the_in_flight_commit_of_its_key() {
    let node = Node::single_without_flush_timer().await;
    for (way, key) in ["a", "b", "c", "d"].into_iter().enumerate() {
        let commit = waiting_secondary(&node, 10, key).await;
        let value = read(&node, way, key);
        assert_eq!(concurrently(commit, value).await, key, "way {way}");
    }
    let commit = waiting_secondary(&node, 10, "e").await;
    let spans = vec![ReadSpan { start: "e".into(), end: "f".into(), from: ts(5) }];
    let refresh = RefreshRequest { context: node.context(LOW), start_ts: 1, to: ts(30), spans };
    let is_changed = |response: &RefreshResponse| response.errors[0].conflict.is_some();
    let response = concurrently(commit, node.call(refresh)).await;
    assert!(is_changed(&response), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn the_commit_of_the_primary_is_not_deferred() {
    let node = Node::single_without_flush_timer().await;
    assert_eq!(node.call(prewrite(&node, 10, "a", "a")).await.errors, []);
    let response = soon(node.call(commit(&node, 10, "a"))).await;
    assert_eq!((response.error, response.commit_version), (None, ts(11)));
}

#[tokio::test(start_paused = true)]
async fn the_commit_of_an_async_commit_joins_the_next_proposal() {
    let node = Node::single_without_flush_timer().await;
    let secondaries = vec!["z".into()];
    let part =
        PrewriteRequest { use_async_commit: true, secondaries, ..prewrite(&node, 10, "a", "a") };
    let commit_version = node.call(part).await.min_commit_ts;
    assert!(commit_version > 0);
    let request = CommitRequest { commit_version, ..commit(&node, 10, "a") };
    let commit = waiting(&node, request).await;
    let next = concurrently(commit, node.call(prewrite(&node, 20, "b", "b"))).await;
    assert_eq!(next.errors, []);
}

#[tokio::test(start_paused = true)]
async fn a_write_of_the_key_flushes_its_deferred_commit() {
    let node = Node::single_without_flush_timer().await;
    let commit = waiting_secondary(&node, 10, "a").await;
    let next = concurrently(commit, node.call(prewrite(&node, 20, "a", "a"))).await;
    assert_eq!(next.errors, []);
}

/// On a hot key, other commands already wait when the commit gets the latch.
#[tokio::test(start_paused = true)]
async fn a_commit_with_a_latch_waiter_is_not_deferred() {
    let node = Node::single_without_flush_timer().await;
    assert_eq!(node.call(prewrite(&node, 10, "a", "z")).await.errors, []);
    let scheduler = &node.service.scheduler;
    let held = scheduler.latches.acquire(vec![slot(Cf::Lock, b"a")], || ()).await.unwrap();
    let mut commit = pin!(scheduler.serve(commit(&node, 10, "a"), Origin::local()));
    assert!(futures::poll!(commit.as_mut()).is_pending());
    let mut next = pin!(scheduler.serve(prewrite(&node, 20, "a", "a"), Origin::local()));
    assert!(futures::poll!(next.as_mut()).is_pending());
    drop(held);
    let (commit, next) = soon(futures::future::join(commit, next)).await;
    assert_eq!((commit.unwrap().error, next.unwrap().errors), (None, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_commit_with_a_lock_waiter_is_not_deferred() {
    let node = Node::single_without_flush_timer().await;
    assert_eq!(node.call(prewrite(&node, 10, "a", "z")).await.errors, []);
    let op = Op::PessimisticLock.into();
    let lock = PessimisticLockRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { op, key: "a".into(), ..Default::default() }],
        primary_lock: "a".into(),
        start_version: ts(20),
        for_update_ts: ts(20),
        lock_ttl: 20_000,
        ..Default::default()
    };
    let mut locked = pin!(node.call(lock));
    assert!(futures::poll!(locked.as_mut()).is_pending());
    let begun = async || (node.service.scheduler.metrics.lock_waits.get() > 0).then_some(());
    wait_for("a request that waits", begun).await;
    assert_eq!(soon(node.call(commit(&node, 10, "a"))).await.error, None);
    assert_eq!(locked.await.errors, []);
}

/// `DeleteRange` waits for the span lock, so the latches show no waiter.
#[tokio::test(start_paused = true)]
async fn a_commit_is_not_deferred_while_delete_range_waits() {
    let node = Node::single_without_flush_timer().await;
    assert_eq!(node.call(prewrite(&node, 10, "a", "z")).await.errors, []);
    let scheduler = &node.service.scheduler;
    let held = scheduler.latches.acquire(vec![slot(Cf::Lock, b"a")], || ()).await.unwrap();
    let commit = waiting(&node, commit(&node, 10, "a")).await;
    let (start_key, end_key) = ("b".into(), "c".into());
    let delete =
        DeleteRangeRequest { context: node.context(LOW), start_key, end_key, notify_only: false };
    let mut deletion = pin!(scheduler.serve(delete, Origin::local()));
    assert!(futures::poll!(deletion.as_mut()).is_pending());
    drop(held);
    assert_eq!(concurrently(commit, deletion).await.unwrap(), DeleteRangeResponse::default());
}
