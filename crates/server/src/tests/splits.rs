//! Where a node splits a large or busy range.

use std::sync::Arc;

use cribwork_client::OneShot;
use cribwork_multiraft::Replica;
use cribwork_router::{KeyForm, LoadSample};
use cribwork_types::{key, log_key};
use cribwork_workers::range_sizes::RangeSizes;
use cribwork_workers::split_check::{SplitCheckMetrics, SplitChecker};

use super::client::Client;
use super::harness::TestNode;
use super::sdk::start;

/// Writes some rows into one range. Returns its replica, and their encoded keys.
fn fill(node: &TestNode) -> (Arc<Replica>, Vec<Vec<u8>>) {
    let (mut client, mut keys) = (Client::of(node), Vec::new());
    for plain in (0..7).map(|number| format!("k{number}")) {
        client.put(&plain, &"v".repeat(200));
        keys.push(key::encode(plain.as_bytes()));
    }
    (node.node().multi().unwrap().replica_for_key(&keys[0]).unwrap(), keys)
}

fn rows_in(replica: &Replica, keys: &[Vec<u8>]) -> usize {
    keys.iter().filter(|key| replica.descriptor().span.contains(key)).count()
}

fn split_by_size(node: &TestNode, left: &Arc<Replica>) {
    let state = node.node().state();
    let sizes = RangeSizes::new(state.engine.clone(), state.runtime.clone());
    let size_bytes = node.wait(sizes.refresh_one(left)).unwrap().bytes;
    let store = state.running().unwrap();
    let checker = SplitChecker::new(
        store.multi.clone(),
        store.ranges.clone(),
        state.engine.clone(),
        sizes,
        state.runtime.clone(),
        SplitCheckMetrics::default(),
    );
    checker.set_limits(cribwork_engine::summary::Size { bytes: size_bytes / 2, rows: 0 });
    assert_eq!(node.wait(checker.split(left)).len(), 2);
}

#[test]
fn a_split_by_size_leaves_rows_on_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let (left, keys) = fill(&node);
    split_by_size(&node, &left);
    assert!(
        (1..keys.len()).contains(&rows_in(&left, &keys)),
        "a split by size left one side empty"
    );
    node.shutdown();
}

#[test]
fn a_split_by_load_leaves_rows_on_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let (left, keys) = fill(&node);
    let (whole, mut requests) = (left.descriptor(), keys.iter().cycle());
    node.wait_until("a split", || {
        let sample = || LoadSample::new(requests.next().map(|key| (&key[..], KeyForm::Encoded)));
        left.load().count(16 << 20, sample);
        left.descriptor().span != whole.span
    });
    assert!(
        (1..keys.len()).contains(&rows_in(&left, &keys)),
        "a split by load left one side empty"
    );
    node.shutdown();
}

#[test]
fn automatic_splits_keep_the_end_of_a_log_with_its_counter() {
    for is_by_size in [true, false] {
        let (_dir, node, client) = start();
        // The bytes and the requests are both halved between the entry and the counter.
        let writes = OneShot::new().append("log", "v".repeat(2000)).put("z", "v".repeat(1900));
        node.wait(client.apply(&writes)).unwrap().unwrap();
        let keys = [log_key::entry(b"log", 1), log_key::counter(b"log")].map(|it| key::encode(&it));
        let left = node.node().multi().unwrap().replica_for_key(&keys[0]).unwrap();
        let whole = left.descriptor();
        let mut requests = keys.iter().cycle();
        if is_by_size {
            split_by_size(&node, &left);
        }
        node.wait_until("a split", || {
            let sample =
                || LoadSample::new(requests.next().map(|key| (&key[..], KeyForm::Encoded)));
            left.load().count(16 << 20, sample);
            left.descriptor().span != whole.span
        });
        assert_eq!(rows_in(&left, &keys), 2, "a split parted a log from its counter");
    }
}
