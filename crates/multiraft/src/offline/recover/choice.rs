//! Chooses the replica with which a range continues after others are permanently lost.
//!
//! This is a pure function of the survivors' log summaries.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_types::{RangeDescriptor, ReplicaId, StoreId};

use crate::format::log_id::LogId;
use crate::format::records::Members;

/// A surviving, initialised replica.
#[derive(Clone, Debug)]
pub(super) struct Survivor {
    pub(super) store: StoreId,
    pub(super) id: ReplicaId,
    /// Its last entry.
    pub(super) end: LogId,
    /// The newest term that it knows of.
    pub(super) term: u64,
    /// It was elected in that term.
    pub(super) led: bool,
    /// The newest membership in its log, committed or not. Raft counts votes by it.
    pub(super) members: Members,
    /// As applied.
    pub(super) descriptor: Arc<RangeDescriptor>,
    /// True if its log has an unapplied split or merge step, or a merge is prepared.
    pub(super) is_changing: bool,
}

/// How a range continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GoesOn {
    /// Unchanged: the survivors can elect a leader.
    Whole,
    /// With one replica.
    Alone {
        /// True if the survivors could elect a leader, so that the chosen replica has every acknowledged write.
        is_complete: bool,
    },
}

/// What was chosen for a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// Which survivor has the newest log.
    pub(super) best: usize,
    pub(super) goes_on: GoesOn,
    /// The stores of replicas that were removed from the range and do not know it.
    pub(super) removed: BTreeSet<StoreId>,
}

/// Chooses among the replicas of one range. Returns `None` if there are none.
///
/// The newest log ends in the highest term and is the longest of those; any electable replica has such a log (Ongaro,
/// Ousterhout, 2014, 5.4.1). A range continues with one replica even with a quorum if it is splitting or merging, if
/// the survivors disagree on its bounds, or if `alone` is set. That loses nothing.
pub(super) fn choose(survivors: &[Survivor], alone: bool) -> Option<Choice> {
    let newest = survivors.iter().map(|it| &it.descriptor).max_by_key(|it| it.epoch.conf_ver)?;
    let is_removed = |it: &Survivor| {
        newest.epoch.conf_ver > it.descriptor.epoch.conf_ver && newest.replica(it.id).is_none()
    };
    let members: Vec<(usize, &Survivor)> =
        survivors.iter().enumerate().filter(|(_, it)| !is_removed(it)).collect();
    let (best, _) = *members.iter().max_by_key(|(_, it)| (it.end, Reverse(it.store)))?;
    let is_complete = members.iter().any(|(_, candidate)| wins(candidate, &members));
    let version = survivors[best].descriptor.epoch.version;
    let rests = |it: &Survivor| !it.is_changing && it.descriptor.epoch.version == version;
    let is_at_rest = members.iter().all(|(_, it)| rests(it));
    let goes_on = match is_complete && is_at_rest && !alone {
        true => GoesOn::Whole,
        false => GoesOn::Alone { is_complete },
    };
    let removed = survivors.iter().filter(|it| is_removed(it)).map(|it| it.store).collect();
    Some(Choice { best, goes_on, removed })
}

/// True if a quorum of each voter set that `candidate` knows would vote for it.
fn wins(candidate: &Survivor, all: &[(usize, &Survivor)]) -> bool {
    let sets = &candidate.members.voter_sets;
    let votes = |set: &BTreeSet<ReplicaId>| {
        all.iter().filter(|(_, it)| set.contains(&it.id) && it.end <= candidate.end).count()
    };
    sets.iter().any(|set| set.contains(&candidate.id))
        && sets.iter().all(|set| votes(set) > set.len() / 2)
}

#[cfg(test)]
mod tests {
    use cribwork_types::{RangeEpoch, ReplicaDescriptor, ReplicaRole};

    use super::*;

