//! Large clusters: repair grows with the stores, disks may differ, and an idle pass does not grow with the ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cribwork_placement::{
    ClusterView, DRAIN, ExtraPolicy, IndexedView, MERGE, Operator, PlacementPolicy, REPAIR,
    RangeView, StoreState, schedule,
};
use cribwork_types::{RangeId, StoreId, key};

use crate::copysets::at_random;
use crate::model::{Model, Outcome, range, stores};
use crate::settle::Numbers;

/// A cluster with 600 replicas on each store, of which store 1 is lost.
fn after_a_loss(count: u64) -> Model {
    let mut model = Model::new(stores(count), at_random(count, 200 * count));
    model.kill(1);
    model.pass(model.policy.repair_after_ms);
    model
}

/// The repairs of the first pass.
fn repairs(model: &mut Model) -> usize {
    let decisions = model.round(&mut || Outcome::Done).decisions;
    decisions.iter().filter(|it| it.scheduler == REPAIR).count()
}

#[test]
fn thirty_stores_repair_five_times_as_many_replicas_at_once_as_five() {
    let [few, many] = [5, 30].map(|count| repairs(&mut after_a_loss(count)));
    println!("{few} and {many} repairs");
    assert!(few >= 16 && many >= 5 * few, "{few} and {many} repairs");
}

#[test]
fn no_store_sends_or_receives_more_than_its_limit() {
    for (sends_max, moves_max) in [(1, 8), (8, 2)] {
        let mut model = after_a_loss(10);
        model.extra.sends_per_store_max = sends_max;
        model.policy.replica_changes_per_store_max = moves_max;
        repairs(&mut model);
        let (mut sends, mut receives) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
        for operator in &model.view.operators {
            if let Operator::ChangeReplicas { range, add, .. } = *operator {
                *sends
                    .entry(model.view.range(range).unwrap().leader.unwrap().store)
                    .or_default() += 1;
                *receives.entry(add).or_default() += 1;
            }
        }
        assert!(sends.values().all(|count| *count <= sends_max), "{sends:?}");
        assert!(receives.values().all(|count| *count <= moves_max), "{receives:?}");
        assert_eq!(sends.values().sum::<usize>(), 9 * sends_max.min(moves_max));
    }
}

#[test]
fn a_lower_replication_factor_removes_few_replicas_from_each_store_at_once() {
    let ranges = (1..=200).map(|id| range(id, &[1, 2, 3, 4, 5], 1 + id % 5)).collect();
    let removals = repairs(&mut Model::new(stores(5), ranges));
    assert!((8..=5 * 8).contains(&removals), "{removals}");
}

#[test]
fn a_large_repair_does_not_hold_up_a_drain() {
    let mut model = after_a_loss(30);
    model.store_mut(2).state = StoreState::Draining;
    let decisions = model.round(&mut || Outcome::Done).decisions;
    assert_eq!(decisions.iter().filter(|it| it.scheduler == DRAIN).count(), 16);
}

/// The replicas of each store, after disks of these sizes have received ranges of different sizes.
fn held_on_disks(gib: &[u64]) -> Vec<u64> {
    let mut numbers = Numbers(3);
    let sized = |id| RangeView { size_bytes: numbers.below(64 << 20), ..range(id, &[1, 2, 3], 1) };
    let mut model = Model::new(stores(gib.len() as u64), (1..=120).map(sized).collect());
    model.view.stores.iter_mut().zip(gib).for_each(|(store, gib)| store.capacity_bytes = gib << 30);
    model.settle();
    for store in &mut model.view.stores {
        store.capacity_bytes += store.capacity_bytes / 1000 * numbers.below(3);
    }
    assert!(model.settle().len() <= 4, "a capacity that varies a little moved much");
    model.held()
}

#[test]
fn stores_hold_replicas_in_proportion_to_their_disks() {
    for gib in [
        &[400, 400, 400, 200, 100][..],
        &[100, 100, 100, 300, 300, 300],
        &[90, 200, 130, 200, 70, 160, 200],
    ] {
        let (held, total) = (held_on_disks(gib), gib.iter().sum::<u64>());
        for (count, gib) in held.iter().zip(gib) {
            let due = 360 * gib / total;
            assert!(count.abs_diff(due) <= due / 16 + 1, "{held:?}: {due} are due");
        }
    }
}

#[test]
fn disks_that_are_nearly_equal_or_unknown_count_as_equal() {
    let equal = held_on_disks(&[100; 5]);
    assert_eq!(held_on_disks(&[100, 95, 100, 92, 99]), equal);
    assert_eq!(held_on_disks(&[100, 0, 100, 0, 100]), equal);
}

#[test]
fn unequal_disks_move_nothing_during_an_upgrade() {
    let mut model = Model::new(stores(4), at_random(4, 40));
    model.settle();
    model.view.stores.iter_mut().for_each(|store| store.capacity_bytes = store.id.get() << 40);
    model.extra.regroups = false;
    assert_eq!(model.settle(), []);
    model.extra.regroups = true;
    assert_ne!(model.settle(), []);
}

#[test]
fn a_disk_that_could_hold_more_than_one_replica_of_everything_gets_just_that() {
    let held = held_on_disks(&[100, 100, 100, 100, 10_000]);
    assert!(held[4] == 120 && held[..4].iter().all(|count| count.abs_diff(60) <= 3), "{held:?}");
}

