//! Places the first ranges of a cluster in copysets, as the schedulers would.

use std::collections::BTreeMap;

use cribwork_types::StoreId;

use crate::cluster::copysets::{Partition, Shared};
use crate::cluster::policy::SHARED_RANGES_MAX;

/// The stores of each of `ranges` ranges, with the intended leader first. The `stores`, given with their zones, lead in
/// turn. Once they have as many replicas as two stores may share, they are divided again, into other copysets.
pub(super) fn place(stores: &[(StoreId, &str)], ranges: usize, factor: usize) -> Vec<Vec<StoreId>> {
    let per_division = (SHARED_RANGES_MAX as usize / factor * stores.len()).max(1);
    let (mut placed, mut shared) = (Vec::with_capacity(ranges), Shared::default());
    while placed.len() < ranges && !stores.is_empty() {
        let mut partition = Partition::new(stores.iter().copied(), factor);
        let mut led = Vec::new();
        let mut held: BTreeMap<StoreId, usize> = BTreeMap::new();
        let sets = partition.complete(|a, b| -i128::from(shared.get(a, b)));
        for (at, (leader, _)) in stores.iter().enumerate() {
            let set = sets.iter().find(|set| set.contains(leader));
            let following = stores.iter().cycle().skip(at + 1).take(stores.len() - 1);
            let peers = following.map(|(store, _)| *store);
            let peers: Vec<StoreId> =
                peers.filter(|it| set.is_some_and(|set| set.contains(it))).collect();
            let mut members = vec![*leader];
            while members.len() < factor {
                // Where the next store is in the wrong zone, the others take turns to stand in for it.
                let skips = |store: &StoreId| peers.iter().take(factor - 1).all(|it| it != store);
                let rank = |store: &StoreId| {
                    let turns = skips(store).then(|| held.get(store).copied().unwrap_or_default());
                    (partition.closeness(*store, &members), turns)
                };
                let others = peers.iter().copied().filter(|it| !members.contains(it));
                let Some(next) = others.min_by_key(rank) else { break };
                members.push(next);
            }
            members.iter().for_each(|store| *held.entry(*store).or_default() += 1);
            led.push(members);
        }
        for members in led.iter().cycle().take(per_division.min(ranges - placed.len())) {
            shared.add(members, 1);
            placed.push(members.clone());
        }
    }
    placed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::replica_round_robin;

    fn unzoned(count: u64) -> Vec<(StoreId, &'static str)> {
        (1..=count).map(|id| (StoreId(id), "")).collect()
    }

    fn peers_of_first(placed: &[Vec<StoreId>]) -> usize {
        let with_first = placed.iter().filter(|members| members.contains(&StoreId(1)));
        with_first.flatten().collect::<BTreeSet<_>>().len() - 1
    }

    #[test]
    fn too_few_stores_for_two_copysets_take_turns() {
        for count in 1..=5 {
            let ids: Vec<StoreId> = (1..=count).map(StoreId).collect();
            assert_eq!(place(&unzoned(count), 1000, 3), replica_round_robin(&ids, 1000, 3));
        }
    }

    #[test]
    fn a_store_gets_more_peers_only_with_many_replicas() {
        assert_eq!(peers_of_first(&place(&unzoned(9), 144, 3)), 2);
        assert_eq!(peers_of_first(&place(&unzoned(30), 2000, 3)), 2);
        assert_eq!(peers_of_first(&place(&unzoned(30), 5000, 3)), 4);
        assert!(peers_of_first(&place(&unzoned(30), 65_536, 3)) >= 25);
    }

    #[test]
    fn every_range_spans_the_zones_and_every_store_leads_in_turn() {
        let zones = ["a", "b", "c", "d", "a", "b", "c", "d"];
        let stores: Vec<(StoreId, &str)> = (1..).map(StoreId).zip(zones).collect();
        for (members, (leader, _)) in place(&stores, 2000, 3).iter().zip(stores.iter().cycle()) {
            let used: BTreeSet<&str> =
                members.iter().map(|it| zones[it.get() as usize - 1]).collect();
            assert_eq!((members[0], used.len()), (*leader, 3));
        }
    }
}
