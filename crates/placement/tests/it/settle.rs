//! Random clusters suffer random faults for a while. After the faults end, scheduling must converge.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_placement::{
    COPYSETS, Decision, Operator, REPLICA_BALANCE, ReplicationFactor, StoreState, ZONE_SPREAD,
    explain_range, explain_store,
};
use cribwork_types::{RangeId, StoreId};
use proptest::prelude::*;

use crate::model::{Model, Outcome, Round, range, stores};

/// Rounds with faults, rounds in which loads only fluctuate, and all rounds.
const TROUBLE: u32 = 400;
const FLUCTUATING: u32 = 700;
const ROUNDS: u32 = 1_000;
/// Rounds that a cluster may take to repair and rebalance after the faults.
const RECOVERY: u32 = 200;

/// A small linear congruential generator: the same numbers on every run.
pub(crate) struct Numbers(pub(crate) u64);

impl Numbers {
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// 3 to 7 stores in 0 to 4 zones; sizes from nothing to a few full ranges.
fn random(numbers: &mut Numbers) -> Model {
    let count = 3 + numbers.below(5);
    let zones = numbers.below(5);
    let mut stores = stores(count);
    for store in &mut stores {
        if zones > 0 {
            store.zone = format!("z{}", numbers.below(zones));
        }
    }
    let full = numbers.below(3) * (32 << 20);
    let ranges = (1..=10 + numbers.below(40)).map(|id| {
        let mut places: Vec<u64> = (1..=count).collect();
        while places.len() > 3 {
            places.swap_remove(numbers.below(places.len() as u64) as usize);
        }
        let mut range = range(id, &places, places[numbers.below(3) as usize]);
        range.size_bytes = numbers.below(full + 1);
        range.load = numbers.below(4) * numbers.below(3_000);
        range
    });
    let ranges = ranges.collect();
    let mut model = Model::new(stores, ranges);
    model.policy.repair_after_ms = 10_000;
    model.policy.stray_learner_ms = 15_000;
    // Off, what is empty, a few or many.
    model.policy.merge_below_bytes = [0, 1, 16 << 20, 64 << 20][numbers.below(4) as usize];
    model
}

fn trouble(model: &mut Model, numbers: &mut Numbers) {
    let count = model.view.stores.len() as u64;
    let store = 1 + numbers.below(count);
    match numbers.below(100) {
        0 | 1 => model.kill(store),
        2..=5 => model.revive(store),
        6 => model.store_mut(store).state = StoreState::Draining,
        7 => model.store_mut(store).state = StoreState::Decommissioning,
        8 | 9 if model.store_mut(store).heartbeat_age_ms == 0 => {
            model.store_mut(store).state = StoreState::Up;
        }
        10 => {
            let factor = [1, 3, 5][numbers.below(3) as usize];
            model.policy.replication_factor = ReplicationFactor::new(factor).unwrap();
        }
        _ => {}
    }
    for range in &mut model.view.ranges {
        if numbers.below(20) == 0 {
            range.size_bytes = numbers.below(2 * range.size_bytes.max(1 << 20));
            range.load = numbers.below(4) * numbers.below(3_000);
        }
    }
}

/// How crowded the zones of a range are: the sum of squares.
fn crowding(model: &Model, range: RangeId) -> u64 {
    let mut zones: BTreeMap<String, u64> = BTreeMap::new();
    for voter in model.view.range(range).unwrap().descriptor.voters() {
        let store = model.view.store(voter.store).unwrap();
        let zone = match store.zone.is_empty() {
            true => format!("store {}", store.id),
            false => store.zone.clone(),
        };
        *zones.entry(zone).or_default() += 1;
    }
    zones.values().map(|count| count * count).sum()
}

/// Balancing moves never worsen a range's zone spread.
fn check_zones(model: &mut Model, round: &Round) {
    for decision in &round.decisions {
        let Some(Operator::ChangeReplicas { add: Some(add), remove: Some(remove), .. }) =
            decision.operator
        else {
            continue;
        };
        if ![REPLICA_BALANCE, ZONE_SPREAD, COPYSETS].contains(&decision.scheduler) {
            continue;
        }
        let before = crowding(model, decision.subject);
        let range = model.range_mut(decision.subject);
        let kept = range.descriptor.clone();
        let descriptor = std::sync::Arc::make_mut(&mut range.descriptor);
        let moved = descriptor.replicas.iter_mut().find(|it| it.store == remove).unwrap();
        moved.store = add;
        let after = crowding(model, decision.subject);
        model.range_mut(decision.subject).descriptor = kept;
        let better = decision.scheduler != ZONE_SPREAD || after < before;
        assert!(after <= before && better, "{}: {before} to {after}", decision.summary);
    }
}

/// True if all stores without a voter of the range are in one zone, which holds exactly one voter.
fn spare_stores_share_a_zone_with_one_voter(model: &Model, range: RangeId) -> bool {
    let voters: Vec<_> = model.view.range(range).unwrap().descriptor.voters().collect();
    let (inside, outside): (Vec<_>, Vec<_>) =
        model.view.stores.iter().partition(|store| voters.iter().any(|it| it.store == store.id));
    let mates = |zone: &str| inside.iter().filter(|store| store.zone == zone).count();
    let zones: BTreeSet<&str> = outside.iter().map(|store| store.zone.as_str()).collect();
    zones.len() == 1 && zones.iter().all(|zone| !zone.is_empty() && mates(zone) == 1)
}

fn check_at_rest(model: &Model, seed: u64) {
    let wanted = model.policy.replication_factor.get().min(model.view.stores.len());
    for range in &model.view.ranges {
        let id = range.descriptor.id;
        let voters = range.descriptor.voters().count();
        // Three voters gain none if the failure of the new ones' zone would then stop the range.
        let held_back =
            voters == 3 && wanted > 3 && spare_stores_share_a_zone_with_one_voter(model, id);
        assert!(voters == wanted || held_back, "seed {seed}: range {id}: {:?}", range.descriptor);
        assert!(held_back || range.descriptor.replicas.iter().all(|it| it.role.votes()));
        for decision in explain_range(&model.view, &model.policy, id) {
            assert_eq!(decision.operator, None, "seed {seed}: {}", decision.summary);
            assert!(!decision.summary.is_empty());
        }
    }
    let zones: BTreeSet<&str> = model.view.stores.iter().map(|it| it.zone.as_str()).collect();
    let unzoned = zones.contains("");
    for range in &model.view.ranges {
        let held: BTreeSet<StoreId> = range.descriptor.voters().map(|it| it.store).collect();
        let store = |id: &StoreId| model.view.store(*id).unwrap();
        let used: BTreeSet<&str> = held.iter().map(|id| store(id).zone.as_str()).collect();
        let most = zones.len().min(wanted);
        assert!(unzoned || used.len() == most, "seed {seed}: {used:?} of {zones:?}");
    }
    for store in &model.view.stores {
        assert!(explain_store(&model.view, &model.policy, None, store.id).len() >= 7);
    }
}

fn sizes(model: &Model) -> Vec<u64> {
    model.view.ranges.iter().map(|range| range.size_bytes).collect()
}

/// A thousand rounds of one cluster. Returns how many ranges were merged away.
fn run(seed: u64) -> usize {
    let mut numbers = Numbers(seed);
    let mut model = random(&mut numbers);
    let count = model.view.ranges.len();
    let mut usual: Vec<u64> = Vec::new();
    let (mut moves, mut last, mut merged_at) = (0, 0, 0);
    let (mut merges, mut left) = (0, 0);
    for at in 0..ROUNDS {
        match at {
            0..TROUBLE => trouble(&mut model, &mut numbers),
            TROUBLE => {
                for store in &mut model.view.stores {
                    (store.state, store.heartbeat_age_ms) = (StoreState::Up, 0);
                }
                usual = sizes(&model);
                left = usual.len();
            }
            // One percent up and down.
            _ if at < FLUCTUATING => {
                for (range, size) in model.view.ranges.iter_mut().zip(&usual) {
                    range.size_bytes = size - size / 100 + numbers.below(size / 50 + 1);
                }
            }
            _ => {}
        }
        let noisy = at < TROUBLE;
        let ranges = model.view.ranges.len();
        let round = model.round(&mut || match numbers.below(if noisy { 4 } else { 3 }) {
            0 => Outcome::Slow,
            1 => Outcome::Joint,
            _ => Outcome::Done,
        });
        check_zones(&mut model, &round);
        let replicas = round.decisions.iter().filter_map(|it| it.operator);
        let replicas = replicas.filter(|it| matches!(it, Operator::ChangeReplicas { .. })).count();
        let is_merge = |it: &&Decision| matches!(it.operator, Some(Operator::Merge { .. }));
        if !noisy {
            merges += round.decisions.iter().filter(is_merge).count();
        }
        if model.view.ranges.len() < ranges {
            // Balance has other ranges to work with from now on.
            usual = sizes(&model);
            (moves, merged_at) = (0, at);
        }
        if at >= TROUBLE.max(merged_at) + RECOVERY {
            moves += replicas;
        }
        if !round.decisions.is_empty() {
            last = at;
        }
    }
    // A merge that sizes allow only now is followed by a change of leaders or two.
    let rest = (FLUCTUATING + 20).max(merged_at + 40);
    assert!(merged_at < FLUCTUATING + 100, "seed {seed}: still merging in round {merged_at}");
    let merged = left - model.view.ranges.len();
    assert!(merges <= merged, "seed {seed}: {merges} merges begun, {merged} done");
    assert!(model.is_idle() && last < rest, "seed {seed}: still scheduling in round {last}");
    assert!(moves <= 3, "seed {seed}: {moves} replicas moved for sizes that only fluctuate");
    check_at_rest(&model, seed);
    count - model.view.ranges.len()
}

#[test]
fn a_thousand_rounds_settle_without_oscillation() {
    let merged: usize = (0..40).map(run).sum();
    assert!(merged > 300, "{merged} merges");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]
    #[test]
    fn any_cluster_settles(seed in any::<u64>()) {
        run(seed);
    }
}

/// New stores fill up, and then scheduling stops: no replica moves back.
#[test]
fn stores_that_join_get_their_share_and_nothing_returns() {
    let ranges = (1..=30).map(|id| range(id, &[1, 2, 3], 1 + id % 3)).collect();
    let mut model = Model::new(stores(5), ranges);
    let mut left: BTreeSet<(RangeId, StoreId)> = BTreeSet::new();
    let mut moves = 0;
    for _ in 0..300 {
        let round = model.round(&mut || Outcome::Done);
        for operator in round.decisions.iter().filter_map(|it| it.operator) {
            if let Operator::ChangeReplicas { range, add, remove } = operator {
                assert!(!left.contains(&(range, add.unwrap())), "range {range} goes back");
                left.insert((range, remove.unwrap()));
                moves += 1;
            }
        }
    }
    assert!(model.is_idle());
    let held = |store: u64| {
        let on = |it: &&cribwork_placement::RangeView| {
            it.descriptor.replica_on(StoreId(store)).is_some()
        };
        model.view.ranges.iter().filter(on).count()
    };
    assert_eq!((1..=5).map(held).collect::<Vec<_>>(), [18, 18, 18, 18, 18]);
    assert_eq!(moves, 36, "no replica moved twice");
}