fn start(id: u64) -> Bytes {
    key::encode(&id.to_be_bytes()[4..]).into()
}

/// An empty range that ends where the next id begins.
fn adjacent(id: u64, on: &[u64]) -> RangeView {
    let mut range = range(id, on, on[0]);
    let span = &mut Arc::make_mut(&mut range.descriptor).span;
    (span.start, span.end) = (start(id), start(id + 1));
    range
}

/// The ranges that an idle pass reads, after one of `count` ranges has grown. They are all too young to merge. The
/// zones are unequal, so that replicas and leaders look unbalanced, but cannot move.
fn idle_visits(count: u64) -> u64 {
    let mut all = stores(5);
    all.iter_mut().zip("aaabc".chars()).for_each(|(store, zone)| store.zone = zone.into());
    let on = |id: u64| match id % 5 {
        3 => [4, 5, id % 3 + 1],
        4 => [5, 4, id % 3 + 1],
        first => [first + 1, 4, 5],
    };
    let ranges = (0..count).map(|id| adjacent(id + 1, &on(id))).collect();
    let (view, policy) =
        (ClusterView { stores: all, ranges, ..Default::default() }, PlacementPolicy::default());
    let mut view = IndexedView::new(&view, &policy, ExtraPolicy::default());
    assert_eq!(view.schedule(&policy, &BTreeSet::new()), []);
    let before = view.visits();
    view.set_time(60_000);
    view.put(RangeView { size_bytes: 1 << 20, load: 5, ..adjacent(1, &on(0)) }, Some(1), 60_000);
    view.prepare(&policy);
    assert_eq!(view.schedule(&policy, &BTreeSet::new()), []);
    view.visits() - before
}

#[test]
fn an_idle_pass_visits_as_many_ranges_among_100_000_as_among_10_000() {
    let visits = idle_visits(10_000);
    println!("{visits} visits");
    assert!(visits < 500, "{visits}");
    assert_eq!(idle_visits(100_000), visits);
}

#[test]
fn a_view_that_is_kept_up_to_date_decides_like_a_new_one() {
    let mut numbers = Numbers(5);
    let mut model = Model::new(stores(7), at_random(7, 60));
    (model.policy.merge_below_bytes, model.policy.merge_after_ms) = (16 << 20, 20_000);
    let mut kept = IndexedView::new(&model.view, &model.policy, model.extra);
    let mut known: BTreeMap<RangeId, RangeView> = BTreeMap::new();
    for round in 0..200 {
        if round == 100 {
            model.store_mut(3).state = StoreState::Decommissioning;
        }
        model.steps(&mut || Outcome::Done);
        let at = numbers.below(model.view.ranges.len() as u64) as usize;
        model.view.ranges[at].size_bytes = numbers.below(20 << 20);
        // Ages are not changes, but a transfer resets one in the model.
        let ageless = |it: &RangeView| RangeView { unchanged_ms: 0, uncut_ms: 0, ..it.clone() };
        let mut before = std::mem::take(&mut known);
        for range in &model.view.ranges {
            let id = range.descriptor.id;
            if before.remove(&id) != Some(ageless(range)) || range.unchanged_ms == 0 {
                kept.put(range.clone(), Some(0), model.now_ms);
            }
            known.insert(id, ageless(range));
        }
        before.into_keys().for_each(|id| kept.remove(id));
        kept.set_time(model.now_ms);
        kept.stores.clone_from(&model.view.stores);
        kept.operators.clone_from(&model.view.operators);
        kept.recently_moved.clone_from(&model.view.recently_moved);
        kept.prepare(&model.policy);
        let decisions = schedule(&model.view, &model.policy);
        assert_eq!(kept.schedule(&model.policy, &BTreeSet::new()), decisions, "round {round}");
        model.start(&decisions);
    }
    assert!(
        model.view.ranges.len() < 40
            && model.view.ranges.iter().all(|it| it.descriptor.replica_on(StoreId(3)).is_none())
    );
}

#[test]
fn ranges_with_unknown_sizes_or_many_rows_are_not_merged() {
    let policy = PlacementPolicy { merge_after_ms: 0, merge_unchanged_ms: 0, ..Default::default() };
    let extra = ExtraPolicy { merge_rows_max: 100, ..ExtraPolicy::default() };
    let ranges = vec![adjacent(1, &[1, 2, 3]), adjacent(2, &[2, 3, 1])];
    let view = ClusterView { stores: stores(3), ranges, ..Default::default() };
    let mut view = IndexedView::new(&view, &policy, extra);
    for (rows, text) in
        [(None, "size is not known yet"), (Some(101), "101 rows"), (Some(100), "merge into")]
    {
        view.put(adjacent(2, &[2, 3, 1]), rows, 0);
        assert_eq!(view.schedule(&policy, &BTreeSet::new()).len(), usize::from(rows == Some(100)));
        let explained = view.explain_range(&policy, RangeId(2));
        let merge = explained.iter().find(|it| it.scheduler == MERGE).unwrap();
        assert!(merge.summary.contains(text), "{}", merge.summary);
    }
}
