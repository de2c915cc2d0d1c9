//! Deadlock detection.

use std::time::Duration;

use cribwork_placement::Wait;
use cribwork_proto::cribwork::admin::{BeginWaitRequest, BeginWaitResponse};
use cribwork_types::Timestamp;
use futures::poll;

use super::harness::Life;
use crate::place::OpenWaits;

fn wait(waiter: u64, holder: u64) -> Wait {
    Wait { waiter: Timestamp(waiter), holder: Timestamp(holder), key: "key".into() }
}

#[tokio::test]
async fn the_younger_one_is_told_and_whoever_has_left_is_forgotten() {
    let waits = OpenWaits::default();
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
fn the_leader_of_placement_hears_of_all_waits() {
    let life = Life::first(1);
    life.wait(life.place.tso(1)).unwrap();
    let limit = Duration::from_secs(10);
    let told = life.wait(async {
        tokio::select! {
            told = life.place.begin_wait(wait(2, 1), limit) => told.unwrap(),
            told = life.place.begin_wait(wait(1, 2), limit) => panic!("the older one: {told:?}"),
        }
    });
    assert_eq!(told, [wait(1, 2)]);
    let of_older_build = BeginWaitRequest { limit_ms: 60_000, ..Default::default() };
    let answer = life.wait(life.place.serve_begin_wait(of_older_build, false)).unwrap();
    assert_eq!(answer, BeginWaitResponse::default(), "at once");
}
