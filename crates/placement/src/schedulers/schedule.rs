//! Runs all schedulers in priority order, and collects their explanations for a range or a store.

use std::collections::BTreeSet;

use cribwork_types::{RangeId, StoreId};

use crate::cluster::range_table::StoreTotals;
use crate::cluster::{DISK_FULL, DISK_SLOW};
use crate::schedulers::leader_balance::{self, hot};
use crate::schedulers::replica_balance::Spread;
use crate::schedulers::replica_ledger::{FULL_SHARE, ReplicaLedger, mib, seconds};
use crate::schedulers::{
    copysets, drain, merge, non_voters, placement_group, repair, replica_balance, zones,
};
use crate::{
    COPYSETS, DRAIN, Decision, HOT_RANGES, IndexedView, LEADER_BALANCE, MERGE, Operator,
    PLACEMENT_MEMBERS, PlacementPolicy, REPAIR, REPLICA_BALANCE, RangeView, StoreState, StoreView,
    ZONE_SPREAD,
};

impl IndexedView {
    /// See [`schedule_during_restarts`](crate::schedule_during_restarts).
    pub fn schedule(
        &mut self,
        policy: &PlacementPolicy,
        restarting: &BTreeSet<StoreId>,
    ) -> Vec<Decision> {
        let mut view = self.clone();
        let mut decisions = Vec::new();
        let mut ledger = ReplicaLedger::new(&view, policy);
        let repairs = repair::schedule(&mut ledger);
        let no_repairs = repairs.is_empty() && !repair::is_under_way(&ledger);
        accept(&mut view, &mut decisions, repairs);
        let mut drains = drain::schedule(&without_targets(&view, policy, restarting), policy);
        let candidates = drains.iter_mut().flat_map(|decision| &mut decision.candidates);
        for candidate in candidates.filter(|it| restarting.contains(&it.store)) {
            candidate.rejected_because = Some("has just stopped or restarted".to_owned());
        }
        accept(&mut view, &mut decisions, drains);
        let spreads = zones::schedule(&mut ReplicaLedger::new(&view, policy));
        accept(&mut view, &mut decisions, spreads);
        if no_repairs {
            let added = non_voters::schedule(&mut ReplicaLedger::new(&view, policy));
            accept(&mut view, &mut decisions, added);
            let moves = replica_balance::schedule(&mut ReplicaLedger::new(&view, policy));
            accept(&mut view, &mut decisions, moves);
            let merges = merge::schedule(&view, policy);
            accept(&mut view, &mut decisions, merges);
        }
        let mut view = without_targets(&view, policy, restarting);
        decisions.extend(leader_balance::schedule_if_changed(&mut view, &policy.leaders));
        self.leaders_balanced = view.leaders_balanced.take();
        if decisions.is_empty() {
            decisions = hot::schedule(&view, policy);
            // Replica balance might undo a replica move that was planned without some of the stores.
            let is_transfer =
                |it: &Decision| matches!(it.operator, Some(Operator::TransferLeader { .. }));
            decisions.retain(|it| restarting.is_empty() || is_transfer(it));
        }
        if decisions.is_empty() && restarting.is_empty() {
            decisions = copysets::schedule(&ReplicaLedger::new(&view, policy));
        }
        decisions
    }

    /// See [`explain_range`](crate::explain_range).
    pub fn explain_range(&self, policy: &PlacementPolicy, range: RangeId) -> Vec<Decision> {
        let Some(seen) = self.range(range) else {
            return Vec::new();
        };
        let ledger = ReplicaLedger::new(self, policy);
        let mut decisions = vec![
            repair::decide(&ledger, seen, REPAIR),
            drain::decide(self, policy, seen),
            zones::decide(&ledger, seen, ZONE_SPREAD),
            replica_balance::decide(&ledger, seen),
            merge::decide(&ledger, seen),
        ];
        if !self.non_voters(seen).is_empty() {
            decisions.push(non_voters::decide(&ledger, seen));
        }
        decisions.extend(leader_balance::decide(self, &policy.leaders, range));
        decisions.extend(hot::decide(self, policy, seen));
        decisions.extend(copysets::decide(&ledger, seen));
        decisions
    }
}

/// The view without those of `stores` that could receive leaders. The others stay, because their leaders may have to be
/// evicted.
fn without_targets(
    view: &IndexedView,
    policy: &PlacementPolicy,
    stores: &BTreeSet<StoreId>,
) -> IndexedView {
    let mut view = view.clone();
    view.stores.retain(|it| !(stores.contains(&it.id) && it.keeps_leaders(policy)));
    view
}

