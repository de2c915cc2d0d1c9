//! Replica balance: stores hold about as many replicas as each other, and carry about the same load. The
//! load of a store is the bytes of its replicas and a fixed weight for each.
//!
//! **Numbers come first.** A store that holds more replicas than a few percent above the mean (or one
//! above it) gives one to a store with at least two less, and a store that holds as many too few takes
//! one. Of what could go, that replica goes whose weight evens out loads at the same pace. Then **loads**:
//! a replica of weight `w` moves from a store to one whose load is at least `2 w` less, if both hold
//! a fair number afterwards, too. Where none may, two stores **exchange** a heavy replica for a light one.
//!
//! **It settles.** Let `N` be the sum over stores of the squared number of replicas too many or too few, and
//! `L` the sum of squared loads. The first kind of move makes `N` smaller; the others leave it as it is or
//! make it smaller, and make `L` smaller. So `(N, L)` falls lexicographically with every move, and nothing is
//! undone. Moves for loads leave a pair of stores as close as possible, far below the spread at which the
//! next one begins, so that loads that only tremble move nothing.
//!
//! No move makes the zones of a range worse, so this and zone spread do not fight.

mod explain;

use std::collections::BTreeMap;

use cribwork_types::StoreId;
use cribwork_types::seeded::{Bug, has};

use crate::replicas::{Books, Urgency};
use crate::{Decision, RangeView, StoreView, repair};

pub(crate) use explain::look;

/// The name under which replica balance signs its decisions.
pub const REPLICA_BALANCE: &str = "replica-balance";

#[derive(Clone, Copy)]
struct Move<'a> {
    range: &'a RangeView,
    from: StoreId,
    to: StoreId,
}

/// The replicas of each store.
type Held<'a> = BTreeMap<StoreId, Vec<&'a RangeView>>;

/// How far stores may differ, and their mean.
pub(crate) struct Spread {
    /// Mean load.
    pub(crate) mean: u64,
    /// How far the loads of two stores may differ.
    pub(crate) allowed: u64,
    /// How many replicas a store holds at least and at most.
    pub(crate) fair: std::ops::RangeInclusive<u64>,
    pub(crate) stores: usize,
}

impl Spread {
    pub(crate) fn of(books: &Books<'_>) -> Self {
        let stores: Vec<StoreId> = taking_part(books).map(|store| store.id).collect();
        let count = stores.len().max(1) as u64;
        let percent = books.policy.load_spread_percent;
        let mean = stores.iter().map(|store| books.load(*store)).sum::<u64>() / count;
        let held: u64 = stores.iter().map(|store| books.held(*store)).sum();
        // Of all stores together, so that nothing is rounded before the end.
        let off = (held * percent / 100).max(count);
        Self {
            mean,
            allowed: mean.saturating_mul(percent) / 100,
            fair: held.saturating_sub(off).div_ceil(count)..=(held + off) / count,
            stores: stores.len(),
        }
    }

    /// True if a move from a store with `from` replicas to one with `to` is due for their numbers alone.
    fn numbers_differ(&self, from: u64, to: u64) -> bool {
        if has(Bug::BalanceRestless) {
            return to < from;
        }
        to + 2 <= from && (from > *self.fair.end() || to < *self.fair.start())
    }

    /// True if such a move leaves numbers fair, or fairer than they are.
    fn numbers_allow(&self, from: u64, to: u64) -> bool {
        to < from || (from > *self.fair.start() && to < *self.fair.end())
    }

    /// True if replica balance would have no more to do after a move than before.
    pub(crate) fn stays(
        &self,
        books: &Books<'_>,
        range: &RangeView,
        from: StoreId,
        to: StoreId,
    ) -> bool {
        let (weight, more, less) = (books.weight(range), books.load(from), books.load(to));
        // Nobody carries more or less than one of the two did, or than is left alone.
        less + weight <= more.max(self.mean + self.allowed / 2)
            && more.saturating_sub(weight) >= less.min(self.mean - self.allowed / 2)
            && self.numbers_allow(books.held(from), books.held(to))
    }
}

fn taking_part<'a>(books: &Books<'a>) -> impl Iterator<Item = &'a StoreView> {
    let policy = books.policy;
    books.view.stores.iter().filter(move |store| store.may_lead(policy))
}

/// Plans moves from stores that hold or carry much to stores that hold or carry little.
pub(crate) fn schedule(books: &mut Books<'_>) -> Vec<Decision> {
    let mut decisions = Vec::new();
    let mut held = Held::new();
    for range in &books.view.ranges {
        for voter in range.descriptor.voters() {
            held.entry(voter.store).or_default().push(range);
        }
    }
    while books.has_room(Urgency::Balance) {
        let spread = Spread::of(books);
        let one = even_numbers(books, &held, &spread).or_else(|| even_loads(books, &held, &spread));
        let moves = match one {
            Some(found) => vec![(found, None)],
            None => match exchange(books, &held, &spread) {
                Some((heavy, light)) => {
                    vec![(heavy, Some(light.range)), (light, Some(heavy.range))]
                }
                None => break,
            },
        };
        for (found, other) in moves {
            let decision = explain::decision(books, &found, other);
            if let Some(operator) = &decision.operator {
                books.note(operator, Some(found.range));
            }
            decisions.push(decision);
        }
    }
    decisions
}

