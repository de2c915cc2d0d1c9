//! Old revisions: in segments, in a large deletion, for a slow watcher, and after compaction.

use cribwork_proto::etcd::etcdserverpb::request_op::Request::RequestPut;
use cribwork_proto::etcd::mvccpb::event::EventType;
use cribwork_tests::{Cluster, wait_until};
use cribwork_types::namespace::Name;
use serde_json::Value;
use tonic::Code;

use super::client::{COMPACTED, Etcd, ask, assert_refused, noise, pair_of, put_of, txn_of};
use super::{LIMIT, connect, start};

/// The segment test overwrites this many keys in turn.
const KEYS: i64 = 8;
const VALUE_BYTES: usize = 64 << 10;

/// The segments of `default`, the only namespace, newest first.
pub(super) fn segments(cluster: &Cluster) -> Vec<Value> {
    let ranges = cluster.json(&["ranges"]);
    let name: Name = Name::DEFAULT.parse().unwrap();
    let head: String = name.start().iter().map(|byte| format!("{byte:02x}")).collect();
    let is_segment = |range: &&Value| range["start_hex"].as_str().unwrap() > head.as_str();
    ranges.as_array().unwrap().iter().filter(is_segment).cloned().collect()
}

/// Runs an operator's command. It is repeated, because a balancer may be at work on the same range.
fn order(cluster: &Cluster, args: impl Fn() -> Vec<String>) {
    wait_until("the command succeeds", LIMIT, || {
        let args = args();
        let ended = cluster.run(&args.iter().map(String::as_str).collect::<Vec<_>>());
        if ended.code == Some(0) { Ok(()) } else { Err(format!("{ended:?}")) }
    });
}

/// Checks reads and a watch of the revisions from `first` to `last`, each of which wrote its own noise.
#[track_caller]
fn assert_history(etcd: &Etcd, first: i64, last: i64) {
    let value_of = |revision: i64| noise(revision as usize, VALUE_BYTES);
    for revision in (first..=last).step_by(KEYS as usize) {
        let pairs = etcd.all(revision).unwrap().kvs;
        let mut written: Vec<_> = pairs.iter().map(|pair| pair.mod_revision).collect();
        written.sort_unstable();
        assert_eq!(written, Vec::from_iter((revision - KEYS + 1).max(2)..=revision));
        assert!(pairs.iter().all(|pair| pair.value == value_of(pair.mod_revision)), "{revision}");
    }
    let events = etcd.watch(first).events_until(last);
    let revisions: Vec<_> = events.iter().map(|event| pair_of(event).mod_revision).collect();
    assert_eq!(revisions, Vec::from_iter(first..=last));
    for (event, revision) in events.into_iter().zip(first..) {
        assert!(pair_of(&event).value == value_of(revision), "{revision}");
        // `first` is the first write or the compacted revision.
        let previous =
            (revision > first && revision - KEYS >= 2).then(|| value_of(revision - KEYS));
        assert!(event.prev_kv.map(|pair| pair.value) == previous, "{revision}");
    }
}

#[test]
fn history_stays_right_while_segments_split_move_and_merge() {
    let (mut cluster, etcd) = start(4);
    cluster.run(&["config", "set", "split_size", "1MiB"]).ok();
    let mut last = 1;
    wait_until("the log has three segments", LIMIT, || {
        for _ in 0..KEYS {
            last += 1;
            let written = etcd.put(format!("k{}", last % KEYS), noise(last as usize, VALUE_BYTES));
            assert_eq!(written.unwrap(), last);
        }
        let count = segments(&cluster).len();
        if count >= 3 { Ok(()) } else { Err(format!("{count} segments at revision {last}")) }
    });
    cluster.run(&["config", "set", "split_size", "256MiB"]).ok();
    let clients = [0, 1, 2, 3].map(|node| connect(&mut cluster, node, "default"));

    std::thread::scope(|scope| {
        let operator = scope.spawn(|| {
            order(&cluster, || {
                let oldest = segments(&cluster).pop().unwrap();
                let replicas = oldest["replicas"].as_array().unwrap();
                let to = (1..=4).find(|to: &u64| replicas.iter().all(|it| it["store"] != *to));
                let (from, to) = (&replicas[0]["store"], to.unwrap_or(1));
                let line = format!("move-replica {} {from} {to}", oldest["id"]);
                line.split(' ').map(str::to_owned).collect()
            });
            order(&cluster, || vec!["merge".to_owned(), segments(&cluster)[0]["id"].to_string()]);
        });
        for etcd in clients.iter().cycle() {
            assert_history(etcd, 2, last);
            if operator.is_finished() {
                break;
            }
        }
    });

    let middle = last / 2;
    etcd.compact(middle).unwrap();
    for etcd in &clients {
        assert_history(etcd, middle, last);
        assert_refused(etcd.all(middle - 1), Code::OutOfRange, COMPACTED);
    }
    let cancelled = etcd.watch(middle - 1).response().unwrap();
    assert_eq!((cancelled.canceled, cancelled.compact_revision), (true, middle));
    let verified = cluster.json(&["verify"]);
    assert_eq!(verified["ok"], true, "{verified}");
}

