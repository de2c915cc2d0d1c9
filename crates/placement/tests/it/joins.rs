//! Stores join a cluster with ranges of very unequal sizes. Afterwards all stores have about the same replicas, leaders
//! and bytes, few replicas have moved twice, and scheduling stops.

use cribwork_placement::{Operator, RangeView};
use cribwork_types::StoreId;
use proptest::prelude::*;

use crate::model::{Model, Outcome, ROUND_MS, range, stores};

/// Two new stores get their share of 130 ranges within this time. Nothing may happen for as long afterwards.
const DEADLINE_MS: u64 = 60_000;

/// By how much a store may differ from the mean: ten percent, or one.
fn is_near(value: u64, mean: f64, one: f64) -> bool {
    (value as f64 - mean).abs() <= (mean / 10.0).max(one)
}

fn sum(model: &Model, count: impl Fn(&RangeView, StoreId) -> u64) -> (Vec<u64>, f64) {
    let of = |store: StoreId| model.view.ranges.iter().map(|range| count(range, store)).sum();
    let all: Vec<u64> = model.view.stores.iter().map(|store| of(store.id)).collect();
    let mean = all.iter().sum::<u64>() as f64 / all.len() as f64;
    (all, mean)
}

/// The result of a join.
struct Joined {
    /// The bytes on each store.
    carried: Vec<u64>,
    mean: f64,
    /// Replica moves beyond one for each replica on the new stores.
    detours: u64,
}

/// Three stores hold everything, `new` more join. All is done after `deadline_ms`.
fn join(sizes: &[u64], new: u64, deadline_ms: u64) -> Joined {
    let ranges = sizes.iter().zip(1..).map(|(size_bytes, id)| {
        let range = range(id, &[1, 2, 3], 1 + id % 3);
        RangeView { size_bytes: *size_bytes, ..range }
    });
    let mut model = Model::new(stores(3 + new), ranges.collect());
    let mut moves = 0;
    for at in 0..2 * deadline_ms / ROUND_MS {
        let round = model.round(&mut || Outcome::Done);
        for operator in round.decisions.iter().filter_map(|it| it.operator) {
            assert!(at * ROUND_MS < deadline_ms, "still scheduling: {operator:?}");
            moves += u64::from(matches!(operator, Operator::ChangeReplicas { .. }));
        }
    }
    assert!(model.is_idle());
    let holds = |range: &RangeView, store| u64::from(range.descriptor.replica_on(store).is_some());
    let (held, mean) = sum(&model, holds);
    assert!(held.iter().all(|count| is_near(*count, mean, 1.0)), "replicas: {held:?}");
    let leads =
        |range: &RangeView, store| u64::from(range.leader.is_some_and(|it| it.store == store));
    let (led, mean) = sum(&model, leads);
    assert!(led.iter().all(|count| is_near(*count, mean, 1.0)), "leaders: {led:?}");
    let detours = moves - held[3..].iter().sum::<u64>();
    let (carried, mean) = sum(&model, |range, store| holds(range, store) * range.size_bytes);
    Joined { carried, mean, detours }
}

#[test]
fn stores_that_join_a_loaded_cluster_hold_and_carry_their_share() {
    // The result of loading 2 GiB with a split size of 16 MiB, plus some empty ranges.
    let sizes = (0..130).map(|id| if id % 8 == 0 { 0 } else { (8 + id * 5 % 9) << 20 });
    let Joined { carried, mean, detours } = join(&sizes.collect::<Vec<_>>(), 2, DEADLINE_MS);
    assert!(carried.iter().all(|bytes| is_near(*bytes, mean, 0.0)), "bytes: {carried:?}");
    assert!(detours <= 2, "{detours} moves more than needed");
}

#[test]
fn numbers_are_even_where_sizes_cannot_be() {
    let mut sizes = vec![0; 60];
    sizes[7] = 1 << 30;
    join(&sizes, 2, DEADLINE_MS);
}

#[test]
fn a_few_large_ranges_cause_few_detours() {
    let sizes = [15, 0, 0, 0, 87, 10, 0, 1, 0, 15, 60, 0, 8, 70, 1, 0, 69].map(|mib| mib << 20);
    let Joined { carried, mean, detours } = join(&sizes, 2, DEADLINE_MS);
    assert!(
        carried.iter().all(|bytes| is_near(*bytes, mean, f64::from(87 << 19))),
        "bytes: {carried:?}"
    );
    assert!(detours <= 12, "{detours} moves more than needed");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]
    #[test]
    fn any_sizes_end_with_even_numbers(
        mib in prop::collection::vec(prop_oneof![Just(0u64), 0..2u64, 8..16u64, 60..96u64], 12..140),
        new in 1..3u64,
    ) {
        let sizes: Vec<u64> = mib.iter().map(|mib| mib << 20).collect();
        let Joined { carried, mean, detours } = join(&sizes, new, 4 * DEADLINE_MS);
        let largest = sizes.iter().max().copied().unwrap_or_default() as f64;
        prop_assert!(
            carried.iter().all(|bytes| is_near(*bytes, mean, largest)),
            "bytes: {carried:?}"
        );
        prop_assert!(detours <= 12 + sizes.len() as u64 / 4, "{detours} moves more than needed");
    }
}
