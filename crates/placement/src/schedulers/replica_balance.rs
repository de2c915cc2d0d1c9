//! The replica balance scheduler: gives all stores about the same number of replicas and about the same load. A store's
//! load is the size of its replicas plus a fixed weight for each. If the disks differ, counts and loads are
//! compared in proportion to their sizes, and so are the sums below.
//!
//! There are three kinds of move, tried in this order:
//!
//! 1. **Counts.** A store whose replica count is more than a few percent (at least one) above the mean gives a replica
//!    to a store with at least two fewer. Likewise, a store that far below the mean takes one. The replica is chosen so
//!    that loads even out at the same rate as counts.
//! 2. **Loads.** A replica of weight `w` moves to a store whose load is lower by at least `2 w`, if both replica counts
//!    remain fair.
//! 3. **Exchange.** If no such move exists, two stores swap a heavy replica for a light one.
//!
//! **Convergence.** Let `N` be the sum over stores of the squared surplus or deficit of replicas, and `L` the sum of
//! squared loads. The first kind of move reduces `N`. The others reduce `L` and do not increase `N`. So `(N, L)` falls
//! lexicographically with every move, and no move is undone. A load move leaves its two stores as close as possible,
//! far below the threshold for the next move, so small fluctuations in load move nothing.
//!
//! No move worsens a range's zone spread, so this scheduler does not conflict with that one. The replica that leads the
//! head of an etcd namespace is never moved. Among the replicas that could move between two stores, those that harm the
//! copysets least come first.

mod explain;
mod movable;
mod spread;

use cribwork_types::StoreId;

use crate::schedulers::replica_ledger::{FULL_SHARE, ReplicaLedger, Urgency, scale};
use crate::{Decision, RangeView, StoreView};
use movable::{Course, course_max, movable};
use spread::eligible;

pub(crate) use explain::decide;
pub(crate) use spread::Spread;

/// The name of the replica balance scheduler.
pub const REPLICA_BALANCE: &str = "replica-balance";

#[derive(Clone, Copy)]
struct Move<'a> {
    range: &'a RangeView,
    from: StoreId,
    to: StoreId,
}

/// Plans moves from stores with many replicas or a high load to stores with few or a low one.
pub(crate) fn schedule(ledger: &mut ReplicaLedger<'_>) -> Vec<Decision> {
    let mut decisions = Vec::new();
    while ledger.has_room(Urgency::Balance) {
        let (spread, worst) = (Spread::of(ledger), course_max(ledger));
        // Ranges that are on their way to another copyset go on before others depart.
        let one = even_counts(ledger, &spread, Course::Continues)
            .or_else(|| (worst > Course::Continues).then(|| even_counts(ledger, &spread, worst))?)
            .or_else(|| even_loads(ledger, &spread, worst));
        let moves = match one {
            Some(found) => vec![(found, None)],
            None => match exchange(ledger, &spread, worst) {
                Some((heavy, light)) => {
                    vec![(heavy, Some(light.range)), (light, Some(heavy.range))]
                }
                None => break,
            },
        };
        for (found, other) in moves {
            let decision = explain::decision(ledger, &found, other);
            if let Some(operator) = &decision.operator {
                ledger.record(operator, Some(found.range));
            }
            decisions.push(decision);
        }
    }
    decisions
}

/// The (source, target) pairs of stores with room for `changes` more replica changes, those that differ most by
/// `measure` first.
fn pairs(
    ledger: &ReplicaLedger<'_>,
    changes: usize,
    measure: impl Fn(StoreId) -> (u64, u64),
) -> Vec<(StoreId, StoreId)> {
    let free = |store: &&StoreView| ledger.store_room(store.id, Urgency::Balance) >= changes;
    let mut stores: Vec<&StoreView> = eligible(ledger).filter(free).collect();
    stores.sort_by_key(|store| (measure(store.id), store.id));
    let targets: Vec<StoreId> = stores
        .iter()
        .filter(|store| ledger.ineligible(store).is_none())
        .map(|store| store.id)
        .collect();
    let sources = stores.iter().rev().map(|store| store.id);
    let pair = |from| targets.iter().filter(move |to| **to != from).map(move |to| (from, *to));
    sources.flat_map(pair).collect()
}

/// Followers are preferred, because moving a leader needs a leadership transfer first.
fn leads(range: &RangeView, store: StoreId) -> bool {
    range.leader.is_some_and(|leader| leader.store == store)
}

