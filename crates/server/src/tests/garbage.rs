//! Garbage collection on a single node: the safe point, locks, old versions and expired values.

use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::MergePart;
use cribwork_proto::kvrpcpb::*;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{Cf, RangeId};
use tonic::Request;

use super::client::Client;
use super::harness::TestNode;

#[test]
fn old_versions_are_deleted_once_no_lock_needs_them() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let mut client = Client::of(&node);

    // The primary commits and is written again; the client dies before it commits the other key, in another range.
    let start = client.now();
    assert_eq!(client.prewrite(start, "\u{1}primary", "1", "\u{1}primary").errors, []);
    assert_eq!(client.prewrite(start, "z", "both", "\u{1}primary").errors, []);
    let first = client.commit(start, "\u{1}primary");
    let long = "x".repeat(1000);
    client.put("\u{1}primary", &long);
    client.put("\u{1}primary", "3");
    let last = client.put("gone", &long);
    client.put("gone", "");
    assert!(client.get("gone", last).value == long && client.rows(Cf::Default) == 2);

    let safe_point = client.now();
    assert_eq!(client.raise_safe_point(safe_point), safe_point);
    node.wait_until("the old versions are gone", || {
        client.rows(Cf::Write) <= 2 && client.rows(Cf::Default) == 0
    });
    let secondary = client.get("z", safe_point).value;
    assert_eq!(secondary, "both", "GC deleted a commit record that a lock still needed");
    assert_eq!((client.rows(Cf::Write), client.rows(Cf::Lock)), (2, 0));
    assert_eq!(client.get("\u{1}primary", safe_point).value, "3");
    assert!(client.get("gone", u64::MAX).not_found);

    let refused = client.get("\u{1}primary", first).error.unwrap().abort;
    assert!(refused.starts_with("GC life time is shorter than transaction duration"), "{refused}");
    // A duplicate of the first prewrite arrives late. No record is left to distinguish it from a new one.
    let late = client.prewrite(start, "\u{1}primary", "1", "\u{1}primary").errors;
    assert!(late[0].abort.starts_with("GC life time"), "{late:?}");
    drop(client);
    node.shutdown();
}

#[test]
fn each_lock_is_resolved_by_its_own_primary() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 1);
    let mut client = Client::of(&node);
    // The transaction requested locks on "a" and "b", got only "b" and never released it. It then chose "c" as its
    // primary.
    let start = client.now();
    let mutation =
        Mutation { op: Op::PessimisticLock.into(), key: "b".into(), ..Mutation::default() };
    let lock = PessimisticLockRequest {
        context: client.context("b"),
        mutations: vec![mutation],
        primary_lock: "a".into(),
        start_version: start,
        for_update_ts: start,
        lock_ttl: 1,
        ..PessimisticLockRequest::default()
    };
    let answer = node.wait(client.tikv.kv_pessimistic_lock(lock)).unwrap().into_inner();
    assert_eq!(answer, PessimisticLockResponse::default());
    assert_eq!(client.prewrite(start, "c", "1", "c").errors, []);
    assert_eq!(client.prewrite(start, "d", "2", "c").errors, []);
    client.commit(start, "c");
    let safe_point = client.now();
    client.raise_safe_point(safe_point);
    wait_until_blocking("no lock is left", || client.rows(Cf::Lock) == 0);
    assert_eq!(client.get("d", safe_point).value, "2", "committed, as its primary was");
    drop(client);
    node.shutdown();
}

