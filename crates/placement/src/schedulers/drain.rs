//! The drain scheduler: moves leaders off stores that are draining or decommissioning, or have full or slow disks. Each
//! goes to the voter whose store has the fewest leaders.
//!
//! It also moves a leader whose placement rule prefers the place of another healthy voter. Leader balance uses only the
//! best such place, so it does not undo this.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::mutant;
use cribwork_types::{RangeId, StoreId};

use crate::cluster::NOT_PREFERRED;
use crate::{
    Candidate, Decision, IndexedView, Operator, PlacementPolicy, RangeView, StoreState, StoreView,
};

/// The name of the drain scheduler.
pub const DRAIN: &str = "drain";
/// Its name for the transfers that a rule asks for.
const LEADER_PREFERENCE: &str = "leader-preference";

/// Leader counts per store, with transfers in flight or planned counted as done.
struct LeaderCounts<'a> {
    view: &'a IndexedView,
    policy: &'a PlacementPolicy,
    led: BTreeMap<StoreId, u64>,
    operators: BTreeMap<StoreId, usize>,
    operators_total: usize,
    busy: BTreeSet<RangeId>,
}

/// Plans transfers away from the stores that must not have leaders.
pub(crate) fn schedule(view: &IndexedView, policy: &PlacementPolicy) -> Vec<Decision> {
    let evicts = view.stores.iter().any(|store| eviction_reason(store).is_some());
    if !evicts && view.rules().all().is_empty() {
        return Vec::new();
    }
    let mut leaders = LeaderCounts::new(view, policy);
    let mut queue = view.ranges.queue(|alike| {
        let store = view.store(alike.layout.leader()?)?;
        let rule = alike.layout.rule().map(|at| &view.rules().all()[at]);
        let may_stay = eviction_reason(store).is_none();
        let stays = may_stay && rule.is_none_or(|rule| rule.leader_rank(&store.zone) == 0);
        // Evictions come first.
        (!stays && !alike.layout.is_joint()).then_some(may_stay)
    });
    let mut decisions = Vec::new();
    while leaders.operators_total < policy.leaders.operators_max
        && let Some(range) = queue.pop()
    {
        let decision = leaders.decide(range);
        if let Some(operator) = &decision.operator {
            leaders.record(operator);
            decisions.push(decision);
        } else if !leaders.is_special(range) {
            queue.skip_layout();
        }
    }
    decisions
}

/// The drain scheduler's decision for one range.
pub(crate) fn decide(view: &IndexedView, policy: &PlacementPolicy, range: &RangeView) -> Decision {
    LeaderCounts::new(view, policy).decide(range)
}

/// Why a store's leaders must be evicted, if they must.
fn eviction_reason(store: &StoreView) -> Option<String> {
    match store.state {
        StoreState::Draining if mutant!("drained-leads") => None,
        StoreState::Draining | StoreState::Decommissioning => {
            Some(format!("is {}", store.state.name()))
        }
        _ => store.disk_problem().map(str::to_owned),
    }
}

impl<'a> LeaderCounts<'a> {
    fn new(view: &'a IndexedView, policy: &'a PlacementPolicy) -> Self {
        let mut leaders = Self {
            view,
            policy,
            led: view.ranges.all_totals().map(|(store, totals)| (store, totals.leaders)).collect(),
            operators: BTreeMap::new(),
            operators_total: 0,
            busy: BTreeSet::new(),
        };
        view.operators.iter().for_each(|operator| leaders.record(operator));
        leaders
    }

    /// Counts an operator as in flight.
    fn record(&mut self, operator: &Operator) {
        self.busy.extend(operator.ranges());
        let Operator::TransferLeader { range, to, .. } = *operator else { return };
        self.operators_total += 1;
        for store in operator.stores() {
            *self.operators.entry(store).or_default() += 1;
        }
        let Some(range) = self.view.range(range) else { return };
        if let Some(leader) = range.leader {
            let led = self.led.entry(leader.store).or_default();
            *led = led.saturating_sub(1);
        }
        *self.led.entry(to).or_default() += 1;
    }

    /// True if another range with the same layout might move although this one cannot.
    fn is_special(&self, range: &RangeView) -> bool {
        let id = range.descriptor.id;
        self.busy.contains(&id)
            || self.view.recently_moved.contains(&id)
            || range.descriptor.voters().any(|it| self.view.inconsistency(id, it.store).is_some())
    }

    fn led(&self, store: StoreId) -> u64 {
        self.led.get(&store).copied().unwrap_or_default()
    }

    fn is_full(&self, store: StoreId) -> bool {
        let operators = self.operators.get(&store).copied().unwrap_or_default();
        operators >= self.policy.leaders.operators_per_store_max
    }

