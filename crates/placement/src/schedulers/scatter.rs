//! The scatter scheduler: spreads the replicas and leaders of a set of ranges, such as a newly split table, so that
//! their coming load does not land on one store.
//!
//! Only the requested ranges and those scattered before them are counted. A replica moves from the store that holds
//! most of them to one that holds at least two fewer, and leaders move by the same rule. So the scheduler converges,
//! and then returns no decisions. The leader of an etcd namespace's head stays where it is.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::{RangeId, StoreId};

use crate::schedulers::replica_ledger::{ReplicaLedger, Requirements, Urgency};
use crate::schedulers::{heads, repair};
use crate::{ClusterView, Decision, Operator, PlacementPolicy, RangeView, StoreView};

/// The name of the scatter scheduler.
pub const SCATTER: &str = "scatter";

/// The minimum difference between source and target. With less, a move would only swap their counts.
const GAIN_MIN: u64 = 2;

type Counts = BTreeMap<StoreId, u64>;

fn count(counts: &Counts, store: StoreId) -> u64 {
    counts.get(&store).copied().unwrap_or_default()
}

/// The decisions that spread `ranges` further, at most one per range. Empty if they are as spread out as the limits
/// allow. The ranges in `settled` are counted but not moved, because the ranges of one table are often submitted one
/// after another.
pub fn scatter(
    view: &ClusterView,
    policy: &PlacementPolicy,
    ranges: &BTreeSet<RangeId>,
    settled: &BTreeSet<RangeId>,
) -> Vec<Decision> {
    let mut ledger = ReplicaLedger::new(view, policy);
    let moves = |range: &&RangeView| ranges.contains(&range.descriptor.id);
    let counted = |range: &&RangeView| moves(range) || settled.contains(&range.descriptor.id);
    let all: Vec<&RangeView> = view.ranges.iter().filter(counted).collect();
    let (mut held, mut led) = counts(view, &all);
    let mut transfers_left = policy.leaders.operators_max.saturating_sub(view.operators.len());
    let mut decisions = Vec::new();
    for range in all.into_iter().filter(moves) {
        let mut decision = move_replica(&ledger, range, &held);
        if decision.is_none() && transfers_left > 0 {
            decision = move_leader(&ledger, range, &led);
        }
        let Some(decision) = decision else {
            continue;
        };
        match decision.operator {
            Some(Operator::TransferLeader { from, to, .. }) => {
                transfers_left -= 1;
                shift(&mut led, Some(from), Some(to));
            }
            Some(Operator::ChangeReplicas { add, remove, .. }) => shift(&mut held, remove, add),
            Some(Operator::Merge { .. }) | None => {}
        }
        if let Some(operator) = &decision.operator {
            ledger.record(operator, Some(range));
        }
        decisions.push(decision);
    }
    decisions
}

/// The replica and leader counts of the ranges per store, with operators in flight counted as done.
fn counts(view: &ClusterView, set: &[&RangeView]) -> (Counts, Counts) {
    let (mut held, mut led) = (Counts::new(), Counts::new());
    for range in set {
        let mut holders: BTreeSet<StoreId> =
            range.descriptor.voters().map(|voter| voter.store).collect();
        let mut leader = range.leader.map(|leader| leader.store);
        let id = range.descriptor.id;
        match view.operators.iter().find(|operator| operator.ranges().any(|it| it == id)) {
            Some(Operator::TransferLeader { to, .. }) => leader = Some(*to),
            Some(Operator::ChangeReplicas { add, remove, .. }) => {
                remove.iter().for_each(|store| _ = holders.remove(store));
                holders.extend(add);
            }
            // The source of a merge ceases to exist.
            Some(Operator::Merge { range, .. }) if *range == id => continue,
            Some(Operator::Merge { .. }) | None => {}
        }
        holders.into_iter().for_each(|store| *held.entry(store).or_default() += 1);
        leader.into_iter().for_each(|store| *led.entry(store).or_default() += 1);
    }
    (held, led)
}

fn shift(counts: &mut Counts, from: Option<StoreId>, to: Option<StoreId>) {
    if let Some(from) = from {
        let from = counts.entry(from).or_default();
        *from = from.saturating_sub(1);
    }
    if let Some(to) = to {
        *counts.entry(to).or_default() += 1;
    }
}

fn move_replica(ledger: &ReplicaLedger<'_>, range: &RangeView, held: &Counts) -> Option<Decision> {
    if ledger.blocked(range).is_some()
        || repair::unmovable(ledger, range).is_some()
        || !ledger.has_room(Urgency::Balance)
    {
        return None;
    }
    let id = range.descriptor.id;
    let leader = range.leader.map(|leader| leader.id);
    let voters = range.descriptor.voters().filter(|voter| !heads::is_led_by(range, voter.store));
    let free = voters.filter(|voter| ledger.store_has_room(voter.store, Urgency::Balance));
    let from = free.max_by_key(|voter| (count(held, voter.store), leader != Some(voter.id)))?.store;
    let refuse = |store: &StoreView| {
        let zone_peers = ledger.zone_peers(range, store.id, Some(from));
        if zone_peers > ledger.zone_peers(range, from, None) {
            Some("its zone holds more of the range's replicas".to_owned())
        } else if count(held, store.id) + GAIN_MIN > count(held, from) {
            Some(format!("holds {} of these ranges", count(held, store.id)))
        } else {
            None
        }
    };
    let wanted =
        Requirements { range, leaving: Some(from), urgency: Urgency::Balance, refuse: &refuse };
    let choice = ledger.choose(&wanted);
    let to = choice.chosen?;
    Some(Decision {
        subject: id,
        scheduler: SCATTER,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(to), remove: Some(from) }),
        chosen: Some(to),
        candidates: choice.candidates,
        summary: format!(
            "range {id}: from store {from}, which holds {} of these ranges, to store {to} ({})",
            count(held, from),
            count(held, to)
        ),
    })
}

fn move_leader(ledger: &ReplicaLedger<'_>, range: &RangeView, led: &Counts) -> Option<Decision> {
    if ledger.blocked(range).is_some() || heads::is_head(&range.descriptor) {
        return None;
    }
    let (id, from) = (range.descriptor.id, range.leader?.store);
    let others = range.descriptor.voters().map(|voter| voter.store).filter(|store| *store != from);
    let ready = |store: &StoreId| {
        ledger.view.inconsistency(id, *store).is_none()
            && ledger.view.store(*store).is_some_and(|store| store.keeps_leaders(ledger.policy))
    };
    let to = others.filter(ready).min_by_key(|store| (count(led, *store), *store))?;
    if count(led, to) + GAIN_MIN > count(led, from) {
        return None;
    }
    Some(Decision {
        subject: id,
        scheduler: SCATTER,
        operator: Some(Operator::TransferLeader { range: id, from, to }),
        chosen: Some(to),
        candidates: Vec::new(),
        summary: format!(
            "range {id}: leader from store {from}, which leads {} of these ranges, to store {to} ({})",
            count(led, from),
            count(led, to)
        ),
    })
}
