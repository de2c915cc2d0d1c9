//! The copyset scheduler: moves the replicas that the other schedulers have left with the wrong peers.
//!
//! A follower moves if its store shares too many ranges with another of the range's stores, or if it is outside the
//! leader's copyset. No move may give replica balance work, so where a single one would, two ranges swap followers.
//! The scheduler runs last, and only while no operator does. So a cluster whose replicas were placed without copysets
//! changes by at most two moves at a time.
//!
//! **Convergence.** Let `O` be the sum over pairs of stores of the ranges that they share beyond their limit, and `S`
//! the number of followers outside their leader's copyset. No move fills a pair beyond its limit, so each single move
//! or swap reduces `O`, or keeps `O` and reduces `S`. The copysets follow the replicas, so `S` is counted again with
//! those that the move would give. No leader moves, so leader balance is not undone either.

use std::collections::BTreeMap;

use cribwork_types::{StoreId, mutant};

use crate::cluster::copysets::Placed;
use crate::cluster::range_table::LayoutRanges;
use crate::layout::Layout;
use crate::schedulers::repair;
use crate::schedulers::replica_balance::Spread;
use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::{Decision, Operator, RangeView, StoreView};

/// The name of the copyset scheduler.
#[doc(hidden)]
pub const COPYSETS: &str = "copysets";

/// How many ranges of a layout, and how many moves between two stores, a pass considers.
const TRIES_MAX: usize = 8;
/// For how many moves a pass works out the copysets that they would give.
const FORECASTS_MAX: usize = 32;

#[derive(Clone, Copy)]
struct Move<'a> {
    range: &'a RangeView,
    from: StoreId,
    to: StoreId,
}

/// Plans one move, or one swap.
pub(crate) fn schedule(ledger: &ReplicaLedger<'_>) -> Vec<Decision> {
    let view = ledger.view;
    if !view.copysets.apply() || !view.extra.regroups || !view.operators.is_empty() {
        return Vec::new();
    }
    let spread = Spread::of(ledger);
    let mut tries: BTreeMap<(StoreId, StoreId), usize> = BTreeMap::new();
    let mut forecasts = 0..FORECASTS_MAX;
    let mut is_useful = |(there, back): &(Move<'_>, Option<Move<'_>>)| {
        let moves: Vec<Move<'_>> = [*there].into_iter().chain(*back).collect();
        moves.iter().any(|it| relieves(ledger, *it))
            || (forecasts.next().is_some() && leaves_fewer_strays(ledger, &moves))
    };
    for alike in view.ranges.layouts() {
        for (from, to) in wanted_moves(ledger, alike) {
            let tried = tries.entry((from, to)).or_default();
            for range in ready(ledger, alike).take(TRIES_MAX - *tried) {
                *tried += 1;
                let moves = balanced(ledger, &spread, Move { range, from, to });
                if let Some((there, back)) = moves.filter(&mut is_useful) {
                    let first = decision(ledger, there, back.map(|back| back.range));
                    let second = back.map(|back| decision(ledger, back, Some(range)));
                    return [first].into_iter().chain(second).collect();
                }
            }
        }
    }
    Vec::new()
}

/// True if the move takes a follower from a store that shares too many ranges with another of its range.
fn relieves(ledger: &ReplicaLedger<'_>, planned: Move<'_>) -> bool {
    let layout = Layout::of(&planned.range.descriptor, planned.range.leader);
    ledger.view.copysets.crowded_peer(planned.from, layout.voters()).is_some()
}

fn leaves_fewer_strays(ledger: &ReplicaLedger<'_>, moves: &[Move<'_>]) -> bool {
    let of = |layout: &Layout, count| Placed {
        voters: layout.voters().to_vec(),
        leader: layout.leader(),
        count,
    };
    let view = ledger.view;
    let mut placed: Vec<Placed> = view.ranges.layouts().map(|it| of(it.layout, it.len())).collect();
    let before = view.copysets.strays(&placed);
    for Move { range, from, to } in moves {
        let mut moved = of(&Layout::of(&range.descriptor, range.leader), 1);
        let is_same = |it: &&mut Placed| {
            it.count > 0 && it.voters == moved.voters && it.leader == moved.leader
        };
        if let Some(alike) = placed.iter_mut().find(is_same) {
            alike.count -= 1;
        }
        moved.voters.retain(|voter| voter != from);
        moved.voters.insert(moved.voters.partition_point(|voter| voter < to), *to);
        placed.push(moved);
    }
    view.copysets.strays(&placed) < before || mutant!("copysets-assumed-fixed")
}

