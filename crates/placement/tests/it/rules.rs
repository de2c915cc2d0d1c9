//! Regions and placement rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_placement::{
    BootstrapPlan, Operator, PlannedStore, RangeView, ReplicationFactor, Rule, Rules, Step,
    zones_in_turn,
};
use cribwork_types::{ClusterId, RangeId, StoreId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::model::{Model, range, stores};

const ZONES: [&str; 9] = ["eu/a", "eu/b", "eu/c", "us/a", "us/b", "us/c", "ap/a", "ap/b", "ap/c"];
const SURVIVING: &str = "voters=eu:2,us:2,ap:1 leaders=eu,us";

fn zone(store: StoreId) -> &'static str {
    ZONES[store.get() as usize - 1]
}

/// The first `count` stores, and ranges that are all `on` the same ones. Range N has the prefix `0x000N`.
fn cluster(count: u64, ranges: u64, on: &[u64]) -> Model {
    let mut stores = stores(count);
    stores.iter_mut().for_each(|store| store.zone = zone(store.id).to_owned());
    Model::new(stores, (1..=ranges).map(|id| range(id, on, on[0])).collect())
}

fn set(model: &mut Model, rules: &[(&str, &str)]) {
    let rules = rules.iter().map(|(name, text)| Rule::parse(name, text).unwrap());
    model.rules = Arc::new(Rules::new(rules.collect()));
}

fn zones(range: &RangeView, votes: bool) -> Vec<&'static str> {
    let replicas = range.descriptor.replicas.iter().filter(|it| it.role.votes() == votes);
    replicas.map(|replica| zone(replica.store)).collect()
}

/// The regions of each range's voters, and of its learners after a `+`. Equal neighbours are listed once.
fn regions(model: &Model) -> Vec<String> {
    let text = |range: &RangeView| {
        let lists = [true, false].map(|votes| {
            let mut regions: Vec<_> = zones(range, votes).iter().map(|it| &it[..2]).collect();
            regions.sort_unstable();
            regions.join(" ")
        });
        lists.join("+").trim_end_matches('+').to_owned()
    };
    let mut all: Vec<String> = model.view.ranges.iter().map(text).collect();
    all.dedup();
    all
}

fn leaders(model: &Model) -> BTreeSet<u64> {
    model.view.ranges.iter().map(|range| range.leader.unwrap().store.get()).collect()
}

/// Settles, also after the time at which stray learners are removed and lost stores replaced.
fn settle_for_good(model: &mut Model) {
    for _ in 0..2 {
        model.settle();
        model.pass(600_000);
    }
    model.settle();
}

#[test]
fn the_first_ranges_and_the_placement_group_span_the_regions() {
    for ids in [&[1, 2, 3, 4, 5, 6, 7, 8, 9][..], &[1, 2, 3, 4, 7], &[1, 2, 3, 4, 5, 7, 8]] {
        let store = |id: &u64| {
            let (id, address) = (StoreId(*id), id.to_string());
            (PlannedStore { id, address, http: String::new() }, zone(id).to_owned())
        };
        let stores = zones_in_turn(ids.iter().map(store).collect(), |it| it.1.as_str());
        let plan = BootstrapPlan::make_in_zones(ClusterId(1), stores, 2000).unwrap();
        for range in plan.ranges.iter().chain([&plan.placement]) {
            let regions: BTreeSet<_> = range.voters().map(|it| &zone(it.store)[..2]).collect();
            assert_eq!(regions.len(), 3, "{range:?}");
        }
    }
}

#[test]
fn without_a_rule_voters_spread_over_the_regions() {
    let mut model = cluster(9, 12, &[1, 2, 3]);
    model.settle();
    assert_eq!(regions(&model), ["ap eu us"]);
}

#[test]
fn leaders_leave_a_lost_region_for_the_next_and_return() {
    let mut model = cluster(9, 12, &[7, 8, 9]);
    set(&mut model, &[("default", SURVIVING)]);
    model.settle();
    assert_eq!(regions(&model), ["ap eu eu us us"]);
    assert_eq!(leaders(&model), [1, 2, 3].into());
    (1..=3).for_each(|store| model.kill(store));
    model.settle();
    assert_eq!(leaders(&model), [4, 5, 6].into());
    (1..=3).for_each(|store| model.revive(store));
    model.settle();
    assert_eq!(leaders(&model), [1, 2, 3].into());
}

#[test]
fn a_rule_that_cannot_be_met_is_explained_and_costs_no_voter() {
    let mut model = cluster(9, 3, &[1, 2, 3]);
    set(&mut model, &[("default", "voters=eu:3")]);
    model.kill(3);
    settle_for_good(&mut model);
    for range in &model.view.ranges {
        assert_eq!(range.descriptor.voters().filter(|it| model.is_live(it.store)).count(), 3);
    }
    let explained = model.indexed().explain_range(&model.policy, RangeId(1));
    let why = "rule default needs a voter elsewhere, but no store could take a replica";
    assert!(explained.iter().any(|it| it.summary.contains(why)), "{explained:#?}");
    model.revive(3);
    model.settle();
    assert_eq!(regions(&model), ["eu eu eu"]);
}

#[test]
fn growth_gives_no_region_a_majority_that_the_rule_does_not_ask_for() {
    let mut model = cluster(7, 1, &[1, 4, 7]);
    [5, 6].into_iter().for_each(|store| model.kill(store));
    for (rule, wanted) in [(SURVIVING, "ap eu us"), ("voters=eu:3,2", "ap eu eu eu us")] {
        set(&mut model, &[("default", rule)]);
        model.settle();
        assert_eq!(regions(&model), [wanted]);
    }
}

