//! Copysets: the groups of stores that share ranges (docs/decisions/0072).
//!
//! A store's writes share frames and fsyncs only if they go to the same peers, so it should have few. But its peers are
//! also the only stores that can repair its replicas. So two stores share ranges up to a limit, and only then take
//! further peers:
//!
//! - While the average store holds no more than that limit, the stores are divided into disjoint copysets, and each
//!   range belongs within one.
//! - Beyond it there are no fixed copysets. A new replica prefers a store that already shares many ranges with the
//!   range's other stores, and has room for one more.
//!
//! Nothing is stored. The copysets are those that hold the most ranges now, so they survive a change of the placement
//! leader, and a store that joins or leaves changes only the copyset that it is in.

mod partition;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cribwork_types::StoreId;

pub(crate) use partition::{Partition, Shared};

use super::range_table::RangeTable;
use crate::{PlacementPolicy, StoreState, StoreView};

/// Where the limit would leave too few peers for a store's replicas, it is this percentage of an even share.
const EVEN_SHARE_PERCENT: u64 = 125;

/// How badly a store fits the other voters of a range. Lower is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Distance {
    /// With how many of them it already shares as many ranges as allowed.
    pub(crate) full: usize,
    /// How many of them are in another copyset.
    pub(crate) strangers: usize,
    /// Without copysets: the magnitudes of the numbers of ranges that it shares with them.
    closeness: Reverse<u32>,
}

/// Which stores share ranges, and which should. The default has no preference.
#[derive(Debug, Default)]
pub(crate) struct Copysets {
    /// Disjoint, and each ordered by id. Empty if there are no fixed copysets.
    sets: Vec<Vec<StoreId>>,
    set_of: BTreeMap<StoreId, usize>,
    shared: Shared,
    /// How many ranges each store may share with a peer.
    limits: BTreeMap<StoreId, u64>,
    /// The stores that are divided, with their zones, and the size of a copyset.
    members: Vec<(StoreId, String)>,
    factor: usize,
}

/// Some ranges that have the same voters, ordered by id, and the same leader.
pub(crate) struct Placed {
    pub(crate) voters: Vec<StoreId>,
    pub(crate) leader: Option<StoreId>,
    pub(crate) count: u64,
}

/// The number of ranges on each set of voters.
type Counts<'a> = BTreeMap<&'a [StoreId], u64>;

fn count<'a>(placed: impl Iterator<Item = (&'a [StoreId], u64)>) -> (Counts<'a>, Shared) {
    let (mut counts, mut shared) = (Counts::new(), Shared::default());
    for (voters, count) in placed.filter(|(_, count)| *count > 0) {
        *counts.entry(voters).or_default() += count;
    }
    counts.iter().for_each(|(voters, count)| shared.add(voters, *count));
    (counts, shared)
}

/// Keeps the sets of voters that hold the most ranges as copysets, and groups the other stores.
fn divide(mut partition: Partition<'_>, counts: Counts<'_>, shared: &Shared) -> Vec<Vec<StoreId>> {
    let mut used: Vec<(&[StoreId], u64)> = counts.into_iter().collect();
    used.sort_by_key(|(_, count)| Reverse(*count));
    used.iter().for_each(|(voters, _)| partition.adopt(voters));
    partition.complete(|a, b| i128::from(shared.get(a, b)))
}

