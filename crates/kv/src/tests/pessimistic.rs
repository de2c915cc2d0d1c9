//! Pessimistic transactions: locks, lock waits and deadlocks.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cribwork_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use cribwork_proto::kvrpcpb::*;
use cribwork_types::limits::{ANSWER_TOO_LARGE, VALUE_BYTES_MAX};
use cribwork_types::{Cf, RangeId, Timestamp, WriteBatch, key};

use crate::concurrency::key_hash::key_hash;
use crate::testing::{EVERYBODY, HIGH, LOW, Node, eventually};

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

fn let_go(node: &Node, start: u64, key: &'static str) -> PessimisticRollbackRequest {
    PessimisticRollbackRequest {
        context: node.context(range_of(key)),
        start_version: ts(start),
        for_update_ts: u64::MAX,
        keys: vec![key.into()],
    }
}

async fn take(node: &Node, start: u64, key: &'static str) {
    let answer = node.call(lock(node, start, start, &[key])).await;
    assert_eq!(answer.errors, []);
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
    let begun = async || (node.service.core.metrics.lock_waits.get() >= count).then_some(());
    eventually("a request that waits", begun).await;
}

#[tokio::test]
async fn a_lock_tells_the_newest_value_and_lasts_until_the_commit() {
    let node = Node::single().await;
    write(&node, 10, 11, "a", "1").await;
    let answer = node.call(lock(&node, 20, 21, &["a", "b"])).await;
    assert_eq!(answer.values, ["1", ""]);
    assert_eq!(answer.not_founds, [false, true]);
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
    assert_eq!(node.service.core.metrics.contention.counts(LOW), [1, 1, 0, 0]);
    assert_eq!(node.call(lock(&node, 19, 23, &["a"])).await.values, ["2"]);
}

#[tokio::test]
async fn locks_whose_values_are_too_much_for_one_answer_are_not_taken() {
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
    let answer = node.call(now).await;
    assert!(answer.errors.is_empty() && answer.values.len() == 2);
    let without = PessimisticLockRequest { return_values: false, ..lock(&node, 21, 21, &keys) };
    assert_eq!(node.call(without).await, PessimisticLockResponse::default());
}

#[tokio::test]
async fn a_lock_may_leave_out_what_does_not_exist_or_tell_of_nothing_else() {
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

#[tokio::test]
async fn a_forced_lock_tells_of_the_commit_that_it_met_and_a_prewrite_says_which_lock_it_means() {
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
        skip_resolving_lock: false,
    };
    assert_eq!(node.call(forced(9, "a")).await.results, [met]);
    let free = PessimisticLockKeyResult {
        r#type: PessimisticLockKeyResultType::LockResultNormal.into(),
        ..Default::default()
    };
    let answer = PessimisticLockResponse { results: vec![free], ..Default::default() };
    assert_eq!(node.call(forced(9, "b")).await, answer);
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
async fn take_and_let_go(node: &Node, start: u64) -> Instant {
    let answer = node.call(lock(node, start, 99, &["a"])).await;
    assert_eq!(answer.errors, []);
    let at = Instant::now();
    assert_eq!(node.call(let_go(node, start, "a")).await.errors, []);
    at
}

#[tokio::test]
async fn locks_are_handed_on_to_the_oldest_first() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let ask = async |start| take_and_let_go(&node, start).await;
    let release = async {
        waits(&node, 3).await;
        assert_eq!(node.call(let_go(&node, 10, "a")).await.errors, []);
    };
    let (third, first, second, ()) = tokio::join!(ask(30), ask(11), ask(20), release);
    assert!(first < second && second < third);
}

#[tokio::test]
async fn who_comes_while_a_lock_is_let_go_does_not_overtake_those_who_wait() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let newcomer = async {
        waits(&node, 1).await;
        // Both begin before the release is replicated, so that the new request gets the latch next.
        let release = node.call(let_go(&node, 10, "a"));
        tokio::join!(release, take_and_let_go(&node, 12)).1
    };
    let (first, second) = tokio::join!(take_and_let_go(&node, 11), newcomer);
    assert!(first < second);
}

#[tokio::test]
async fn who_does_not_wait_for_locks_does_not_overtake_those_who_do() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let newcomer = async {
        waits(&node, 1).await;
        let release = node.call(let_go(&node, 10, "a"));
        let keys = ["a", "b"];
        let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 12, 99, &keys) };
        tokio::join!(release, node.call(now)).1
    };
    let (waited, refused) = tokio::join!(node.call(lock(&node, 11, 99, &["a"])), newcomer);
    assert_eq!(waited.errors, []);
    assert!(refused.errors[0].locked.is_some(), "{refused:?}");
}

#[tokio::test]
async fn who_does_not_wait_is_told_at_once_who_is_next() {
    let node = Node::single().await;
    let line = &node.service.core.lock_waits;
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
    let waiter = line.enter(LOW, older);
    // The lock that the older request waited for is gone, and it has yet to retry.
    let mut removal = WriteBatch::new();
    removal.delete(Cf::Lock, key::encode(b"a"));
    let release = line.released(LOW, &removal);
    let now = PessimisticLockRequest { wait_timeout: -1, ..lock(&node, 12, 12, &["b", "a"]) };
    let refused = node.call(now.clone()).await;
    let named = refused.errors[0].locked.as_ref().expect("a lock");
    assert_eq!((named.lock_version, &named.primary_lock[..]), (ts(11), &b"p"[..]));
    drop((release, waiter));
    assert_eq!(node.call(now).await.errors, []);
}

