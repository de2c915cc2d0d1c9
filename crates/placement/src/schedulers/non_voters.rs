//! The scheduler of non-voting replicas: learners that a rule asks for, and that are therefore neither promoted nor
//! removed. It only adds them. Repair removes those that are lost or no longer wanted.

use cribwork_types::{RangeId, ReplicaDescriptor, StoreId};

use crate::cluster::range_table::LayoutRanges;
use crate::locality::{is_in, same_zone};
use crate::rules::Quota;
use crate::schedulers::repair::{self, learners};
use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::{Decision, IndexedView, Operator, PlacementPolicy, RangeView, StoreView};

/// The name of the scheduler of non-voting replicas.
#[doc(hidden)]
pub const NON_VOTERS: &str = "non-voters";

impl IndexedView {
    /// The non-voters that a range should have. The placement group has none.
    pub(crate) fn non_voters(&self, range: &RangeView) -> &[Quota] {
        let rule = self.rule(range).filter(|_| range.descriptor.id != RangeId::PLACEMENT);
        rule.map_or(&[], |rule| &rule.non_voters)
    }

    /// True if `operator` adds a replica that stays a learner: its range has all its voters, and a rule that asks for
    /// non-voters where the store is.
    pub fn adds_non_voter(&self, operator: &Operator, policy: &PlacementPolicy) -> bool {
        let Operator::ChangeReplicas { range, add: Some(store), remove: None } = *operator else {
            return false;
        };
        !self.rules().all().is_empty()
            && self.range(range).is_some_and(|range| {
                range.descriptor.voters().count() >= self.voters_wanted(range, policy)
                    && self.non_voters(range).iter().any(|it| is_in(self.zone(store), &it.place))
            })
    }
}

/// A learner that is not one of the range's non-voters. Where there are too many, those on live stores are kept.
pub(crate) fn stray(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Option<ReplicaDescriptor> {
    let rank = |store: StoreId| (!ledger.is_live(store), store);
    let keeps = |quota: &Quota, store: StoreId| {
        let before = learners(range).filter(|other| rank(other.store) < rank(store));
        is_in(ledger.view.zone(store), &quota.place)
            && quota.is_open(before.map(|other| ledger.view.zone(other.store)))
    };
    learners(range)
        .find(|it| !ledger.view.non_voters(range).iter().any(|quota| keeps(quota, it.store)))
}

/// True if these ranges have a [`stray`] learner.
pub(crate) fn have_stray(ledger: &ReplicaLedger<'_>, alike: LayoutRanges<'_>) -> bool {
    alike.layout.has_learner()
        && (alike.layout.rule().is_none()
            || alike.sample().is_some_and(|range| stray(ledger, range).is_some()))
}

/// The places in which a range lacks a non-voter.
fn lacking<'v>(view: &'v IndexedView, range: &RangeView) -> Vec<&'v str> {
    let zones = || learners(range).map(|learner| view.zone(learner.store));
    let open = view.non_voters(range).iter().filter(|quota| quota.is_open(zones()));
    open.map(|quota| quota.place.as_str()).collect()
}

/// Plans the missing non-voters.
pub(crate) fn schedule(ledger: &mut ReplicaLedger<'_>) -> Vec<Decision> {
    let view = ledger.view;
    let queue = view.ranges.queue(|alike| {
        let may_change = alike.layout.rule().is_some() && ledger.can_change(alike.layout);
        (may_change && !lacking(view, alike.sample()?).is_empty()).then_some(())
    });
    ledger.plan_each(queue, decide)
}

/// The decision for one range.
pub(crate) fn decide(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Decision {
    let (view, id) = (ledger.view, range.descriptor.id);
    let places = lacking(view, range);
    if places.is_empty() {
        return Decision::nothing(id, NON_VOTERS, Vec::new(), "it has its non-voters");
    }
    let lacks = format!("it lacks a non-voter in {}", places.join(" and "));
    let nothing =
        |why: &str| Decision::nothing(id, NON_VOTERS, Vec::new(), format!("{lacks}, but {why}"));
    if let Some(why) = ledger.blocked(range).as_deref().or(repair::unmovable(ledger, range)) {
        return nothing(why);
    }
    let is_free = |store: &&StoreView| {
        places.iter().any(|place| is_in(&store.zone, place))
            && range.descriptor.replica_on(store.id).is_none()
            && ledger.ineligible(store).is_none()
    };
    let rank = |store: &&StoreView| {
        let zones = range.descriptor.replicas.iter().map(|replica| view.zone(replica.store));
        (zones.filter(|zone| same_zone(zone, &store.zone)).count(), ledger.level(store.id))
    };
    let Some(store) = view.stores.iter().filter(is_free).min_by_key(rank).map(|it| it.id) else {
        return nothing("no store there could take one");
    };
    if !ledger.store_has_room(store, Urgency::Balance) || !ledger.can_send(range, Urgency::Balance)
    {
        return nothing("other replica changes come first");
    }
    Decision {
        subject: id,
        scheduler: NON_VOTERS,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(store), remove: None }),
        chosen: Some(store),
        candidates: Vec::new(),
        summary: format!("range {id}: {lacks}: add one on store {store}"),
    }
}