    /// The best rank that the range's rule gives to a voter that could lead.
    fn best_rank(&self, range: &RangeView) -> Option<usize> {
        let stores = range.descriptor.voters().filter_map(|voter| self.view.store(voter.store));
        let healthy = stores.filter(|store| {
            store.keeps_leaders(self.policy)
                && self.view.inconsistency(range.descriptor.id, store.id).is_none()
        });
        healthy.map(|store| self.view.leader_rank(range, store.id)).min()
    }

    fn is_outranked(&self, range: &RangeView, store: StoreId) -> bool {
        let rank = self.view.leader_rank(range, store);
        rank > 0 && self.best_rank(range).is_some_and(|best| best < rank)
    }

    /// Why the leader on `store` should move, if it should, after the scheduler's name for that.
    fn reason(&self, range: &RangeView, store: StoreId) -> Option<(&'static str, String)> {
        let seen = self.view.store(store)?;
        if let Some(why) = eviction_reason(seen) {
            return Some((DRAIN, why));
        }
        let rule = self
            .view
            .rule(range)
            .filter(|_| seen.is_live(self.policy) && self.is_outranked(range, store))?;
        Some((LEADER_PREFERENCE, format!("is not where rule {} prefers leaders", rule.name)))
    }

    fn decide(&self, range: &RangeView) -> Decision {
        let id = range.descriptor.id;
        let nothing = |candidates, why: String| Decision::nothing(id, DRAIN, candidates, why);
        let Some(leader) = range.leader else {
            return nothing(Vec::new(), "it has no leader".to_owned());
        };
        let from = leader.store;
        let Some((scheduler, leaves)) = self.reason(range, from) else {
            return nothing(Vec::new(), format!("its leader, store {from}, is not being drained"));
        };
        if self.busy.contains(&id) {
            return nothing(Vec::new(), "an operator for it is in flight".to_owned());
        }
        if range.descriptor.is_joint() {
            return nothing(Vec::new(), "a conf change is in progress".to_owned());
        }
        if self.view.recently_moved.contains(&id) {
            let why = "it is cooling down after a recent operator".to_owned();
            return nothing(Vec::new(), why);
        }
        if self.is_full(from) {
            let why = format!("store {from} has reached its operator limit");
            return nothing(Vec::new(), why);
        }
        let mut candidates = self.candidates(range, from);
        let fit = candidates.iter().filter(|candidate| candidate.rejected_because.is_none());
        let best = fit.min_by_key(|candidate| (candidate.score, candidate.store));
        let Some(to) = best.map(|best| best.store) else {
            let why = format!("store {from} {leaves}, but no other voter could lead it");
            return nothing(candidates, why);
        };
        for candidate in &mut candidates {
            if candidate.store != to && candidate.rejected_because.is_none() {
                candidate.rejected_because = Some(format!("store {to} is at least as good"));
            }
        }
        Decision {
            subject: id,
            scheduler,
            operator: Some(Operator::TransferLeader { range: id, from, to }),
            chosen: Some(to),
            candidates,
            summary: format!(
                "range {id}: store {from} {leaves}: transfer leadership to store {to}"
            ),
        }
    }

    fn candidates(&self, range: &RangeView, from: StoreId) -> Vec<Candidate> {
        let voters = range.descriptor.voters().filter(|voter| voter.store != from);
        let candidate = |store: StoreId| {
            let seen = self.view.store(store);
            let rejected_because = match seen {
                None => Some("is not in this cluster".to_owned()),
                Some(seen) if seen.state != StoreState::Up => {
                    Some(format!("is {}", seen.state.name()))
                }
                Some(seen) if !seen.may_lead(self.policy) => {
                    Some(format!("sent no heartbeat for {} ms", seen.heartbeat_age_ms))
                }
                Some(_) if self.is_full(store) => Some("has reached its operator limit".to_owned()),
                Some(seen) => {
                    let inconsistency = self.view.inconsistency(range.descriptor.id, store);
                    let outranked = self.is_outranked(range, store).then_some(NOT_PREFERRED);
                    inconsistency.or(seen.disk_problem()).or(outranked).map(str::to_owned)
                }
            };
            Candidate { store, score: self.led(store), rejected_because }
        };
        let mut candidates: Vec<Candidate> = voters.map(|voter| candidate(voter.store)).collect();
        candidates.sort_by_key(|candidate| candidate.store);
        candidates
    }
}

impl IndexedView {
    /// See [`decommissioned_stores`](crate::decommissioned_stores).
    pub fn decommissioned_stores(&self) -> Vec<StoreId> {
        let leaving = self.stores.iter().filter(|store| store.state == StoreState::Decommissioning);
        leaving
            .map(|store| store.id)
            .filter(|store| self.ranges.totals(*store).replicas == 0)
            .collect()
    }
}