impl Copysets {
    pub(super) fn of(
        stores: &[StoreView],
        ranges: &RangeTable,
        policy: &PlacementPolicy,
        shared_max: u64,
    ) -> Self {
        let factor = policy.replication_factor.get();
        let held = |store: &StoreView| ranges.totals(store.id).replicas;
        // A new placement leader does not know how long a store has been silent, but sees that it was replaced.
        let remains = |store: &&StoreView| {
            !matches!(store.state, StoreState::Decommissioning | StoreState::Decommissioned)
                && store.heartbeat_age_ms <= policy.repair_after_ms
                && (store.is_live(policy) || held(store) > 0)
        };
        let members: Vec<&StoreView> = stores.iter().filter(remains).collect();
        if shared_max == 0 || factor == 1 || members.len() < 2 * factor {
            return Self::default();
        }
        let (counts, shared) = count(ranges.layouts().map(|it| (it.layout.voters(), it.len())));
        let zones = || members.iter().map(|store| (store.id, store.zone.as_str()));
        let partition = Partition::new(zones(), factor);
        let limit = |store: &&StoreView| {
            let even = held(store) * (factor as u64 - 1) / partition.possible_peers(store.id);
            (store.id, shared_max.max(even * EVEN_SHARE_PERCENT / 100))
        };
        let limits = members.iter().map(limit).collect();
        let mut sets = Vec::new();
        if (ranges.len() * factor / members.len()) as u64 <= shared_max {
            sets = divide(partition, counts, &shared);
        }
        if sets.len() < 2 {
            sets.clear();
        }
        let numbered = sets.iter().enumerate();
        let set_of = numbered.flat_map(|(at, set)| set.iter().map(move |it| (*it, at))).collect();
        let members = zones().map(|(id, zone)| (id, zone.to_owned())).collect();
        Self { sets, set_of, shared, limits, members, factor }
    }

    /// How many followers would be outside their leader's copyset if all ranges were `placed` like this. The copysets
    /// are those that this placement would give.
    pub(crate) fn strays(&self, placed: &[Placed]) -> u64 {
        let (counts, shared) = count(placed.iter().map(|it| (&it.voters[..], it.count)));
        let zones = self.members.iter().map(|(id, zone)| (*id, zone.as_str()));
        let sets = divide(Partition::new(zones, self.factor), counts, &shared);
        let strays_of = |ranges: &Placed| {
            let set = sets.iter().find(|set| ranges.leader.is_some_and(|it| set.contains(&it)))?;
            let outside = ranges.voters.iter().filter(|voter| !set.contains(voter));
            Some(outside.count() as u64 * ranges.count)
        };
        placed.iter().filter_map(strays_of).sum()
    }

    /// False if the cluster is too small for a choice of peers, or the setting is off.
    pub(crate) fn apply(&self) -> bool {
        !self.limits.is_empty()
    }

    pub(crate) fn sets(&self) -> &[Vec<StoreId>] {
        &self.sets
    }

    /// The index of a store's copyset.
    pub(crate) fn set_of(&self, store: StoreId) -> Option<usize> {
        self.set_of.get(&store).copied()
    }

    /// True if there are fixed copysets, and none has both stores.
    pub(crate) fn separate(&self, a: StoreId, b: StoreId) -> bool {
        !self.sets.is_empty() && self.set_of(a).is_none_or(|set| Some(set) != self.set_of(b))
    }

    /// True if these voters are not all in one of the fixed copysets.
    pub(crate) fn straddles(&self, voters: &[StoreId]) -> bool {
        voters.iter().any(|voter| self.separate(voters[0], *voter))
    }

    /// The number of ranges with a voter on both stores.
    pub(crate) fn shared(&self, a: StoreId, b: StoreId) -> u64 {
        self.shared.get(a, b)
    }

    /// How many ranges two stores may share.
    pub(crate) fn limit(&self, a: StoreId, b: StoreId) -> u64 {
        let of = |store| self.limits.get(&store).copied().unwrap_or(u64::MAX);
        of(a).max(of(b))
    }

    /// One of the `voters` with which `store` shares more ranges than allowed.
    pub(crate) fn crowded_peer(&self, store: StoreId, voters: &[StoreId]) -> Option<StoreId> {
        let mut others = voters.iter().copied().filter(|other| *other != store);
        others.find(|other| self.shared(store, *other) > self.limit(store, *other))
    }

    /// How badly `store` fits a range whose other voters are on `others`.
    pub(crate) fn distance(
        &self,
        store: StoreId,
        others: impl Iterator<Item = StoreId>,
    ) -> Distance {
        let mut distance = Distance::default();
        for other in others.filter(|_| self.apply()) {
            let shared = self.shared(store, other);
            distance.full += usize::from(shared >= self.limit(store, other));
            distance.strangers += usize::from(self.separate(store, other));
            if self.sets.is_empty() {
                distance.closeness.0 += u64::BITS - shared.leading_zeros();
            }
        }
        distance
    }
}
