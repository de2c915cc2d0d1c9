//! With random loads, the stores' loads even out as far as possible, and no leader moves back.

use std::collections::BTreeSet;

use cribwork_placement::{HOT_RANGES, Operator, schedule};
use cribwork_types::{RangeId, StoreId};
use proptest::prelude::*;

use crate::model::{Model, Outcome, range, stores};

const ROUNDS: u32 = 1_000;
/// Rounds within which everything has settled.
const SETTLED: u32 = 300;

fn served(model: &Model) -> Vec<u64> {
    let by = |store: StoreId| {
        let led =
            model.view.ranges.iter().filter(|it| it.leader.is_some_and(|it| it.store == store));
        led.map(|range| range.load).sum()
    };
    model.view.stores.iter().map(|store| by(store.id)).collect()
}

/// The difference between the busiest and the idlest store.
fn gap(model: &Model) -> u64 {
    let served = served(model);
    served.iter().max().unwrap() - served.iter().min().unwrap()
}

/// Five stores; every three of them share as many ranges. Leaders are even in number before loads count.
fn cluster(ranges: u64) -> Model {
    let places: Vec<[u64; 3]> = (1..=5)
        .flat_map(|a| (a + 1..=5).flat_map(move |b| (b + 1..=5).map(move |c| [a, b, c])))
        .collect();
    let ranges = (0..ranges).map(|id| {
        let on = places[id as usize * 7 % places.len()];
        range(id + 1, &on, on[0])
    });
    let mut model = Model::new(stores(5), ranges.collect());
    (0..SETTLED).for_each(|_| drop(model.round(&mut || Outcome::Done)));
    assert!(model.is_idle());
    model
}

#[test]
fn busy_stores_get_relief_and_nothing_returns() {
    let mut model = cluster(40);
    for range in &mut model.view.ranges {
        let is_busy = range.leader.is_some_and(|leader| leader.store.get() <= 2);
        range.load = if is_busy { 2_000 + range.descriptor.id.get() * 10 } else { 50 };
    }
    let before = gap(&model);
    let mut left: BTreeSet<(RangeId, StoreId)> = BTreeSet::new();
    for _ in 0..ROUNDS {
        let round = model.round(&mut || Outcome::Done);
        for decision in &round.decisions {
            assert_eq!(decision.scheduler, HOT_RANGES, "{}", decision.summary);
            if let Some(Operator::TransferLeader { range, from, to }) = decision.operator {
                assert!(!left.contains(&(range, to)), "{} returns", decision.summary);
                left.insert((range, from));
            }
        }
    }
    let after = gap(&model);
    assert!(before > 16_000 && after < 4_000, "{before} became {after}");
    assert!(model.view.stores.iter().all(|store| store.leaders == 8), "leaders stay even");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
    /// Loads fluctuate constantly, by as much as averages of real loads do.
    #[test]
    fn any_loads_settle(
        loads in prop::collection::vec(prop_oneof![3 => 0..100u64, 2 => 500..4_000u64, 1 => 0..20_000u64], 5..60),
        noise in prop::collection::vec(0..5u64, 64),
    ) {
        let mut model = cluster(loads.len() as u64);
        for (range, load) in model.view.ranges.iter_mut().zip(&loads) {
            range.load = *load;
        }
        let (before, mut late) = (gap(&model), 0);
        for at in 0..ROUNDS {
            for (place, (range, load)) in model.view.ranges.iter_mut().zip(&loads).enumerate() {
                range.load = load * (98 + noise[(place * 7 + at as usize) % noise.len()]) / 100;
            }
            let round = model.round(&mut || Outcome::Done);
            late += if at >= SETTLED { round.decisions.len() } else { 0 };
        }
        prop_assert!(late <= 4, "{late} decisions after {SETTLED} rounds");
        for (range, load) in model.view.ranges.iter_mut().zip(&loads) {
            range.load = *load;
        }
        prop_assert!(gap(&model) <= before + before / 20, "{before} became {}", gap(&model));
        prop_assert!(schedule(&model.view, &model.policy).len() <= 2);
    }
}
