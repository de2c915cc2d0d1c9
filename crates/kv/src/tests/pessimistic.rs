//! Pessimistic transactions: locks, lock waits and deadlocks.

use std::time::Duration;

use cribwork_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_for;
use cribwork_types::limits::{ANSWER_TOO_LARGE, VALUE_BYTES_MAX};
use cribwork_types::{Cf, RangeId, Timestamp, WriteBatch, key};
use tokio::time::Instant;

use crate::concurrency::key_hash::key_hash;
use crate::testing::{HIGH, LOW, Node};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

/// A request as the Rust client sends it: with values, and with the server's default wait.
fn lock(node: &Node, start: u64, as_of: u64, keys: &[&'static str]) -> PessimisticLockRequest {
    let mutation = |key: &&'static str| Mutation {
        op: Op::PessimisticLock.into(),
        key: (*key).into(),
        ..Default::default()
    };
    PessimisticLockRequest {
        context: node.context(range_of(keys[0])),
        mutations: keys.iter().map(mutation).collect(),
        primary_lock: keys[0].into(),
        start_version: ts(start),
        for_update_ts: ts(as_of),
        lock_ttl: 20_000,
        return_values: true,
        ..Default::default()
    }
}

fn range_of(key: &str) -> RangeId {
    if key < "m" { LOW } else { HIGH }
}

fn release_lock(node: &Node, start: u64, key: &'static str) -> PessimisticRollbackRequest {
    PessimisticRollbackRequest {
        context: node.context(range_of(key)),
        start_version: ts(start),
        for_update_ts: u64::MAX,
        keys: vec![key.into()],
    }
}

async fn take(node: &Node, start: u64, key: &'static str) {
    let response = node.call(lock(node, start, start, &[key])).await;
    assert_eq!(response.errors, []);
}

/// Locks, prewrites and commits one key as the Rust client does.
async fn write(node: &Node, start: u64, as_of: u64, key: &'static str, value: &'static str) {
    assert_eq!(node.call(lock(node, start, as_of, &[key])).await.errors, []);
    let mutation = Mutation { key: key.into(), value: value.into(), ..Default::default() };
    let prewrite = PrewriteRequest {
        context: node.context(range_of(key)),
        mutations: vec![mutation],
        primary_lock: key.into(),
        start_version: ts(start),
        for_update_ts: ts(as_of),
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into()],
        ..Default::default()
    };
    assert_eq!(node.call(prewrite).await.errors, []);
    let commit = CommitRequest {
        context: node.context(range_of(key)),
        start_version: ts(start),
        commit_version: ts(as_of + 1),
        keys: vec![key.into()],
    };
    assert_eq!(node.call(commit).await.error, None);
}

/// Returns once `count` waits have begun on this node.
async fn waits(node: &Node, count: u64) {
    let begun = async || (node.service.scheduler.metrics.lock_waits.get() >= count).then_some(());
    wait_for("a request that waits", begun).await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_returns_the_newest_value_and_lasts_until_the_commit() {
    let node = Node::single().await;
    write(&node, 10, 11, "a", "1").await;
    let response = node.call(lock(&node, 20, 21, &["a", "b"])).await;
    assert_eq!(response.values, ["1", ""]);
    assert_eq!(response.not_founds, [false, true]);
    let none = PessimisticLockRequest { return_values: false, ..lock(&node, 20, 21, &["a"]) };
    assert_eq!(node.call(none).await, PessimisticLockResponse::default(), "lists are empty");
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 22, 22, &["b"]) };
    let locked = node.call(now.clone()).await.errors[0].locked.clone().unwrap();
    assert_eq!(locked.lock_type, Op::PessimisticLock as i32);
    assert_eq!((locked.lock_version, locked.lock_for_update_ts), (ts(20), ts(21)));
    let started = Instant::now();
    let short = PessimisticLockRequest { wait_timeout: 30, ..now };
    assert!(node.call(short).await.errors[0].locked.is_some());
    assert!(started.elapsed() >= Duration::from_millis(30));
    write(&node, 20, 21, "a", "2").await;
    let late = node.call(lock(&node, 19, 21, &["a"])).await.errors[0].conflict.clone().unwrap();
    assert_eq!(late.reason, write_conflict::Reason::PessimisticRetry as i32);
    assert_eq!(node.service.scheduler.metrics.contention.counts(LOW), [1, 1, 0, 0]);
    assert_eq!(node.call(lock(&node, 19, 23, &["a"])).await.values, ["2"]);
}

