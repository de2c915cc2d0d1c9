//! Chooses the store for a new replica of a range.

use std::cmp::Reverse;

use cribwork_types::{ReplicaRole, StoreId};

use super::{ReplicaLedger, Urgency};
use crate::{Candidate, RangeView, StoreView};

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
    zone_peers: usize,
    /// A store that already has a learner of the range is preferred, because it needs no new snapshot.
    has_learner: Reverse<bool>,
    load: u64,
    store: StoreId,
}

impl ReplicaLedger<'_> {
    pub(crate) fn choose(&self, wanted: &Requirements<'_>) -> Choice {
        let mut fits = Vec::new();
        let mut candidates = Vec::new();
        let stores = self.view.stores.iter().filter(|store| Some(store.id) != wanted.leaving);
        for store in stores {
            let rejected_because = self.reject(wanted, store);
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
        let fewest_peers = fits.iter().map(|fit| fit.zone_peers).min();
        let best = fits.iter().filter(|fit| Some(fit.zone_peers) == fewest_peers);
        let has_room = |fit: &&Fit| self.store_has_room(fit.store, wanted.urgency);
        let chosen = best.clone().filter(has_room).min().map(|fit| fit.store);
        for fit in &fits {
            if Some(fit.store) == chosen {
                continue;
            }
            let why = if Some(fit.zone_peers) != fewest_peers {
                "its zone holds more of the range's replicas than another store's zone".to_owned()
            } else if !has_room(&fit) {
                format!("has reached its limit of {} replica changes", self.changes(fit.store))
            } else {
                format!("store {} is at least as good", chosen.map_or(0, StoreId::get))
            };
            let place = candidates.binary_search_by_key(&fit.store, |it| it.store);
            if let Ok(place) = place {
                candidates[place].rejected_because = Some(why);
            }
        }
        let why_none = match best.min() {
            None => "no store could take a replica".to_owned(),
            Some(fit) => format!("store {}, the best target, is busy", fit.store),
        };
        Choice { chosen, candidates, why_none }
    }

    fn fit(&self, wanted: &Requirements<'_>, store: StoreId) -> Fit {
        Fit {
            zone_peers: self.zone_peers(wanted.range, store, wanted.leaving),
            has_learner: Reverse(wanted.range.descriptor.replica_on(store).is_some()),
            load: self.load(store),
            store,
        }
    }

    fn reject(&self, wanted: &Requirements<'_>, store: &StoreView) -> Option<String> {
        let held = wanted.range.descriptor.replica_on(store.id);
        if held.is_some_and(|replica| replica.role != ReplicaRole::Learner) {
            return Some("already holds a replica".to_owned());
        }
        self.ineligible(store).or_else(|| (wanted.refuse)(store))
    }
}
