//! Chooses the store for a new replica of a range.

use std::cmp::Reverse;

use cribwork_types::{RangeId, ReplicaRole, StoreId};

use super::{Misfit, ReplicaLedger, Urgency};
use crate::cluster::copysets::Distance;
use crate::{Candidate, RangeView, StoreView};

/// A store is preferred for its copyset only up to this percentage above the lowest level, plus two replicas.
const COPYSET_EXCESS_PERCENT: u64 = 10;

/// The requirements for a new replica's store.
pub(crate) struct Requirements<'a> {
    pub(crate) range: &'a RangeView,
    /// The store whose replica is being replaced.
    pub(crate) leaving: Option<StoreId>,
    pub(crate) urgency: Urgency,
    /// The caller's reason to reject an otherwise eligible store, if any.
    pub(crate) refuse: &'a dyn Fn(&StoreView) -> Option<String>,
}

/// The result of choosing a store.
pub(crate) struct Choice {
    pub(crate) chosen: Option<StoreId>,
    /// Every store except the leaving one, ordered by id.
    pub(crate) candidates: Vec<Candidate>,
    /// The reason, if no store was chosen.
    pub(crate) why_none: String,
}

/// The sort key of an eligible store. The smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    misfit: Misfit,
    /// A store that already has a learner of the range is preferred, because it needs no new snapshot.
    has_learner: Reverse<bool>,
    /// Balance would soon move the replica on.
    is_overloaded: bool,
    distance: Distance,
    level: u64,
    store: StoreId,
}

impl ReplicaLedger<'_> {
    pub(crate) fn choose(&self, wanted: &Requirements<'_>) -> Choice {
        let mut fits = Vec::new();
        let mut candidates = Vec::new();
        let stores = self.view.stores.iter().filter(|store| Some(store.id) != wanted.leaving);
        // A drained store is considered only if no other could take the replica.
        let has_other =
            stores.clone().any(|it| self.reject(wanted, it, Urgency::Balance).is_none());
        let urgency = if has_other { Urgency::Balance } else { wanted.urgency };
        for store in stores {
            let rejected_because = self.reject(wanted, store, urgency);
            if rejected_because.is_none() {
                fits.push(self.fit(wanted, store.id));
            }
            candidates.push(Candidate {
                store: store.id,
                score: self.load(store.id),
                rejected_because,
            });
        }
        candidates.sort_by_key(|candidate| candidate.store);
        let least = fits.iter().map(|fit| fit.misfit).min();
        self.mark_overloaded(wanted.range, &mut fits, least);
        let best = fits.iter().filter(|fit| Some(fit.misfit) == least);
        let can_send = self.can_send(wanted.range, wanted.urgency);
        let has_room = |fit: &&Fit| self.store_has_room(fit.store, wanted.urgency);
        let chosen = best.clone().filter(has_room).min().filter(|_| can_send);
        for fit in fits.iter().filter(|fit| Some(*fit) != chosen) {
            let why = match chosen {
                _ if Some(fit.misfit) != least => {
                    match (fit.misfit.describe("more"), fit.misfit.shared()) {
                        (why, _) if fit.misfit.breaks_rule() => why,
                        (why, (domain, _)) => format!("{why} than another store's {domain}"),
                    }
                }
                _ if !has_room(&fit) => {
                    format!("has reached its limit of {} replica changes", self.changes(fit.store))
                }
                None => "waits for the range's leader".to_owned(),
                Some(chosen) if chosen.distance < fit.distance && fit.level < chosen.level => {
                    format!("store {} is a closer peer of the range's other stores", chosen.store)
                }
                Some(chosen) => format!("store {} is at least as good", chosen.store),
            };
            let place = candidates.binary_search_by_key(&fit.store, |it| it.store);
            if let Ok(place) = place {
                candidates[place].rejected_because = Some(why);
            }
        }
        let why_none = match (best.min(), wanted.range.leader.filter(|_| !can_send)) {
            (None, _) => "no store could take a replica".to_owned(),
            (Some(_), Some(leader)) => {
                let (store, sends) = (leader.store, self.sends(leader.store));
                format!("its leader, store {store}, has reached its limit of {sends} snapshots")
            }
            (Some(fit), None) => format!("store {}, the best target, is busy", fit.store),
        };
        Choice { chosen: chosen.map(|fit| fit.store), candidates, why_none }
    }

    fn mark_overloaded(&self, range: &RangeView, fits: &mut [Fit], misfit: Option<Misfit>) {
        let rivals = fits.iter().filter(|fit| Some(fit.misfit) == misfit);
        let lowest = rivals.map(|fit| fit.level).min().unwrap_or_default();
        let most = lowest + lowest / 100 * COPYSET_EXCESS_PERCENT + 2 * self.weight(range);
        for fit in fits.iter_mut().filter(|fit| fit.level > most) {
            (fit.is_overloaded, fit.distance) = (true, Distance::default());
        }
    }

    fn fit(&self, wanted: &Requirements<'_>, store: StoreId) -> Fit {
        let range = &wanted.range.descriptor;
        // The placement group follows no copyset.
        let voters = range.voters().filter(|_| range.id != RangeId::PLACEMENT);
        let others = voters.map(|voter| voter.store).filter(|it| Some(*it) != wanted.leaving);
        Fit {
            misfit: self.misfit(wanted.range, store, wanted.leaving),
            has_learner: Reverse(range.replica_on(store).is_some()),
            is_overloaded: false,
            distance: self.view.copysets.distance(store, others),
            level: self.level(store),
            store,
        }
    }

    fn reject(
        &self,
        wanted: &Requirements<'_>,
        store: &StoreView,
        urgency: Urgency,
    ) -> Option<String> {
        let held = wanted.range.descriptor.replica_on(store.id);
        if held.is_some_and(|replica| replica.role != ReplicaRole::Learner) {
            return Some("already holds a replica".to_owned());
        }
        self.ineligible_for(store, urgency).or_else(|| (wanted.refuse)(store))
    }
}