fn ready<'b, 'a>(
    ledger: &'b ReplicaLedger<'a>,
    alike: LayoutRanges<'a>,
) -> impl Iterator<Item = &'a RangeView> + use<'b, 'a> {
    alike.iter().filter(move |range| !ledger.must_wait(range)).take(TRIES_MAX)
}

/// Why the follower on `store` is with the wrong peers, if it is.
fn misplaced(ledger: &ReplicaLedger<'_>, layout: &Layout, store: StoreId) -> Option<String> {
    let (copysets, leader) = (&ledger.view.copysets, layout.leader()?);
    if store == leader {
        return None;
    }
    if let Some(peer) = copysets.crowded_peer(store, layout.voters()) {
        let (shared, limit) = (copysets.shared(store, peer), copysets.limit(store, peer));
        return Some(format!("stores {store} and {peer} share {shared} ranges, more than {limit}"));
    }
    let set = &copysets.sets()[copysets.set_of(leader)?];
    let why = || format!("store {store} is outside its leader's copyset ({})", list(set));
    copysets.separate(leader, store).then(why)
}

fn list(stores: &[StoreId]) -> String {
    let ids: Vec<String> = stores.iter().map(StoreId::to_string).collect();
    format!("stores {}", ids.join(", "))
}

/// What a move gains: 1 if it improves the placement, 0 if it makes no difference. `None` if it is harmful or impossible.
fn gain(
    ledger: &ReplicaLedger<'_>,
    alike: LayoutRanges<'_>,
    from: StoreId,
    to: StoreId,
) -> Option<u8> {
    let (copysets, layout) = (&ledger.view.copysets, alike.layout);
    let leader = layout.leader().filter(|leader| *leader != from)?;
    if !layout.voters().contains(&from) || layout.includes(to) || layout.has_learner() {
        return None;
    }
    let [was_outside, is_outside] = [from, to].map(|store| copysets.separate(leader, store));
    let relieves = copysets.crowded_peer(from, layout.voters()).is_some();
    let others = layout.voters().iter().copied().filter(|store| *store != from);
    if (is_outside && !was_outside && !relieves) || copysets.distance(to, others).full > 0 {
        return None;
    }
    let range = alike.sample()?;
    let may_move = ledger.can_change(layout)
        && ledger.ineligible(ledger.view.store(to)?).is_none()
        && ledger.misfit(range, to, Some(from)) <= ledger.misfit(range, from, None)
        && repair::unmovable(ledger, range).is_none();
    may_move.then_some(u8::from(relieves || (was_outside && !is_outside)))
}

/// The sources and targets of the moves that would improve these ranges, best first.
fn wanted_moves(ledger: &ReplicaLedger<'_>, alike: LayoutRanges<'_>) -> Vec<(StoreId, StoreId)> {
    let (view, voters) = (ledger.view, alike.layout.voters());
    let mut moves = Vec::new();
    for from in voters.iter().copied().filter(|it| misplaced(ledger, alike.layout, *it).is_some()) {
        let targets = view.stores.iter().map(|store| store.id);
        moves.extend(
            targets.filter(|to| gain(ledger, alike, from, *to) == Some(1)).map(|to| (from, to)),
        );
    }
    moves.sort_by_key(|(from, to)| {
        let others = voters.iter().copied().filter(|store| store != from);
        (view.copysets.distance(*to, others), ledger.level(*to))
    });
    moves
}

