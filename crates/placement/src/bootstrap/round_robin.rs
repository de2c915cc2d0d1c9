//! Orders in which the stores of a new cluster take turns.

use std::collections::BTreeMap;

use cribwork_types::StoreId;

use crate::locality::region;

/// The stores of each of `ranges` ranges: `replicas` stores, or all if there are fewer, with the intended leader first.
/// Range `i` starts at store `i mod n` and continues with the following stores. So between any two stores, leader
/// counts differ by at most one and replica counts by at most `replicas`, and adjacent ranges have different leaders.
pub fn replica_round_robin(
    stores: &[StoreId],
    ranges: usize,
    replicas: usize,
) -> Vec<Vec<StoreId>> {
    let replicas = replicas.min(stores.len());
    let members = |range: usize| {
        let from = if stores.is_empty() { 0 } else { range % stores.len() };
        stores.iter().cycle().skip(from).take(replicas).copied().collect()
    };
    (0..ranges).map(members).collect()
}

/// Orders `stores` so that neighbours are in different zones for as long as possible: the first store of each zone,
/// then the second of each, and so on. `zone_of` gives a store's zone. A store with an empty zone name counts as its
/// own zone. Zones named `REGION/ZONE` take turns by region first.
pub fn zones_in_turn<T>(stores: Vec<T>, zone_of: impl Fn(&T) -> &str) -> Vec<T> {
    in_turn(in_turn(stores, &zone_of), |store| region(zone_of(store)))
}

fn in_turn<T>(stores: Vec<T>, zone_of: impl Fn(&T) -> &str) -> Vec<T> {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut turns: Vec<(usize, T)> = Vec::with_capacity(stores.len());
    for store in stores {
        let turn = match zone_of(&store) {
            "" => 0,
            zone => {
                let next = seen.entry(zone.to_owned()).or_default();
                *next += 1;
                *next - 1
            }
        };
        turns.push((turn, store));
    }
    // The sort is stable, so the original order breaks ties.
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, store)| store).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn stores(n: u64) -> Vec<StoreId> {
        (1..=n).map(StoreId).collect()
    }

    #[test]
    fn leaders_and_replicas_are_even() {
        for n in 1..=7 {
            for ranges in [0, 1, 2, 16, 17, 100] {
                let placed = replica_round_robin(&stores(n), ranges, 3);
                assert_eq!(placed.len(), ranges);
                let count = |pick: &dyn Fn(&Vec<StoreId>, StoreId) -> bool| {
                    let counts: Vec<usize> = stores(n)
                        .iter()
                        .map(|store| placed.iter().filter(|list| pick(list, *store)).count())
                        .collect();
                    counts.iter().max().unwrap() - counts.iter().min().unwrap()
                };
                assert!(count(&|list, store| list[0] == store) <= 1, "leaders");
                assert!(count(&|list, store| list.contains(&store)) <= 3, "replicas");
                for list in &placed {
                    assert_eq!(list.len(), 3.min(n as usize));
                    assert_eq!(list.iter().collect::<BTreeSet<_>>().len(), list.len());
                }
            }
        }
        assert_eq!(replica_round_robin(&[], 2, 3), [vec![], vec![]]);
    }

    #[test]
    fn neighbours_are_in_different_zones_while_there_are_some() {
        let order = |zones: &[&str]| {
            let stores: Vec<(usize, String)> =
                zones.iter().enumerate().map(|(at, zone)| (at + 1, (*zone).to_owned())).collect();
            let ordered = zones_in_turn(stores, |(_, zone)| zone.as_str());
            ordered.into_iter().map(|(store, _)| store).collect::<Vec<_>>()
        };
        assert_eq!(order(&["a", "a", "a", "b", "b", "c"]), [1, 4, 6, 2, 5, 3]);
        assert_eq!(order(&["", "", "", ""]), [1, 2, 3, 4]);
        assert_eq!(order(&["a", "a", ""]), [1, 3, 2]);
    }
}