#[test]
fn a_live_transaction_holds_back_gc() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 1);
    let mut client = Client::of(&node);
    client.put("a", "1");
    let start = client.now();
    assert_eq!(client.prewrite(start, "b", "1", "b").errors, []);
    let beat = |client: &mut Client<'_>, ttl| {
        let request = TxnHeartBeatRequest {
            context: client.context("b"),
            primary_lock: "b".into(),
            start_version: start,
            advise_lock_ttl: ttl,
            ..TxnHeartBeatRequest::default()
        };
        client.node.wait(client.tikv.kv_txn_heart_beat(request)).unwrap().into_inner()
    };
    assert_eq!(beat(&mut client, 600_000).lock_ttl, 600_000);
    client.put("a", "2");
    let safe_point = client.now();
    client.raise_safe_point(safe_point);
    wait_until_blocking("the lock blocks GC", || {
        node.http("/metrics").1.contains("cribwork_gc_held_back 1\n")
    });
    let warning = format!(r#"{{kind="gc_blocked",subject="transaction {start}"}} 1"#);
    wait_until_blocking("health names it", || node.http("/metrics").1.contains(&warning));
    assert_eq!(client.get("a", start).value, "1");
    client.commit(start, "b");
    wait_until_blocking("the warning ends", || !node.http("/metrics").1.contains(&warning));
    wait_until_blocking("the old version of a is gone", || client.rows(Cf::Write) == 2);
    assert!(client.get("a", start).error.is_some());
    drop(client);
    node.shutdown();
}

#[test]
fn expired_values_leave_the_disk_and_what_replaced_them_stays() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let mut client = Client::of(&node);
    for (key, ttl) in [("a", 1), ("b", 0), ("c", 1), ("d", 600), ("c", 0)] {
        let request = RawPutRequest {
            context: client.context(key),
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: "v".into(),
            ttl,
            ..RawPutRequest::default()
        };
        let answer = node.wait(client.tikv.raw_put(request)).unwrap().into_inner();
        assert_eq!(answer, RawPutResponse::default());
    }
    assert_eq!(client.rows(Cf::Raw), 4);
    node.wait_until("the expired value is gone", || client.rows(Cf::Raw) == 3);
    drop(client);
    node.shutdown();
}

#[test]
fn a_destroyed_interval_is_gone_in_all_ranges() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 8);
    let mut client = Client::of(&node);
    for key in ["1", "A", "a", "b", "z"] {
        client.put(key, "v");
    }
    let start = client.now();
    assert_eq!(client.prewrite(start, "c", "v", "c").errors, []);
    let request = UnsafeDestroyRangeRequest {
        start_key: "A".into(),
        end_key: "z".into(),
        ..UnsafeDestroyRangeRequest::default()
    };
    let answer = node.wait(client.tikv.unsafe_destroy_range(request)).unwrap().into_inner();
    assert_eq!(answer, UnsafeDestroyRangeResponse::default());
    assert_eq!((client.rows(Cf::Write), client.rows(Cf::Lock)), (2, 0));
    assert!(client.get("a", u64::MAX).not_found && client.get("z", u64::MAX).value == "v");
    drop(client);
    node.shutdown();
}

#[test]
fn destroying_continues_past_a_busy_range_and_after_a_client_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 8);
    let mut client = Client::of(&node);
    for key in ["A", "a", "b"] {
        client.put(key, "v");
    }
    let range = client.context("A").unwrap().region_id;
    // A range that is frozen for a merge rejects all writes until the merge is rolled back.
    let busy = node.node().multi().unwrap().replica(RangeId(range)).unwrap();
    let (merge, planned) = (u64::MAX, busy.descriptor().epoch);
    let left = node.node().multi().unwrap().replica(RangeId(range - 1)).unwrap().descriptor();
    let part = MergePart { merge, planned, with: left.id, with_version: left.epoch.version };
    node.wait(busy.prepare_merge_source(part)).unwrap();
    let mut request = Request::new(UnsafeDestroyRangeRequest {
        start_key: "A".into(),
        end_key: "z".into(),
        ..UnsafeDestroyRangeRequest::default()
    });
    request.set_timeout(Duration::from_millis(200));
    node.wait(client.tikv.unsafe_destroy_range(request)).unwrap_err();
    node.wait_until("the other range is empty", || client.rows(Cf::Write) == 1);
    node.wait(busy.rollback_merge(merge, planned)).unwrap();
    drop(busy);
    node.wait_until("so is this one", || client.rows(Cf::Write) == 0);
    drop(client);
    node.shutdown();
}
