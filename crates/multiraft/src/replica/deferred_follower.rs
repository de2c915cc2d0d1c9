//! Deferred followers: those that a commit does not need get their entries later, in larger messages.
//!
//! An entry is committed once a quorum has synced it. Each further follower costs a message, a log write and a
//! response. So the leader sends immediately only to as many followers as it needs. The others get the backlog
//! ([`crate::replica::state::backlog`]) once it is full or old. This resembles the "thrifty" mode of Moraru, Andersen
//! and Kaminsky ("There Is More Consensus in Egalitarian Parliaments", SOSP 2013), where the leader never sends to the
//! skipped replicas.
//!
//! Safety does not depend on this, because commits are counted as usual. If a needed follower stops responding, one
//! commit waits for [`lazy_append`](crate::MultiRaftOptions::lazy_append). The deferred follower then gets the entry,
//! is ahead, and is no longer deferred. A follower is also not deferred while those ranked before it are slower, or the
//! leader's own disk is behind.
//!
//! The needed followers are those whose store ids follow the leader's. So the ranges of a group
//! ([`crate::context::group_commit`]) wait for the same store where possible, and share one frame and one fsync there.
//! These followers have the longest logs, so they also campaign first if the leader dies.

use std::time::Duration;

use cribwork_types::{RangeId, ReplicaId, StoreId};

use crate::context::quiesce_policy::has_many_instances;
use crate::replica::Replica;

/// How much slower than another follower a follower may be and still replace it.
const SLOWER_MAX: Duration = Duration::from_millis(5);

/// The rank of `store` among `others`, which include it, in the ring of store ids that starts at `leader`.
pub(crate) fn rank_after(
    leader: StoreId,
    store: StoreId,
    others: impl Iterator<Item = StoreId>,
) -> u64 {
    let distance = |store: StoreId| store.get().wrapping_sub(leader.get());
    others.filter(|other| distance(*other) < distance(store)).count() as u64
}

/// The rank of `store` among `candidates`, which include it, as successor to the leader of `range` when logs are equal.
/// The order rotates by range, to spread one store's leaderships over the others.
pub(crate) fn place(
    range: RangeId,
    store: StoreId,
    candidates: impl Iterator<Item = StoreId>,
) -> u64 {
    let (mut count, mut before) = (0, 0);
    for candidate in candidates {
        count += 1;
        before += u64::from(candidate < store);
    }
    let count = count.max(1);
    (before + count - range.get() % count) % count
}

/// A live voter other than the leader.
#[derive(Clone, Copy)]
struct Follower {
    id: ReplicaId,
    /// See [`rank_after`].
    place: u64,
    /// Its match index, if known.
    matched: Option<u64>,
    /// Its average response time.
    took: Duration,
}

impl Follower {
    /// True if a commit gains nothing from `other` once this follower has the entry.
    fn replaces(&self, other: &Self) -> bool {
        self.place < other.place
            && self.matched.is_some()
            && self.matched >= other.matched
            && self.took <= other.took * 2 + SLOWER_MAX
    }
}

/// True if a leader with these `followers`, and `voters` voters in total, can commit without `member`.
fn is_deferred(member: ReplicaId, followers: &[Follower], voters: usize) -> bool {
    let Some(it) = followers.iter().find(|follower| follower.id == member) else { return false };
    followers.iter().filter(|other| other.replaces(it)).count() >= voters / 2
}

impl Replica {
    /// How long this leader withholds a new commit index from its followers while entries flow.
    pub(crate) fn commit_delay(&self) -> Duration {
        if self.flushes_followers() {
            return Duration::ZERO;
        }
        // The followers of an unwritten range quiesce within a second, and a later message would wake them again.
        let is_longer = !self.activity.is_unwritten() && has_many_instances(&self.context);
        self.context.options.follower_delays().commit_period(is_longer)
    }

    /// True if `member` may get new entries of this leader later than others.
    pub(crate) fn defers(&self, member: ReplicaId) -> bool {
        let descriptor = self.descriptor();
        if descriptor.is_joint() || self.flushes_followers() {
            return false;
        }
        let is_live = |store| self.context.liveness.is_live(store);
        let others = || {
            let others = descriptor.voters().filter(|voter| voter.id != self.replica_id());
            others.filter(|voter| is_live(voter.store))
        };
        let home = self.context.options.store;
        let place_of = |store| rank_after(home, store, others().map(|it| it.store));
        let voters = descriptor.voters().count();
        // Too few followers rank before the first ones to replace them, whatever their progress.
        let is_first = |store| place_of(store) < voters as u64 / 2;
        if others().find(|it| it.id == member).is_none_or(|it| is_first(it.store)) {
            return false;
        }
        let Some(active) = self.active() else { return false };
        // A leader whose own disk is behind does not count towards the quorum.
        if active.raft.matched(self.replica_id()) < active.raft.matched(member) {
            return false;
        }
        let followers: Vec<Follower> = others()
            .map(|voter| Follower {
                id: voter.id,
                place: place_of(voter.store),
                matched: active.raft.matched(voter.id),
                took: self.leadership.quorum_tracker().took(voter.id).unwrap_or(Duration::MAX / 4),
            })
            .collect();
        is_deferred(member, &followers, voters)
    }
}

