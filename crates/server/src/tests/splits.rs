//! Where a node splits a large or busy range.

use std::sync::Arc;

use cribwork_multiraft::Replica;
use cribwork_router::{KeyForm, LoadSample};
use cribwork_types::key;
use cribwork_workers::range_sizes::RangeSizes;
use cribwork_workers::split_check::{SplitCheckMetrics, SplitChecker};

use super::client::Client;
use super::harness::TestNode;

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

#[test]
fn a_split_by_size_leaves_rows_on_both_sides() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let ((left, keys), state) = (fill(&node), node.node().state());
    let sizes = RangeSizes::new(state.engine.clone(), state.runtime.clone());
    let size_bytes = node.wait(sizes.refresh_one(&left)).unwrap().bytes;
    let store = state.running().unwrap();
    let checker = SplitChecker::new(
        store.multi.clone(),
        store.ranges.clone(),
        state.engine.clone(),
        sizes,
        state.runtime.clone(),
        SplitCheckMetrics::default(),
    );
    checker.set_limit(size_bytes / 2);
    assert_eq!(node.wait(checker.split(&left)).len(), 2);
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