#[tokio::test(start_paused = true)]
async fn locks_whose_values_exceed_one_response_are_not_taken() {
    let node = Node::single().await;
    let large: &'static str = "x".repeat(VALUE_BYTES_MAX).leak();
    let keys = ["a", "b", "c"];
    for (key, start) in keys.into_iter().zip([10, 12, 14]) {
        write(&node, start, start, key, large).await;
    }
    for wake_up_mode in [
        PessimisticLockWakeUpMode::WakeUpModeNormal,
        PessimisticLockWakeUpMode::WakeUpModeForceLock,
    ] {
        let wake_up_mode = wake_up_mode.into();
        let all = PessimisticLockRequest { wake_up_mode, ..lock(&node, 20, 20, &keys) };
        let refused = node.call(all).await;
        assert!(refused.values.is_empty() && refused.results.is_empty());
        assert!(refused.errors[0].abort.contains(ANSWER_TOO_LARGE));
    }
    // The keys are still free.
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 21, 21, &keys[..2]) };
    let response = node.call(now).await;
    assert!(response.errors.is_empty() && response.values.len() == 2);
    let without = PessimisticLockRequest { return_values: false, ..lock(&node, 21, 21, &keys) };
    assert_eq!(node.call(without).await, PessimisticLockResponse::default());
}

#[tokio::test(start_paused = true)]
async fn a_lock_request_may_skip_absent_keys_or_return_only_existence() {
    let node = Node::single().await;
    write(&node, 10, 11, "a", "1").await;
    let only =
        PessimisticLockRequest { lock_only_if_exists: true, ..lock(&node, 20, 21, &["a", "c"]) };
    let found = PessimisticLockResponse {
        values: vec!["1".into(), "".into()],
        not_founds: vec![false, true],
        ..Default::default()
    };
    assert_eq!(node.call(only.clone()).await, found);
    take(&node, 22, "c").await;
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 22, 22, &["a"]) };
    assert_eq!(node.call(now).await.errors[0].locked.as_ref().unwrap().lock_version, ts(20));
    let without_values = PessimisticLockRequest { return_values: false, ..only };
    assert!(node.call(without_values).await.errors[0].abort.contains("lock_only_if_exists"));
    let existence = PessimisticLockRequest {
        return_values: false,
        check_existence: true,
        ..lock(&node, 20, 21, &["a", "b"])
    };
    let found = PessimisticLockResponse { not_founds: vec![false, true], ..Default::default() };
    assert_eq!(node.call(existence).await, found);
}

#[tokio::test(start_paused = true)]
async fn a_forced_lock_reports_the_newer_commit_and_a_prewrite_identifies_its_lock() {
    let node = Node::single().await;
    write(&node, 10, 11, "a", "1").await;
    let forced = |start: u64, key: &'static str| PessimisticLockRequest {
        wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
        ..lock(&node, start, start, &[key])
    };
    let met = PessimisticLockKeyResult {
        r#type: PessimisticLockKeyResultType::LockResultLockedWithConflict.into(),
        value: "1".into(),
        existence: true,
        locked_with_conflict_ts: ts(12),
        ..Default::default()
    };
    assert_eq!(node.call(forced(9, "a")).await.results, [met]);
    let free = PessimisticLockKeyResult {
        r#type: PessimisticLockKeyResultType::LockResultNormal.into(),
        ..Default::default()
    };
    let response = PessimisticLockResponse { results: vec![free], ..Default::default() };
    assert_eq!(node.call(forced(9, "b")).await, response);
    let prewrite = |index: u32, expected_for_update_ts: u64| PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { key: "a".into(), value: "2".into(), ..Default::default() }],
        primary_lock: "a".into(),
        start_version: ts(9),
        for_update_ts: ts(12),
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into()],
        for_update_ts_constraints: vec![ForUpdateTsConstraint { index, expected_for_update_ts }],
        ..Default::default()
    };
    let other_key = node.call(prewrite(1, ts(12))).await;
    assert!(other_key.errors[0].abort.contains("for_update_ts_constraint"), "{other_key:?}");
    let other_lock = node.call(prewrite(0, ts(9))).await;
    assert!(other_lock.errors[0].abort.contains("PessimisticLockNotFound"), "{other_lock:?}");
    assert_eq!(node.call(prewrite(0, ts(12))).await.errors, []);
}

/// Locks and unlocks a key. Returns when the lock was granted.
async fn lock_and_release(node: &Node, start: u64) -> Instant {
    let response = node.call(lock(node, start, 99, &["a"])).await;
    assert_eq!(response.errors, []);
    let at = Instant::now();
    assert_eq!(node.call(release_lock(node, start, "a")).await.errors, []);
    at
}

#[tokio::test(start_paused = true)]
async fn locks_are_granted_to_the_oldest_waiter_first() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let ask = async |start| lock_and_release(&node, start).await;
    let release = async {
        waits(&node, 3).await;
        assert_eq!(node.call(release_lock(&node, 10, "a")).await.errors, []);
    };
    let (third, first, second, ()) = tokio::join!(ask(30), ask(11), ask(20), release);
    assert!(first < second && second < third);
}

