//! The fortification of one replica, on a manual clock.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap")]

use super::*;
use crate::lease::support::tests::{send_heartbeat, store};

const LEADER: StoreId = StoreId(1);
const OTHER: StoreId = StoreId(3);
const NO_LEASE: Duration = Duration::ZERO;

#[test]
fn a_supported_leader_keeps_the_vote() {
    let (leader, _) = store(11);
    let (support, clock) = store(22);
    let fortification = Fortification::default();
    send_heartbeat(&support, &leader, 11);
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    assert!(
        !fortification.grant_vote(&support, 6, OTHER, false),
        "the replica voted against a leader that it supports"
    );
    assert_eq!(fortification.term(), 5);
    clock.set_ms(200);
    send_heartbeat(&support, &leader, 11);
    clock.set_ms(499);
    assert_eq!(
        fortification.blocks_vote(&support, OTHER),
        Some((LEADER, Duration::from_millis(500)))
    );
    assert_eq!(fortification.blocks_vote(&support, LEADER), None, "its own vote is its own");
    assert!(!fortification.grant_vote(&support, 6, OTHER, false));
    clock.set_ms(500);
    assert_eq!(fortification.blocks_vote(&support, OTHER), None);
    assert!(fortification.grant_vote(&support, 6, OTHER, false));
    assert!(
        !fortification.acknowledge(&support, 5, LEADER, NO_LEASE),
        "the replica acknowledged a leader after voting in a later term"
    );
    assert!(fortification.acknowledge(&support, 6, OTHER, NO_LEASE));
}

#[test]
fn returning_support_restores_the_fortification() {
    let (leader, _) = store(11);
    let (support, clock) = store(22);
    let fortification = Fortification::default();
    send_heartbeat(&support, &leader, 11);
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    clock.set_ms(1_000);
    send_heartbeat(&support, &leader, 11);
    assert!(!fortification.grant_vote(&support, 6, OTHER, false));
    // A new incarnation leads none of the ranges that the old one led.
    let (leader, _) = store(12);
    send_heartbeat(&support, &leader, 12);
    assert!(fortification.grant_vote(&support, 6, OTHER, false));
}

#[test]
fn each_acknowledgement_fortifies_the_current_incarnation() {
    let ((earlier, _), (later, _)) = (store(11), store(12));
    let (support, _) = store(22);
    let fortification = Fortification::default();
    // A heartbeat from the leader's earlier incarnation arrives late, and that of the later one was lost.
    send_heartbeat(&support, &earlier, 11);
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    send_heartbeat(&support, &later, 12);
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    assert!(!fortification.grant_vote(&support, 6, OTHER, false));
}

#[test]
fn an_acknowledgement_without_support_does_not_fortify() {
    let (leader, _) = store(11);
    let (support, _) = store(22);
    let fortification = Fortification::default();
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    send_heartbeat(&support, &leader, 11);
    assert_eq!(fortification.blocks_vote(&support, OTHER), None);
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    assert!(fortification.blocks_vote(&support, OTHER).is_some());
}

#[test]
fn a_transfer_or_a_later_term_releases_the_fortification() {
    let (leader, _) = store(11);
    let (support, _) = store(22);
    let fortification = Fortification::default();
    send_heartbeat(&support, &leader, 11);
    assert!(fortification.acknowledge(&support, 5, LEADER, NO_LEASE));
    assert!(fortification.grant_vote(&support, 6, OTHER, true), "the leader has asked for it");
    assert_eq!(fortification.blocks_vote(&support, OTHER), None);

    assert!(fortification.acknowledge(&support, 7, LEADER, NO_LEASE));
    fortification.release(7, Some(LEADER));
    fortification.release(8, Some(OTHER));
    assert!(
        fortification.blocks_vote(&support, OTHER).is_some(),
        "not later, or not said by its store"
    );
    fortification.release(8, Some(LEADER));
    assert_eq!(fortification.blocks_vote(&support, OTHER), None);
    assert!(fortification.acknowledge(&support, 7, LEADER, NO_LEASE));
    fortification.release(8, None);
    assert_eq!(fortification.blocks_vote(&support, OTHER), None, "another replica leads");
}

#[test]
fn an_acknowledgement_starts_a_vote_lease_even_without_support() {
    let (support, clock) = store(22);
    let leased = || {
        let fortification = Fortification::default();
        for end_ms in [300, 250] {
            assert!(fortification.acknowledge(&support, 5, LEADER, Duration::from_millis(end_ms)));
        }
        fortification
    };
    clock.set_ms(299);
    assert!(!leased().grant_vote(&support, 6, OTHER, false));
    assert!(leased().grant_vote(&support, 6, OTHER, true), "the leader has asked for it");
    assert!(leased().grant_vote(&support, 6, LEADER, false), "the leader campaigns again");
    clock.set_ms(300);
    assert!(leased().grant_vote(&support, 6, OTHER, false));
}
