//! Requests in the shapes that client-go sends.

use cribwork_proto::kvrpcpb::prewrite_request::PessimisticAction;
use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_for;

use crate::testing::{HIGH, LOW, Node};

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
    let request = CommitRequest { context, keys, start_version: ts(start_ms), commit_version };
    assert_eq!(node.call_as_tikv(request).await.error, None);
}

async fn read(node: &Node, key: &'static str, at_ms: u64) -> GetResponse {
    let (context, version) = (context(node, key), ts(at_ms));
    node.call_as_tikv(GetRequest { context, key: key.into(), version, ..Default::default() }).await
}

async fn locks(node: &Node, key: &str) -> Vec<LockInfo> {
    let context = context(node, key);
    node.call_as_tikv(ScanLockRequest { context, max_version: u64::MAX, ..Default::default() })
        .await
        .locks
}

#[tokio::test(start_paused = true)]
async fn an_optimistic_prewrite_is_checked_whatever_actions_it_lists() {
    let node = Node::single().await;
    assert_eq!(node.call_as_tikv(prewrite(&node, 10, Op::Put, "a")).await.errors, []);
    commit(&node, 10, "a", ts(30)).await;
    for action in [PessimisticAction::SkipPessimisticCheck, PessimisticAction::DoPessimisticCheck] {
        let pessimistic_actions = vec![action.into()];
        let late = PrewriteRequest { pessimistic_actions, ..prewrite(&node, 20, Op::Put, "a") };
        let mut errors = node.call_as_tikv(late).await.errors;
        assert!(!errors.is_empty(), "an optimistic prewrite ignored a commit after its start");
        let conflict = errors.remove(0).conflict.unwrap();
        assert_eq!(conflict.conflict_commit_ts, ts(30));
    }
    for op in [Op::Insert, Op::CheckNotExists] {
        let error = node.call_as_tikv(prewrite(&node, 40, op, "a")).await.errors.remove(0);
        assert!(error.already_exist.is_some(), "{op:?}: {error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeat_after_max_commit_ts_reports_its_async_lock() {
    let node = Node::single().await;
    let request = async_prewrite(&node, Op::Put, "b");
    let first = node.call_as_tikv(request.clone()).await;
    assert_eq!(first.min_commit_ts, ts(2000) + 1);
    read(&node, "other", 5000).await;
    assert_eq!(
        node.call_as_tikv(request).await,
        first,
        "a repeated prewrite fell back although its async lock stays"
    );

    let late = node.call_as_tikv(async_prewrite(&node, Op::Put, "c")).await;
    assert_eq!(late, PrewriteResponse::default(), "a new lock falls back");
    let is_async: Vec<bool> =
        locks(&node, "b").await.iter().map(|it| it.use_async_commit).collect();
    assert_eq!(is_async, [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_repeat_of_a_prewrite_that_fell_back_falls_back_too() {
    let node = Node::single().await;
    read(&node, "other", 5000).await;
    let request = PrewriteRequest { try_one_pc: true, ..async_prewrite(&node, Op::Put, "a") };
    assert_eq!(node.call_as_tikv(request.clone()).await, PrewriteResponse::default());
    for try_one_pc in [true, false] {
        let in_time = PrewriteRequest { try_one_pc, max_commit_ts: ts(9000), ..request.clone() };
        assert_eq!(node.call_as_tikv(in_time).await, PrewriteResponse::default());
    }
    assert_eq!(locks(&node, "a").await.len(), 1, "the client has yet to commit it");
}

#[tokio::test(start_paused = true)]
async fn a_checked_key_gets_no_lock_and_does_not_move_the_commit() {
    let node = Node::single().await;
    for read_at_ms in [3000, 5000] {
        read(&node, "y", read_at_ms).await;
        let response = node.call_as_tikv(async_prewrite(&node, Op::CheckNotExists, "z")).await;
        assert_eq!(locks(&node, "z").await, [], "a key that was only checked got a lock");
        assert_eq!((response.errors, response.min_commit_ts), (vec![], ts(2000) + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_on_a_checked_key_is_resolved_below_its_minimum() {
    let node = Node::single().await;
    read(&node, "y", 3000).await;
    // Without `max_commit_ts`, a checked key gets a lock.
    let check =
        PrewriteRequest { max_commit_ts: 0, ..async_prewrite(&node, Op::CheckNotExists, "z") };
    assert_eq!(node.call_as_tikv(check).await.min_commit_ts, ts(3000) + 1);
    let resolve = ResolveLockRequest {
        context: context(&node, "z"),
        start_version: ts(2000),
        commit_version: ts(2000) + 1,
        ..Default::default()
    };
    assert_eq!(node.call_as_tikv(resolve).await, ResolveLockResponse::default());
    assert_eq!(locks(&node, "z").await, []);
    assert!(read(&node, "z", 9000).await.not_found);
}

#[tokio::test(start_paused = true)]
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
        assert_eq!(node.call_as_tikv(request).await.errors, []);
    };
    lock(10, 20, (0..600).map(|number| format!("b{number}")).collect()).await;
    lock(10, 30, vec!["c/newer".into()]).await;
    lock(11, 20, vec!["d/foreign".into()]).await;
    let prewritten = PrewriteRequest { for_update_ts: ts(20), ..prewrite(&node, 10, Op::Put, "a") };
    assert_eq!(node.call_as_tikv(prewritten).await.errors, []);

    let rollback = PessimisticRollbackRequest {
        context: node.context(LOW),
        start_version: ts(10),
        for_update_ts: ts(20),
        keys: Vec::new(),
    };
    assert_eq!(node.call_as_tikv(rollback).await, PessimisticRollbackResponse::default());
    let left: Vec<_> = locks(&node, "a").await.into_iter().map(|lock| lock.key).collect();
    assert_eq!(left, ["a", "c/newer", "d/foreign"]);
}

/// A request for one pessimistic lock that does not wait.
fn lock(
    node: &Node,
    start_ms: u64,
    key: &'static str,
    primary: &'static str,
) -> PessimisticLockRequest {
    let mutation =
        Mutation { op: Op::PessimisticLock.into(), key: key.into(), ..Default::default() };
    PessimisticLockRequest {
        context: context(node, key),
        mutations: vec![mutation],
        primary_lock: primary.into(),
        start_version: ts(start_ms),
        for_update_ts: ts(start_ms),
        lock_ttl: 3000,
        wait_timeout: -1,
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn fair_locking_gets_the_responses_of_tikv() {
    let node = Node::single().await;
    for (key, op) in [("a", Op::Put), ("b", Op::Del)] {
        assert_eq!(node.call_as_tikv(prewrite(&node, 10, op, key)).await.errors, []);
        commit(&node, 10, key, ts(30)).await;
    }
    let forced = |start_ms, key| PessimisticLockRequest {
        wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
        ..lock(&node, start_ms, key, key)
    };
    let failure = async |request| {
        let mut response: PessimisticLockResponse =
            node.call_as_tikv::<PessimisticLockRequest>(request).await;
        assert_eq!(response.results[0].r#type(), PessimisticLockKeyResultType::LockResultFailed);
        response.errors.remove(0)
    };
    let deleted = PessimisticLockRequest {
        lock_only_if_exists: true,
        return_values: true,
        ..forced(20, "b")
    };
    assert!(failure(deleted).await.conflict.is_some());
    for (start_ms, is_conflict) in [(20, true), (40, false)] {
        let mut insert = forced(start_ms, "a");
        insert.mutations[0].assertion = Assertion::NotExist.into();
        let error = failure(insert).await;
        assert_eq!(
            (error.conflict.is_some(), error.already_exist.is_some()),
            (is_conflict, !is_conflict)
        );
    }
    let taken = node.call_as_tikv(forced(20, "a")).await.results.remove(0);
    assert_eq!((taken.locked_with_conflict_ts, &taken.value[..]), (ts(30), &b"v"[..]));
    assert_eq!(failure(forced(50, "a")).await.locked.unwrap().lock_version, ts(20));
}

#[tokio::test(start_paused = true)]
async fn a_left_over_pessimistic_lock_on_the_final_primary_counts_as_no_lock() {
    let node = Node::single().await;
    assert_eq!(node.call_as_tikv(lock(&node, 10, "a", "given up")).await.errors, []);
    let status = |resolving_pessimistic_lock, rollback_if_not_exist| CheckTxnStatusRequest {
        context: node.context(LOW),
        primary_key: "a".into(),
        lock_ts: ts(10),
        // What client-java sends for "now".
        current_ts: i64::MAX as u64,
        verify_is_primary: true,
        resolving_pessimistic_lock,
        rollback_if_not_exist,
        ..Default::default()
    };
    assert!(node.call_as_tikv(status(true, true)).await.error.unwrap().primary_mismatch.is_some());
    assert!(node.call_as_tikv(status(false, false)).await.error.unwrap().txn_not_found.is_some());
    assert_eq!(locks(&node, "a").await.len(), 1);
    assert_eq!(node.call_as_tikv(status(false, true)).await.action(), Action::LockNotExistRollback);
    assert_eq!(locks(&node, "a").await, []);
}

#[tokio::test(start_paused = true)]
async fn a_pessimistic_prewrite_does_not_wait_for_a_key_that_it_has_not_locked() {
    let node = Node::single().await;
    assert_eq!(node.call_as_tikv(prewrite(&node, 10, Op::Put, "a")).await.errors, []);
    for (for_update_ts, lock_ttl) in [(0, 3000), (ts(20), 0)] {
        let request = PrewriteRequest { for_update_ts, ..prewrite(&node, 20, Op::Put, "a") };
        let met = node.call_as_tikv(request).await.errors.remove(0).locked.unwrap();
        assert_eq!(met.lock_ttl, lock_ttl);
    }
}

#[tokio::test(start_paused = true)]
async fn read_committed_ignores_locks() {
    let node = Node::single().await;
    assert_eq!(node.call_as_tikv(prewrite(&node, 10, Op::Put, "a")).await.errors, []);
    commit(&node, 10, "a", ts(11)).await;
    for (op, key) in [(Op::Del, "a"), (Op::Put, "b")] {
        assert_eq!(node.call_as_tikv(prewrite(&node, 20, op, key)).await.errors, []);
    }
    let at = |level: IsolationLevel| {
        Some(Context { isolation_level: level.into(), ..node.context(LOW).unwrap() })
    };
    let (context, version) = (at(IsolationLevel::Rc), ts(30));
    let committed = [KvPair { key: "a".into(), value: "v".into(), ..Default::default() }];
    let get =
        GetRequest { context: context.clone(), key: "a".into(), version, ..Default::default() };
    assert_eq!(node.call_as_tikv(get.clone()).await.value, "v");
    let keys = vec!["a".into(), "b".into()];
    let batch = BatchGetRequest { context: context.clone(), keys, version, ..Default::default() };
    assert_eq!(node.call_as_tikv(batch).await.pairs, committed);
    for reverse in [false, true] {
        let scan = ScanRequest {
            context: context.clone(),
            limit: 9,
            version,
            reverse,
            ..Default::default()
        };
        assert_eq!(node.call_as_tikv(scan).await.pairs, committed);
    }
    assert!(read(&node, "a", 30).await.error.unwrap().locked.is_some());
    let checked = GetRequest { context: at(IsolationLevel::RcCheckTs), ..get };
    assert!(node.call_as_tikv(checked).await.error.unwrap().abort.contains("RCCheckTS"));
}

#[tokio::test(start_paused = true)]
async fn a_partial_split_makes_client_go_retry() {
    let (nodes, network) = Node::three(std::time::Duration::from_secs(5)).await;
    let split = |keys: &[&'static str]| SplitRegionRequest {
        context: nodes[0].context(LOW),
        split_keys: keys.iter().map(|key| (*key).into()).collect(),
        is_raw_kv: true,
        ..Default::default()
    };
    *network.unsplittable.lock() = cribwork_types::key::encode(b"b").into();
    let is_partial = async || {
        let error = nodes[0].call_as_tikv(split(&["b", "c"])).await.region_error;
        error.expect("one split is missing").epoch_not_match
    };
    wait_for("a split", is_partial).await;
    let repeat = nodes[0].call_as_tikv(split(&["c"])).await;
    assert_eq!((repeat.region_error, repeat.regions.len()), (None, 1));
}

#[tokio::test(start_paused = true)]
async fn a_scan_of_several_steps_finds_a_lock_at_its_end() {
    let node = Node::single().await;
    for key in ["a", "b", "c", "d"] {
        let mut put = prewrite(&node, 10, Op::Put, key);
        put.mutations[0].value = vec![7; 300_000].into();
        assert_eq!(node.call_as_tikv(put).await.errors, []);
    }
    let scan =
        ScanRequest { context: node.context(LOW), limit: 9, version: ts(20), ..Default::default() };
    for (keys, last_is_locked) in [(&["a", "b", "c"][..], true), (&["d"], false)] {
        for key in keys {
            commit(&node, 10, key, ts(11)).await;
        }
        let rows = node.call_as_tikv(scan.clone()).await.pairs;
        let locked: Vec<bool> = rows.iter().map(|row| row.error.is_some()).collect();
        assert_eq!(locked, [false, false, false, last_is_locked]);
    }
}