#[tokio::test(start_paused = true)]
async fn a_request_during_a_release_does_not_overtake_waiters() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let newcomer = async {
        waits(&node, 1).await;
        // Both begin before the release is replicated, so that the new request gets the latch next.
        let release = node.call(release_lock(&node, 10, "a"));
        tokio::join!(release, lock_and_release(&node, 12)).1
    };
    let (first, second) = tokio::join!(lock_and_release(&node, 11), newcomer);
    assert!(first < second);
}

#[tokio::test(start_paused = true)]
async fn a_no_wait_request_does_not_overtake_waiters() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let newcomer = async {
        waits(&node, 1).await;
        let release = node.call(release_lock(&node, 10, "a"));
        let keys = ["a", "b"];
        let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 12, 99, &keys) };
        tokio::join!(release, node.call(now)).1
    };
    let (waited, refused) = tokio::join!(node.call(lock(&node, 11, 99, &["a"])), newcomer);
    assert_eq!(waited.errors, []);
    assert!(refused.errors[0].locked.is_some(), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_no_wait_request_gets_the_lock_of_the_next_waiter_as_its_error() {
    let node = Node::single().await;
    let queues = &node.service.scheduler.lock_waits;
    let older = cribwork_mvcc::LockInfo {
        primary: "p".into(),
        lock_version: Timestamp(ts(11)),
        key: "a".into(),
        ttl_ms: 20_000,
        kind: cribwork_mvcc::LockKind::Pessimistic,
        txn_size: 0,
        for_update_ts: Timestamp(ts(11)),
        use_async_commit: false,
        min_commit_ts: Timestamp::ZERO,
        secondaries: Vec::new(),
    };
    let waiter = queues.enqueue(LOW, older, Timestamp(ts(10)));
    // The lock that the older request waited for is gone, and it has yet to retry.
    let mut removal = WriteBatch::new();
    removal.delete(Cf::Lock, key::encode(b"a"));
    let release = queues.released(LOW, &removal);
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 12, 12, &["b", "a"]) };
    let refused = node.call(now.clone()).await;
    let named = refused.errors[0].locked.as_ref().expect("a lock");
    assert_eq!((named.lock_version, &named.primary_lock[..]), (ts(11), &b"p"[..]));
    drop((release, waiter));
    assert_eq!(node.call(now).await.errors, []);
}

