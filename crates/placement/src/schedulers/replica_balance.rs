//! The replica balance scheduler: gives all stores about the same number of replicas and about the same load. A store's
//! load is the size of its replicas plus a fixed weight for each.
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
//! head of an etcd namespace is never moved.

mod explain;

use std::collections::BTreeMap;

use cribwork_types::StoreId;
use cribwork_types::mutant;

use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::schedulers::{heads, repair};
use crate::{Decision, RangeView, StoreView};

pub(crate) use explain::decide;

/// The name of the replica balance scheduler.
pub const REPLICA_BALANCE: &str = "replica-balance";

#[derive(Clone, Copy)]
struct Move<'a> {
    range: &'a RangeView,
    from: StoreId,
    to: StoreId,
}

/// The replicas of each store.
type Held<'a> = BTreeMap<StoreId, Vec<&'a RangeView>>;

/// The mean over the stores, and the tolerated deviations.
pub(crate) struct Spread {
    /// Mean load.
    pub(crate) mean: u64,
    /// The tolerated difference between the loads of two stores. It is at least half the largest range: a store with
    /// few replicas would need many moves to get closer, and that range's next split would undo them.
    pub(crate) allowed: u64,
    /// The tolerated range of a store's replica count.
    pub(crate) fair: std::ops::RangeInclusive<u64>,
    pub(crate) stores: usize,
}

impl Spread {
    pub(crate) fn of(ledger: &ReplicaLedger<'_>) -> Self {
        let stores: Vec<StoreId> = eligible(ledger).map(|store| store.id).collect();
        let count = stores.len().max(1) as u64;
        let percent = ledger.policy.load_spread_percent;
        let mean = stores.iter().map(|store| ledger.load(*store)).sum::<u64>() / count;
        let held: u64 = stores.iter().map(|store| ledger.held(*store)).sum();
        // Computed over all stores together, so that rounding happens only at the end.
        let off = (held * percent / 100).max(count);
        Self {
            mean,
            allowed: (mean.saturating_mul(percent) / 100).max(ledger.largest() / 2),
            fair: held.saturating_sub(off).div_ceil(count)..=(held + off) / count,
            stores: stores.len(),
        }
    }

    /// True if the replica counts alone call for a move from a store with `from` replicas to one with `to`.
    fn counts_differ(&self, from: u64, to: u64) -> bool {
        if mutant!(BalanceRestless) {
            return to < from;
        }
        to + 2 <= from && (from > *self.fair.end() || to < *self.fair.start())
    }

    /// True if such a move keeps the counts fair, or makes them fairer.
    fn counts_allow(&self, from: u64, to: u64) -> bool {
        to < from || (from > *self.fair.start() && to < *self.fair.end())
    }

    /// True if a move would give replica balance no additional work.
    pub(crate) fn stays(
        &self,
        ledger: &ReplicaLedger<'_>,
        range: &RangeView,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        let (weight, more, less) = (ledger.weight(range), ledger.load(from), ledger.load(to));
        // Neither store ends up beyond the other's previous load, unless it stays within the tolerance.
        less + weight <= more.max(self.mean + self.allowed / 2)
            && more.saturating_sub(weight) >= less.min(self.mean.saturating_sub(self.allowed / 2))
            && self.counts_allow(ledger.held(from), ledger.held(to))
    }
}

fn eligible<'a>(ledger: &ReplicaLedger<'a>) -> impl Iterator<Item = &'a StoreView> {
    let policy = ledger.policy;
    ledger.view.stores.iter().filter(move |store| store.may_lead(policy))
}