/// Makes a move in a way that keeps the stores balanced: in exchange for a move that is useful too, or else alone, or
/// else in exchange for a harmless one.
fn balanced<'a>(
    ledger: &ReplicaLedger<'a>,
    spread: &Spread,
    there: Move<'a>,
) -> Option<(Move<'a>, Option<Move<'a>>)> {
    let Move { range, from, to } = there;
    let (view, weight) = (ledger.view, ledger.weight(range));
    let keeps_loads = |other: &&RangeView| match ledger.weight(other) {
        other if other <= weight => spread.loads_stay(ledger, weight - other, from, to),
        other => spread.loads_stay(ledger, other - weight, to, from),
    };
    let can_swap = ledger.room(Urgency::Balance) >= 2;
    let back = |wanted: u8| {
        let layouts = view.ranges.layouts().filter(|_| can_swap);
        let layouts = layouts.filter(|alike| gain(ledger, *alike, to, from) == Some(wanted));
        let others = layouts.flat_map(|alike| ready(ledger, alike)).filter(keeps_loads);
        let other = others.min_by_key(|other| ledger.weight(other).abs_diff(weight))?;
        Some((there, Some(Move { range: other, from: to, to: from })))
    };
    let fits = ledger.has_room(Urgency::Balance) && spread.stays(ledger, weight, from, to);
    back(1).or(fits.then_some((there, None))).or_else(|| back(0))
}

fn decision(ledger: &ReplicaLedger<'_>, found: Move<'_>, other: Option<&RangeView>) -> Decision {
    let Move { range, from, to } = found;
    let (id, layout) = (range.descriptor.id, Layout::of(&range.descriptor, range.leader));
    let mut summary = format!("range {id}: from store {from} to store {to}");
    if let Some(other) = other {
        summary += &format!(", in exchange for range {}", other.descriptor.id);
    }
    if let Some(why) = misplaced(ledger, &layout, from) {
        summary += &format!(": {why}");
    }
    Decision {
        subject: id,
        scheduler: COPYSETS,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(to), remove: Some(from) }),
        chosen: Some(to),
        candidates: Vec::new(),
        summary,
    }
}

/// The copyset scheduler's decision for one range; `None` if copysets do not apply to the cluster.
pub(crate) fn decide(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Option<Decision> {
    let (view, id) = (ledger.view, range.descriptor.id);
    if !view.copysets.apply() {
        return None;
    }
    let nothing = |why: String| Some(Decision::nothing(id, COPYSETS, Vec::new(), why));
    let layout = Layout::of(&range.descriptor, range.leader);
    let Some(leader) = layout.leader() else {
        return nothing("it has no leader".to_owned());
    };
    let Some(problem) = layout.voters().iter().find_map(|it| misplaced(ledger, &layout, *it))
    else {
        return nothing(match view.copysets.set_of(leader) {
            Some(set) => format!("it is within one copyset ({})", list(&view.copysets.sets()[set])),
            None => "no two of its stores share too many ranges".to_owned(),
        });
    };
    let planned = schedule(ledger);
    let why = match ledger.blocked(range) {
        Some(why) => why,
        None if !view.extra.regroups => "the feature level has not risen yet".to_owned(),
        None if planned.is_empty() && view.operators.is_empty() => {
            "no move keeps the stores balanced and the zones spread".to_owned()
        }
        None => "other operators come first".to_owned(),
    };
    let own = planned.into_iter().find(|decision| decision.subject == id);
    own.or_else(|| nothing(format!("{problem}, but {why}")))
}

/// The copyset scheduler's assessment of a store; `None` if copysets do not apply to the cluster.
pub(crate) fn describe_store(ledger: &ReplicaLedger<'_>, store: &StoreView) -> Option<String> {
    let (copysets, id) = (&ledger.view.copysets, store.id);
    let shared = ledger.view.stores.iter().map(|other| copysets.shared(id, other.id));
    let shared: Vec<u64> = shared.filter(|count| *count > 0).collect();
    let (peers, most) = (shared.len(), shared.iter().max().copied().unwrap_or_default());
    let set = match copysets.set_of(id) {
        Some(set) => format!("is in the copyset of {}", list(&copysets.sets()[set])),
        None => "is in no fixed copyset".to_owned(),
    };
    let text =
        format!("store {id}: {set}; shares ranges with {peers} stores, at most {most} with one");
    copysets.apply().then_some(text)
}