/// Finds a move between the stores whose replica counts differ most.
fn even_counts<'a>(ledger: &ReplicaLedger<'a>, spread: &Spread, worst: Course) -> Option<Move<'a>> {
    // In thousandths of a replica, as if the store had the largest disk.
    let count = |store| scale(ledger.held(store), 1000 * FULL_SHARE, ledger.share(store));
    for (from, to) in pairs(ledger, 1, |store| (count(store), ledger.level(store))) {
        if !spread.counts_differ(ledger, from, to) {
            continue;
        }
        // Counts and loads become even together if each moved replica has this weight.
        let excess = ledger.level(from).saturating_sub(ledger.level(to));
        let ideal = scale(excess, 1000, count(from).saturating_sub(count(to)).max(1));
        let best = movable(ledger, (from, to), worst).min_by_key(|(harm, range)| {
            (*harm, leads(range, from), ledger.weight(range).abs_diff(ideal), range.descriptor.id)
        });
        if let Some((_, range)) = best {
            return Some(Move { range, from, to });
        }
    }
    None
}

/// Finds a move between the stores whose loads differ most.
fn even_loads<'a>(ledger: &ReplicaLedger<'a>, spread: &Spread, worst: Course) -> Option<Move<'a>> {
    for (from, to) in pairs(ledger, 1, |store| (ledger.level(store), 0)) {
        if !spread.loads_differ(ledger, from, to) || !spread.counts_allow(ledger, from, to) {
            continue;
        }
        let gap = ledger.gap(from, to);
        let movable = movable(ledger, (from, to), worst);
        let even_out = movable.filter(|(_, range)| ledger.weight(range).saturating_mul(2) <= gap);
        let best = even_out.min_by_key(|(harm, range)| {
            (*harm, leads(range, from), gap - ledger.weight(range), range.descriptor.id)
        });
        if let Some((_, range)) = best {
            return Some(Move { range, from, to });
        }
    }
    None
}

/// Finds two moves in opposite directions between the stores whose loads differ most. An exchange copies two replicas,
/// so it must gain at least a quarter of the difference, or of the heavier replica's weight.
fn exchange<'a>(
    ledger: &ReplicaLedger<'a>,
    spread: &Spread,
    worst: Course,
) -> Option<(Move<'a>, Move<'a>)> {
    if ledger.room(Urgency::Balance) < 2 {
        return None;
    }
    let is_fit =
        |store| ledger.view.store(store).is_some_and(|store| ledger.ineligible(store).is_none());
    for (from, to) in pairs(ledger, 2, |store| (ledger.level(store), 0)) {
        if !spread.loads_differ(ledger, from, to) || !is_fit(from) {
            continue;
        }
        let between = |from, to| movable(ledger, (from, to), worst).map(|(_, range)| range);
        let mut light: Vec<_> =
            between(to, from).map(|range| (ledger.weight(range), range)).collect();
        light.sort_by_key(|(weight, range)| (*weight, range.descriptor.id));
        // If the returned replica is lighter by this much, both stores end up with the same level.
        let ideal = ledger.gap(from, to) / 2;
        let pair = |heavy: &'a RangeView| {
            let weight = ledger.weight(heavy);
            let place = light.partition_point(|(light, _)| light + ideal < weight);
            let near = &light[place.saturating_sub(1)..(place + 1).min(light.len())];
            let miss = |light: u64| weight.saturating_sub(light).abs_diff(ideal);
            let best = near.iter().map(|(light, range)| (miss(*light), heavy, *range));
            best.min_by_key(|(miss, ..)| *miss)
        };
        let pairs = between(from, to).filter_map(pair);
        let best = pairs.min_by_key(|(miss, heavy, _)| (*miss, heavy.descriptor.id));
        let pays = |(miss, heavy, light): &(u64, &RangeView, &RangeView)| {
            let (heavy, light) = (ledger.weight(heavy), ledger.weight(light));
            let gain = heavy.saturating_sub(light);
            *miss <= ideal - ideal / 4 || (gain < ideal && gain >= heavy / 4)
        };
        if let Some((_, heavy, light)) = best.filter(pays) {
            let there = Move { range: heavy, from, to };
            return Some((there, Move { range: light, from: to, to: from }));
        }
    }
    None
}
