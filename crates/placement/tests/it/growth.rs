//! Clusters that grow store by store. The model checks after every step that availability has not fallen.

use cribwork_placement::{
    Operator, ReplicationFactor, StoreState, StoreView, decommissioned_stores, explain_range,
    placement_members,
};
use cribwork_types::{RangeId, StoreId};
use proptest::prelude::*;

use crate::model::{Model, Outcome, range, stores};
use crate::settle::Numbers;
use crate::steps::walk;

fn cluster(store_count: u64, voters: &[u64], factor: u64) -> Model {
    let ranges = (1..=6).map(|id| range(id, voters, 1)).collect();
    let mut model = Model::new(stores(store_count), ranges);
    model.policy.replication_factor = ReplicationFactor::new(factor).unwrap();
    model
}

fn join(model: &mut Model) {
    let id = StoreId(model.view.stores.len() as u64 + 1);
    model.view.stores.push(StoreView { id, ..StoreView::default() });
}

/// Runs 60 rounds, and returns every number of voters that range 1 had, in order.
fn voter_counts(model: &mut Model) -> Vec<usize> {
    let mut counts = Vec::new();
    for _ in 0..60 {
        counts.push(model.view.ranges[0].descriptor.voters().count());
        model.round(&mut || Outcome::Done);
    }
    counts.dedup();
    counts
}

fn members(model: &Model) -> Vec<String> {
    let replicas = model.view.ranges[0].descriptor.replicas.iter();
    let mut members: Vec<_> =
        replicas.map(|it| format!("{} {}", it.store, it.role.name())).collect();
    members.sort();
    members
}

#[test]
fn a_second_store_gets_no_voter_and_a_third_brings_two_at_once() {
    let mut model = cluster(2, &[1], 3);
    assert_eq!(voter_counts(&mut model), [1]);
    let on_first = |it: &cribwork_placement::RangeView| it.descriptor.replicas[0].store.get() == 1;
    assert!(model.view.ranges.iter().all(on_first), "balance moved a range to the new store");
    assert_eq!(
        explain_range(&model.view, &model.policy, RangeId(1))[0].summary,
        "range 1: 1 of 3 replicas, but with 2 voters a failure of store 2 would make it \
         unavailable, so it waits for one more store"
    );
    join(&mut model);
    assert_eq!(voter_counts(&mut model), [1, 3]);
}

#[test]
fn growth_stops_at_learners_if_either_new_store_dies() {
    for (dead, alive) in [(2, 3), (3, 2)] {
        let mut model = cluster(3, &[1], 3);
        while members(&model).len() < 3 {
            model.round(&mut || Outcome::Done);
        }
        model.kill(dead);
        assert_eq!(voter_counts(&mut model), [1]);
        assert_eq!(members(&model), ["1 voter", "2 learner", "3 learner"]);
        model.pass(model.policy.repair_after_ms);
        assert_eq!(voter_counts(&mut model), [1]);
        assert_eq!(members(&model), ["1 voter".to_owned(), format!("{alive} learner")]);
        model.revive(dead);
        assert_eq!(voter_counts(&mut model), [1, 3]);
    }
}

#[test]
fn two_existing_voters_are_kept_and_get_a_third() {
    let mut model = cluster(2, &[1, 2], 3);
    assert_eq!(voter_counts(&mut model), [2]);
    join(&mut model);
    assert_eq!(voter_counts(&mut model), [2, 3]);
}

#[test]
fn a_fourth_voter_is_added_only_if_its_store_and_zone_may_fail() {
    assert_eq!(voter_counts(&mut cluster(4, &[1, 2, 3], 5)), [3, 4]);

    let mut one_down = cluster(4, &[1, 2, 3], 5);
    one_down.kill(3);
    assert_eq!(voter_counts(&mut one_down), [3]);
    join(&mut one_down);
    assert_eq!(voter_counts(&mut one_down), [3, 5]);

    let mut zoned = cluster(4, &[1, 2, 3], 5);
    for (store, zone) in (1..).zip(["a", "b", "c", "a"]) {
        zoned.store_mut(store).zone = zone.to_owned();
    }
    assert_eq!(voter_counts(&mut zoned), [3]);
    zoned.store_mut(4).zone = "d".to_owned();
    assert_eq!(voter_counts(&mut zoned), [3, 4]);
}

#[test]
fn a_factor_of_one_is_reached_without_passing_through_two_voters() {
    let mut model = cluster(3, &[1, 2, 3], 1);
    model.view.ranges.truncate(1);
    assert_eq!(voter_counts(&mut model), [3, 1]);
}

