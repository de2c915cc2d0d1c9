//! Optimistic transactions.

use std::time::Duration;

use cribwork_proto::kvrpcpb::*;
use cribwork_types::limits::{ANSWER_TOO_LARGE, REFUSED, VALUE_BYTES_MAX};

use crate::testing::{LOW, Node};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

fn mutation(op: Op, key: &'static str, value: &'static str) -> Mutation {
    Mutation { op: op.into(), key: key.into(), value: value.into(), ..Default::default() }
}

fn prewrite(node: &Node, start: u64, mutations: Vec<Mutation>) -> PrewriteRequest {
    PrewriteRequest {
        context: node.context(LOW),
        primary_lock: mutations[0].key.clone(),
        mutations,
        start_version: start,
        lock_ttl: 3000,
        txn_size: 1,
        ..Default::default()
    }
}

fn commit(node: &Node, start: u64, commit: u64, keys: &[&'static str]) -> CommitRequest {
    CommitRequest {
        context: node.context(LOW),
        start_version: start,
        commit_version: commit,
        keys: keys.iter().map(|key| (*key).into()).collect(),
    }
}

fn get(node: &Node, key: &'static str, version: u64) -> GetRequest {
    GetRequest { context: node.context(LOW), key: key.into(), version, ..Default::default() }
}

async fn write(node: &Node, key: &'static str, value: &'static str, start: u64, end: u64) {
    let response = node.call(prewrite(node, start, vec![mutation(Op::Put, key, value)])).await;
    assert_eq!(response, PrewriteResponse::default());
    let response = node.call(commit(node, start, end, &[key])).await;
    assert_eq!(response, CommitResponse { commit_version: end, ..Default::default() });
}

#[tokio::test(start_paused = true)]
async fn what_is_committed_is_read_at_and_after_its_timestamp() {
    let node = Node::single().await;
    write(&node, "a", "1", ts(10), ts(20)).await;
    let long: &'static str = "x".repeat(1000).leak();
    write(&node, "a", long, ts(30), ts(40)).await;
    assert!(node.call(get(&node, "a", ts(19))).await.not_found);
    assert_eq!(node.call(get(&node, "a", ts(20))).await.value, "1");
    assert_eq!(node.call(get(&node, "a", ts(40))).await.value, long);
    assert_eq!(node.call(get(&node, "a", u64::MAX)).await.value, long);
    // A retry changes nothing and gets the same response.
    let again = node.call(commit(&node, ts(30), ts(40), &["a"])).await;
    assert_eq!(again.commit_version, ts(40));
    let keys = vec!["a".into(), "b".into()];
    let request =
        BatchGetRequest { context: node.context(LOW), keys, version: ts(50), ..Default::default() };
    assert_eq!(node.call(request).await.pairs.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn locks_block_readers_and_conflicts_refuse_writers() {
    let node = Node::single().await;
    write(&node, "a", "1", ts(10), ts(20)).await;
    let late = node.call(prewrite(&node, ts(15), vec![mutation(Op::Put, "a", "2")])).await;
    let conflict = late.errors[0].conflict.as_ref().unwrap();
    assert_eq!((conflict.start_ts, conflict.conflict_ts), (ts(15), ts(10)));
    assert_eq!(conflict.conflict_commit_ts, ts(20));
    assert_eq!(conflict.reason, write_conflict::Reason::Optimistic as i32);

    let both = vec![mutation(Op::Put, "a", "3"), mutation(Op::Del, "b", "")];
    assert!(node.call(prewrite(&node, ts(30), both)).await.errors.is_empty());
    let locked = node.call(get(&node, "a", ts(31))).await.error.unwrap().locked.unwrap();
    assert_eq!((locked.lock_version, locked.lock_ttl), (ts(30), 3000));
    assert_eq!((&locked.primary_lock[..], &locked.key[..]), (&b"a"[..], &b"a"[..]));
    assert_eq!(node.call(get(&node, "a", ts(29))).await.value, "1");
    let scan = ScanRequest {
        context: node.context(LOW),
        limit: 10,
        version: ts(31),
        ..Default::default()
    };
    let pairs = node.call(scan.clone()).await.pairs;
    assert!(pairs.len() == 2 && pairs.iter().all(|pair| pair.error.is_some()));
    let other = node.call(prewrite(&node, ts(40), vec![mutation(Op::Put, "b", "")])).await;
    assert_eq!(other.errors[0].locked.as_ref().unwrap().lock_version, ts(30));

    let mut passing = scan;
    passing.context.as_mut().unwrap().resolved_locks = vec![ts(30)];
    assert_eq!(node.call(passing).await.pairs[0].value, "1");
    let mut reading = get(&node, "a", ts(31));
    reading.context.as_mut().unwrap().committed_locks = vec![ts(30)];
    assert_eq!(node.call(reading).await.value, "3");
}

#[tokio::test(start_paused = true)]
async fn locks_are_found_and_resolved() {
    let node = Node::single().await;
    // More locks than one proposal resolves.
    let keys: Vec<&'static str> = (0..600).map(|number| &*format!("k{number:04}").leak()).collect();
    let all = keys.iter().map(|key| mutation(Op::Put, key, "v")).collect();
    assert!(node.call(prewrite(&node, ts(10), all)).await.errors.is_empty());
    assert!(
        node.call(prewrite(&node, ts(11), vec![mutation(Op::Put, "a", "1")]))
            .await
            .errors
            .is_empty()
    );
    let locks = ScanLockRequest {
        context: node.context(LOW),
        max_version: ts(10),
        start_key: "b".into(),
        end_key: "zzz".into(),
        limit: 1000,
    };
    assert_eq!(node.call(locks.clone()).await.locks.len(), 600);
    let primary = node.call(commit(&node, ts(10), ts(20), &keys[..1])).await;
    assert!(primary.error.is_none());
    let lite = ResolveLockRequest {
        context: node.context(LOW),
        start_version: ts(10),
        commit_version: ts(20),
        keys: vec!["k0005".into()],
        ..Default::default()
    };
    assert_eq!(node.call(lite.clone()).await, ResolveLockResponse::default());
    assert_eq!(node.call(locks.clone()).await.locks.len(), 598);
    let rest = ResolveLockRequest { keys: Vec::new(), ..lite };
    assert_eq!(node.call(rest.clone()).await, ResolveLockResponse::default());
    assert!(node.call(locks).await.locks.is_empty());
    assert_eq!(node.call(get(&node, "k0599", ts(30))).await.value, "v");
    assert_eq!(node.call(rest).await, ResolveLockResponse::default(), "a repeat is fine");
    // The other transaction's lock is left alone.
    assert!(node.call(get(&node, "a", ts(30))).await.error.unwrap().locked.is_some());
}

#[tokio::test(start_paused = true)]
async fn locks_of_several_transactions_are_resolved_by_one_request() {
    let node = Node::single().await;
    for (start, key) in [(10, "a"), (11, "b"), (12, "c")] {
        let put = vec![mutation(Op::Put, key, "new")];
        assert!(node.call(prewrite(&node, ts(start), put)).await.errors.is_empty());
    }
    let committed = TxnInfo { txn: ts(10), status: ts(20) };
    let rolled_back = TxnInfo { txn: ts(11), status: 0 };
    let resolve = ResolveLockRequest {
        context: node.context(LOW),
        txn_infos: vec![committed, rolled_back],
        ..Default::default()
    };
    assert_eq!(node.call(resolve).await, ResolveLockResponse::default());
    assert_eq!(node.call(get(&node, "a", ts(30))).await.value, "new");
    let gone = node.call(get(&node, "b", ts(30))).await;
    assert!(gone.not_found && gone.error.is_none());
    let unnamed = node.call(get(&node, "c", ts(30))).await.error.unwrap().locked.unwrap();
    assert_eq!(unnamed.lock_version, ts(12));
}

fn status(node: &Node, lock_ts: u64, current_ts: u64) -> CheckTxnStatusRequest {
    CheckTxnStatusRequest {
        context: node.context(LOW),
        primary_key: "a".into(),
        lock_ts,
        current_ts,
        verify_is_primary: true,
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_alive_committed_or_rolled_back() {
    let node = Node::single().await;
    let missing = node.call(status(&node, ts(10), ts(10))).await;
    assert!(missing.error.unwrap().txn_not_found.is_some());
    node.call(prewrite(&node, ts(10), vec![mutation(Op::Put, "a", "1")])).await;
    let alive = node.call(status(&node, ts(10), ts(11))).await;
    assert!(alive.lock_ttl == 3000 && alive.lock_info.is_some() && alive.commit_version == 0);
    let beat = TxnHeartBeatRequest {
        context: node.context(LOW),
        primary_lock: "a".into(),
        start_version: ts(10),
        advise_lock_ttl: 5000,
        ..Default::default()
    };
    assert_eq!(node.call(beat).await.lock_ttl, 5000);
    let dead = node.call(status(&node, ts(10), ts(5011))).await;
    assert_eq!(dead.action, Action::TtlExpireRollback as i32);
    assert!(dead.lock_ttl == 0 && dead.lock_info.is_none() && dead.commit_version == 0);
    let too_late = node.call(commit(&node, ts(10), ts(20), &["a"])).await;
    assert!(too_late.error.unwrap().txn_lock_not_found.is_some());
    write(&node, "a", "2", ts(6000), ts(6001)).await;
    let committed = node.call(status(&node, ts(6000), ts(6002))).await;
    assert_eq!((committed.commit_version, committed.lock_ttl), (ts(6001), 0));
}

#[tokio::test(start_paused = true)]
async fn a_rollback_outruns_its_prewrite() {
    let node = Node::single().await;
    let rollback = BatchRollbackRequest {
        context: node.context(LOW),
        start_version: ts(10),
        keys: vec!["a".into()],
    };
    assert_eq!(node.call(rollback).await, BatchRollbackResponse::default());
    let late = node.call(prewrite(&node, ts(10), vec![mutation(Op::Put, "a", "1")])).await;
    let conflict = late.errors[0].conflict.as_ref().unwrap();
    assert_eq!(conflict.reason, write_conflict::Reason::SelfRolledBack as i32);
    write(&node, "b", "1", ts(20), ts(30)).await;
    let cleanup = CleanupRequest {
        context: node.context(LOW),
        key: "b".into(),
        start_version: ts(20),
        ..Default::default()
    };
    assert_eq!(node.call(cleanup).await.commit_version, ts(30));
}

#[tokio::test(start_paused = true)]
async fn a_deleted_span_is_gone_with_its_locks() {
    let node = Node::single().await;
    write(&node, "a", "1", ts(10), ts(20)).await;
    write(&node, "c", "1", ts(10), ts(20)).await;
    node.call(prewrite(&node, ts(30), vec![mutation(Op::Put, "b", "1")])).await;
    let delete = DeleteRangeRequest {
        context: node.context(LOW),
        start_key: "a".into(),
        end_key: "c".into(),
        ..Default::default()
    };
    assert_eq!(node.call(delete.clone()).await, DeleteRangeResponse::default());
    for (key, gone) in [("a", true), ("b", true), ("c", false)] {
        let response = node.call(get(&node, key, u64::MAX)).await;
        assert!(response.error.is_none() && response.not_found == gone, "{key}");
        let older = node.call(get(&node, key, ts(40))).await;
        assert_eq!(older.error.is_some(), gone, "{key}");
    }
    let proposals = &node.service.scheduler.metrics.proposals;
    let before = proposals.get();
    assert_eq!(node.call(delete).await, DeleteRangeResponse::default());
    assert_eq!(proposals.get(), before, "nothing is left to delete");
}

#[tokio::test(start_paused = true)]
async fn unsupported_features_are_named_in_the_error() {
    let node = Node::single().await;
    let base = prewrite(&node, ts(10), vec![mutation(Op::Put, "a", "1")]);
    let with = |change: fn(&mut PrewriteRequest)| {
        let mut request = base.clone();
        change(&mut request);
        request
    };
    for (request, word) in [
        (with(|it| it.for_update_ts = 5), "fewer pessimistic_actions"),
        (
            with(|it| (it.for_update_ts, it.pessimistic_actions) = (5, vec![9])),
            "pessimistic action 9",
        ),
        (with(|it| it.mutations[0].op = Op::PessimisticLock.into()), "PessimisticLock"),
        (with(|it| it.mutations[0].op = 4711), "4711"),
        (with(|it| it.mutations.push(it.mutations[0].clone())), "twice"),
        (with(|it| it.context.as_mut().unwrap().api_version = 3), "api_version"),
    ] {
        let response = node.call(request).await;
        assert!(response.errors[0].abort.contains(word), "{response:?}");
    }
    let mut read = get(&node, "a", ts(20));
    read.context.as_mut().unwrap().isolation_level = IsolationLevel::RcCheckTs.into();
    let refused = node.call(read).await.error.unwrap();
    assert!(refused.abort.contains("isolation level"));
    // None of them left anything behind.
    assert!(node.call(get(&node, "a", ts(20))).await.not_found);
}

#[tokio::test(start_paused = true)]
async fn reads_return_the_commit_timestamp_on_request() {
    let node = Node::single().await;
    write(&node, "a", "1", ts(10), ts(20)).await;
    write(&node, "b", "2", ts(11), ts(21)).await;
    assert_eq!(node.call(get(&node, "a", ts(30))).await.commit_ts, 0);
    let one = GetRequest { need_commit_ts: true, ..get(&node, "a", ts(50)) };
    assert_eq!(node.call(one).await.commit_ts, ts(20));
    let (context, keys) = (node.context(LOW), vec!["a".into(), "b".into(), "c".into()]);
    let version = ts(50);
    let many =
        BatchGetRequest { context, keys, version, need_commit_ts: true, ..Default::default() };
    let pairs = node.call(many.clone()).await.pairs;
    assert_eq!(pairs.iter().map(|it| it.commit_ts).collect::<Vec<_>>(), [ts(20), ts(21)]);

    // A lock can be read as committed, but it does not hold the commit timestamp.
    let put = vec![mutation(Op::Put, "a", "3")];
    assert!(node.call(prewrite(&node, ts(40), put)).await.errors.is_empty());
    let mut context = node.context(LOW).unwrap();
    context.committed_locks = vec![ts(40)];
    let known = GetRequest { context: Some(context), ..get(&node, "a", ts(50)) };
    assert_eq!(node.call(known.clone()).await.value, "3");
    let known = GetRequest { need_commit_ts: true, ..known };
    assert!(node.call(known).await.error.unwrap().locked.is_some());
    assert!(node.call(many).await.pairs[0].error.as_ref().unwrap().locked.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_sampled_scan_returns_every_nth_row() {
    let node = Node::single().await;
    for (number, key) in ["a", "b", "c", "d", "e", "f", "g"].into_iter().enumerate() {
        write(&node, key, key, ts(10 + number as u64), ts(20 + number as u64)).await;
    }
    let keys = async |limit, sample_step| {
        let (context, version) = (node.context(LOW), ts(50));
        let scan = ScanRequest { context, version, limit, sample_step, ..Default::default() };
        let pairs = node.call(scan).await.pairs;
        pairs
            .into_iter()
            .map(|pair| String::from_utf8(pair.key.into()).unwrap())
            .collect::<String>()
    };
    assert_eq!(keys(10, 0).await, "abcdefg");
    assert_eq!(keys(10, 3).await, "adg");
    assert_eq!(keys(2, 3).await, "ad");
    assert_eq!(keys(3, 1).await, "abc");
}

#[tokio::test(start_paused = true)]
async fn an_oversized_response_is_refused_and_not_truncated() {
    let node = Node::single().await;
    let large: &'static str = "x".repeat(VALUE_BYTES_MAX).leak();
    for (key, start) in [("a", 10), ("b", 12), ("c", 14)] {
        write(&node, key, large, ts(start), ts(start + 1)).await;
    }
    let scan = |limit, key_only| ScanRequest {
        context: node.context(LOW),
        limit,
        key_only,
        version: ts(20),
        ..Default::default()
    };
    let get = |keys: &[&'static str]| BatchGetRequest {
        context: node.context(LOW),
        keys: keys.iter().map(|key| (*key).into()).collect(),
        version: ts(20),
        ..Default::default()
    };
    let (scanned, got) = (node.call(scan(3, false)).await, node.call(get(&["a", "b", "c"])).await);
    for (pairs, error) in [(scanned.pairs, scanned.error), (got.pairs, got.error)] {
        assert!(pairs.is_empty());
        // This prefix makes clients retry with a smaller request.
        assert!(error.unwrap().abort.starts_with(&format!("{REFUSED}{ANSWER_TOO_LARGE}")));
    }
    assert_eq!(node.call(scan(2, false)).await.pairs.len(), 2);
    assert_eq!(node.call(scan(3, true)).await.pairs.len(), 3);
    assert_eq!(node.call(get(&["b", "c"])).await.pairs.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn no_request_commits_in_the_future() {
    let node = Node::single().await;
    let locked = node.call(prewrite(&node, ts(10), vec![mutation(Op::Put, "a", "x")])).await;
    assert_eq!(locked, PrewriteResponse::default());
    for commit_version in [ts(node.clock.now_ms() + 300_000), u64::MAX - 1, u64::MAX] {
        let (context, start_version) = (node.context(LOW), ts(10));
        let one =
            ResolveLockRequest { context, start_version, commit_version, ..Default::default() };
        let txn_infos = vec![TxnInfo { txn: start_version, status: commit_version }];
        let listed = ResolveLockRequest { txn_infos, commit_version: 0, ..one.clone() };
        let committed = node.call(commit(&node, start_version, commit_version, &["a"])).await;
        for error in [committed.error, node.call(one).await.error, node.call(listed).await.error] {
            assert!(error.unwrap().abort.starts_with(REFUSED), "{commit_version}");
        }
    }
    assert_eq!(node.call(commit(&node, ts(10), ts(11), &["a"])).await.error, None);
}

/// An oracle at the node's clock, and its timestamp.
fn oracle_at_the_clock(node: &Node) -> u64 {
    let now = ts(node.clock.now_ms()) + 7;
    node.advance_oracle(now);
    now
}

#[tokio::test(start_paused = true)]
async fn a_read_just_ahead_of_the_oracle_waits_for_it() {
    let node = Node::single().await;
    let now = oracle_at_the_clock(&node);
    let read = node.call(get(&node, "a", now + ts(500)));
    let write = async {
        node.service.scheduler.runtime.sleep(Duration::from_millis(100)).await;
        let put = prewrite(&node, now, vec![mutation(Op::Put, "a", "x")]);
        let written = node.call(PrewriteRequest { try_one_pc: true, ..put }).await;
        assert!(written.one_pc_commit_ts < now + ts(1), "a commit moved into the future");
        node.advance_oracle(now + ts(501));
    };
    assert_eq!(tokio::join!(read, write).0.value, "x");
}

#[tokio::test(start_paused = true)]
async fn a_prewrite_cannot_ask_for_a_commit_in_the_future() {
    let node = Node::single().await;
    let now = oracle_at_the_clock(&node);
    let put = prewrite(&node, now, vec![mutation(Op::Put, "a", "x")]);
    let (put, later) = (PrewriteRequest { try_one_pc: true, ..put }, now + ts(5_000));
    for request in [
        PrewriteRequest { min_commit_ts: later, ..put.clone() },
        PrewriteRequest { for_update_ts: later, pessimistic_actions: vec![0], ..put.clone() },
        PrewriteRequest { start_version: later, ..put },
    ] {
        assert!(node.call(request).await.errors[0].abort.contains("is in the future"));
    }
}

/// As after a restart, in a cluster whose clocks were once two hours ahead.
#[tokio::test(start_paused = true)]
async fn an_issued_timestamp_passes_however_far_the_clock_is_behind() {
    let node = Node::single().await;
    let start = ts(node.clock.now_ms() + 7_200_000);
    node.advance_oracle(start + 2);
    let locked = node.call(prewrite(&node, start, vec![mutation(Op::Put, "a", "x")])).await;
    assert_eq!(locked, PrewriteResponse::default());
    for attempt in ["first", "repeated"] {
        let committed = node.call(commit(&node, start, start + 1, &["a"])).await;
        assert_eq!((committed.error, committed.commit_version), (None, start + 1), "{attempt}");
    }
    let get = |version| get(&node, "a", version);
    assert_eq!(node.call(get(start + 2)).await.value, "x");
    let refused = node.call(get(start + ts(3_600_000))).await.error.unwrap();
    assert!(refused.abort.contains("ahead of the cluster's clock"), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lock_ends_within_an_hour_of_the_last_request() {
    let node = Node::single().await;
    // A TTL counts from the start timestamp, so it includes the transaction's age.
    let start_ms = node.clock.now_ms() - 7_200_000;
    let ttls = longest_ttls_ms(&node, ts(start_ms)).await;
    let allowed = 10_800_000..=3_600_000 + node.clock.now_ms() - start_ms;
    assert!(ttls.len() == 2 && ttls.iter().all(|ttl| allowed.contains(ttl)), "{ttls:?}");
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_behind_does_not_shorten_a_new_lock() {
    let node = Node::single().await;
    let start = ts(node.clock.now_ms() + 7_200_000);
    node.advance_oracle(start);
    assert_eq!(longest_ttls_ms(&node, start).await, [3_600_000; 2]);
}

/// Requests an unlimited TTL with a prewrite, a pessimistic lock and a heartbeat. Returns the TTLs of the two locks.
async fn longest_ttls_ms(node: &Node, start_version: u64) -> Vec<u64> {
    let context = node.context(LOW);
    let put = prewrite(node, start_version, vec![mutation(Op::Put, "a", "x")]);
    assert_eq!(node.call(PrewriteRequest { lock_ttl: u64::MAX, ..put }).await.errors, []);
    let lock = PessimisticLockRequest {
        context: context.clone(),
        mutations: vec![mutation(Op::PessimisticLock, "b", "")],
        primary_lock: "a".into(),
        start_version,
        for_update_ts: start_version,
        lock_ttl: u64::MAX,
        ..Default::default()
    };
    assert_eq!(node.call(lock).await.errors, []);
    let heartbeat = TxnHeartBeatRequest {
        context: context.clone(),
        primary_lock: "a".into(),
        start_version,
        advise_lock_ttl: u64::MAX,
        ..Default::default()
    };
    assert_eq!(node.call(heartbeat).await.error, None);
    let locks = node
        .call(ScanLockRequest { context, max_version: u64::MAX, ..Default::default() })
        .await
        .locks;
    locks.iter().map(|lock| lock.lock_ttl).collect()
}
