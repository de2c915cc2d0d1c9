//! Contended locks: how a key passes to the next transaction, and which waits the deadlock detector learns of.
//!
//! The clock is paused, so parked rows stay parked for as long as any task can run.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::{Find, PessimisticLockParams, pessimistic_lock};
use cribwork_proto::kvrpcpb::prewrite_request::PessimisticAction;
use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_for;
use cribwork_types::timing::PARK_LONG;
use cribwork_types::{KeyRange, RuntimeExt, Timestamp, WriteBatch};
use futures::future::{Either, select};

use crate::concurrency::parked::Parked;
use crate::metrics::KvMetrics;
use crate::scheduler::latching::txn_keys;
use crate::scheduler::lock_wait::REPORT_AFTER;
use crate::scheduler::parking::Plan;
use crate::testing::{LOW, Node};

/// In the other range, so that a commit of "a" does not decide its transaction.
const FAR_PRIMARY: &str = "z";

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

fn metrics(node: &Node) -> &KvMetrics {
    &node.service.scheduler.metrics
}

/// A request for `key` in force-lock mode.
fn lock(node: &Node, start: u64, key: &'static str) -> PessimisticLockRequest {
    let op = Op::PessimisticLock.into();
    PessimisticLockRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { op, key: key.into(), ..Default::default() }],
        primary_lock: FAR_PRIMARY.into(),
        start_version: ts(start),
        for_update_ts: ts(start),
        lock_ttl: 20_000,
        return_values: true,
        wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
        ..Default::default()
    }
}

/// Writes "a" under its pessimistic lock.
fn prewrite(node: &Node, start: u64, value: &'static str) -> PrewriteRequest {
    PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { key: "a".into(), value: value.into(), ..Default::default() }],
        primary_lock: FAR_PRIMARY.into(),
        start_version: ts(start),
        for_update_ts: ts(start),
        lock_ttl: 20_000,
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into()],
        ..Default::default()
    }
}

fn commit(node: &Node, start: u64, commit_version: u64) -> CommitRequest {
    let (context, keys) = (node.context(LOW), vec!["a".into()]);
    CommitRequest { context, start_version: ts(start), commit_version, keys }
}

fn release(node: &Node, start: u64, key: &'static str) -> PessimisticRollbackRequest {
    let (context, keys) = (node.context(LOW), vec![key.into()]);
    PessimisticRollbackRequest { context, start_version: ts(start), for_update_ts: u64::MAX, keys }
}

async fn get(node: &Node, at: u64) -> GetResponse {
    let (context, key) = (node.context(LOW), "a".into());
    node.call(GetRequest { context, key, version: ts(at), ..Default::default() }).await
}

/// Locks and prewrites "a".
async fn prewritten(node: &Node, start: u64, value: &'static str) {
    assert_eq!(node.call(lock(node, start, "a")).await.errors, []);
    assert_eq!(node.call(prewrite(node, start, value)).await.errors, []);
}

/// Checks that `work` is still pending after `time`.
async fn stays_pending<T>(node: &Node, time: Duration, work: impl Future<Output = T> + Unpin) {
    let timer = node.service.scheduler.runtime.sleep(time);
    assert!(matches!(select(work, timer).await, Either::Right(_)), "it did not wait");
}

