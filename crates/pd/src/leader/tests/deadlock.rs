//! Deadlock detection.

use std::time::Duration;

use cribwork_placement::Wait;
use cribwork_proto::cribwork::admin::{BeginWaitRequest, BeginWaitResponse};
use cribwork_types::Timestamp;
use futures::poll;

use super::harness::TestNode;
use crate::leader::DeadlockDetector;

fn wait(waiter: u64, holder: u64) -> Wait {
    Wait { waiter: Timestamp(waiter), holder: Timestamp(holder), key: "key".into() }
}

#[tokio::test]
async fn the_younger_waiter_is_the_victim_and_dropped_waits_are_removed() {
    let waits = DeadlockDetector::default();
    let mut older = Box::pin(waits.wait(wait(1, 2)));
    assert!(poll!(older.as_mut()).is_pending());
    assert_eq!(waits.wait(wait(2, 1)).await, [wait(1, 2)]);
    assert!(poll!(older.as_mut()).is_pending(), "the older one keeps waiting");
    drop(older);
    let mut younger = Box::pin(waits.wait(wait(2, 1)));
    assert!(poll!(younger.as_mut()).is_pending());
    let mut older = Box::pin(waits.wait(wait(1, 2)));
    assert!(poll!(older.as_mut()).is_pending());
    // The victim leaves before it is notified.
    drop(younger);
    assert!(poll!(older.as_mut()).is_pending());
    drop(older);
    let mut younger = Box::pin(waits.wait(wait(2, 1)));
    assert!(poll!(younger.as_mut()).is_pending(), "no transaction waits for it");
}

#[test]
fn the_placement_leader_detects_a_deadlock() {
    let node = TestNode::first(1);
    node.wait(node.driver.tso(1)).unwrap();
    let limit = Duration::from_secs(10);
    let reported = node.wait(async {
        tokio::select! {
            reported = node.driver.begin_wait(wait(2, 1), limit) => reported.unwrap(),
            reported = node.driver.begin_wait(wait(1, 2), limit) => panic!("the older one: {reported:?}"),
        }
    });
    assert_eq!(reported, [wait(1, 2)]);
    let of_older_build = BeginWaitRequest { limit_ms: 60_000, ..Default::default() };
    let response = node.wait(node.driver.serve_begin_wait(of_older_build, false)).unwrap();
    assert_eq!(response, BeginWaitResponse::default(), "at once");
}