fn accept(view: &mut IndexedView, decisions: &mut Vec<Decision>, planned: Vec<Decision>) {
    view.operators.extend(planned.iter().filter_map(|decision| decision.operator));
    decisions.extend(planned);
}

/// A scheduler's assessment of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreNote {
    /// The name of the scheduler.
    pub scheduler: &'static str,
    /// The assessment in one sentence.
    pub summary: String,
}

impl IndexedView {
    /// See [`explain_store`](crate::explain_store).
    pub fn explain_store(
        &self,
        policy: &PlacementPolicy,
        group: Option<&RangeView>,
        store: StoreId,
    ) -> Vec<StoreNote> {
        let Some(seen) = self.store(store) else {
            return Vec::new();
        };
        let ledger = ReplicaLedger::new(self, policy);
        let StoreTotals { replicas: held, leaders: led, .. } = self.ranges.totals(store);
        let changing = |operator: &&Operator| operator.stores().any(|it| it == store);
        let operators = self.operators.iter().filter(changing).count();
        let note = |scheduler, summary| StoreNote { scheduler, summary };
        let mut notes = vec![
            note(REPAIR, describe_repair(&ledger, seen, held)),
            note(DRAIN, describe_drain(seen, held, led)),
            note(ZONE_SPREAD, zones::describe_store(&ledger, seen)),
            note(REPLICA_BALANCE, describe_balance(&ledger, seen, held)),
            note(MERGE, merge::describe_store(&ledger, seen)),
            note(
                LEADER_BALANCE,
                format!(
                    "store {store}: leads {led} of {} ranges; operators in flight: {operators}",
                    self.ranges.len()
                ),
            ),
            note(HOT_RANGES, hot::describe_store(self, policy, seen)),
        ];
        notes
            .extend(copysets::describe_store(&ledger, seen).map(|summary| note(COPYSETS, summary)));
        notes
            .extend(group.map(|group| {
                note(PLACEMENT_MEMBERS, placement_group::describe_store(group, seen))
            }));
        notes
    }
}

fn describe_repair(ledger: &ReplicaLedger<'_>, store: &StoreView, held: u64) -> String {
    let id = store.id;
    if let Some(why) = repair::lost(ledger, id) {
        return match held {
            0 => format!("store {id}: {why}, and holds no replica"),
            _ => format!("store {id}: {why}: {held} replicas will be replaced"),
        };
    }
    let age = store.heartbeat_age_ms;
    if store.is_live(ledger.policy) {
        return format!("store {id}: last heartbeat {} ago", seconds(age));
    }
    let left = ledger.policy.repair_after_ms.saturating_sub(age);
    format!(
        "store {id}: down for {}; its {held} replicas will be replaced in {}",
        seconds(age),
        seconds(left)
    )
}

fn describe_drain(store: &StoreView, held: u64, led: u64) -> String {
    let id = store.id;
    match store.state {
        StoreState::Draining => format!("store {id}: is draining, {led} leaders are left"),
        StoreState::Decommissioning => {
            format!(
                "store {id}: is decommissioning, {held} replicas are left, {led} of them leaders"
            )
        }
        StoreState::Decommissioned => format!("store {id}: is decommissioned"),
        _ if store.disk_full => format!("store {id}: {DISK_FULL}, {led} leaders are left"),
        _ if store.slow_for_ms > 0 => {
            let took = store.sync_ms.map_or_else(String::new, |ms| format!(" ({ms} ms per sync)"));
            format!(
                "store {id}: {DISK_SLOW}{took}, {led} leaders are left; it gets leaders again once \
                 it has been well for {}",
                seconds(store.slow_for_ms)
            )
        }
        StoreState::Up | StoreState::Down => format!("store {id}: is not being drained"),
    }
}

fn describe_balance(ledger: &ReplicaLedger<'_>, store: &StoreView, held: u64) -> String {
    let (id, data, spread) = (store.id, mib(ledger.data_bytes(store.id)), Spread::of(ledger));
    if let Some(why) = ledger.ineligible(store) {
        return format!("store {id}: gets no replicas: {why}");
    }
    let disk = match ledger.share(id) {
        FULL_SHARE => String::new(),
        share => {
            format!(", on a disk with {} % of the largest one's size", share * 100 / FULL_SHARE)
        }
    };
    format!("store {id}: holds {data} in {held} replicas{disk}; {}", spread.describe())
}