/// Runs `work`, and all else that can run, until they wait.
async fn start<T>(node: &Node, work: impl Future<Output = T> + Unpin) {
    stays_pending(node, Duration::from_millis(1), work).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_passes_to_the_next_transaction_in_one_proposal() {
    let node = Node::single().await;
    prewritten(&node, 10, "first").await;
    let (mut next, mut last) =
        (pin!(node.call(lock(&node, 11, "a"))), pin!(node.call(lock(&node, 12, "a"))));
    start(&node, &mut last).await;
    start(&node, &mut next).await;
    let proposals = metrics(&node).proposals.get();
    let mut committed = pin!(node.call(commit(&node, 10, ts(20))));
    start(&node, &mut committed).await;
    let granted = next.await;
    let result = granted.results.first().expect("the commit did not release the lock");
    assert_eq!((&result.value[..], result.locked_with_conflict_ts), (&b"first"[..], ts(20)));
    start(&node, &mut last).await;
    start(&node, &mut committed).await;
    assert_eq!(metrics(&node).proposals.get(), proposals);

    assert_eq!(node.call(prewrite(&node, 11, "second")).await.errors, []);
    assert_eq!(committed.await.error, None);
    assert_eq!(metrics(&node).proposals.get(), proposals + 1);
    assert_eq!(node.call(commit(&node, 11, ts(30))).await.error, None);
    assert_eq!(last.await.results[0].value, "second");
    assert_eq!(get(&node, 25).await.value, "first");
    assert_eq!(get(&node, 30).await.value, "second");
}

#[tokio::test(start_paused = true)]
async fn a_parked_lock_excludes_others_and_is_replicated_without_a_prewrite() {
    let node = Node::single().await;
    assert_eq!(node.call(lock(&node, 10, "a")).await.errors, []);
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 11, "a") };
    assert_eq!(node.call(now).await.errors.len(), 1, "two transactions hold one lock");
    assert_eq!(metrics(&node).proposals.get(), 0);
    node.service.scheduler.runtime.sleep(PARK_LONG).await;
    assert_eq!(metrics(&node).proposals.get(), 1);
    // A scan for locks need not wait that long.
    assert_eq!(node.call(lock(&node, 12, "b")).await.errors, []);
    let scan =
        ScanLockRequest { context: node.context(LOW), max_version: ts(99), ..Default::default() };
    let holders: Vec<_> = node.call(scan).await.locks.iter().map(|it| it.lock_version).collect();
    assert_eq!(holders, [ts(10), ts(12)]);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_without_keys_finds_a_parked_lock() {
    let node = Node::single().await;
    assert_eq!(node.call(lock(&node, 10, "a")).await.errors, []);
    let all = PessimisticRollbackRequest { keys: Vec::new(), ..release(&node, 10, "a") };
    assert_eq!(node.call(all).await.errors, []);
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 11, "a") };
    assert_eq!(node.call(now).await.errors, []);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_without_keys_finds_a_parked_lock_that_another_command_has_taken() {
    let node = Node::single().await;
    assert_eq!(node.call(lock(&node, 10, "a")).await.errors, []);
    let (scheduler, context) = (&node.service.scheduler, node.context(LOW));
    let locking = txn_keys([&Bytes::from("a")].into_iter());
    let other = scheduler.evaluate(context.as_ref(), locking, |_| Ok((WriteBatch::new(), ())));
    let other = other.await.unwrap();
    let all = PessimisticRollbackRequest { keys: Vec::new(), ..release(&node, 10, "a") };
    let mut rollback = pin!(node.call(all));
    start(&node, rollback.as_mut()).await;
    drop(other);
    assert_eq!(rollback.await.errors, []);
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 11, "a") };
    assert_eq!(node.call(now).await.errors, []);
}

#[tokio::test(start_paused = true)]
async fn a_read_has_a_parked_commit_written_at_once() {
    let node = Node::single().await;
    prewritten(&node, 10, "value").await;
    let runtime = &node.service.scheduler.runtime;
    let mut committed = pin!(node.call(commit(&node, 10, ts(20))));
    start(&node, &mut committed).await;
    let read = runtime.timeout(PARK_LONG / 2, get(&node, 30)).await;
    assert_eq!(read.expect("it waited for the timer").value, "value");
    assert_eq!(committed.await.error, None);
}

#[tokio::test(start_paused = true)]
async fn a_parked_commit_and_its_repeat_are_acknowledged_only_after_replication() {
    let (nodes, network) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    prewritten(node, 10, "value").await;
    network.set_lagging(&[1, 2, 3]);
    let (mut first, mut repeat) =
        (pin!(node.call(commit(node, 10, ts(20)))), pin!(node.call(commit(node, 10, ts(20)))));
    start(node, &mut first).await;
    stays_pending(node, 5 * PARK_LONG, select(&mut first, &mut repeat)).await;
    network.set_lagging(&[]);
    assert_eq!((first.await.error, repeat.await.error), (None, None));
    assert_eq!(get(node, 30).await.value, "value");
}

