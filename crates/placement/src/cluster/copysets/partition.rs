//! Divides stores into disjoint copysets that span as many regions and zones as possible.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::StoreId;

use crate::locality::{same_region, same_zone};

/// A pair of stores in one region weighs more than all ten pairs of five stores in one zone.
const REGION_WEIGHT: usize = 16;

/// The number of ranges that each pair of stores shares.
#[derive(Debug, Default)]
pub(crate) struct Shared(BTreeMap<(StoreId, StoreId), u64>);

impl Shared {
    /// Counts `count` ranges on these stores.
    pub(crate) fn add(&mut self, stores: &[StoreId], count: u64) {
        for (at, a) in stores.iter().enumerate() {
            for b in &stores[..at] {
                *self.0.entry((*a.min(b), *a.max(b))).or_default() += count;
            }
        }
    }

    pub(crate) fn get(&self, a: StoreId, b: StoreId) -> u64 {
        self.0.get(&(a.min(b), a.max(b))).copied().unwrap_or_default()
    }
}

/// A division in progress.
pub(crate) struct Partition<'a> {
    zones: BTreeMap<StoreId, &'a str>,
    factor: usize,
    /// The least [`Self::crowding`] that a range can have.
    crowding_min: usize,
    /// The closeness of the two closest stores of such a range.
    closeness_max: usize,
    /// The stores that are in no copyset yet.
    free: BTreeSet<StoreId>,
    sets: Vec<Vec<StoreId>>,
}

