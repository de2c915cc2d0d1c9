//! The bond of one replica against a clock that is set.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap")]

use super::*;
use crate::lease::support::tests::{hear, store};

const LEADER: StoreId = StoreId(1);
const OTHER: StoreId = StoreId(3);

#[test]
fn a_supported_leader_keeps_the_vote() {
    let (leader, _) = store(11);
    let (support, clock) = store(22);
    let bond = Bond::default();
    hear(&support, &leader, 11);
    assert!(bond.acknowledge(&support, 5, LEADER));
    assert!(!bond.part(&support, 6, OTHER, false), "it is supported");
    assert_eq!(bond.term(), 5);
    clock.set(200);
    hear(&support, &leader, 11);
    clock.set(499);
    assert_eq!(bond.bars(&support, OTHER), Some((LEADER, Duration::from_millis(500))));
    assert_eq!(bond.bars(&support, LEADER), None, "its own vote is its own");
    assert!(!bond.part(&support, 6, OTHER, false));
    clock.set(500);
    assert_eq!(bond.bars(&support, OTHER), None);
    assert!(bond.part(&support, 6, OTHER, false));
    assert!(!bond.acknowledge(&support, 5, LEADER), "the vote of a later term is given");
    assert!(bond.acknowledge(&support, 6, OTHER));
}

#[test]
fn support_that_comes_back_binds_again() {
    let (leader, _) = store(11);
    let (support, clock) = store(22);
    let bond = Bond::default();
    hear(&support, &leader, 11);
    assert!(bond.acknowledge(&support, 5, LEADER));
    clock.set(1_000);
    hear(&support, &leader, 11);
    assert!(!bond.part(&support, 6, OTHER, false));
    // In another life it leads nothing of what it led.
    let (leader, _) = store(12);
    hear(&support, &leader, 12);
    assert!(bond.part(&support, 6, OTHER, false));
}

#[test]
fn each_acknowledgement_binds_to_the_life_that_is_supported_now() {
    let ((earlier, _), (later, _)) = (store(11), store(12));
    let (support, _) = store(22);
    let bond = Bond::default();
    // A message of the leader's earlier life was late: it arrived after that of the later life was lost.
    hear(&support, &earlier, 11);
    assert!(bond.acknowledge(&support, 5, LEADER));
    hear(&support, &later, 12);
    assert!(bond.acknowledge(&support, 5, LEADER));
    assert!(!bond.part(&support, 6, OTHER, false));
}

#[test]
fn without_support_nobody_is_bound_until_the_next_acknowledgement() {
    let (leader, _) = store(11);
    let (support, _) = store(22);
    let bond = Bond::default();
    assert!(bond.acknowledge(&support, 5, LEADER));
    hear(&support, &leader, 11);
    assert_eq!(bond.bars(&support, OTHER), None);
    assert!(bond.acknowledge(&support, 5, LEADER));
    assert!(bond.bars(&support, OTHER).is_some());
}

#[test]
fn a_leader_that_hands_over_or_leads_no_more_lets_go() {
    let (leader, _) = store(11);
    let (support, _) = store(22);
    let bond = Bond::default();
    hear(&support, &leader, 11);
    assert!(bond.acknowledge(&support, 5, LEADER));
    assert!(bond.part(&support, 6, OTHER, true), "the leader has asked for it");
    assert_eq!(bond.bars(&support, OTHER), None);

    assert!(bond.acknowledge(&support, 7, LEADER));
    bond.is_over(7, Some(LEADER));
    bond.is_over(8, Some(OTHER));
    assert!(bond.bars(&support, OTHER).is_some(), "not later, or not said by its store");
    bond.is_over(8, Some(LEADER));
    assert_eq!(bond.bars(&support, OTHER), None);
    assert!(bond.acknowledge(&support, 7, LEADER));
    bond.is_over(8, None);
    assert_eq!(bond.bars(&support, OTHER), None, "somebody else leads");
}