#[test]
fn a_region_gets_the_majority_if_the_others_have_too_few_stores() {
    for last in ["us/b", "ap/a"] {
        let mut model = cluster(5, 1, &[1, 4, 5]);
        model.store_mut(5).zone = last.to_owned();
        set(&mut model, &[("default", "voters=5")]);
        model.settle();
        assert_eq!(model.held(), [1; 5], "with a store in {last}");
    }
}

#[test]
fn a_voter_for_the_leaders_zone_comes_from_the_same_region() {
    let mut model = cluster(9, 1, &[2, 4, 7]);
    set(&mut model, &[("default", "voters=3 leaders=eu/a")]);
    let (range, add, remove) = (RangeId(1), Some(StoreId(1)), Some(StoreId(2)));
    let explained = model.indexed().explain_range(&model.policy, range);
    let first = explained.into_iter().find_map(|decision| decision.operator);
    assert_eq!(first, Some(Operator::ChangeReplicas { range, add, remove }));
}

#[test]
fn the_replication_factor_is_a_minimum() {
    let mut model = cluster(9, 1, &[1, 2, 3, 4, 7]);
    model.policy.replication_factor = ReplicationFactor::new(5).unwrap();
    set(&mut model, &[("default", "voters=eu:3")]);
    model.settle();
    assert_eq!(regions(&model), ["ap eu eu eu us"], "a rule took a range below the factor");
}

#[test]
fn non_voters_are_kept_replaced_and_removed_with_their_rule() {
    let mut model = cluster(9, 6, &[1, 4, 7]);
    set(&mut model, &[("default", "voters=eu:3 non_voters=us:1,ap:2")]);
    model.settle();
    model.kill(7);
    settle_for_good(&mut model);
    assert_eq!(regions(&model), ["eu eu eu+ap ap us"]);
    assert_eq!(model.held()[6], 0);
    set(&mut model, &[]);
    settle_for_good(&mut model);
    assert_eq!(regions(&model), ["ap eu us"]);
}

#[test]
fn ranges_merge_within_a_rule_and_never_across_its_bounds() {
    let mut model = cluster(9, 6, &[1, 2, 3]);
    let default = ("default", "voters=eu:3 non_voters=us:1");
    set(&mut model, &[default, ("third", "prefix=0x0003 voters=eu:3")]);
    model.settle();
    model.policy.merge_below_bytes = 1 << 20;
    settle_for_good(&mut model);
    let ids: Vec<u64> = model.view.ranges.iter().map(|it| it.descriptor.id.get()).collect();
    assert_eq!(ids, [1, 3, 4], "ranges merged across the bound of a rule");
    assert_eq!(regions(&model), ["eu eu eu+us", "eu eu eu", "eu eu eu+us"]);
    let merge = Operator::Merge { range: RangeId(3), into: RangeId(1) };
    let step = model.indexed().next_step(&merge, &model.view.ranges[1], &model.policy);
    assert!(matches!(step, Step::Abort { .. }), "{step:?}");
}

#[test]
fn the_placement_leader_follows_the_default_rule() {
    let (mut model, group) = (cluster(9, 1, &[1, 4, 7]), range(0, &[1, 4, 7], 7));
    let target = |model: &Model, restarting: &[StoreId]| {
        let restarting = restarting.iter().copied().collect();
        model.indexed().preferred_placement_leader(&group, &model.policy, &restarting)?.chosen
    };
    assert_eq!(target(&model, &[]), None);
    set(&mut model, &[("default", SURVIVING)]);
    assert_eq!(target(&model, &[]), Some(StoreId(1)));
    assert_eq!(target(&model, &[StoreId(1)]), Some(StoreId(4)));
    model.store_mut(1).wrong_clock = true;
    assert_eq!(target(&model, &[]), Some(StoreId(4)));
}

fn any_rule() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec![
        SURVIVING,
        "voters=5",
        "voters=3 leaders=ap/b",
        "voters=us:3 non_voters=eu:1,ap:2",
        "voters=ap:3,2 non_voters=us:1 leaders=eu,ap",
        "voters=eu:2,us/a:1 leaders=eu/c,us",
        "voters=eu:1,us:1,ap:1 non_voters=eu:2 leaders=us",
        "voters=eu:2,us:1 non_voters=eu/a:1",
    ])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(86), ..Default::default() })]

    /// The model checks after each step that no range survives fewer failures than before.
    #[test]
    fn any_change_of_rules_is_met(
        on in prop::sample::subsequence((1..=9).collect::<Vec<u64>>(), 3),
        changes in prop::collection::vec((any_rule(), any_rule()), 1..4),
        loads in prop::collection::vec(0..9_000_u64, 8),
    ) {
        let mut model = cluster(9, 8, &on);
        for (range, load) in model.view.ranges.iter_mut().zip(loads) {
            (range.load, range.size_bytes) = (load, load << 12);
        }
        for (default, other) in changes {
            set(&mut model, &[("default", default), ("other", &format!("prefix=0x0002 {other}"))]);
            settle_for_good(&mut model);
            for range in &model.view.ranges {
                let (rule, voters) = (model.rules.of(&range.descriptor).unwrap(), zones(range, true));
                let leader = range.leader.map(|leader| zone(leader.store));
                prop_assert_eq!(rule.shortfall(&voters, Some(&zones(range, false)), leader), None);
                prop_assert_eq!(voters.len(), rule.voter_count());
            }
        }
    }
}