/// The prewrite in the other range may have fallen back to two phases.
#[tokio::test(start_paused = true)]
async fn the_commit_of_an_async_primary_of_client_go_is_not_seen_before_replication() {
    let (nodes, network) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    assert_eq!(node.call(lock(node, 10, "a")).await.errors, []);
    let primary = PrewriteRequest {
        primary_lock: "a".into(),
        secondaries: vec!["z".into()],
        use_async_commit: true,
        max_commit_ts: ts(2000),
        ..prewrite(node, 10, "may be rolled back")
    };
    assert_eq!(node.call_as_tikv(primary).await.errors, []);
    let mut next = pin!(node.call(lock(node, 11, "a")));
    start(node, &mut next).await;
    network.set_lagging(&[1, 2, 3]);
    start(node, pin!(node.call_as_tikv(commit(node, 10, ts(3000))))).await;
    let seen = node.service.scheduler.runtime.timeout(5 * PARK_LONG, next).await;
    assert!(seen.is_err(), "a waiter read an uncommitted value: {seen:?}");
}

#[tokio::test(start_paused = true)]
async fn a_deciding_commit_is_not_seen_before_replication() {
    let (nodes, network) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    assert_eq!(node.call(lock(node, 10, "a")).await.errors, []);
    let primary = PrewriteRequest { primary_lock: "a".into(), ..prewrite(node, 10, "undecided") };
    assert_eq!(node.call(primary).await.errors, []);
    network.set_lagging(&[1, 2, 3]);
    start(node, pin!(node.call(commit(node, 10, ts(20))))).await;
    let next = node.call(lock(node, 11, "a"));
    let seen = node.service.scheduler.runtime.timeout(5 * PARK_LONG, next).await;
    assert!(seen.is_err(), "a lock request read an uncommitted value: {seen:?}");
}

/// Parks a lock of transaction 10 on "a", and has no task replicate it.
async fn park_lock(node: &Node) -> Parked {
    let key = Bytes::from("a");
    let params = PessimisticLockParams {
        keys: vec![(key.clone(), false)],
        primary: FAR_PRIMARY.into(),
        start_ts: Timestamp(ts(10)),
        for_update_ts: Timestamp(ts(10)),
        lock_ttl_ms: 20_000,
        min_commit_ts: Timestamp::ZERO,
        find: Find::Nothing,
        value_bytes_max: 0,
        only_if_exists: false,
        with_conflict: true,
    };
    let (scheduler, context) = (&node.service.scheduler, node.context(LOW));
    let write = scheduler.write_or_park(context.as_ref(), txn_keys([&key].into_iter()), |it| {
        Ok((pessimistic_lock(&it.view, &params)?.batch, ((), Plan::Park)))
    });
    write.await.unwrap().1.unwrap()
}

