//! The deletion of expired transactional keys.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_client::feed::{FeedEvent, FeedOptions};
use cribwork_client::{Client, OneShot};
use cribwork_multiraft::ReplicaState;
use cribwork_proto::kvrpcpb::BatchRollbackRequest;
use cribwork_types::{Cf, FeatureLevel, KeyRange, key};

use super::client::Client as Wire;
use super::harness::{TestNode, config};
use super::sdk::start;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

pub(super) fn connect(node: &TestNode) -> Client {
    let level = || node.node().multi().unwrap().features();
    node.wait_until("the feature level", || level() == Some(FeatureLevel::OWN));
    node.wait(Client::connect_to([node.node().advertised()])).unwrap()
}

pub(super) fn put(node: &TestNode, client: &Client, key: &str, ttl: Duration) {
    node.wait(client.apply(&OneShot::new().put(key, "v").expires_in(ttl))).unwrap().unwrap();
}

/// Writes `count` keys that start with `prefix`.
fn put_many(node: &TestNode, client: &Client, prefix: &str, count: usize, ttl: Duration) {
    for numbers in (0..count).collect::<Vec<_>>().chunks(100) {
        let puts = numbers.iter().fold(OneShot::new(), |puts, number| {
            puts.put(format!("{prefix}{number:05}"), "v").expires_in(ttl)
        });
        node.wait(client.apply(&puts)).unwrap().unwrap();
    }
}

/// The number of keys whose newest stored change is a put, expired or not.
pub(super) fn stored(node: &TestNode) -> usize {
    let snapshot = node.node().state().engine.snapshot();
    let mut rows = snapshot.cursor(Cf::Write, &KeyRange::all());
    let mut newest = BTreeMap::new();
    let mut more = rows.seek_to_first().unwrap();
    while more {
        if let kind @ (b'P' | b'D') = rows.value()[1] {
            newest.entry(key::decode_prefix(rows.key()).unwrap().0).or_insert(kind);
        }
        more = rows.next().unwrap();
    }
    newest.values().filter(|kind| **kind == b'P').count()
}

fn metric(node: &TestNode, name: &str) -> u64 {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &node.node().state().registry.lock())
        .unwrap();
    let name = format!("cribwork_expiry_{name} ");
    text.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
}

/// Lets the paused clock run for `seconds`, and calls `check` after each.
fn pass(node: &TestNode, seconds: u32, mut check: impl FnMut()) {
    for _ in 0..seconds {
        node.wait(async { node.node().state().runtime.sleep(SECOND).await });
        check();
    }
}

#[test]
fn a_feed_shows_the_deletion_soon_after_the_deadline_also_in_a_keyspace() {
    let (_dir, node, v1) = start();
    let in_keyspace = node.wait(v1.in_keyspace("DEFAULT")).unwrap();
    for client in [v1, in_keyspace] {
        let mut feed = node.wait(client.feed(FeedOptions::default())).unwrap();
        put(&node, &client, "session", 3 * SECOND);
        let mut next_change = || loop {
            if let FeedEvent::Change(change) = node.wait(feed.next()).unwrap() {
                break change;
            }
        };
        let written = next_change();
        let deleted = next_change();
        assert_eq!((deleted.key, deleted.value), (written.key, None));
        let lived_ms = deleted.commit_ts.physical_ms() - written.commit_ts.physical_ms();
        assert!((3000..4000).contains(&lived_ms), "{lived_ms}");
    }
}

#[test]
fn keys_are_deleted_in_time_and_without_a_scan() {
    let (_dir, node, client) = start();
    pass(&node, 2, || {});
    put_many(&node, &client, "far", 100, HOUR);
    put_many(&node, &client, "near", 1000, SECOND);
    node.wait_until("the deletions", || metric(&node, "deleted_total") == 1000);
    assert_eq!(stored(&node), 100);
    assert_eq!(["late_total", "scanned_keys_total"].map(|name| metric(&node, name)), [0, 0]);
}

