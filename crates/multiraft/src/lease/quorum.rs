//! The quorum tracker: which members have acknowledged this leader, and when the acknowledged requests were *sent*.
//! Leader leases and ReadIndex rest on it.
//!
//! openraft has a similar time (`last_quorum_acked`), but stamps a request when it creates it, and lets a late response
//! to an earlier request count for it. A paused leader would mistake responses from before the pause for fresh ones.
//!
//! Invariant: each time here was read from the runtime clock before the request was passed to the transport, and the
//! request carried this leader's vote in this term.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::mutant;
use cribwork_types::{ReplicaId, Runtime, StoreId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::lease::support::{Support, SupportEpoch};

/// The circumstances under which a request was sent, which determine what its acknowledgement proves.
#[derive(Clone, Copy)]
pub(crate) struct Asked {
    /// The term of the vote that the request carries.
    term: u64,
    /// Runtime clock before the request is handed to the transport.
    pub(crate) sent: Duration,
    /// The known support epoch of the member's store at that time.
    support: Option<(StoreId, SupportEpoch)>,
}

impl Asked {
    /// Captures the circumstances of a request in `term` that is about to be sent to a member on `store`.
    pub(crate) fn now(clock: &dyn Runtime, support: &Support, term: u64, store: StoreId) -> Self {
        let support = support.epoch_of(store).map(|epoch_id| (store, epoch_id));
        Self { term, sent: clock.now(), support }
    }
}

#[derive(Default)]
struct Table {
    term: u64,
    acks: Vec<Ack>,
}

/// What one member has acknowledged.
struct Ack {
    member: ReplicaId,
    newest: Asked,
    /// The moving average of its response time.
    took: Duration,
}

/// The acknowledgements of one replica's leadership.
#[derive(Default)]
pub(crate) struct QuorumTracker {
    table: Mutex<Table>,
    news: Notify,
}

impl QuorumTracker {
    /// Records that `member` acknowledged a request after `took`.
    pub(crate) fn record(&self, member: ReplicaId, asked: Asked, took: Duration) {
        let Asked { term, sent, support } = asked;
        {
            let mut table = self.table.lock();
            if term < table.term {
                return;
            }
            if term > table.term {
                *table = Table { term, acks: Vec::new() };
            }
            match table.acks.iter_mut().find(|ack| ack.member == member) {
                Some(ack) => {
                    ack.took = (ack.took * 7 + took) / 8;
                    if ack.newest.sent <= sent {
                        ack.newest = Asked { support: support.or(ack.newest.support), ..asked };
                    }
                }
                None => table.acks.push(Ack { member, newest: asked, took }),
            }
        }
        self.news.notify_waiters();
    }

    /// The average response time of `member`.
    pub(crate) fn took(&self, member: ReplicaId) -> Option<Duration> {
        self.table.lock().acks.iter().find(|ack| ack.member == member).map(|ack| ack.took)
    }

    /// The latest time such that a quorum of each of `voter_sets` has acknowledged a request sent then or later in
    /// `term`. `me` counts as acknowledging `now`. Returns `None` if there is no such time.
    pub(crate) fn quorum_sent(
        &self,
        term: u64,
        me: ReplicaId,
        now: Duration,
        voter_sets: &[BTreeSet<ReplicaId>],
    ) -> Option<Duration> {
        let table = self.table.lock();
        let of = |member: &ReplicaId| match *member == me {
            true => Some(now),
            false if table.term != term => None,
            false => table.acks.iter().find(|ack| ack.member == *member).map(|ack| ack.newest.sent),
        };
        let agreed = |voters: &BTreeSet<ReplicaId>| {
            let mut times: Vec<Duration> = match mutant!("lease-of-learners") && table.term == term
            {
                true => table.acks.iter().map(|ack| ack.newest.sent).chain([now]).collect(),
                false => voters.iter().filter_map(of).collect(),
            };
            times.sort_unstable_by(|one, other| other.cmp(one));
            times.get(voters.len() / 2).copied()
        };
        // The oldest of all sets; none if a set has none, or if there is no set.
        let mut oldest: Option<Duration> = None;
        for voters in voter_sets {
            let at = agreed(voters)?;
            oldest = Some(oldest.map_or(at, |oldest| oldest.min(at)));
        }
        oldest
    }

    /// True if a quorum of each of `voter_sets` has acknowledged this leader in `term`, under support epochs for which
    /// `holds` is true. `me` must be in every set: a leader that is not a voter uses ReadIndex.
    pub(crate) fn are_supported(
        &self,
        term: u64,
        me: ReplicaId,
        voter_sets: &[BTreeSet<ReplicaId>],
        holds: impl Fn(StoreId, SupportEpoch) -> bool,
    ) -> bool {
        let table = self.table.lock();
        let supports =
            |ack: &Ack| ack.newest.support.is_some_and(|(store, epoch_id)| holds(store, epoch_id));
        let agrees = |voters: &BTreeSet<ReplicaId>| {
            let others = table.acks.iter().filter(|ack| {
                let member = ack.member;
                table.term == term && member != me && voters.contains(&member) && supports(ack)
            });
            voters.contains(&me) && 1 + others.count() > voters.len() / 2
        };
        !voter_sets.is_empty() && voter_sets.iter().all(agrees)
    }

    /// Completes at the next acknowledgement after this call.
    pub(crate) fn next(&self) -> tokio::sync::futures::Notified<'_> {
        self.news.notified()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::support::tests as support;

    fn set(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn asked(term: u64, ms: u64) -> Asked {
        Asked { term, sent: at(ms), support: None }
    }

    #[test]
    fn a_quorum_is_dated_by_when_its_requests_were_sent() {
        let acks = QuorumTracker::default();
        let quorum = |term, sets: &[BTreeSet<ReplicaId>]| {
            acks.quorum_sent(term, ReplicaId(1), at(100), sets)
        };
        let three = [set(&[1, 2, 3])];
        assert_eq!(quorum(4, &three), None);
        acks.record(ReplicaId(2), asked(4, 10), at(1));
        assert_eq!(quorum(4, &three), Some(at(10)), "this member and one other");
        acks.record(ReplicaId(3), asked(4, 30), at(1));
        acks.record(ReplicaId(3), asked(4, 20), at(1));
        assert_eq!(quorum(4, &three), Some(at(30)), "an older answer takes nothing back");
        let five = [set(&[1, 2, 3, 4, 5])];
        assert_eq!(quorum(4, &five), Some(at(10)));
        assert_eq!(quorum(4, &[set(&[1])]), Some(at(100)), "a sole voter is a quorum");
        assert_eq!(quorum(4, &[set(&[2, 3, 4])]), Some(at(10)), "a leader that does not vote");
        assert_eq!(quorum(4, &[set(&[1, 2, 3]), set(&[1, 4, 5])]), None, "each set must agree");
        assert_eq!(quorum(4, &[set(&[1, 2, 3]), set(&[1, 2, 9])]), Some(at(10)));
        assert_eq!(quorum(4, &[]), None);
    }

    #[test]
    fn terms_do_not_mix() {
        let acks = QuorumTracker::default();
        let three = [set(&[1, 2, 3])];
        acks.record(ReplicaId(2), asked(4, 10), at(1));
        acks.record(ReplicaId(3), asked(6, 20), at(1));
        acks.record(ReplicaId(2), asked(4, 90), at(1));
        assert_eq!(acks.quorum_sent(4, ReplicaId(1), at(100), &three), None);
        assert_eq!(acks.quorum_sent(6, ReplicaId(1), at(100), &three), Some(at(20)));
    }

    #[test]
    fn it_is_known_how_long_a_member_takes() {
        let acks = QuorumTracker::default();
        assert_eq!(acks.took(ReplicaId(2)), None);
        acks.record(ReplicaId(2), asked(4, 10), at(8));
        acks.record(ReplicaId(2), asked(4, 20), at(16));
        assert_eq!(acks.took(ReplicaId(2)), Some(at(9)));
        acks.record(ReplicaId(3), asked(5, 20), at(2));
        assert_eq!(acks.took(ReplicaId(2)), None, "a new term knows nothing");
    }

    #[test]
    fn an_acknowledgement_is_tied_to_the_support_epoch_of_its_request() {
        let (acks, me, member) = (QuorumTracker::default(), ReplicaId(1), ReplicaId(2));
        let (leader, leader_clock) = support::store(11);
        let (other, member_clock) = support::store(22);
        let three = [set(&[1, 2, 3])];
        let supported = |term| {
            acks.are_supported(term, me, &three, |store, epoch_id| {
                leader.holds(store, epoch_id, leader_clock.now())
            })
        };
        let ask = |term| Asked::now(&*leader_clock, &leader, term, StoreId(2));
        let send_heartbeat = || {
            support::send_heartbeat(&other, &leader, 11);
            leader.receive(StoreId(2), 22, other.heartbeat(StoreId(1)), Duration::ZERO);
        };
        acks.record(member, ask(5), at(1));
        send_heartbeat();
        assert!(!supported(5), "no support was known when the request was sent");
        let early = ask(5);
        leader_clock.set_ms(400);
        member_clock.set_ms(400);
        send_heartbeat();
        acks.record(member, early, at(1));
        assert!(!supported(5), "the member may have voted for another in between");
        acks.record(member, ask(5), at(1));
        assert!(supported(5));
        assert!(!supported(6) && !supported(4), "of another term");
        leader_clock.set_ms(659);
        assert!(supported(5), "for as long as the store is supported");
        leader_clock.set_ms(660);
        assert!(!supported(5));
        send_heartbeat();
        assert!(supported(5), "without another acknowledgement");
        let holds = |_, _| true;
        assert!(!acks.are_supported(5, me, &[set(&[1, 3, 4])], holds), "each set has to agree");
        assert!(!acks.are_supported(5, me, &[set(&[2, 3])], holds), "a leader without a vote");
        assert!(!acks.are_supported(5, me, &[], holds));
        assert!(acks.are_supported(5, me, &[set(&[1])], holds), "a sole voter is a quorum");
    }
}
