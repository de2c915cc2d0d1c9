//! Adding voters without lowering availability.
//!
//! One more voter on top of an odd number raises the quorum and tolerates no additional failure. So such a
//! range gains two voters in one joint change. If only one store is available, the range gains a voter there
//! only if it would survive the failure of that store, and of every zone whose failure it survives now.
//! Nor do two new voters give a zone the majority in a range of three or more, unless its rule asks for that.
//! All this holds for regions as it does for zones, but a region may get the majority if the others have too few stores.

use cribwork_types::{RangeId, StoreId};

use crate::locality::{same_region, same_zone};
use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::{RangeView, StoreState, StoreView};

/// How a range gains a voter on a chosen store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Growth {
    /// That store alone.
    Single,
    /// Together with this second store.
    Pair(StoreId),
    /// Not possible now, for this reason.
    Unsafe(String),
}

/// How `range` can gain a voter on `first`, a live store that holds none of its voters.
pub(crate) fn plan(ledger: &ReplicaLedger<'_>, range: &RangeView, first: StoreId) -> Growth {
    let voters = range.descriptor.voters().count();
    if voters.is_multiple_of(2) {
        return Growth::Single;
    }
    if let Some(second) = second_store(ledger, range, first) {
        return Growth::Pair(second);
    }
    let tolerated = (voters - 1) / 2;
    let silent = range.descriptor.voters().filter(|voter| !ledger.is_live(voter.store)).count();
    let domains = ledger.misfit(range, first, None).peers();
    let failure = if silent >= tolerated {
        format!("store {first}")
    } else if let Some((domain, _)) = domains.iter().find(|(_, peers)| *peers == tolerated) {
        format!("the {domain} of store {first}")
    } else {
        return Growth::Single;
    };
    Growth::Unsafe(format!(
        "with {} voters a failure of {failure} would make it unavailable, so it waits for one more store",
        voters + 1
    ))
}

/// The stores that could gain a voter of `range`, busy or not.
pub(crate) fn spare_stores<'a>(
    ledger: &'a ReplicaLedger<'_>,
    range: &'a RangeView,
    urgency: Urgency,
) -> impl Iterator<Item = &'a StoreView> {
    ledger.view.stores.iter().filter(move |store| {
        let held = range.descriptor.replica_on(store.id);
        !held.is_some_and(|replica| replica.role.votes())
            && ledger.ineligible_for(store, urgency).is_none()
    })
}

/// The best store to gain a voter together with `first`: one that is not drained, then by misfit, then one that has a
/// learner, then one that is not busy, then by copyset and load. A learner comes before being busy so that a running
/// operator keeps its choice.
fn second_store(ledger: &ReplicaLedger<'_>, range: &RangeView, first: StoreId) -> Option<StoreId> {
    let (first_zone, voters) = (ledger.view.zone(first), range.descriptor.voters().count());
    // Two more voters turn the largest possible minority into a majority.
    let [zone_is_full, region_is_full] = ledger
        .misfit(range, first, None)
        .peers()
        .map(|(_, peers)| voters >= 3 && peers == voters / 2);
    // A store that is down may return, so it is worth waiting for.
    let has_store_elsewhere = ledger.view.stores.iter().any(|store| {
        !same_region(first_zone, &store.zone)
            && !matches!(store.state, StoreState::Decommissioning | StoreState::Decommissioned)
            && range.descriptor.voters().all(|voter| voter.store != store.id)
    });
    let is_allowed = |store: &&StoreView| {
        let makes_majority = (zone_is_full && same_zone(first_zone, &store.zone))
            || (region_is_full && has_store_elsewhere && same_region(first_zone, &store.zone));
        store.id != first && (!makes_majority || ledger.rule_needs(range, store.id, Some(first)))
    };
    let rank = |store: &&StoreView| {
        let misfit = ledger.misfit_with(range, store.id, first);
        let lacks_learner = range.descriptor.replica_on(store.id).is_none();
        let is_busy = !ledger.store_has_room(store.id, Urgency::Repair);
        let is_stranger = range.descriptor.id != RangeId::PLACEMENT
            && ledger.view.copysets.separate(first, store.id);
        let is_drained = store.state == StoreState::Draining;
        (is_drained, misfit, lacks_learner, is_busy, is_stranger, ledger.level(store.id), store.id)
    };
    spare_stores(ledger, range, Urgency::Repair)
        .filter(is_allowed)
        .min_by_key(rank)
        .map(|store| store.id)
}