/// After a lost lock, the client would lock the key again and overwrite what was committed since its read.
#[tokio::test]
async fn a_lock_that_is_not_forced_is_never_granted_by_the_leader_alone() {
    let (nodes, wire) = Node::three(Duration::from_millis(250)).await;
    let node = &nodes[0];
    eventually("a first lock", async || {
        let answer = node.call(lock(node, 9, 9, &["b"])).await;
        (answer.region_error.is_none() && answer.errors.is_empty()).then_some(())
    })
    .await;
    wire.lagging.store(EVERYBODY, Ordering::SeqCst);
    let answer = node.call(lock(node, 10, 10, &["a"])).await;
    assert!(answer.region_error.is_some() || !answer.errors.is_empty(), "{answer:?}");
}

#[tokio::test]
async fn a_free_key_is_locked_before_others_know_and_a_lost_lock_is_found_out() {
    let (nodes, wire) = Node::three(Duration::from_secs(5)).await;
    let node = &nodes[0];
    take(node, 9, "b").await;
    wire.lagging.store(EVERYBODY, Ordering::SeqCst);
    let wake_up_mode = PessimisticLockWakeUpMode::WakeUpModeForceLock.into();
    let forced = PessimisticLockRequest { wake_up_mode, ..lock(node, 10, 10, &["a"]) };
    assert_eq!(node.call(forced).await.errors, []);
    // Only the leader's log has the lock, so it is lost with the leader.
    wire.apart.store(1, Ordering::SeqCst);
    wire.lagging.store(0, Ordering::SeqCst);
    let leader = eventually("another leader", async || {
        for node in &nodes[1..] {
            let answer = node.call(lock(node, 11, 11, &["a"])).await;
            if answer.region_error.is_none() {
                assert_eq!(answer.errors, []);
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
    let answer = leader.call(prewrite).await;
    assert_eq!((answer.region_error, answer.errors.len()), (None, 1));
    assert!(answer.errors[0].abort.contains("lock"), "{:?}", answer.errors);
}

/// client-go caches any other action as the status of the whole transaction.
#[tokio::test]
async fn what_a_pessimistic_lock_learns_of_its_primary_holds_for_no_other_lock() {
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

#[tokio::test]
async fn a_commit_tells_all_who_wait_to_look_again() {
    let node = Node::single().await;
    take(&node, 10, "a").await;
    let commit = async {
        waits(&node, 2).await;
        write(&node, 10, 12, "a", "new").await;
    };
    let ask = async |start: u64| node.call(lock(&node, start, 12, &["a"])).await;
    let (one, two, ()) = tokio::join!(ask(11), ask(12), commit);
    for answer in [one, two] {
        let conflict = answer.errors[0].conflict.as_ref().expect("a conflict");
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
        let answer = node.call(lock(&node, 11, 12, &["a"])).await;
        assert_eq!(node.call(let_go(&node, 11, "z")).await.errors, []);
        answer
    };
    let (waited, refused) = tokio::join!(older, younger);
    assert_eq!(waited.errors, []);
    assert!(started.elapsed() < Duration::from_millis(900), "not by a timeout");
    refused
}

#[tokio::test]
async fn of_two_that_wait_for_each_other_the_younger_is_refused_at_once() {
    for younger_waits_first in [false, true] {
        let refused = cross(younger_waits_first).await;
        let deadlock = refused.errors[0].deadlock.as_ref().expect("a deadlock");
        assert_eq!((deadlock.lock_ts, &deadlock.lock_key[..]), (ts(10), &b"a"[..]));
        // The key that the victim holds.
        assert_eq!(deadlock.deadlock_key, "z");
        assert_eq!(deadlock.deadlock_key_hash, key_hash(b"z"));
        let chain: Vec<_> =
            deadlock.wait_chain.iter().map(|it| (it.txn, it.wait_for_txn, &it.key[..])).collect();
        assert_eq!(chain, [(ts(11), ts(10), &b"a"[..]), (ts(10), ts(11), &b"z"[..])]);
        assert!(deadlock.wait_chain.iter().all(|it| it.key_hash == key_hash(&it.key)));
    }
}

#[tokio::test]
async fn a_range_that_is_split_or_led_elsewhere_sends_away_who_waits() {
    let (nodes, _wire) = Node::three(Duration::from_secs(5)).await;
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
    let (answer, ()) = tokio::join!(node.call(lock(node, 11, 12, &["a"])), split);
    assert!(answer.region_error.expect("an old route").epoch_not_match.is_some());
    let transfer = async {
        waits(node, 2).await;
        node.hand_over(HIGH, 2).await;
    };
    let (answer, ()) = tokio::join!(node.call(lock(node, 11, 12, &["z"])), transfer);
    assert!(answer.region_error.expect("another leader").not_leader.is_some());
    assert!(started.elapsed() < Duration::from_millis(1900), "not by a timeout");
    // The lock is replicated.
    let new = &nodes[1];
    let ask = PessimisticLockRequest { wait_timeout: -1, ..lock(new, 11, 12, &["z"]) };
    let answer = eventually("a new leader", async || {
        Some(new.call(ask.clone()).await).filter(|answer| answer.region_error.is_none())
    })
    .await;
    assert_eq!(answer.errors[0].locked.as_ref().unwrap().lock_version, ts(10));
}