#[test]
fn a_decommissioned_store_keeps_its_voters_until_another_can_take_them() {
    let mut model = cluster(3, &[1, 2, 3], 3);
    model.store_mut(3).state = StoreState::Decommissioning;
    assert_eq!(voter_counts(&mut model), [3]);
    assert_eq!(decommissioned_stores(&model.view), []);
    join(&mut model);
    assert_eq!(voter_counts(&mut model), [3]);
    assert_eq!(decommissioned_stores(&model.view), [StoreId(3)]);

    let mut single = cluster(4, &[1], 3);
    single.store_mut(1).state = StoreState::Decommissioning;
    assert_eq!(voter_counts(&mut single), [1, 3]);
    assert_eq!(decommissioned_stores(&single.view), [StoreId(1)]);
}

#[test]
fn single_voters_of_a_decommissioned_store_wait_for_busy_stores() {
    for store_count in 3..=6 {
        let ranges = (1..=20).map(|id| range(id, &[1], 1)).collect();
        let mut model = Model::new(stores(store_count), ranges);
        model.policy.replica_changes_per_store_max = 2;
        model.store_mut(1).state = StoreState::Decommissioning;
        // Store 2 is the best second store for every range, and so the first to be busy.
        for store in 3..=store_count {
            model.store_mut(store).zone = "shared".to_owned();
        }
        let counts = |model: &Model| -> Vec<usize> {
            model.view.ranges.iter().map(|it| it.descriptor.voters().count()).collect()
        };
        for _ in 0..200 {
            model.round(&mut || Outcome::Done);
            assert!(!counts(&model).contains(&2), "{store_count} stores: {:?}", counts(&model));
        }
        assert_eq!(counts(&model), [3; 20]);
    }
}

#[test]
fn two_new_voters_do_not_give_one_zone_the_majority() {
    for (zones, counts) in
        [("abcaa", &[3][..]), ("abcab", &[3, 5]), ("abcdd", &[3, 5]), ("aaaaa", &[3, 5])]
    {
        let mut model = cluster(5, &[1, 2, 3], 5);
        for (store, zone) in (1..).zip(zones.chars()) {
            model.store_mut(store).zone = zone.to_string();
        }
        assert_eq!(voter_counts(&mut model), counts, "{zones}");
    }
}

#[test]
fn balance_leaves_a_range_with_a_silent_voter_alone() {
    let mut model = cluster(5, &[1, 2, 3], 3);
    model.kill(3);
    voter_counts(&mut model);
    let moved = model.view.ranges.iter().filter(|it| it.descriptor.epoch.conf_ver > 1);
    assert_eq!(moved.count(), 0);
}

#[test]
fn the_placement_group_grows_from_one_member_to_three_in_one_change() {
    let mut model = Model::new(stores(3), Vec::new());
    let group = range(0, &[1], 1);
    let decide = |model: &Model| placement_members(&model.view, &group, &model.policy).operator;
    model.kill(3);
    assert_eq!(decide(&model), None);
    model.revive(3);
    let operator = decide(&model).unwrap();
    assert!(matches!(operator, Operator::ChangeReplicas { remove: None, .. }));
    model.view.ranges.push(group.clone());
    let steps =
        ["learner on store 2", "learner on store 3", "promote replica 1000001,1000002", "done"];
    assert_eq!(walk(&mut model, operator), steps);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn no_step_lowers_availability_while_stores_join_and_fail(seed in any::<u64>()) {
        let mut numbers = Numbers(seed);
        let factor = 3 + 2 * numbers.below(2);
        let mut model = cluster(1, &[1], factor);
        model.policy.repair_after_ms = 5_000;
        for _ in 0..150 {
            let count = model.view.stores.len() as u64;
            match numbers.below(30) {
                0 | 1 if count < 6 => join(&mut model),
                2 | 3 => model.kill(1 + numbers.below(count)),
                4..=8 => model.revive(1 + numbers.below(count)),
                _ => {}
            }
            model.round(&mut || [Outcome::Slow, Outcome::Joint, Outcome::Done][numbers.below(3) as usize]);
            for range in &model.view.ranges {
                prop_assert_ne!(range.descriptor.voters().count(), 2, "{:?}", range);
            }
        }
        let count = model.view.stores.len() as u64;
        (1..=count).for_each(|store| model.revive(store));
        let wanted = if count == 2 { 1 } else { count.min(factor) };
        voter_counts(&mut model);
        prop_assert_eq!(voter_counts(&mut model), [wanted as usize]);
    }
}
