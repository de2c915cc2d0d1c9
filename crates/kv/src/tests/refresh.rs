//! Read refresh of serializable transactions. Each step of the check has a test that fails without it.

use std::pin::pin;
use std::time::Duration;

use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest, RefreshResponse};
use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_for;
use cribwork_types::{RangeId, Timestamp};

use crate::testing::{HIGH, LOW, Node, TIMESTAMPS};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

fn prewrite(node: &Node, start: u64, keys: &[&'static str]) -> PrewriteRequest {
    let put = |key: &&'static str| Mutation { key: (*key).into(), ..Default::default() };
    PrewriteRequest {
        context: node.context(range_of(keys[0])),
        mutations: keys.iter().map(put).collect(),
        primary_lock: keys[0].into(),
        start_version: start,
        lock_ttl: 20_000,
        min_commit_ts: start + 1,
        ..Default::default()
    }
}

fn range_of(key: &str) -> RangeId {
    if key < "m" { LOW } else { HIGH }
}

async fn commit(node: &Node, start: u64, end: u64, keys: &[&'static str]) -> CommitResponse {
    let request = CommitRequest {
        context: node.context(range_of(keys[0])),
        start_version: start,
        commit_version: end,
        keys: keys.iter().map(|key| (*key).into()).collect(),
    };
    node.call(request).await
}

async fn write(node: &Node, start: u64, end: u64, keys: &[&'static str]) {
    assert_eq!(node.call(prewrite(node, start, keys)).await.errors, []);
    assert_eq!(commit(node, start, end, keys).await.error, None);
}

fn between(start: &'static str, end: &'static str, from: u64) -> ReadSpan {
    ReadSpan { start: start.into(), end: end.into(), from }
}

fn key(key: &'static str, from: u64) -> ReadSpan {
    ReadSpan { start: key.into(), end: format!("{key}\0").into(), from }
}

/// A request to the range of the first span, from a transaction that started at 1.
fn request(node: &Node, to: u64, spans: Vec<ReadSpan>) -> RefreshRequest {
    let range = if spans[0].start < "m" { LOW } else { HIGH };
    RefreshRequest { context: node.context(range), start_ts: 1, to, spans }
}

async fn refresh(node: &Node, to: u64, spans: Vec<ReadSpan>) -> RefreshResponse {
    node.call(request(node, to, spans)).await
}

/// The commit timestamp of the conflict, if there is one.
fn conflict(response: &RefreshResponse) -> Option<u64> {
    assert_eq!(response.region_error, None);
    let conflict = response.errors.first()?.conflict.as_ref().expect("a conflict");
    Some(conflict.conflict_commit_ts)
}

#[tokio::test(start_paused = true)]
async fn a_later_commit_by_another_transaction_is_a_conflict() {
    let node = Node::single().await;
    write(&node, ts(10), ts(20), &["b"]).await;
    write(&node, ts(11), ts(21), &["x"]).await;
    for (to, span, changed) in [
        (ts(30), key("b", ts(19)), Some(ts(20))),
        (ts(20), key("b", ts(10)), Some(ts(20))),
        (ts(20) - 1, key("b", ts(10)), None),
        (ts(30), key("b", ts(20)), None),
        (ts(30), key("a", ts(5)), None),
        (ts(30), between("", "b", ts(5)), None),
        (ts(30), between("a", "c", ts(5)), Some(ts(20))),
        (ts(30), between("x", "", ts(5)), Some(ts(21))),
        (ts(30), between("y", "", ts(5)), None),
    ] {
        let response = refresh(&node, to, vec![span.clone()]).await;
        assert_eq!(conflict(&response), changed, "{span:?} to {to}");
    }
    let many = vec![key("a", ts(5)), between("c", "m", ts(5)), key("b", ts(5))];
    let mut many = request(&node, ts(30), many);
    assert_eq!(conflict(&node.call(many.clone()).await), Some(ts(20)));
    many.start_ts = ts(10);
    assert_eq!(node.call(many).await, RefreshResponse::default(), "its own write");
    let counted = |range| node.service.scheduler.metrics.contention.counts(range);
    assert_eq!((counted(LOW), counted(HIGH)), ([0, 0, 0, 4], [0, 0, 0, 1]), "counted by range");
}

#[tokio::test(start_paused = true)]
async fn a_lock_blocks_a_refresh_until_it_is_pushed() {
    let node = Node::single().await;
    assert_eq!(node.call(prewrite(&node, ts(30), &["b"])).await.errors, []);
    let mut asked = request(&node, ts(40), vec![between("a", "c", ts(20)), key("b", ts(20))]);
    let locked = node.call(asked.clone()).await;
    assert_eq!(locked.errors.len(), 2);
    let lock = locked.errors[0].locked.as_ref().unwrap();
    assert_eq!((&lock.key[..], lock.lock_version), (&b"b"[..], ts(30)));
    let own = RefreshRequest { start_ts: ts(30), ..asked.clone() };
    assert_eq!(node.call(own).await, RefreshResponse::default());
    assert_eq!(refresh(&node, ts(29), vec![key("b", ts(20))]).await, RefreshResponse::default());

    let push = CheckTxnStatusRequest {
        context: node.context(LOW),
        primary_key: "b".into(),
        lock_ts: ts(30),
        caller_start_ts: ts(40),
        current_ts: ts(40),
        ..Default::default()
    };
    assert_eq!(node.call(push).await.action, Action::MinCommitTsPushed as i32);
    // The lock's `min_commit_ts` is now high enough, and the client may also list it as resolved.
    assert_eq!(node.call(asked.clone()).await, RefreshResponse::default());
    asked.context.as_mut().unwrap().resolved_locks = vec![ts(30)];
    assert_eq!(node.call(asked).await, RefreshResponse::default());
    assert!(commit(&node, ts(30), ts(40), &["b"]).await.error.unwrap().commit_ts_expired.is_some());
    assert_eq!(commit(&node, ts(30), ts(41), &["b"]).await.error, None);
    assert_eq!(refresh(&node, ts(40), vec![key("b", ts(20))]).await, RefreshResponse::default());
    assert_eq!(conflict(&refresh(&node, ts(41), vec![key("b", ts(20))]).await), Some(ts(41)));
}

#[tokio::test(start_paused = true)]
async fn later_async_commits_are_above_a_refresh() {
    let node = Node::single().await;
    let to = ts(2000);
    let asked = request(&node, to, vec![key("a", ts(5)), between("b", "d", ts(5))]);
    assert_eq!(node.call(asked.clone()).await, RefreshResponse::default());
    let one = PrewriteRequest { try_one_pc: true, ..prewrite(&node, ts(10), &["a"]) };
    assert_eq!(
        node.call(one).await.one_pc_commit_ts,
        to + 1,
        "a commit fell below an earlier refresh"
    );
    let secondaries = vec!["z".into()];
    let (start, keys) = (ts(11), &["c"]);
    let part =
        PrewriteRequest { use_async_commit: true, secondaries, ..prewrite(&node, start, keys) };
    assert_eq!(node.call(part).await.min_commit_ts, to + 1);
    assert_eq!(node.call(asked).await, RefreshResponse::default(), "the result is stable");
    let later = refresh(&node, to + 1, vec![key("c", ts(5))]).await;
    assert!(later.errors[0].locked.as_ref().unwrap().use_async_commit);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_waits_for_in_memory_locks() {
    let node = Node::single().await;
    let memory_lock =
        node.service.scheduler.max_ts.lock_keys(LOW, &["b".into()], Timestamp(ts(100)));
    // Other keys and earlier timestamps do not wait.
    let elsewhere = vec![key("a", ts(5)), between("b\0", "m", ts(5))];
    assert_eq!(refresh(&node, ts(200), elsewhere).await, RefreshResponse::default());
    assert_eq!(refresh(&node, ts(99), vec![key("b", ts(5))]).await, RefreshResponse::default());
    let single = vec![key("a", ts(5)), key("b", ts(5))];
    let mut single = pin!(refresh(&node, ts(200), single));
    let mut span = pin!(refresh(&node, ts(200), vec![between("a", "c", ts(5))]));
    assert!(futures::poll!(single.as_mut()).is_pending());
    assert!(futures::poll!(span.as_mut()).is_pending());
    write(&node, ts(90), ts(100), &["b"]).await;
    drop(memory_lock);
    assert_eq!(conflict(&single.await), Some(ts(100)));
    assert_eq!(conflict(&span.await), Some(ts(100)));
}

#[tokio::test(start_paused = true)]
async fn a_refresh_holds_across_a_leader_change() {
    let (nodes, _network) = Node::three(Duration::from_secs(5)).await;
    let to = nodes[0].service.scheduler.ranges.tso(1).await.unwrap();
    assert!(to > TIMESTAMPS);
    let asked = refresh(&nodes[0], to.get(), vec![key("a", ts(5))]).await;
    assert_eq!(asked, RefreshResponse::default());
    // Not at the next leader, because even a refused refresh raises `max_ts`.
    let follower = refresh(&nodes[2], to.get(), vec![key("a", ts(5))]).await;
    assert!(follower.region_error.unwrap().not_leader.is_some(), "only the leader refreshes");
    nodes[0].transfer_leader(LOW, 2).await;
    let committed = wait_for("a leader that serves", async || {
        let one = PrewriteRequest { try_one_pc: true, ..prewrite(&nodes[1], ts(10), &["a"]) };
        let response = nodes[1].call(one).await;
        response.region_error.is_none().then_some(response.one_pc_commit_ts)
    });
    assert!(committed.await > to.get(), "a new leader committed below its predecessor's read");
}

#[tokio::test(start_paused = true)]
async fn a_refresh_from_below_the_safe_point_is_refused() {
    let node = Node::single().await;
    let replica = node.multi.replica(LOW).unwrap();
    let token = replica.token().await.unwrap();
    replica.raise_safe_point(&token, Timestamp(ts(50))).await.unwrap();
    let at = refresh(&node, ts(60), vec![key("a", ts(50))]).await;
    assert_eq!(at, RefreshResponse::default());
    let below = refresh(&node, ts(60), vec![key("a", ts(55)), key("b", ts(50) - 1)]).await;
    assert!(!below.errors.is_empty(), "a read from below the GC safe point was accepted");
    assert!(below.errors[0].abort.starts_with("GC life time is shorter"), "{below:?}");
}

#[tokio::test(start_paused = true)]
async fn a_refresh_of_many_keys_checks_them_all() {
    let node = Node::single().await;
    let keys: Vec<&'static str> = (0..600).map(|number| &*format!("k{number:04}").leak()).collect();
    let single = |from| keys.iter().map(|name| key(name, from)).collect::<Vec<_>>();
    assert_eq!(node.call(prewrite(&node, ts(10), &keys)).await.errors, []);
    for spans in [single(ts(5)), vec![between("k", "l", ts(5))]] {
        // There are more locks, but the response is bounded.
        assert_eq!(refresh(&node, ts(30), spans).await.errors.len(), 256);
    }
    assert_eq!(commit(&node, ts(10), ts(20), &keys).await.error, None);
    write(&node, ts(40), ts(50), &keys[599..]).await;
    for spans in [single(ts(20)), vec![between("k", "l", ts(20))]] {
        assert_eq!(refresh(&node, ts(49), spans.clone()).await, RefreshResponse::default());
        assert_eq!(conflict(&refresh(&node, ts(50), spans).await), Some(ts(50)));
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_refresh_is_refused() {
    let node = Node::single().await;
    let outside = async |spans: Vec<ReadSpan>| {
        let error = refresh(&node, ts(30), spans).await.region_error.unwrap();
        error.key_not_in_region.unwrap().key
    };
    assert_eq!(outside(vec![key("a", ts(5)), key("z", ts(5))]).await, "z");
    assert_eq!(outside(vec![between("a", "n", ts(5))]).await, "n");
    assert_eq!(outside(vec![between("a", "", ts(5))]).await, "");
    let old = request(&node, ts(30), vec![key("a", ts(5))]);
    for (to, spans, word) in [
        (u64::MAX, vec![key("a", ts(5))], "maximum timestamp"),
        (u64::MAX - 1, vec![key("a", ts(5))], "ahead"),
        (ts(30), vec![key("a", ts(31))], "cannot be refreshed"),
        (ts(30), vec![key("a", ts(5)); 65_537], "65537"),
    ] {
        let response = refresh(&node, to, spans).await;
        assert!(response.errors[0].abort.contains(word), "{:?}", response.errors);
    }
    let split = SplitRegionRequest {
        context: node.context(LOW),
        split_keys: vec!["c".into()],
        ..Default::default()
    };
    assert_eq!(node.call(split).await.region_error, None);
    assert!(node.call(old).await.region_error.unwrap().epoch_not_match.is_some());
}

#[tokio::test(start_paused = true)]
async fn readers_push_a_commit_only_once() {
    let node = Node::single().await;
    assert_eq!(node.call(prewrite(&node, ts(30), &["b"])).await.errors, []);
    let push = |at| CheckTxnStatusRequest {
        context: node.context(LOW),
        primary_key: "b".into(),
        lock_ts: ts(30),
        caller_start_ts: ts(at),
        current_ts: ts(at),
        ..Default::default()
    };
    assert_eq!(node.call(push(50)).await.action(), Action::MinCommitTsPushed);
    assert!(commit(&node, ts(30), ts(40), &["b"]).await.error.unwrap().commit_ts_expired.is_some());
    assert_eq!(node.call(push(70)).await.action(), Action::NoAction, "a second reader pushed");
    let late = commit(&node, ts(30), ts(40), &["b"]).await;
    assert!(late.error.is_some(), "a late commit fell below the first reader");
    assert_eq!(commit(&node, ts(30), ts(60), &["b"]).await.error, None);
}
