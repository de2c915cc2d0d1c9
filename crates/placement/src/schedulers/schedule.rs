//! Runs all schedulers in priority order, and collects their explanations for a range or a store.

use std::borrow::Cow;
use std::collections::BTreeSet;

use cribwork_types::{RangeId, StoreId};

use crate::cluster::{DISK_FULL, DISK_SLOW};
use crate::schedulers::leader_balance::hot;
use crate::schedulers::replica_balance::Spread;
use crate::schedulers::replica_ledger::{ReplicaLedger, mib, seconds};
use crate::schedulers::{drain, merge, placement_group, repair, replica_balance, zones};
use crate::{
    ClusterView, DRAIN, Decision, HOT_RANGES, LEADER_BALANCE, MERGE, Operator, PLACEMENT_MEMBERS,
    PlacementPolicy, REPAIR, REPLICA_BALANCE, RangeView, StoreState, StoreView, ZONE_SPREAD,
    balance_leaders, explain_leader,
};

/// The operators to start now: as many as the policy allows in addition to those in flight, and at most one per range.
///
/// Repair runs first, then drain, then zone spread. Replica balance and merge run only if no repair was planned. Leader
/// balance follows, with what is left of the operator budget. Hot range scheduling runs only if there is nothing else
/// to do.
pub fn schedule(view: &ClusterView, policy: &PlacementPolicy) -> Vec<Decision> {
    schedule_during_restarts(view, policy, &BTreeSet::new())
}

/// As [`schedule`], but drain, leader balance and hot range scheduling move no leaders to the `restarting` stores,
/// whose clients may not have reconnected yet.
pub fn schedule_during_restarts(
    view: &ClusterView,
    policy: &PlacementPolicy,
    restarting: &BTreeSet<StoreId>,
) -> Vec<Decision> {
    let mut view = view.clone();
    let mut decisions = Vec::new();
    let repairs = repair::schedule(&mut ReplicaLedger::new(&view, policy));
    let no_repairs = repairs.is_empty();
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
        let moves = replica_balance::schedule(&mut ReplicaLedger::new(&view, policy));
        accept(&mut view, &mut decisions, moves);
        let merges = merge::schedule(&view, policy);
        accept(&mut view, &mut decisions, merges);
    }
    let view = without_targets(&view, policy, restarting);
    decisions.extend(balance_leaders(&view, &policy.leaders));
    if decisions.is_empty() {
        decisions = hot::schedule(&view, policy);
        // Replica balance might undo a replica move that was planned without some of the stores.
        let is_transfer =
            |it: &Decision| matches!(it.operator, Some(Operator::TransferLeader { .. }));
        decisions.retain(|it| restarting.is_empty() || is_transfer(it));
    }
    decisions
}

/// The view without those of `stores` that could receive leaders. The others stay, because their leaders may have to be
/// evicted.
fn without_targets<'a>(
    view: &'a ClusterView,
    policy: &PlacementPolicy,
    stores: &BTreeSet<StoreId>,
) -> Cow<'a, ClusterView> {
    let mut view = Cow::Borrowed(view);
    if !stores.is_empty() {
        view.to_mut().stores.retain(|it| !(stores.contains(&it.id) && it.keeps_leaders(policy)));
    }
    view
}

fn accept(view: &mut ClusterView, decisions: &mut Vec<Decision>, planned: Vec<Decision>) {
    view.operators.extend(planned.iter().filter_map(|decision| decision.operator));
    decisions.extend(planned);
}

/// What each scheduler would do about a range now, or why it would do nothing. Empty if the range is not in the view.
pub fn explain_range(
    view: &ClusterView,
    policy: &PlacementPolicy,
    range: RangeId,
) -> Vec<Decision> {
    let Some(seen) = view.range(range) else {
        return Vec::new();
    };
    let ledger = ReplicaLedger::new(view, policy);
    let mut decisions = vec![
        repair::decide(&ledger, seen, REPAIR),
        drain::decide(view, policy, seen),
        zones::decide(&ledger, seen, ZONE_SPREAD),
        replica_balance::decide(&ledger, seen),
        merge::decide(&ledger, seen),
    ];
    decisions.extend(explain_leader(view, &policy.leaders, range));
    decisions.extend(hot::decide(view, policy, seen));
    decisions
}

/// A scheduler's assessment of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreNote {
    /// The name of the scheduler.
    pub scheduler: &'static str,
    /// The assessment in one sentence.
    pub summary: String,
}

/// Each scheduler's assessment of a store, and the store's role in the placement `group`, if that is given. Empty if
/// the store is not in the view.
pub fn explain_store(
    view: &ClusterView,
    policy: &PlacementPolicy,
    group: Option<&RangeView>,
    store: StoreId,
) -> Vec<StoreNote> {
    let Some(seen) = view.store(store) else {
        return Vec::new();
    };
    let ledger = ReplicaLedger::new(view, policy);
    let members = view.ranges.iter().flat_map(|range| &range.descriptor.replicas);
    let held = members.filter(|member| member.store == store).count();
    let led = view.ranges.iter().filter_map(|range| range.leader);
    let led = led.filter(|leader| leader.store == store).count();
    let changing = |operator: &&Operator| operator.stores().any(|it| it == store);
    let operators = view.operators.iter().filter(changing).count();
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
                view.ranges.len()
            ),
        ),
        note(HOT_RANGES, hot::describe_store(view, policy, seen)),
    ];
    notes.extend(
        group.map(|group| note(PLACEMENT_MEMBERS, placement_group::describe_store(group, seen))),
    );
    notes
}

fn describe_repair(ledger: &ReplicaLedger<'_>, store: &StoreView, held: usize) -> String {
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

fn describe_drain(store: &StoreView, held: usize, led: usize) -> String {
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
                 its disk has been fast for {}",
                seconds(store.slow_for_ms)
            )
        }
        StoreState::Up | StoreState::Down => format!("store {id}: is not being drained"),
    }
}

fn describe_balance(ledger: &ReplicaLedger<'_>, store: &StoreView, held: usize) -> String {
    let (id, load, spread) = (store.id, mib(ledger.load(store.id)), Spread::of(ledger));
    if let Some(why) = ledger.ineligible(store) {
        return format!("store {id}: gets no replicas: {why}");
    }
    format!("store {id}: holds {load} in {held} replicas; {}", spread.describe())
}