impl<'a> Partition<'a> {
    /// Begins to divide stores with these zones, for ranges of `factor` voters. An empty zone is none.
    pub(crate) fn new(stores: impl Iterator<Item = (StoreId, &'a str)>, factor: usize) -> Self {
        let zones: BTreeMap<StoreId, &str> = stores.collect();
        let free = zones.keys().copied().collect();
        let mut partition =
            Self { zones, factor, crowding_min: 0, closeness_max: 0, free, sets: Vec::new() };
        let best = partition.grow(Vec::new(), &|_, _| 0);
        partition.crowding_min = partition.crowding(&best);
        let pairs =
            best.iter().enumerate().flat_map(|(at, a)| best[..at].iter().map(move |b| (*a, *b)));
        partition.closeness_max =
            pairs.map(|(a, b)| partition.closeness(a, &[b])).max().unwrap_or_default();
        partition
    }

    /// A weighted count of the `others` that share the region of `store`, and its zone.
    pub(crate) fn closeness(&self, store: StoreId, others: &[StoreId]) -> usize {
        let zone_of = |store: &StoreId| self.zones.get(store).copied().unwrap_or_default();
        let zone = zone_of(&store);
        let weight = |other| {
            REGION_WEIGHT * usize::from(same_region(zone, other))
                + usize::from(same_zone(zone, other))
        };
        others.iter().map(zone_of).map(weight).sum()
    }

    /// The closeness of all pairs among `stores`.
    fn crowding(&self, stores: &[StoreId]) -> usize {
        stores.iter().enumerate().map(|(at, store)| self.closeness(*store, &stores[..at])).sum()
    }

    /// With how many stores this one can share ranges without a worse zone spread; at least 1.
    pub(crate) fn possible_peers(&self, store: StoreId) -> u64 {
        let is_possible = |other: &&StoreId| {
            **other != store && self.closeness(store, &[**other]) <= self.closeness_max
        };
        self.zones.keys().filter(is_possible).count().max(1) as u64
    }

    /// Makes `stores` a copyset, if they are free and a range could stay on them.
    pub(crate) fn adopt(&mut self, stores: &[StoreId]) {
        if stores.len() == self.factor
            && stores.iter().all(|store| self.free.contains(store))
            && self.crowding(stores) <= self.crowding_min
        {
            self.free.retain(|store| !stores.contains(store));
            self.sets.push(stores.to_vec());
        }
    }

    /// Adds free stores to `set` until it has enough for a range: by zone, and then by affinity.
    fn grow(&self, mut set: Vec<StoreId>, affinity: Affinity<'_>) -> Vec<StoreId> {
        while set.len() < self.factor {
            let rank = |store: &StoreId| {
                (self.closeness(*store, &set), Reverse(affinity_to(affinity, *store, &set)))
            };
            let others = self.free.iter().copied().filter(|store| !set.contains(store));
            let Some(next) = others.min_by_key(rank) else { break };
            set.push(next);
        }
        set
    }

    /// Forms copysets from the free stores, and adds those that are left over to other copysets. Stores with a high
    /// `affinity` come together. Returns the copysets in order, each ordered by id.
    pub(crate) fn complete(
        &mut self,
        affinity: impl Fn(StoreId, StoreId) -> i128,
    ) -> Vec<Vec<StoreId>> {
        for first in self.free.clone() {
            if self.free.contains(&first) {
                let set = self.grow(vec![first], &affinity);
                self.adopt(&set);
            }
        }
        let mut sets = std::mem::take(&mut self.sets);
        sets.iter_mut().for_each(|set| set.sort_unstable());
        sets.sort_unstable();
        for store in std::mem::take(&mut self.free) {
            let rank = |set: &&mut Vec<StoreId>| {
                (Reverse(affinity_to(&affinity, store, set)), self.closeness(store, set), set.len())
            };
            match sets.iter_mut().min_by_key(rank) {
                Some(set) => set.insert(set.partition_point(|other| *other < store), store),
                None => sets.push(vec![store]),
            }
        }
        sets
    }
}

type Affinity<'a> = &'a dyn Fn(StoreId, StoreId) -> i128;

fn affinity_to(affinity: Affinity<'_>, store: StoreId, set: &[StoreId]) -> i128 {
    set.iter().map(|other| affinity(store, *other)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Divides stores from 1, each with one letter as its zone or `-` for none.
    fn divide(zones: &str, factor: usize, used: &[&[u64]]) -> Vec<Vec<u64>> {
        let zone = |at: usize| zones[at..=at].trim_matches('-');
        let stores = (0..zones.len()).map(|at| (StoreId(at as u64 + 1), zone(at)));
        let (mut partition, mut shared) = (Partition::new(stores, factor), Shared::default());
        for set in used {
            let set: Vec<StoreId> = set.iter().copied().map(StoreId).collect();
            shared.add(&set, 1);
            partition.adopt(&set);
        }
        let sets = partition.complete(|a, b| i128::from(shared.get(a, b)));
        sets.iter().map(|set| set.iter().map(|store| store.get()).collect()).collect()
    }

    #[test]
    fn copysets_span_the_zones() {
        assert_eq!(divide("aabbcc", 3, &[]), [[1, 3, 5], [2, 4, 6]]);
        assert_eq!(divide("aabbcc", 3, &[&[1, 2, 3]]), [[1, 3, 5], [2, 4, 6]]);
        assert_eq!(divide("aaabbb", 3, &[]), [[1, 2, 4], [3, 5, 6]]);
        assert_eq!(divide("aaaabc", 3, &[]), [[1, 2, 3, 4, 5, 6]], "every range needs 5 and 6");
        assert_eq!(divide("aabbccddee", 5, &[]), [[1, 3, 5, 7, 9], [2, 4, 6, 8, 10]]);
    }

    #[test]
    fn stores_that_are_left_over_join_a_copyset() {
        assert_eq!(divide("--", 3, &[]), [[1, 2]]);
        assert_eq!(divide("--------", 3, &[]), [[1, 2, 3, 7], [4, 5, 6, 8]]);
        let sets = divide("-------", 3, &[&[1, 2, 3], &[4, 5, 6], &[5, 6, 7]]);
        assert_eq!(sets, [vec![1, 2, 3], vec![4, 5, 6, 7]]);
    }

    #[test]
    fn copysets_in_use_are_kept() {
        assert_eq!(divide("------", 3, &[&[1, 3, 6], &[1, 2, 4]]), [[1, 3, 6], [2, 4, 5]]);
    }
}
