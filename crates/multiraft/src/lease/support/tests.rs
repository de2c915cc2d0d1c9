//! Two stores with manual clocks exchange support heartbeats.

#![allow(clippy::unwrap_used, reason = "tests unwrap")]

use cribwork_testkit::ManualRuntime;

use super::*;

const LEASE: Duration = Duration::from_millis(300);
const SAFE: Duration = Duration::from_millis(260);

/// The support state of a store in this incarnation, with its own clock.
pub(crate) fn store(incarnation: u64) -> (Support, Arc<ManualRuntime>) {
    let clock = ManualRuntime::inert();
    (Support::new(incarnation, LEASE, SAFE, clock.clone()), clock)
}

/// Delivers a heartbeat from `from`, on store 1, to `to`, on store 2.
pub(crate) fn send_heartbeat(to: &Support, from: &Support, incarnation: u64) {
    to.receive(StoreId(1), incarnation, from.heartbeat(StoreId(2)), Duration::ZERO);
}

/// Delivers a heartbeat from `from`, on store 2, to `to`, on store 1.
fn answer(to: &Support, from: &Support, incarnation: u64) {
    to.receive(StoreId(2), incarnation, from.heartbeat(StoreId(1)), Duration::ZERO);
}

const MEMBER: StoreId = StoreId(2);
const LEADER: StoreId = StoreId(1);

fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn a_leader_counts_support_from_its_own_send_time() {
    let (leader, leader_clock) = store(11);
    let (member, member_clock) = store(22);
    leader_clock.set_ms(1_000);
    member_clock.set_ms(70_000);
    send_heartbeat(&member, &leader, 11);
    assert_eq!(member.given_to(LEADER), Some((11, at(70_300))));
    assert_eq!(leader.epoch_of(MEMBER), None, "no grant has arrived yet");
    // A late heartbeat does not extend the support.
    leader_clock.set_ms(1_200);
    member_clock.set_ms(70_200);
    answer(&leader, &member, 22);
    let epoch_id = leader.epoch_of(MEMBER).unwrap();
    assert!(leader.holds(MEMBER, epoch_id, at(1_259)));
    assert!(!leader.holds(MEMBER, epoch_id, at(1_260)), "a late response extended the support");
    member_clock.set_ms(70_299);
    assert!(member.given_to(LEADER).is_some());
    member_clock.set_ms(70_300);
    assert_eq!(member.given_to(LEADER), None);
    assert_eq!(member.heartbeat(LEADER).grant, None);
}

#[test]
fn uninterrupted_support_keeps_its_epoch() {
    let (leader, leader_clock) = store(11);
    let (member, member_clock) = store(22);
    leader_clock.set_ms(10);
    send_heartbeat(&member, &leader, 11);
    answer(&leader, &member, 22);
    let first = leader.epoch_of(MEMBER).unwrap();
    for ms in [210, 410, 610] {
        leader_clock.set_ms(ms);
        member_clock.set_ms(ms - 10);
        send_heartbeat(&member, &leader, 11);
        answer(&leader, &member, 22);
        assert_eq!(leader.epoch_of(MEMBER), Some(first));
        assert!(leader.holds(MEMBER, first, at(ms + 259)));
    }
    // A late grant shortens nothing, and one with a future time extends nothing.
    leader.take(MEMBER, first, at(100), at(0));
    assert!(leader.holds(MEMBER, first, at(869)));
    leader.take(MEMBER, first, at(5_000), at(0));
    assert!(!leader.holds(MEMBER, first, at(870)));
}

#[test]
fn restarted_support_has_a_new_epoch() {
    let (leader, leader_clock) = store(11);
    let (member, member_clock) = store(22);
    send_heartbeat(&member, &leader, 11);
    answer(&leader, &member, 22);
    let first = leader.epoch_of(MEMBER).unwrap();
    leader_clock.set_ms(300);
    member_clock.set_ms(300);
    send_heartbeat(&member, &leader, 11);
    answer(&leader, &member, 22);
    let second = leader.epoch_of(MEMBER).unwrap();
    assert_ne!(first, second, "lapsed support resumed in its old epoch");
    assert!(!leader.holds(MEMBER, first, at(301)), "support of an earlier epoch still counted");
    assert!(leader.holds(MEMBER, second, at(301)));

    // A restarted member has forgotten its support, and counts epochs from the start.
    let (member, member_clock) = store(23);
    member_clock.set_ms(1);
    send_heartbeat(&member, &leader, 11);
    send_heartbeat(&member, &leader, 11);
    answer(&leader, &member, 23);
    assert!(!leader.holds(MEMBER, first, at(301)), "support from before a restart still counted");
    assert!(!leader.holds(MEMBER, second, at(301)));

    // A restarted leader ignores support for its previous incarnation.
    let (leader, leader_clock) = store(12);
    leader_clock.set_ms(900);
    answer(&leader, &member, 23);
    assert_eq!(leader.epoch_of(MEMBER), None);
    let of_the_old_incarnation = member.heartbeat(LEADER).grant.unwrap();
    send_heartbeat(&member, &leader, 12);
    answer(&leader, &member, 23);
    assert!(leader.epoch_of(MEMBER).unwrap().epoch > of_the_old_incarnation.epoch);
}

#[test]
fn support_heartbeats_round_trip() {
    let grant =
        SupportGrant { incarnation: u64::MAX, epoch: 3, peer_sent: at(17), extension: at(0) };
    for grant in [None, Some(grant), Some(SupportGrant { extension: at(500), ..grant })] {
        let heartbeat = SupportHeartbeat { sent: at(5), grant };
        let mut out = BytesMut::new();
        heartbeat.encode_into(&mut out);
        let mut reader = Reader::new("heartbeat", out.freeze());
        assert_eq!(SupportHeartbeat::decode(&mut reader), Ok(heartbeat));
        reader.finish().unwrap();
    }
}

#[test]
fn an_extension_is_relied_on_as_granted_and_never_taken_back() {
    let ((leader, _), (member, member_clock)) = (store(11), store(22));
    member.receive(LEADER, 11, leader.heartbeat(MEMBER), at(400));
    answer(&leader, &member, 22);
    let epoch_id = leader.epoch_of(MEMBER).unwrap();
    assert!(leader.holds(MEMBER, epoch_id, at(639)) && !leader.holds(MEMBER, epoch_id, at(640)));
    member_clock.set_ms(100);
    send_heartbeat(&member, &leader, 11);
    assert_eq!(member.given_to(LEADER), Some((11, at(700))), "promised support was shortened");
}