#[test]
fn ranges_with_far_or_replaced_deadlines_stay_quiesced() {
    let (_dir, node, client) = start();
    node.wait(node.node().place().unwrap().config("cold_after", Some("1s"))).unwrap();
    node.wait(client.split(["g", "s"])).unwrap();
    pass(&node, 2, || {});
    put(&node, &client, "far", HOUR);
    put(&node, &client, "renewed", 40 * SECOND);
    put(&node, &client, "renewed", HOUR);
    put(&node, &client, "soon", 40 * SECOND);
    let multi = node.node().multi().unwrap();
    let is_cold = |name: &str| {
        multi.replica_for_key(&key::encode(name.as_bytes())).unwrap().state() == ReplicaState::Cold
    };
    node.wait_until("quiescence", || ["far", "renewed", "soon"].into_iter().all(is_cold));
    assert_eq!(stored(&node), 3);
    pass(&node, 45, || assert!(is_cold("far") && is_cold("renewed"), "an idle range was woken"));
    assert_eq!(stored(&node), 2);
}

#[test]
fn a_locked_key_is_deleted_once_it_is_free_and_holds_up_no_other() {
    let (_dir, node, client) = start();
    pass(&node, 2, || {});
    put_many(&node, &client, "k", 3, SECOND);
    let mut wire = Wire::of(&node);
    let start_version = wire.now();
    assert_eq!(wire.prewrite(start_version, "k00001", "new", "k00001").errors, []);
    node.wait_until("the others are deleted", || metric(&node, "retries_total") > 0);
    assert_eq!(stored(&node), 1);
    let keys = vec!["k00001".into()];
    let request = BatchRollbackRequest { context: wire.context("k00001"), start_version, keys };
    assert_eq!(node.wait(wire.tikv.kv_batch_rollback(request)).unwrap().into_inner().error, None);
    pass(&node, 3, || {});
    assert_eq!(stored(&node), 0, "a key that was locked at its deadline stays");
}

#[test]
fn deadlines_survive_a_split_and_a_merge() {
    let (_dir, node, client) = start();
    put_many(&node, &client, "a", 10, 5 * SECOND);
    put_many(&node, &client, "z", 10, 5 * SECOND);
    put(&node, &client, "y", 20 * SECOND);
    pass(&node, 2, || {});
    node.wait(client.split(["m"])).unwrap();
    node.wait_until("the deletions on both sides", || stored(&node) == 1);
    let multi = node.node().multi().unwrap();
    let range_of = |name: &[u8]| multi.replica_for_key(&key::encode(name)).unwrap().range_id();
    node.wait(client.admin().merge(range_of(b"a"), None)).unwrap();
    node.wait_until("the merge", || range_of(b"a") == range_of(b"y"));
    assert_eq!(stored(&node), 1);
    node.wait_until("the last deletion", || stored(&node) == 0);
}

#[test]
fn a_restart_finds_past_deadlines_in_table_files_and_follows_the_oracle() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 1);
    let client = connect(&node);
    let lasting = (0..200).fold(OneShot::new(), |puts, it| puts.put(format!("l{it:03}"), "v"));
    node.wait(client.apply(&lasting)).unwrap().unwrap();
    put_many(&node, &client, "s", 20, HOUR);
    node.node().state().engine.flush().unwrap();
    drop(client);
    node.shutdown();

    let node = TestNode::start_ahead(&config(dir.path()), 2 * HOUR);
    node.wait_ready();
    node.wait_until("the deletions", || stored(&node) == 200);
    assert!((20..60).contains(&metric(&node, "scanned_keys_total")));
    node.shutdown();

    // The oracle is now two hours ahead of the wall clock.
    let node = TestNode::start(&config(dir.path()));
    node.wait_ready();
    put(&node, &connect(&node), "brief", Duration::from_millis(200));
    node.wait_until("the deletion", || stored(&node) == 200);
    node.shutdown();
}
