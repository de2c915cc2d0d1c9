//! The scatter scheduler: spreads the replicas and leaders of a set of ranges, such as a newly split table, so that
//! their coming load does not land on one store.
//!
//! Only the requested ranges and those scattered before them are counted. A replica moves from the store that holds
//! most of them to one that holds at least two fewer, and leaders move by the same rule. So the scheduler converges,
//! and then returns no decisions. The leader of an etcd namespace's head stays where it is.
//!
//! If the cluster has fixed copysets, the ranges are first divided among those, and then spread within each.

mod homes;

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::{RangeId, StoreId};

use crate::schedulers::replica_ledger::{ReplicaLedger, Requirements, Urgency};
use crate::schedulers::{heads, repair};
use crate::{Decision, IndexedView, Operator, PlacementPolicy, RangeView, StoreView};

/// The name of the scatter scheduler.
pub const SCATTER: &str = "scatter";

/// The minimum difference between source and target. With less, a move would only swap their counts.
const GAIN_MIN: u64 = 2;

type Counts = BTreeMap<StoreId, u64>;

fn count(counts: &Counts, store: StoreId) -> u64 {
    counts.get(&store).copied().unwrap_or_default()
}

impl IndexedView {
    /// See [`scatter`](crate::scatter()).
    pub fn scatter(
        &self,
        policy: &PlacementPolicy,
        ranges: &BTreeSet<RangeId>,
        settled: &BTreeSet<RangeId>,
    ) -> Vec<Decision> {
        let mut ledger = ReplicaLedger::new(self, policy);
        let mut all: Vec<&RangeView> =
            ranges.union(settled).filter_map(|id| self.range(*id)).collect();
        all.sort_by(|a, b| a.descriptor.span.start.cmp(&b.descriptor.span.start));
        let (mut held, mut led, mut placed) = (Counts::new(), Counts::new(), Vec::new());
        let operators = self.operators.iter().flat_map(|it| it.ranges().map(move |id| (id, it)));
        let operators: BTreeMap<RangeId, &Operator> = operators.collect();
        for range in &all {
            let id = range.descriptor.id;
            let (holders, leader) = outcome(range, operators.get(&id).copied());
            holders.iter().for_each(|store| shift(&mut held, None, Some(*store)));
            shift(&mut led, None, leader);
            placed.push((holders, ranges.contains(&id)));
        }
        let homes = homes::assign(&ledger, &placed);
        let mut transfers_left =
            policy.leaders.operators_max.saturating_sub(self.transfers().count());
        let mut decisions = Vec::new();
        for (at, range) in all.into_iter().enumerate().filter(|(at, _)| placed[*at].1) {
            let home = homes.get(at).map(|set| &self.copysets.sets()[*set][..]);
            let mut decision = move_replica(&ledger, range, &held, home);
            // The leader of a range that waits to move to another copyset would have to move again.
            let is_away = home.is_some_and(|home| placed[at].0.iter().any(|it| !home.contains(it)));
            if decision.is_none() && transfers_left > 0 && !(is_away && ledger.changes_total() > 0)
            {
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
}

/// The stores of a range's voters and of its leader, once its operator is done.
fn outcome(range: &RangeView, operator: Option<&Operator>) -> (BTreeSet<StoreId>, Option<StoreId>) {
    let mut holders: BTreeSet<StoreId> = range.descriptor.voters().map(|it| it.store).collect();
    let mut leader = range.leader.map(|leader| leader.store);
    match operator {
        Some(Operator::TransferLeader { to, .. }) => leader = Some(*to),
        Some(Operator::ChangeReplicas { add, remove, .. }) => {
            remove.iter().for_each(|store| _ = holders.remove(store));
            holders.extend(add);
        }
        // The source of a merge ceases to exist.
        Some(Operator::Merge { range: source, .. }) if *source == range.descriptor.id => {
            return Default::default();
        }
        Some(Operator::Merge { .. }) | None => {}
    }
    (holders, leader)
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

/// Moves a replica into the copyset `home`, or else to a store within it that holds fewer of the ranges.
fn move_replica(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    held: &Counts,
    home: Option<&[StoreId]>,
) -> Option<Decision> {
    if !ledger.has_room(Urgency::Balance)
        || !ledger.can_send(range, Urgency::Balance)
        || ledger.blocked(range).is_some()
        || repair::unmovable(ledger, range).is_some()
    {
        return None;
    }
    let id = range.descriptor.id;
    let leader = range.leader.map(|leader| leader.id);
    let is_outside = |store| home.is_some_and(|home| !home.contains(&store));
    let is_away = range.descriptor.voters().any(|voter| is_outside(voter.store));
    let voters = range.descriptor.voters().filter(|voter| !heads::is_led_by(range, voter.store));
    let leaving = voters.filter(|voter| is_outside(voter.store) == is_away);
    let free = leaving.filter(|voter| ledger.store_has_room(voter.store, Urgency::Balance));
    // Under a rule, the voter on the fullest store may have nowhere to go.
    let has_target = |from: StoreId| {
        ledger.view.stores.iter().any(|to| {
            range.descriptor.replica_on(to.id).is_none()
                && count(held, to.id) + GAIN_MIN <= count(held, from)
                && ledger.misfit(range, to.id, Some(from)) <= ledger.misfit(range, from, None)
        })
    };
    let from = free
        .filter(|voter| ledger.view.rule(range).is_none() || has_target(voter.store))
        .max_by_key(|voter| {
            let is_follower = leader != Some(voter.id);
            (is_away && is_follower, count(held, voter.store), is_follower)
        })?
        .store;
    let refuse = |store: &StoreView| {
        let misfit = ledger.misfit(range, store.id, Some(from));
        if misfit > ledger.misfit(range, from, None) {
            Some(misfit.describe("more"))
        } else if is_outside(store.id) {
            Some("is outside the copyset that the range is assigned to".to_owned())
        } else if !is_away && count(held, store.id) + GAIN_MIN > count(held, from) {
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
            && ledger.view.leader_rank(range, *store) <= ledger.view.leader_rank(range, from)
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
