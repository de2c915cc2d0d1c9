//! Requests in the shapes that client-go sends.

use cribwork_proto::kvrpcpb::prewrite_request::PessimisticAction;
use cribwork_proto::kvrpcpb::*;

use crate::kv::testing::{HIGH, LOW, Node};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

fn context(node: &Node, key: &str) -> Option<Context> {
    node.context(if key < "m" { LOW } else { HIGH })
}

/// An optimistic two-phase prewrite of one key, with the primary "a".
fn prewrite(node: &Node, start_ms: u64, op: Op, key: &'static str) -> PrewriteRequest {
    let mutation =
        Mutation { op: op.into(), key: key.into(), value: "v".into(), ..Default::default() };
    PrewriteRequest {
        context: context(node, key),
        mutations: vec![mutation],
        pessimistic_actions: vec![PessimisticAction::SkipPessimisticCheck.into()],
        primary_lock: "a".into(),
        start_version: ts(start_ms),
        min_commit_ts: ts(start_ms) + 1,
        lock_ttl: 3000,
        ..Default::default()
    }
}

/// As [`prewrite`], for an async commit that started at 2,000 ms and may commit up to 4,000 ms.
fn async_prewrite(node: &Node, op: Op, key: &'static str) -> PrewriteRequest {
    let two_phase = prewrite(node, 2000, op, key);
    PrewriteRequest { use_async_commit: true, max_commit_ts: ts(4000), ..two_phase }
}

async fn commit(node: &Node, start_ms: u64, key: &'static str, commit_version: u64) {
    let (context, keys) = (context(node, key), vec![key.into()]);
    let request = CommitRequest {
        context,
        keys,
        start_version: ts(start_ms),
        commit_version,
        ..Default::default()
    };
    assert_eq!(node.call(request).await.error, None);
}

async fn read(node: &Node, key: &'static str, at_ms: u64) -> GetResponse {
    let (context, version) = (context(node, key), ts(at_ms));
    node.call(GetRequest { context, key: key.into(), version, ..Default::default() }).await
}

async fn locks(node: &Node, key: &str) -> Vec<LockInfo> {
    let context = context(node, key);
    node.call(ScanLockRequest { context, max_version: u64::MAX, ..Default::default() }).await.locks
}

#[tokio::test]
async fn an_optimistic_prewrite_is_checked_whatever_actions_it_lists() {
    let node = Node::single().await;
    assert_eq!(node.call(prewrite(&node, 10, Op::Put, "a")).await.errors, []);
    commit(&node, 10, "a", ts(30)).await;
    for action in [PessimisticAction::SkipPessimisticCheck, PessimisticAction::DoPessimisticCheck] {
        let pessimistic_actions = vec![action.into()];
        let late = PrewriteRequest { pessimistic_actions, ..prewrite(&node, 20, Op::Put, "a") };
        let conflict = node.call(late).await.errors.remove(0).conflict.unwrap();
        assert_eq!(conflict.conflict_commit_ts, ts(30));
    }
    for op in [Op::Insert, Op::CheckNotExists] {
        let error = node.call(prewrite(&node, 40, op, "a")).await.errors.remove(0);
        assert!(error.already_exist.is_some(), "{op:?}: {error:?}");
    }
}

#[tokio::test]
async fn a_repeat_after_max_commit_ts_reports_its_async_lock() {
    let node = Node::single().await;
    let request = async_prewrite(&node, Op::Put, "b");
    let first = node.call(request.clone()).await;
    assert_eq!(first.min_commit_ts, ts(2000) + 1);
    read(&node, "other", 5000).await;
    assert_eq!(node.call(request).await, first);

    let late = node.call(async_prewrite(&node, Op::Put, "c")).await;
    assert_eq!(late, PrewriteResponse::default(), "a new lock falls back");
    let is_async: Vec<bool> =
        locks(&node, "b").await.iter().map(|it| it.use_async_commit).collect();
    assert_eq!(is_async, [true, false]);
}

#[tokio::test]
async fn a_repeat_of_a_prewrite_that_fell_back_falls_back_too() {
    let node = Node::single().await;
    read(&node, "other", 5000).await;
    let request = PrewriteRequest { try_one_pc: true, ..async_prewrite(&node, Op::Put, "a") };
    assert_eq!(node.call(request.clone()).await, PrewriteResponse::default());
    for try_one_pc in [true, false] {
        let in_time = PrewriteRequest { try_one_pc, max_commit_ts: ts(9000), ..request.clone() };
        assert_eq!(node.call(in_time).await, PrewriteResponse::default());
    }
    assert_eq!(locks(&node, "a").await.len(), 1, "the client has yet to commit it");
}

#[tokio::test]
async fn a_checked_key_gets_no_lock_and_does_not_move_the_commit() {
    let node = Node::single().await;
    for read_at_ms in [3000, 5000] {
        read(&node, "y", read_at_ms).await;
        let answer = node.call(async_prewrite(&node, Op::CheckNotExists, "z")).await;
        assert_eq!((answer.errors, answer.min_commit_ts), (vec![], ts(2000) + 1));
        assert_eq!(locks(&node, "z").await, []);
    }
}

#[tokio::test]
async fn a_lock_on_a_checked_key_is_resolved_below_its_minimum() {
    let node = Node::single().await;
    read(&node, "y", 3000).await;
    // Without a limit the key is locked, as every checked key of an async commit was in the first release.
    let check =
        PrewriteRequest { max_commit_ts: 0, ..async_prewrite(&node, Op::CheckNotExists, "z") };
    assert_eq!(node.call(check).await.min_commit_ts, ts(3000) + 1);
    let resolve = ResolveLockRequest {
        context: context(&node, "z"),
        start_version: ts(2000),
        commit_version: ts(2000) + 1,
        ..Default::default()
    };
    assert_eq!(node.call(resolve).await, ResolveLockResponse::default());
    assert_eq!(locks(&node, "z").await, []);
    assert!(read(&node, "z", 9000).await.not_found);
}

#[tokio::test]
async fn a_pessimistic_rollback_without_keys_releases_the_range() {
    let node = Node::single().await;
    let lock = async |start_ms, for_update_ms, keys: Vec<String>| {
        let mutation = |key: String| Mutation {
            op: Op::PessimisticLock.into(),
            key: key.into(),
            ..Default::default()
        };
        let request = PessimisticLockRequest {
            context: node.context(LOW),
            mutations: keys.into_iter().map(mutation).collect(),
            primary_lock: "a".into(),
            start_version: ts(start_ms),
            for_update_ts: ts(for_update_ms),
            ..Default::default()
        };
        assert_eq!(node.call(request).await.errors, []);
    };
    lock(10, 20, (0..600).map(|number| format!("b{number}")).collect()).await;
    lock(10, 30, vec!["c/newer".into()]).await;
    lock(11, 20, vec!["d/foreign".into()]).await;
    let prewritten = PrewriteRequest { for_update_ts: ts(20), ..prewrite(&node, 10, Op::Put, "a") };
    assert_eq!(node.call(prewritten).await.errors, []);

    let rollback = PessimisticRollbackRequest {
        context: node.context(LOW),
        start_version: ts(10),
        for_update_ts: ts(20),
        keys: Vec::new(),
    };
    assert_eq!(node.call(rollback).await, PessimisticRollbackResponse::default());
    let left: Vec<_> = locks(&node, "a").await.into_iter().map(|lock| lock.key).collect();
    assert_eq!(left, ["a", "c/newer", "d/foreign"]);
}
