//! A store keeps its ranges on few peers, however they came to it.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_placement::{
    COPYSETS, Decision, Operator, RangeView, ReplicationFactor, StoreState, StoreView,
    explain_range, explain_store, scatter,
};
use cribwork_types::{RangeId, StoreId};

use crate::model::{Model, Outcome, range, stores};
use crate::settle::Numbers;

/// The number of ranges on each set of stores.
fn copysets(model: &Model) -> BTreeMap<BTreeSet<u64>, u64> {
    let mut sets = BTreeMap::new();
    for range in &model.view.ranges {
        *sets.entry(range.descriptor.voters().map(|it| it.store.get()).collect()).or_default() += 1;
    }
    sets
}

/// How many ranges each store shares with each of its peers.
fn shared(model: &Model) -> BTreeMap<u64, BTreeMap<u64, u64>> {
    let mut shared: BTreeMap<u64, BTreeMap<u64, u64>> = BTreeMap::new();
    for (set, count) in copysets(model) {
        for (store, peer) in set.iter().flat_map(|a| set.iter().map(move |b| (*a, *b))) {
            if store != peer {
                *shared.entry(store).or_default().entry(peer).or_default() += count;
            }
        }
    }
    shared
}

fn peers_max(model: &Model) -> usize {
    shared(model).values().map(BTreeMap::len).max().unwrap()
}

/// Checks that no store has more than `peers` peers, apart from those of `strays_max` ranges that balance keeps.
fn assert_grouped(model: &Model, peers: usize, strays_max: u64) {
    const FEW: u64 = 4;
    let (shared, sets) = (shared(model), copysets(model));
    let close = |of: &BTreeMap<u64, u64>| of.values().filter(|count| **count > FEW).count();
    assert!(shared.values().all(|of| close(of) <= peers), "{sets:?}");
    let is_stray =
        |set: &BTreeSet<u64>| set.iter().any(|a| set.iter().any(|b| a != b && shared[a][b] <= FEW));
    let strays: u64 = sets.iter().filter(|(set, _)| is_stray(set)).map(|(_, count)| count).sum();
    println!("{strays} of {} ranges are outside the copysets", model.view.ranges.len());
    assert!(strays <= strays_max, "{sets:?}");
}

fn is_move(decision: &&Decision) -> bool {
    matches!(decision.operator, Some(Operator::ChangeReplicas { .. }))
}

/// Runs to the end, and returns the number of all replica moves and of those of the copyset scheduler.
fn settle(model: &mut Model) -> (usize, usize) {
    let decisions = model.settle();
    let moves = || decisions.iter().filter(is_move);
    (moves().count(), moves().filter(|it| it.scheduler == COPYSETS).count())
}

fn assert_even(model: &Model) {
    let held = model.held();
    let (least, most) = (held.iter().min().unwrap(), held.iter().max().unwrap());
    assert!(most - least <= (most / 9).max(2), "{held:?}");
}

/// `count` ranges on the first `factor` of `all` stores, as after splits. Moved ranges cool down, as in a real cluster.
fn split(all: Vec<StoreView>, factor: u64, count: u64) -> Model {
    let first: Vec<u64> = (1..=factor).collect();
    let mut model = Model::new(all, (1..=count).map(|id| range(id, &first, 1)).collect());
    model.policy.replication_factor = ReplicationFactor::new(factor).unwrap();
    model.cool_down_ms = 2_000;
    model
}

/// 16 ranges for each of `count` stores, in copysets of three neighbours.
fn grouped(count: u64) -> Model {
    let place = |id: u64| {
        let first = id % count / 3 * 3 + 1;
        range(id, &[first, first + 1, first + 2], id % count + 1)
    };
    let mut model = Model::new(stores(count), (1..=16 * count).map(place).collect());
    model.cool_down_ms = 2_000;
    model
}

/// Ranges on random stores.
pub(crate) fn at_random(stores: u64, ranges: u64) -> Vec<RangeView> {
    let mut numbers = Numbers(7);
    let place = |id: u64| {
        let mut on = vec![id % stores + 1];
        while on.len() < 3 {
            let store = 1 + numbers.below(stores);
            on.extend((!on.contains(&store)).then_some(store));
        }
        range(id, &on, on[0])
    };
    (1..=ranges).map(place).collect()
}

#[test]
fn three_stores_that_grow_to_nine_form_three_copysets() {
    for size_max in [1, 64 << 20] {
        let (mut model, mut numbers) = (split(stores(9), 3, 144), Numbers(1));
        model.view.ranges.iter_mut().for_each(|it| it.size_bytes = numbers.below(size_max));
        let (moves, regrouped) = settle(&mut model);
        println!("{moves} moves, {regrouped} for copysets, in {} ms", model.now_ms);
        assert_grouped(&model, 2, 0);
        assert_even(&model);
        assert!(moves <= 288 * 3 / 2, "{moves} moves, where 288 are needed");
    }
}

#[test]
fn copysets_span_the_zones_at_any_replication_factor() {
    for (zones, factor) in [("abcaabbcc", 3), ("ababab", 3), ("abcdeabcde", 5), ("abcabcabca", 5)] {
        let mut all = stores(zones.len() as u64);
        all.iter_mut().zip(zones.chars()).for_each(|(store, zone)| store.zone = zone.into());
        let mut model = split(all, factor, 60);
        settle(&mut model);
        assert_grouped(&model, factor as usize - 1, 8);
        assert_even(&model);
        for set in copysets(&model).keys() {
            let used: BTreeSet<u8> =
                set.iter().map(|it| zones.as_bytes()[*it as usize - 1]).collect();
            assert_eq!(used, zones.bytes().collect(), "{set:?}");
        }
    }
}

