//! Nodes that start with a wrong wall clock.

use std::time::Duration;

use cribwork_testkit::wait_until_blocking;

use super::harness::{TestNode, config, free_addresses};
use crate::Config;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn timestamp_ms(node: &TestNode) -> u64 {
    node.timestamp().physical_ms()
}

/// The first node is the placement leader from `init` on.
#[test]
fn a_placement_leader_that_starts_a_day_ahead_uses_the_time_of_its_peers() {
    let (dir, join) = (tempfile::tempdir().unwrap(), free_addresses(3));
    let start = |at: usize| {
        let data = dir.path().join(at.to_string());
        let config = Config { listen: join[at].clone(), join: join.clone(), ..config(&data) };
        TestNode::start_ahead(&config, if at == 0 { DAY } else { Duration::ZERO })
    };
    let nodes = [0, 1, 2].map(start);
    nodes[0].init(1).unwrap();
    nodes.iter().for_each(TestNode::wait_ready);
    let right = nodes[1].node().runtime();
    for node in &nodes {
        assert!(timestamp_ms(node).abs_diff(right.wall_ms()) < 60_000);
        assert!(node.node().state().clock.now_ms().abs_diff(right.wall_ms()) < 60_000);
    }
    wait_until_blocking("only the first clock counts as wrong", || {
        nodes.iter().map(|it| it.node().place().unwrap().has_wrong_clock()).eq([true, false, false])
    });
    nodes.into_iter().for_each(TestNode::shutdown);
}

#[test]
fn timestamps_that_are_a_day_ahead_keep_advancing() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_ahead(&config(dir.path()), DAY);
    node.init(1).unwrap();
    node.wait_ready();
    let before = timestamp_ms(&node);
    node.shutdown();
    let node = TestNode::start(&config(dir.path()));
    node.wait_ready();
    let first = timestamp_ms(&node);
    assert!(first >= before && first > node.node().runtime().wall_ms() + 60_000);
    wait_until_blocking("a second has passed by the timestamps", || {
        timestamp_ms(&node) >= first + 1_000
    });
    node.shutdown();
}
