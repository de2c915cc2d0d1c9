//! The zone spread scheduler: no zone holds more replicas of a range than necessary.
//!
//! A move takes a voter to a zone with fewer other voters of its range. The sum over zones of the squared number of
//! voters therefore falls with every move, so the scheduler converges.

use crate::cluster::range_table::LayoutRanges;
use crate::schedulers::repair;
use crate::schedulers::replica_ledger::{ReplicaLedger, Requirements, Urgency};
use crate::{Decision, Operator, RangeView, StoreView};

/// The name of the zone spread scheduler.
pub const ZONE_SPREAD: &str = "zone-spread";

/// Plans moves for ranges whose replicas share a zone unnecessarily.
pub(crate) fn schedule(ledger: &mut ReplicaLedger<'_>) -> Vec<Decision> {
    let view = ledger.view;
    let mut queue = view.ranges.queue(|alike| {
        let may_move = ledger.can_change(alike.layout) && !alike.layout.has_learner();
        (may_move && crowding(ledger, alike.sample()?) > 0).then_some(())
    });
    let mut decisions = Vec::new();
    while ledger.has_room(Urgency::Balance)
        && let Some(range) = queue.pop()
    {
        if ledger.must_wait(range) {
            continue;
        }
        let decision = decide(ledger, range, ZONE_SPREAD);
        let Some(operator) = &decision.operator else {
            queue.skip_layout();
            continue;
        };
        ledger.record(operator, Some(range));
        decisions.push(decision);
    }
    decisions
}

/// The largest number of other voters that any voter shares its zone with.
pub(crate) fn crowding(ledger: &ReplicaLedger<'_>, range: &RangeView) -> usize {
    let voters = range.descriptor.voters();
    voters.map(|voter| ledger.zone_peers(range, voter.store, None)).max().unwrap_or_default()
}

/// The zone spread scheduler's assessment of a store.
pub(crate) fn describe_store(ledger: &ReplicaLedger<'_>, store: &StoreView) -> String {
    let (id, zone) = (store.id, &store.zone);
    if zone.is_empty() {
        return format!("store {id}: has no zone");
    }
    let held = ledger.view.ranges.layouts().filter(|alike| alike.layout.voters().contains(&id));
    let shares_zone = |range: &RangeView| ledger.zone_peers(range, id, None) > 0;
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
    let crowding = crowding(ledger, range);
    if crowding == 0 {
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
    let crowded = range.descriptor.voters().filter(|voter| {
        ledger.zone_peers(range, voter.store, None) == crowding
            && ledger.store_has_room(voter.store, Urgency::Balance)
    });
    let leader = range.leader.map(|leader| leader.id);
    let leaving = crowded
        .max_by_key(|voter| (leader != Some(voter.id), ledger.level(voter.store), voter.store));
    let Some(leaving) = leaving else {
        return nothing(Vec::new(), "the stores that share a zone are busy".to_owned());
    };
    let refuse = |store: &StoreView| {
        let peers = ledger.zone_peers(range, store.id, Some(leaving.store));
        (peers >= crowding)
            .then(|| "its zone holds at least as many of the range's replicas".to_owned())
    };
    let leaves = Some(leaving.store);
    let wanted =
        Requirements { range, leaving: leaves, urgency: Urgency::Balance, refuse: &refuse };
    let choice = ledger.choose(&wanted);
    let Some(store) = choice.chosen else {
        let why = format!("replicas share a zone, but {}", choice.why_none);
        return nothing(choice.candidates, why);
    };
    Decision {
        subject: id,
        scheduler,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(store), remove: leaves }),
        chosen: Some(store),
        candidates: choice.candidates,
        summary: format!(
            "range {id}: store {} shares its zone ({crowding} other replicas there): move to store {store}",
            leaving.store
        ),
    }
}
