//! The zone spread scheduler: a range's voters are where its rule wants them, and no region or zone holds more of them
//! than necessary.
//!
//! Every move takes a voter to a store with a lower [`Misfit`], so the scheduler converges.

use std::cmp::Reverse;

use cribwork_types::StoreId;

use crate::cluster::range_table::LayoutRanges;
use crate::schedulers::replica_ledger::{Misfit, ReplicaLedger, Requirements, Urgency};
use crate::schedulers::{growth, repair};
use crate::{Decision, Operator, RangeView, StoreView};

/// The name of the zone spread scheduler.
pub const ZONE_SPREAD: &str = "zone-spread";

/// Plans moves for ranges whose voters are misplaced.
pub(crate) fn schedule(ledger: &mut ReplicaLedger<'_>) -> Vec<Decision> {
    let view = ledger.view;
    let queue = view.ranges.queue(|alike| {
        let waits_for_learner = alike.layout.has_learner() && alike.layout.rule().is_none();
        let may_move = ledger.can_change(alike.layout) && !waits_for_learner;
        (may_move && !crowding(ledger, alike.sample()?).is_ideal()).then_some(())
    });
    ledger.plan_each(queue, |ledger, range| decide(ledger, range, ZONE_SPREAD))
}

/// The lowest misfit of an eligible store that would suit the voter on `from` better.
fn improvement(ledger: &ReplicaLedger<'_>, range: &RangeView, from: StoreId) -> Option<Misfit> {
    let now = ledger.misfit(range, from, None);
    let spare = growth::spare_stores(ledger, range, Urgency::Balance);
    spare.map(|to| ledger.misfit(range, to.id, Some(from))).min().filter(|best| *best < now)
}

/// The largest misfit of any voter.
pub(crate) fn crowding(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Misfit {
    let voters = range.descriptor.voters();
    voters.map(|voter| ledger.misfit(range, voter.store, None)).max().unwrap_or_default()
}

/// The zone spread scheduler's assessment of a store.
pub(crate) fn describe_store(ledger: &ReplicaLedger<'_>, store: &StoreView) -> String {
    let (id, zone) = (store.id, &store.zone);
    if zone.is_empty() {
        return format!("store {id}: has no zone");
    }
    let held = ledger.view.ranges.layouts().filter(|alike| alike.layout.voters().contains(&id));
    let shares_zone = |range: &RangeView| ledger.misfit(range, id, None).shares_zone();
    let crowded = held.filter(|alike| alike.sample().is_some_and(shares_zone));
    let crowded: u64 = crowded.map(LayoutRanges::len).sum();
    format!(
        "store {id}: is in zone {zone}; {crowded} of its replicas share the zone with another replica of their range"
    )
}

/// The zone spread scheduler's decision for one range.
pub(crate) fn decide(
    ledger: &ReplicaLedger<'_>,
    range: &RangeView,
    scheduler: &'static str,
) -> Decision {
    let id = range.descriptor.id;
    let nothing = |candidates, why: String| Decision::nothing(id, scheduler, candidates, why);
    if crowding(ledger, range).is_ideal() {
        return nothing(Vec::new(), "no two of its replicas share a zone".to_owned());
    }
    if let Some(why) = ledger.blocked(range) {
        return nothing(Vec::new(), why);
    }
    if let Some(why) = repair::unmovable(ledger, range) {
        return nothing(Vec::new(), why.to_owned());
    }
    if !ledger.has_room(Urgency::Balance) {
        return nothing(Vec::new(), "the limit on replica changes is reached".to_owned());
    }
    // The worst voter may have no better store, while another one has. Of equals, the one with the best store leaves.
    let need = |store| {
        let best = improvement(ledger, range, store);
        (best.is_some(), ledger.misfit(range, store, None), Reverse(best))
    };
    let worst = range.descriptor.voters().map(|voter| need(voter.store)).max().unwrap_or_default();
    let (_, crowding, _) = worst;
    let crowded = range.descriptor.voters().filter(|voter| {
        need(voter.store) == worst && ledger.store_has_room(voter.store, Urgency::Balance)
    });
    let leader = range.leader.map(|leader| leader.id);
    let leaving = crowded
        .max_by_key(|voter| (leader != Some(voter.id), ledger.level(voter.store), voter.store));
    let Some(leaving) = leaving else {
        return nothing(Vec::new(), "the stores that share a zone are busy".to_owned());
    };
    let refuse = |store: &StoreView| {
        let misfit = ledger.misfit(range, store.id, Some(leaving.store));
        (misfit >= crowding).then(|| misfit.describe("at least as many"))
    };
    let leaves = Some(leaving.store);
    let wanted =
        Requirements { range, leaving: leaves, urgency: Urgency::Balance, refuse: &refuse };
    let choice = ledger.choose(&wanted);
    let (problem, reason) = describe(ledger, range, crowding);
    let Some(store) = choice.chosen else {
        let why = format!("{problem}, but {}", choice.why_none);
        return nothing(choice.candidates, why);
    };
    Decision {
        subject: id,
        scheduler,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(store), remove: leaves }),
        chosen: Some(store),
        candidates: choice.candidates,
        summary: format!("range {id}: store {} {reason}: move to store {store}", leaving.store),
    }
}

/// What is wrong with a range that has a voter with this misfit, and with that voter's store.
fn describe(ledger: &ReplicaLedger<'_>, range: &RangeView, misfit: Misfit) -> (String, String) {
    let (domain, peers) = misfit.shared();
    match ledger.view.rule(range).filter(|_| misfit.breaks_rule()) {
        Some(rule) => (
            format!("rule {} needs a voter elsewhere", rule.name),
            format!("is not where rule {} needs a voter", rule.name),
        ),
        None => (
            format!("replicas share a {domain}"),
            format!("shares its {domain} ({peers} other replicas there)"),
        ),
    }
}