/// Plans moves from stores with many replicas or a high load to stores with few or a low one.
pub(crate) fn schedule(ledger: &mut ReplicaLedger<'_>) -> Vec<Decision> {
    let mut decisions = Vec::new();
    let mut held = Held::new();
    for range in &ledger.view.ranges {
        for voter in range.descriptor.voters() {
            held.entry(voter.store).or_default().push(range);
        }
    }
    while ledger.has_room(Urgency::Balance) {
        let spread = Spread::of(ledger);
        let one =
            even_counts(ledger, &held, &spread).or_else(|| even_loads(ledger, &held, &spread));
        let moves = match one {
            Some(found) => vec![(found, None)],
            None => match exchange(ledger, &held, &spread) {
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

/// The replicas on `from` that `to` could take.
fn movable<'b, 'a>(
    ledger: &'b ReplicaLedger<'a>,
    held: &'b Held<'a>,
    from: StoreId,
    to: StoreId,
) -> impl Iterator<Item = &'a RangeView> + use<'b, 'a> {
    let may_move = move |range: &&RangeView| {
        range.descriptor.replica_on(to).is_none()
            && ledger.zone_peers(range, to, Some(from)) <= ledger.zone_peers(range, from, None)
            && !heads::is_led_by(range, from)
            && ledger.blocked(range).is_none()
            && repair::unmovable(ledger, range).is_none()
    };
    held.get(&from).into_iter().flatten().copied().filter(may_move)
}

/// Followers are preferred, because moving a leader needs a leadership transfer first.
fn leads(range: &RangeView, store: StoreId) -> bool {
    range.leader.is_some_and(|leader| leader.store == store)
}

/// Finds a move between the stores whose replica counts differ most.
fn even_counts<'a>(
    ledger: &ReplicaLedger<'a>,
    held: &Held<'a>,
    spread: &Spread,
) -> Option<Move<'a>> {
    for (from, to) in pairs(ledger, 1, |store| (ledger.held(store), ledger.load(store))) {
        let (more, less) = (ledger.held(from), ledger.held(to));
        if !spread.counts_differ(more, less) {
            continue;
        }
        // Counts and loads become even together if each moved replica has this weight.
        let ideal = ledger.load(from).saturating_sub(ledger.load(to)) / (more - less);
        let best = movable(ledger, held, from, to).min_by_key(|range| {
            (leads(range, from), ledger.weight(range).abs_diff(ideal), range.descriptor.id)
        });
        if let Some(range) = best {
            return Some(Move { range, from, to });
        }
    }
    None
}

/// Finds a move between the stores whose loads differ most.
fn even_loads<'a>(
    ledger: &ReplicaLedger<'a>,
    held: &Held<'a>,
    spread: &Spread,
) -> Option<Move<'a>> {
    for (from, to) in pairs(ledger, 1, |store| (ledger.load(store), 0)) {
        let excess = ledger.load(from).saturating_sub(ledger.load(to));
        if excess <= spread.allowed || !spread.counts_allow(ledger.held(from), ledger.held(to)) {
            continue;
        }
        let evens_out = |range: &&RangeView| ledger.weight(range).saturating_mul(2) <= excess;
        let best = movable(ledger, held, from, to).filter(evens_out).min_by_key(|range| {
            (leads(range, from), excess - ledger.weight(range), range.descriptor.id)
        });
        if let Some(range) = best {
            return Some(Move { range, from, to });
        }
    }
    None
}

/// Finds two moves in opposite directions between the stores whose loads differ most. An exchange copies two replicas,
/// so it must gain at least a quarter of the difference, or of the heavier replica's weight.
fn exchange<'a>(
    ledger: &ReplicaLedger<'a>,
    held: &Held<'a>,
    spread: &Spread,
) -> Option<(Move<'a>, Move<'a>)> {
    if ledger.room(Urgency::Balance) < 2 {
        return None;
    }
    let is_fit =
        |store| ledger.view.store(store).is_some_and(|store| ledger.ineligible(store).is_none());
    for (from, to) in pairs(ledger, 2, |store| (ledger.load(store), 0)) {
        let excess = ledger.load(from).saturating_sub(ledger.load(to));
        if excess <= spread.allowed || !is_fit(from) {
            continue;
        }
        let mut light: Vec<_> =
            movable(ledger, held, to, from).map(|range| (ledger.weight(range), range)).collect();
        light.sort_by_key(|(weight, range)| (*weight, range.descriptor.id));
        // If the returned replica is lighter by this much, both stores end up with the same load.
        let ideal = excess / 2;
        let pair = |heavy: &'a RangeView| {
            let weight = ledger.weight(heavy);
            let place = light.partition_point(|(light, _)| light + ideal < weight);
            let near = &light[place.saturating_sub(1)..(place + 1).min(light.len())];
            let miss = |light: u64| weight.saturating_sub(light).abs_diff(ideal);
            let best = near.iter().map(|(light, range)| (miss(*light), heavy, *range));
            best.min_by_key(|(miss, ..)| *miss)
        };
        let pairs = movable(ledger, held, from, to).filter_map(pair);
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