/// Pairs of stores that may give and take `changes` replicas, the most different ones by `measure` first.
fn pairs(
    books: &Books<'_>,
    changes: usize,
    measure: impl Fn(StoreId) -> (u64, u64),
) -> Vec<(StoreId, StoreId)> {
    let free = |store: &&StoreView| books.store_room(store.id, Urgency::Balance) >= changes;
    let mut stores: Vec<&StoreView> = taking_part(books).filter(free).collect();
    stores.sort_by_key(|store| (measure(store.id), store.id));
    let takers: Vec<StoreId> =
        stores.iter().filter(|store| books.unfit(store).is_none()).map(|store| store.id).collect();
    let givers = stores.iter().rev().map(|store| store.id);
    let pair = |from| takers.iter().filter(move |to| **to != from).map(move |to| (from, *to));
    givers.flat_map(pair).collect()
}

/// The replicas on `from` that `to` could take.
fn movable<'b, 'a>(
    books: &'b Books<'a>,
    held: &'b Held<'a>,
    from: StoreId,
    to: StoreId,
) -> impl Iterator<Item = &'a RangeView> + use<'b, 'a> {
    let may_move = move |range: &&RangeView| {
        range.descriptor.replica_on(to).is_none()
            && books.zone_mates(range, to, Some(from)) <= books.zone_mates(range, from, None)
            && books.blocked(range).is_none()
            && repair::unmovable(books, range).is_none()
    };
    held.get(&from).into_iter().flatten().copied().filter(may_move)
}

/// Followers go first: a leader has to hand over before.
fn leads(range: &RangeView, store: StoreId) -> bool {
    range.leader.is_some_and(|leader| leader.store == store)
}

/// Between the stores whose numbers of replicas differ most.
fn even_numbers<'a>(books: &Books<'a>, held: &Held<'a>, spread: &Spread) -> Option<Move<'a>> {
    for (from, to) in pairs(books, 1, |store| (books.held(store), books.load(store))) {
        let (more, less) = (books.held(from), books.held(to));
        if !spread.numbers_differ(more, less) {
            continue;
        }
        // Numbers and loads come to be even at once if each of the replicas that go weighs this.
        let ideal = books.load(from).saturating_sub(books.load(to)) / (more - less);
        let best = movable(books, held, from, to).min_by_key(|range| {
            (leads(range, from), books.weight(range).abs_diff(ideal), range.descriptor.id)
        });
        if let Some(range) = best {
            return Some(Move { range, from, to });
        }
    }
    None
}

/// Between the stores whose loads differ most.
fn even_loads<'a>(books: &Books<'a>, held: &Held<'a>, spread: &Spread) -> Option<Move<'a>> {
    for (from, to) in pairs(books, 1, |store| (books.load(store), 0)) {
        let excess = books.load(from).saturating_sub(books.load(to));
        if excess <= spread.allowed || !spread.numbers_allow(books.held(from), books.held(to)) {
            continue;
        }
        let evens_out = |range: &&RangeView| books.weight(range).saturating_mul(2) <= excess;
        let best = movable(books, held, from, to).filter(evens_out).min_by_key(|range| {
            (leads(range, from), excess - books.weight(range), range.descriptor.id)
        });
        if let Some(range) = best {
            return Some(Move { range, from, to });
        }
    }
    None
}

/// Two moves in opposite directions, between the stores whose loads differ most. It copies two replicas, so it
/// has to make up for a quarter of the difference, or of the heavier replica, at least.
fn exchange<'a>(
    books: &Books<'a>,
    held: &Held<'a>,
    spread: &Spread,
) -> Option<(Move<'a>, Move<'a>)> {
    if books.room(Urgency::Balance) < 2 {
        return None;
    }
    let is_fit = |store| books.view.store(store).is_some_and(|store| books.unfit(store).is_none());
    for (from, to) in pairs(books, 2, |store| (books.load(store), 0)) {
        let excess = books.load(from).saturating_sub(books.load(to));
        if excess <= spread.allowed || !is_fit(from) {
            continue;
        }
        let mut light: Vec<_> =
            movable(books, held, to, from).map(|range| (books.weight(range), range)).collect();
        light.sort_by_key(|(weight, range)| (*weight, range.descriptor.id));
        // With a range this much lighter in return, the stores carry the same afterwards.
        let ideal = excess / 2;
        let pair = |heavy: &'a RangeView| {
            let weight = books.weight(heavy);
            let place = light.partition_point(|(light, _)| light + ideal < weight);
            let near = &light[place.saturating_sub(1)..(place + 1).min(light.len())];
            let miss = |light: u64| weight.saturating_sub(light).abs_diff(ideal);
            let best = near.iter().map(|(light, range)| (miss(*light), heavy, *range));
            best.min_by_key(|(miss, ..)| *miss)
        };
        let pairs = movable(books, held, from, to).filter_map(pair);
        let best = pairs.min_by_key(|(miss, heavy, _)| (*miss, heavy.descriptor.id));
        let pays = |(miss, heavy, light): &(u64, &RangeView, &RangeView)| {
            let (heavy, light) = (books.weight(heavy), books.weight(light));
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