    /// The replica on `store`, which has the same number, of a range with these voters; its log ends with entry
    /// `index` of `term`.
    fn survivor(store: u64, voters: &[u64], (term, index): (u64, u64)) -> Survivor {
        let replica = |id: &u64| ReplicaDescriptor {
            id: ReplicaId(*id),
            store: StoreId(*id),
            role: ReplicaRole::Voter,
        };
        let replicas = voters.iter().map(replica).collect();
        let descriptor =
            RangeDescriptor { epoch: RangeEpoch::INITIAL, replicas, ..RangeDescriptor::default() };
        Survivor {
            store: StoreId(store),
            id: ReplicaId(store),
            end: LogId { term, index },
            term,
            led: false,
            members: Members::of(&descriptor),
            descriptor: Arc::new(descriptor),
            is_changing: false,
        }
    }

    /// The store that was chosen, and how it goes on.
    fn chosen(survivors: &[Survivor], alone: bool) -> (u64, GoesOn) {
        let choice = choose(survivors, alone).unwrap();
        (survivors[choice.best].store.get(), choice.goes_on)
    }

    const MINORITY: GoesOn = GoesOn::Alone { is_complete: false };
    const COMPLETE: GoesOn = GoesOn::Alone { is_complete: true };

    #[test]
    fn the_newest_term_counts_before_the_longer_log() {
        let five = [1, 2, 3, 4, 5];
        let two = |first, second| [survivor(1, &five, first), survivor(2, &five, second)];
        assert_eq!(chosen(&two((3, 90), (4, 20)), false), (2, MINORITY));
        assert_eq!(chosen(&two((4, 21), (4, 20)), false), (1, MINORITY));
        assert_eq!(chosen(&two((4, 20), (4, 20)), false), (1, MINORITY), "always the same one");
        assert_eq!(choose(&[], false), None);
    }

    #[test]
    fn a_range_that_can_elect_a_leader_is_unchanged() {
        let three = [1, 2, 3];
        let mut two = [survivor(1, &three, (2, 9)), survivor(2, &three, (2, 7))];
        assert_eq!(chosen(&two, false), (1, GoesOn::Whole));
        assert_eq!(chosen(&two, true), (1, COMPLETE), "placement");
        two[1].is_changing = true;
        assert_eq!(chosen(&two, false), (1, COMPLETE), "a merge without a coordinator");
        two[1].is_changing = false;
        Arc::make_mut(&mut two[0].descriptor).epoch.version = 2;
        assert_eq!(chosen(&two, false), (1, COMPLETE), "a split that store 2 has not seen");
        assert_eq!(chosen(&two[..1], false), (1, MINORITY));
        assert_eq!(chosen(&[survivor(4, &[4], (2, 7))], false), (4, GoesOn::Whole));
    }

    /// Store 2 also has the range, but is not a voter yet, or votes in only one set.
    #[test]
    fn votes_are_counted_by_the_newest_members() {
        let mut two = [survivor(1, &[1, 2, 3], (2, 9)), survivor(2, &[1, 2, 3], (2, 9))];
        let sets = |sets: &[&[u64]]| -> Vec<BTreeSet<ReplicaId>> {
            sets.iter().map(|set| set.iter().copied().map(ReplicaId).collect()).collect()
        };
        for (voter_sets, expected) in [
            (sets(&[&[1, 3, 4]]), MINORITY),
            (sets(&[&[1, 2, 3], &[2, 3, 4]]), MINORITY),
            (sets(&[&[1, 2, 3], &[1, 2, 4]]), GoesOn::Whole),
        ] {
            two.iter_mut().for_each(|it| it.members.voter_sets = voter_sets.clone());
            assert_eq!(chosen(&two, false), (1, expected), "{voter_sets:?}");
        }
    }

    /// Stores 1 and 2 were down while the range moved away. By their own descriptors they are two of three.
    #[test]
    fn removed_replicas_do_not_count() {
        let mut now = survivor(4, &[4, 5, 6], (7, 80));
        Arc::make_mut(&mut now.descriptor).epoch.conf_ver = 9;
        let old = [1, 2].map(|store| survivor(store, &[1, 2, 3], (3, 20)));
        let all = [old[0].clone(), old[1].clone(), now];
        let choice = choose(&all, false).unwrap();
        assert_eq!((choice.best, choice.goes_on), (2, MINORITY));
        assert_eq!(choice.removed, BTreeSet::from([StoreId(1), StoreId(2)]));
        assert_eq!(chosen(&old, false), (1, GoesOn::Whole), "no survivor knows of the removal");
    }
}
