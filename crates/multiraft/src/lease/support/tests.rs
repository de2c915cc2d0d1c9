//! Two stores with manual clocks exchange support heartbeats.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "tests unwrap")]

use std::sync::atomic::{AtomicU64, Ordering};

use cribwork_types::BoxFuture;

use super::*;

/// A manual clock.
#[derive(Default)]
pub(crate) struct Clock(AtomicU64);

impl Clock {
    pub(crate) fn set(&self, ms: u64) {
        self.0.store(ms, Ordering::SeqCst);
    }
}

impl Runtime for Clock {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::SeqCst))
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn random_u64(&self) -> u64 {
        0
    }

    fn spawn(&self, _: BoxFuture<()>) {}

    fn spawn_worker(&self, _: &str, _: BoxFuture<()>) {}

    fn sleep(&self, _: Duration) -> BoxFuture<()> {
        Box::pin(std::future::pending())
    }
}

const LEASE: Duration = Duration::from_millis(300);
const SAFE: Duration = Duration::from_millis(260);

/// The support state of a store in this incarnation, with its own clock.
pub(crate) fn store(incarnation: u64) -> (Support, Arc<Clock>) {
    let clock = Arc::new(Clock::default());
    (Support::new(incarnation, LEASE, SAFE, clock.clone()), clock)
}

/// Delivers a heartbeat from `from`, on store 1, to `to`, on store 2.
pub(crate) fn hear(to: &Support, from: &Support, incarnation: u64) {
    to.receive(StoreId(1), incarnation, from.heartbeat(StoreId(2)));
}

/// Delivers a heartbeat from `from`, on store 2, to `to`, on store 1.
fn answer(to: &Support, from: &Support, incarnation: u64) {
    to.receive(StoreId(2), incarnation, from.heartbeat(StoreId(1)));
}

const MEMBER: StoreId = StoreId(2);
const LEADER: StoreId = StoreId(1);

fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn a_leader_counts_support_from_its_own_send_time() {
    let (leader, its) = store(11);
    let (member, theirs) = store(22);
    its.set(1_000);
    theirs.set(70_000);
    hear(&member, &leader, 11);
    assert_eq!(member.given_to(LEADER), Some((11, at(70_300))));
    assert_eq!(leader.epoch_of(MEMBER), None, "no grant has arrived yet");
    // A late heartbeat does not extend the support.
    its.set(1_200);
    theirs.set(70_200);
    answer(&leader, &member, 22);
    let epoch_id = leader.epoch_of(MEMBER).unwrap();
    assert!(leader.holds(MEMBER, epoch_id, at(1_259)));
    assert!(!leader.holds(MEMBER, epoch_id, at(1_260)));
    theirs.set(70_299);
    assert!(member.given_to(LEADER).is_some());
    theirs.set(70_300);
    assert_eq!(member.given_to(LEADER), None);
    assert_eq!(member.heartbeat(LEADER).grant, None);
}

#[test]
fn uninterrupted_support_keeps_its_epoch() {
    let (leader, its) = store(11);
    let (member, theirs) = store(22);
    its.set(10);
    hear(&member, &leader, 11);
    answer(&leader, &member, 22);
    let first = leader.epoch_of(MEMBER).unwrap();
    for ms in [210, 410, 610] {
        its.set(ms);
        theirs.set(ms - 10);
        hear(&member, &leader, 11);
        answer(&leader, &member, 22);
        assert_eq!(leader.epoch_of(MEMBER), Some(first));
        assert!(leader.holds(MEMBER, first, at(ms + 259)));
    }
    // A late grant shortens nothing, and one with a future time extends nothing.
    leader.take(MEMBER, first, at(100));
    assert!(leader.holds(MEMBER, first, at(869)));
    leader.take(MEMBER, first, at(5_000));
    assert!(!leader.holds(MEMBER, first, at(870)));
}

#[test]
fn restarted_support_has_a_new_epoch() {
    let (leader, its) = store(11);
    let (member, theirs) = store(22);
    hear(&member, &leader, 11);
    answer(&leader, &member, 22);
    let first = leader.epoch_of(MEMBER).unwrap();
    its.set(300);
    theirs.set(300);
    hear(&member, &leader, 11);
    answer(&leader, &member, 22);
    let second = leader.epoch_of(MEMBER).unwrap();
    assert_ne!(first, second, "it had lapsed for a moment");
    assert!(!leader.holds(MEMBER, first, at(301)));
    assert!(leader.holds(MEMBER, second, at(301)));

    // A restarted member has forgotten its support, and counts epochs from the start.
    let (member, theirs) = store(23);
    theirs.set(1);
    hear(&member, &leader, 11);
    hear(&member, &leader, 11);
    answer(&leader, &member, 23);
    assert!(!leader.holds(MEMBER, first, at(301)));
    assert!(!leader.holds(MEMBER, second, at(301)));

    // A restarted leader ignores support for its previous incarnation.
    let (leader, its) = store(12);
    its.set(900);
    answer(&leader, &member, 23);
    assert_eq!(leader.epoch_of(MEMBER), None);
    let of_the_old_incarnation = member.heartbeat(LEADER).grant.unwrap();
    hear(&member, &leader, 12);
    answer(&leader, &member, 23);
    assert!(leader.epoch_of(MEMBER).unwrap().epoch > of_the_old_incarnation.epoch);
}

#[test]
fn support_heartbeats_round_trip() {
    let grant = SupportGrant { incarnation: u64::MAX, epoch: 3, peer_sent: at(17) };
    for grant in [None, Some(grant)] {
        let heartbeat = SupportHeartbeat { sent: at(5), grant };
        let mut out = BytesMut::new();
        heartbeat.encode_into(&mut out);
        let mut reader = Reader::new("word", out.freeze());
        assert_eq!(SupportHeartbeat::decode(&mut reader), Ok(heartbeat));
        reader.finish().unwrap();
    }
}