/// The next flush time after `now`. Flush times are multiples of `period`, so deferred entries of all ranges leave
/// together.
pub(crate) fn next_flush(now: Duration, period: Duration) -> Duration {
    let period_ns = period.as_nanos().max(1);
    let next = (now.as_nanos() / period_ns + 1) * period_ns;
    Duration::from_nanos(u64::try_from(next).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followers(matched: &[Option<u64>]) -> Vec<Follower> {
        let follower = |(place, matched): (usize, &Option<u64>)| Follower {
            id: ReplicaId(place as u64),
            place: place as u64,
            matched: *matched,
            took: Duration::from_millis(3),
        };
        matched.iter().enumerate().map(follower).collect()
    }

    fn deferred(matched: &[Option<u64>]) -> Vec<u64> {
        let followers = followers(matched);
        let ids = followers.iter().map(|follower| follower.id);
        ids.filter(|id| is_deferred(*id, &followers, matched.len() + 1))
            .map(ReplicaId::get)
            .collect()
    }

    const NONE: [u64; 0] = [];

    #[test]
    fn a_follower_that_a_commit_does_not_need_is_deferred() {
        assert_eq!(deferred(&[Some(9), Some(9)]), [1]);
        assert_eq!(deferred(&[Some(9), Some(7)]), [1]);
        assert_eq!(
            deferred(&[Some(9); 4]),
            [2, 3],
            "the leader and two followers are a quorum of five"
        );
        assert_eq!(deferred(&[Some(9)]), NONE, "the only follower is needed");
        assert_eq!(deferred(&[Some(9); 3]), [2], "a quorum of four needs two followers");
        assert!(
            !is_deferred(ReplicaId(5), &followers(&[Some(9); 2]), 3),
            "a learner is never deferred"
        );
    }

    #[test]
    fn dead_voters_do_not_count_towards_deferring() {
        assert!(!is_deferred(ReplicaId(1), &followers(&[Some(9); 2]), 5), "two of five are dead");
    }

    #[test]
    fn a_faster_follower_is_not_deferred() {
        let mut pair = followers(&[Some(9); 2]);
        let mut defers = |took| {
            pair[0].took = Duration::from_millis(took);
            is_deferred(ReplicaId(1), &pair, 3)
        };
        assert!(defers(11));
        assert!(!defers(12));
    }

    #[test]
    fn a_follower_that_is_ahead_is_not_deferred() {
        assert_eq!(deferred(&[Some(8), Some(9)]), NONE);
        assert_eq!(deferred(&[None, Some(9)]), NONE);
        assert_eq!(deferred(&[None, None]), NONE, "a new leader knows nothing yet");
        assert_eq!(deferred(&[Some(9), None]), [1]);
        assert_eq!(
            deferred(&[Some(9), Some(3), Some(9), Some(9)]),
            [3],
            "the third replaces the second"
        );
    }

    #[test]
    fn each_store_needs_the_next_one() {
        let places = |leader, others: [u64; 2]| {
            let others = others.map(StoreId);
            others.map(|store| rank_after(StoreId(leader), store, others.into_iter()))
        };
        assert_eq!(places(1, [4, 6]), [0, 1]);
        assert_eq!(places(4, [1, 6]), [1, 0]);
        assert_eq!(places(6, [1, 4]), [0, 1]);
    }

    #[test]
    fn ranges_take_turns() {
        let stores = [1, 4, 6].map(StoreId);
        let places = |range| stores.map(|store| place(RangeId(range), store, stores.into_iter()));
        assert_eq!(places(3), [0, 1, 2]);
        assert_eq!(places(4), [2, 0, 1]);
        assert_eq!(places(5), [1, 2, 0]);
    }

    #[test]
    fn flush_times_are_aligned() {
        let ms = Duration::from_millis;
        assert_eq!(next_flush(ms(41), ms(20)), ms(60));
        assert_eq!(next_flush(ms(59), ms(20)), ms(60));
        assert_eq!(next_flush(ms(60), ms(20)), ms(80));
        assert!(next_flush(ms(60), Duration::ZERO) > ms(60));
    }
}