/// After a lost lock, the client would lock the key again and overwrite what was committed since its read.
#[tokio::test(start_paused = true)]
async fn a_lock_that_is_not_forced_is_never_granted_by_the_leader_alone() {
    let (nodes, network) = Node::three(Duration::from_millis(250)).await;
    let node = &nodes[0];
    wait_for("a first lock", async || {
        let response = node.call(lock(node, 9, 9, &["b"])).await;
        (response.region_error.is_none() && response.errors.is_empty()).then_some(())
    })
    .await;
    network.set_lagging(&[1, 2, 3]);
    let response = node.call(lock(node, 10, 10, &["a"])).await;
    assert!(response.region_error.is_some() || !response.errors.is_empty(), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn a_pipelined_lock_precedes_replication_and_prewrite_detects_its_loss() {
    let (nodes, network) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    take(node, 9, "b").await;
    network.set_lagging(&[1, 2, 3]);
    let wake_up_mode = PessimisticLockWakeUpMode::WakeUpModeForceLock.into();
    let forced = PessimisticLockRequest { wake_up_mode, ..lock(node, 10, 10, &["a"]) };
    assert_eq!(node.call(forced).await.errors, []);
    // Only the leader's log has the lock, so it is lost with the leader.
    network.raft.isolate(nodes[0].store);
    network.set_lagging(&[]);
    let leader = wait_for("another leader", async || {
        for node in &nodes[1..] {
            let response = node.call(lock(node, 11, 11, &["a"])).await;
            if response.region_error.is_none() {
                assert_eq!(response.errors, []);
                return Some(node);
            }
        }
        None
    })
    .await;
    write(leader, 11, 12, "a", "new").await;
    let prewrite = PrewriteRequest {
        context: leader.context(LOW),
        mutations: vec![Mutation { key: "a".into(), value: "lost".into(), ..Default::default() }],
        primary_lock: "a".into(),
        start_version: ts(10),
        for_update_ts: ts(10),
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck.into()],
        ..Default::default()
    };
    let response = leader.call(prewrite).await;
    assert_eq!((response.region_error, response.errors.len()), (None, 1));
    assert!(response.errors[0].abort.contains("lock"), "{:?}", response.errors);
}

/// client-go caches any other action as the status of the whole transaction.
#[tokio::test(start_paused = true)]
async fn the_status_for_a_pessimistic_lock_applies_to_no_other_lock() {
    let node = Node::single().await;
    let short = PessimisticLockRequest { lock_ttl: 1, ..lock(&node, 10, 10, &["a"]) };
    assert_eq!(node.call(short).await.errors, []);
    let ask = |primary: &'static str, resolving_pessimistic_lock| CheckTxnStatusRequest {
        context: node.context(LOW),
        primary_key: primary.into(),
        lock_ts: ts(10),
        current_ts: ts(20),
        rollback_if_not_exist: true,
        resolving_pessimistic_lock,
        ..Default::default()
    };
    for (primary, of_pessimistic, action) in [
        ("a", true, Action::TtlExpirePessimisticRollback),
        // The key was never locked. The second request finds what the first one wrote.
        ("b", true, Action::LockNotExistDoNothing),
        ("b", true, Action::LockNotExistDoNothing),
        // A prewrite lock always names the final primary.
        ("c", false, Action::LockNotExistRollback),
    ] {
        let ended = CheckTxnStatusResponse { action: action.into(), ..Default::default() };
        assert_eq!(node.call(ask(primary, of_pessimistic)).await, ended, "{primary}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_wakes_all_waiters() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let commit = async {
        waits(&node, 2).await;
        write(&node, 10, 12, "a", "new").await;
    };
    let ask = async |start: u64| node.call(lock(&node, start, 12, &["a"])).await;
    let (one, two, ()) = tokio::join!(ask(11), ask(12), commit);
    for response in [one, two] {
        let conflict = response.errors[0].conflict.as_ref().expect("a conflict");
        assert_eq!(conflict.conflict_commit_ts, ts(13));
    }
}

/// Transactions 10 and 11 each hold one key and request the other's. Returns the younger one's response.
async fn cross(younger_waits_first: bool) -> PessimisticLockResponse {
    let node = Node::single().await;
    // The keys are in different ranges, so no single range sees the cycle.
    take(&node, 10, "a").await;
    take(&node, 11, "z").await;
    let started = Instant::now();
    let older = async {
        if younger_waits_first {
            waits(&node, 1).await;
        }
        node.call(lock(&node, 10, 12, &["z"])).await
    };
    let younger = async {
        if !younger_waits_first {
            waits(&node, 1).await;
        }
        let response = node.call(lock(&node, 11, 12, &["a"])).await;
        assert_eq!(node.call(release_lock(&node, 11, "z")).await.errors, []);
        response
    };
    let (waited, refused) = tokio::join!(older, younger);
    assert_eq!(waited.errors, []);
    assert!(started.elapsed() < Duration::from_millis(900), "not by a timeout");
    refused
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_aborts_the_younger_transaction_at_once() {
    for younger_waits_first in [false, true] {
        let refused = cross(younger_waits_first).await;
        let deadlock = refused.errors[0].deadlock.as_ref().expect("a deadlock");
        assert_eq!((deadlock.lock_ts, &deadlock.lock_key[..]), (ts(10), &b"a"[..]));
        // The key that the victim holds.
        assert_eq!(deadlock.deadlock_key, "z");
        assert_eq!(deadlock.deadlock_key_hash, key_hash(b"z"));
        let chain: Vec<_> =
            deadlock.wait_chain.iter().map(|it| (it.txn, it.wait_for_txn, &it.key[..])).collect();
        assert_eq!(chain, [(ts(10), ts(11), &b"z"[..]), (ts(11), ts(10), &b"a"[..])]);
        assert!(deadlock.wait_chain.iter().all(|it| it.key_hash == key_hash(&it.key)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_split_or_leader_change_fails_waiters_with_a_region_error() {
    let (nodes, _network) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    take(node, 10, "a").await;
    take(node, 10, "z").await;
    let split = async {
        waits(node, 1).await;
        let ask = SplitRegionRequest {
            context: node.context(LOW),
            split_keys: vec!["c".into()],
            ..Default::default()
        };
        assert_eq!(node.call(ask).await.region_error, None);
    };
    let started = Instant::now();
    let (response, ()) = tokio::join!(node.call(lock(node, 11, 12, &["a"])), split);
    assert!(response.region_error.expect("an old route").epoch_not_match.is_some());
    let transfer = async {
        waits(node, 2).await;
        node.transfer_leader(HIGH, 2).await;
    };
    let (response, ()) = tokio::join!(node.call(lock(node, 11, 12, &["z"])), transfer);
    assert!(response.region_error.expect("another leader").not_leader.is_some());
    assert!(started.elapsed() < Duration::from_millis(1900), "not by a timeout");
    // The lock is replicated.
    let new = &nodes[1];
    let ask = PessimisticLockRequest { wait_timeout: -1, ..lock(new, 11, 12, &["z"]) };
    let response = wait_for("a new leader", async || {
        Some(new.call(ask.clone()).await).filter(|response| response.region_error.is_none())
    })
    .await;
    assert_eq!(response.errors[0].locked.as_ref().unwrap().lock_version, ts(10));
}
