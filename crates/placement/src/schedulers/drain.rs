//! The drain scheduler: moves leaders off stores that are draining or decommissioning, or have full or slow disks. Each
//! goes to the voter whose store has the fewest leaders.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::mutant;
use cribwork_types::{RangeId, StoreId};

use crate::{
    Candidate, ClusterView, Decision, Operator, PlacementPolicy, RangeView, StoreState, StoreView,
};

/// The name of the drain scheduler.
pub const DRAIN: &str = "drain";

/// Leader counts per store, with transfers in flight or planned counted as done.
struct LeaderCounts<'a> {
    view: &'a ClusterView,
    policy: &'a PlacementPolicy,
    led: BTreeMap<StoreId, u64>,
    operators: BTreeMap<StoreId, usize>,
    operators_total: usize,
    busy: BTreeSet<RangeId>,
}

/// Plans transfers away from the stores that must not have leaders.
pub(crate) fn schedule(view: &ClusterView, policy: &PlacementPolicy) -> Vec<Decision> {
    if !view.stores.iter().any(|store| eviction_reason(store).is_some()) {
        return Vec::new();
    }
    let mut leaders = LeaderCounts::new(view, policy);
    let mut decisions = Vec::new();
    for range in &view.ranges {
        if leaders.operators_total >= policy.leaders.operators_max {
            break;
        }
        let decision = leaders.decide(range);
        if let Some(operator) = &decision.operator {
            leaders.record(operator);
            decisions.push(decision);
        }
    }
    decisions
}

/// The drain scheduler's decision for one range.
pub(crate) fn decide(view: &ClusterView, policy: &PlacementPolicy, range: &RangeView) -> Decision {
    LeaderCounts::new(view, policy).decide(range)
}

/// Why a store's leaders must be evicted, if they must.
fn eviction_reason(store: &StoreView) -> Option<String> {
    match store.state {
        StoreState::Draining if mutant!(DrainedLeads) => None,
        StoreState::Draining | StoreState::Decommissioning => {
            Some(format!("is {}", store.state.name()))
        }
        _ => store.disk_problem().map(str::to_owned),
    }
}

impl<'a> LeaderCounts<'a> {
    fn new(view: &'a ClusterView, policy: &'a PlacementPolicy) -> Self {
        let mut leaders = Self {
            view,
            policy,
            led: BTreeMap::new(),
            operators: BTreeMap::new(),
            operators_total: 0,
            busy: BTreeSet::new(),
        };
        let mut moving: BTreeMap<RangeId, StoreId> = BTreeMap::new();
        for operator in &view.operators {
            leaders.count_operator(operator);
            if let Operator::TransferLeader { range, to, .. } = operator {
                moving.insert(*range, *to);
            }
        }
        for range in &view.ranges {
            let to = moving.get(&range.descriptor.id).copied();
            if let Some(leader) = to.or(range.leader.map(|leader| leader.store)) {
                *leaders.led.entry(leader).or_default() += 1;
            }
        }
        leaders
    }

    fn count_operator(&mut self, operator: &Operator) {
        self.busy.extend(operator.ranges());
        self.operators_total += 1;
        for store in operator.stores() {
            *self.operators.entry(store).or_default() += 1;
        }
    }

    /// Counts a newly planned operator.
    fn record(&mut self, operator: &Operator) {
        self.count_operator(operator);
        if let Operator::TransferLeader { from, to, .. } = *operator {
            let from = self.led.entry(from).or_default();
            *from = from.saturating_sub(1);
            *self.led.entry(to).or_default() += 1;
        }
    }

    fn led(&self, store: StoreId) -> u64 {
        self.led.get(&store).copied().unwrap_or_default()
    }

    fn is_full(&self, store: StoreId) -> bool {
        let operators = self.operators.get(&store).copied().unwrap_or_default();
        operators >= self.policy.leaders.operators_per_store_max
    }

    fn decide(&self, range: &RangeView) -> Decision {
        let id = range.descriptor.id;
        let nothing = |candidates, why: String| Decision::nothing(id, DRAIN, candidates, why);
        let Some(leader) = range.leader else {
            return nothing(Vec::new(), "it has no leader".to_owned());
        };
        let from = leader.store;
        let Some(leaves) = self.view.store(from).and_then(eviction_reason) else {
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
            scheduler: DRAIN,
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
                    inconsistency.or(seen.disk_problem()).map(str::to_owned)
                }
            };
            Candidate { store, score: self.led(store), rejected_because }
        };
        let mut candidates: Vec<Candidate> = voters.map(|voter| candidate(voter.store)).collect();
        candidates.sort_by_key(|candidate| candidate.store);
        candidates
    }
}

/// The decommissioning stores that have no replicas left.
pub fn decommissioned_stores(view: &ClusterView) -> Vec<StoreId> {
    let leaving = view.stores.iter().filter(|store| store.state == StoreState::Decommissioning);
    let mut leaving: BTreeSet<StoreId> = leaving.map(|store| store.id).collect();
    let members = view.ranges.iter().flat_map(|range| &range.descriptor.replicas);
    members.for_each(|member| _ = leaving.remove(&member.store));
    leaving.into_iter().collect()
}