#[test]
fn a_deletion_larger_than_a_raft_entry_is_one_revision() {
    // 10 MiB of keys.
    let (batches, batch, key_bytes) = (10, 128, 8000);
    let (mut cluster, etcd) = start(1);
    for first in (0..batches).map(|number| number * batch) {
        let puts = (first..first + batch).map(|n| RequestPut(put_of(noise(n, key_bytes), "v")));
        ask(etcd.kv().txn(txn_of(puts))).unwrap();
    }
    let (keys, revision) = (batches * batch, batches as i64 + 2);
    let mut live = etcd.watch(0);
    let deletion = etcd.delete_all();
    assert_eq!((deletion.deleted, deletion.header.unwrap().revision), (keys as i64, revision));
    let events = live.response().unwrap().events;
    assert_eq!(events.len(), keys);
    assert!(events.iter().all(|it| it.r#type() == EventType::Delete && it.prev_kv.is_some()));
    assert!(events.iter().all(|it| pair_of(it).mod_revision == revision));
    assert!(events.is_sorted_by_key(|it| pair_of(it).key.clone()));

    cluster.node(0).kill9();
    cluster.node(0).restart();
    let etcd = connect(&mut cluster, 0, "default");
    assert!(etcd.watch(revision).response().unwrap().events == events);
    assert_eq!([revision - 1, 0].map(|at| etcd.all(at).unwrap().count), [keys as i64, 0]);
    assert_eq!(etcd.put("k", "v").unwrap(), revision + 1);
}

#[test]
fn a_slow_watcher_blocks_no_other_client_and_misses_nothing() {
    let (revisions, value_bytes) = (2..=80_i64, 1 << 20);
    let (mut cluster, etcd) = start(1);
    // It has its own connection, whose flow control window fills up.
    let stalled = connect(&mut cluster, 0, "default");
    let (mut slow, mut prompt) = (stalled.watch(0), etcd.watch(0));
    for revision in revisions.clone() {
        etcd.put(format!("k{revision}"), noise(revision as usize, value_bytes)).unwrap();
        assert_eq!(prompt.events_until(revision).len(), 1);
    }
    let events = slow.events_until(*revisions.end());
    assert_eq!(events.len(), revisions.clone().count());
    for (pair, revision) in events.iter().map(pair_of).zip(revisions) {
        assert_eq!(pair.mod_revision, revision);
        assert!(pair.value == noise(revision as usize, value_bytes), "{revision}");
    }
    let next = etcd.put("k", "v").unwrap();
    assert_eq!(slow.events_until(next).len(), 1);
}

#[test]
fn history_is_compacted_after_etcd_history() {
    let (cluster, etcd) = start(1);
    let old = etcd.put("k", "old").unwrap();
    etcd.put("k", "new").unwrap();
    assert_eq!(etcd.all(old).unwrap().kvs[0].value, "old");
    cluster.run(&["config", "set", "etcd_history", "2s"]).ok();
    wait_until("the old revision is compacted", LIMIT, || match etcd.all(old) {
        Err(status) if status.message() == COMPACTED => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(etcd.get("k").unwrap().unwrap().value, "new");
    assert_eq!(etcd.put("k", "newer").unwrap(), old + 2);
}