#[test]
fn a_scatter_divides_its_ranges_among_the_copysets() {
    let mut model = split(stores(9), 3, 72);
    let all: BTreeSet<RangeId> = (1..=72).map(RangeId).collect();
    let mut moves = 0;
    let ended = (0..1000).any(|_| {
        let decisions = scatter(&model.view, &model.policy, &all, &BTreeSet::new());
        let ended = decisions.is_empty() && model.is_idle() && model.view.recently_moved.is_empty();
        moves += decisions.iter().filter(is_move).count();
        model.start(&decisions);
        model.steps(&mut || Outcome::Done);
        ended
    });
    assert!(ended);
    assert_eq!(copysets(&model).into_values().collect::<Vec<_>>(), [24; 3]);
    assert_eq!(moves, 144);
}

#[test]
fn a_store_that_replaces_another_takes_its_place_in_the_copyset() {
    for is_dead in [true, false] {
        let mut model = grouped(9);
        model.view.stores.push(StoreView { id: StoreId(10), ..StoreView::default() });
        match is_dead {
            true => model.kill(5),
            false => model.store_mut(5).state = StoreState::Decommissioning,
        }
        model.pass(model.policy.repair_after_ms);
        let (moves, _) = settle(&mut model);
        let sets: Vec<_> = copysets(&model).into_keys().collect();
        assert_eq!(sets, [[1, 2, 3], [4, 6, 10], [7, 8, 9]].map(BTreeSet::from));
        assert!(moves <= 2 * 48, "{moves} moves for 48 replicas");
    }
}

#[test]
fn a_store_that_joins_or_leaves_changes_few_copysets() {
    for joins in [true, false] {
        let mut model = grouped(15);
        let before = copysets(&model);
        match joins {
            true => model.view.stores.push(StoreView { id: StoreId(16), ..StoreView::default() }),
            false => model.store_mut(15).state = StoreState::Decommissioning,
        }
        let (moves, _) = settle(&mut model);
        model.view.stores.retain(|store| store.state == StoreState::Up);
        let after = copysets(&model);
        println!("joins: {joins}; {moves} moves");
        assert!(before.keys().filter(|set| after.contains_key(set)).count() >= 3, "{after:?}");
        assert_grouped(&model, 4, if joins { 8 } else { 30 });
        assert_even(&model);
        assert!(moves <= 4 * 48, "{moves} moves for 48 replicas");
    }
}

#[test]
fn replicas_that_were_placed_without_copysets_regroup_two_at_a_time() {
    let mut model = Model::new(stores(9), at_random(9, 144));
    model.extra.shared_ranges_max = 0;
    settle(&mut model);
    assert_eq!(peers_max(&model), 8);
    (model.extra.shared_ranges_max, model.extra.regroups) = (256, false);
    assert_eq!(settle(&mut model).0, 0, "nothing moves during an upgrade");
    let says = |model: &Model, text: &str| {
        let mut all =
            (1..=144).flat_map(|id| explain_range(&model.view, &model.policy, RangeId(id)));
        all.any(|it| it.scheduler == COPYSETS && it.summary.contains(text))
    };
    assert!(says(&model, "is outside its leader's copyset"));
    model.extra.regroups = true;
    while !(model.round(&mut || Outcome::Done).decisions.is_empty() && model.is_idle()) {
        let is_change = |it: &&Operator| matches!(it, Operator::ChangeReplicas { .. });
        assert!(model.view.operators.iter().filter(is_change).count() <= 2);
        assert!(model.now_ms < 1_000_000, "{:?}", copysets(&model));
    }
    assert_eq!(copysets(&model).len(), 3, "{:?}", copysets(&model));
    assert_even(&model);
    assert!(says(&model, "it is within one copyset"));
    let notes = explain_store(&model.view, &model.policy, None, StoreId(1));
    assert!(notes.iter().any(|it| it.summary.contains("shares ranges with 2 stores")), "{notes:?}");
}

#[test]
fn stores_with_many_replicas_take_more_peers_so_that_repair_stays_parallel() {
    let mut model = grouped(18);
    model.extra.shared_ranges_max = 24;
    settle(&mut model);
    let shared = shared(&model);
    assert!(shared.values().flat_map(BTreeMap::values).all(|count| *count <= 24), "{shared:?}");
    let peers: Vec<usize> = shared.values().map(BTreeMap::len).collect();
    println!("peers: {peers:?}");
    assert!(peers.iter().sum::<usize>() <= 18 * 10, "4 peers are needed: {peers:?}");
    assert_even(&model);
}

#[test]
fn a_few_ranges_come_to_rest_although_each_move_changes_the_copysets() {
    let mut numbers = Numbers(3);
    for _ in 0..1000 {
        let count = 6 + numbers.below(4);
        let ranges = 2 + numbers.below(6);
        let place = |id| {
            let mut free: Vec<u64> = (1..=count).collect();
            let on = [(); 3].map(|()| free.swap_remove(numbers.below(free.len() as u64) as usize));
            range(id, &on, on[0])
        };
        let mut model = Model::new(stores(count), (1..=ranges).map(place).collect());
        let (moves, _) = settle(&mut model);
        assert!(moves <= 6 * ranges as usize, "{moves} moves for {ranges} ranges");
    }
}

#[test]
fn a_large_cluster_that_is_spread_evenly_stays_as_it_is() {
    let mut model = Model::new(stores(12), at_random(12, 3000));
    model.extra.shared_ranges_max = 0;
    settle(&mut model);
    model.extra.shared_ranges_max = 256;
    assert_eq!(settle(&mut model).0, 0);
}