/// Transfers the leadership of the range, and waits until `to` serves it.
async fn lead(from: &Node, to: &Node) {
    from.transfer_leader(LOW, to.store.get()).await;
    wait_for("the new leader", async || get(to, 1).await.region_error.is_none().then_some(()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_was_parked_in_an_earlier_term_is_lost() {
    let (nodes, _network) = Node::three(Duration::from_secs(5)).await;
    let _parked = park_lock(&nodes[0]).await;
    lead(&nodes[0], &nodes[1]).await;
    prewritten(&nodes[1], 11, "new").await;
    assert_eq!(nodes[1].call(commit(&nodes[1], 11, ts(20))).await.error, None);
    lead(&nodes[1], &nodes[0]).await;
    let errors = nodes[0].call(prewrite(&nodes[0], 10, "stale")).await.errors;
    let is_lost = errors.first().is_some_and(|it| it.abort.contains("PessimisticLockNotFound"));
    assert!(is_lost, "an update was lost: {errors:?}");
}

#[tokio::test(start_paused = true)]
async fn parked_rows_do_not_outlive_their_owner() {
    let node = Node::single().await;
    drop(park_lock(&node).await);
    assert!(!node.service.scheduler.is_being_written(&["a".into()]));
}

#[tokio::test(start_paused = true)]
async fn a_parked_commit_does_not_bring_back_a_deleted_key() {
    let node = Node::single().await;
    prewritten(&node, 10, "value").await;
    let mut committed = pin!(node.call(commit(&node, 10, ts(20))));
    start(&node, &mut committed).await;
    let delete = DeleteRangeRequest {
        context: node.context(LOW),
        start_key: "a".into(),
        end_key: "b".into(),
        ..Default::default()
    };
    assert_eq!(node.call(delete).await, DeleteRangeResponse::default());
    committed.await;
    assert!(get(&node, 5000).await.not_found, "a deleted key came back");
}

#[tokio::test(start_paused = true)]
async fn the_waiters_of_a_lost_lock_do_not_wait_for_their_timeout() {
    let node = Node::single().await;
    assert_eq!(node.call(lock(&node, 10, "a")).await.errors, []);
    let mut next = pin!(node.call(lock(&node, 11, "a")));
    start(&node, &mut next).await;
    let scheduler = &node.service.scheduler;
    scheduler.parked.discard(LOW, &KeyRange::all());
    let granted = scheduler.runtime.timeout(PARK_LONG * 2, next).await;
    assert_eq!(granted.expect("it still waits").errors, []);
}

#[tokio::test(start_paused = true)]
async fn only_a_long_wait_for_one_holder_by_a_holder_of_locks_is_reported() {
    let node = Node::single().await;
    assert_eq!(node.call(lock(&node, 10, "a")).await.errors, []);
    let first_lock = PessimisticLockRequest { is_first_lock: true, ..lock(&node, 13, "a") };
    let mut next = pin!(node.call(lock(&node, 11, "a")));
    let mut others =
        pin!(futures::future::join(node.call(lock(&node, 12, "a")), node.call(first_lock)));
    stays_pending(&node, REPORT_AFTER * 3 / 4, select(&mut next, &mut others)).await;
    assert_eq!(node.call(release(&node, 10, "a")).await.errors, []);
    assert_eq!(next.await.errors, []);
    stays_pending(&node, REPORT_AFTER * 3 / 4, &mut others).await;
    assert_eq!(metrics(&node).reported_lock_waits.get(), 0);
    stays_pending(&node, 2 * REPORT_AFTER, &mut others).await;
    assert_eq!(metrics(&node).reported_lock_waits.get(), 1);
    // Their errors name the lock that blocks them now.
    let (one, other) = others.await;
    for response in [one, other] {
        assert_eq!(response.errors[0].locked.as_ref().unwrap().lock_version, ts(11));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_with_a_new_holder_is_found_and_the_next_one_at_once() {
    let node = Node::single().await;
    let runtime = &node.service.scheduler.runtime;
    for limit in [2 * REPORT_AFTER, REPORT_AFTER / 2] {
        assert_eq!(node.call(lock(&node, 10, "a")).await.errors, []);
        assert_eq!(node.call(lock(&node, 13, "b")).await.errors, []);
        let [mut next, mut other, mut victim] =
            [11, 12, 13].map(|start| Box::pin(node.call(lock(&node, start, "a"))));
        start(&node, select(&mut next, select(&mut other, &mut victim))).await;
        // The victim does not retry, and yet must report the new holder.
        assert_eq!(node.call(release(&node, 10, "a")).await.errors, []);
        assert_eq!(next.await.errors, []);
        let mut closing = pin!(node.call(lock(&node, 11, "b")));
        start(&node, &mut closing).await;
        let refused = runtime.timeout(limit, victim).await.expect("no deadlock was found in time");
        assert_eq!(refused.errors[0].deadlock.as_ref().unwrap().lock_ts, ts(11));
        assert_eq!(node.call(release(&node, 13, "b")).await.errors, []);
        assert_eq!(closing.await.errors, []);
        for key in ["a", "b"] {
            assert_eq!(node.call(release(&node, 11, key)).await.errors, []);
        }
        assert_eq!(other.await.errors, []);
        assert_eq!(node.call(release(&node, 12, "a")).await.errors, []);
    }
}
