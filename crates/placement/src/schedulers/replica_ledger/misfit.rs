//! How well a store suits a voter of a range: by the range's rule, then by region, then by zone.
//!
//! Each part of a [`Misfit`] is what one voter adds to a sum over its range: the replicas that the rule lacks, and the pairs
//! of voters in one region or zone. So a move to a store with a lower misfit lowers these sums lexicographically. Zone
//! spread makes such moves, and no balancing move raises a misfit.

use cribwork_types::StoreId;

use super::ReplicaLedger;
use crate::locality::{is_in, same_region, same_zone};
use crate::{RangeView, StoreState, StoreView};

/// How badly a store suits a voter, given the range's other voters. Lower is better, and the default is ideal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Misfit {
    /// The rule lacks a voter, and this store is not where it does.
    misses_voter: bool,
    /// No voter is in the rule's first place for leaders, nor is this store.
    misses_leader: bool,
    region_peers: usize,
    zone_peers: usize,
    /// The voter leaves too few stores in its place for the rule's non-voters. It comes last, because they add no
    /// redundancy.
    displaces: bool,
}

impl Misfit {
    pub(crate) fn is_ideal(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn shares_zone(self) -> bool {
        self.zone_peers > 0
    }

    pub(crate) fn breaks_rule(self) -> bool {
        self.misses_voter || self.misses_leader || self.displaces
    }

    /// The number of other voters in the store's zone, and in its region, each after that word.
    pub(crate) fn peers(self) -> [(&'static str, usize); 2] {
        [("zone", self.zone_peers), ("region", self.region_peers)]
    }

    /// The one of [`Self::peers`] that explains the misfit.
    pub(crate) fn shared(self) -> (&'static str, usize) {
        self.peers()[usize::from(self.region_peers > self.zone_peers)]
    }

    /// Why a store with this misfit is rejected. `amount` compares it with another store, as "more" does.
    pub(crate) fn describe(self, amount: &str) -> String {
        match self.breaks_rule() {
            true => "is not where the range's rule needs a voter".to_owned(),
            false => format!("its {} holds {amount} of the range's replicas", self.shared().0),
        }
    }
}

/// The stores of the range's voters, without `store` and `leaving`.
fn others(
    range: &RangeView,
    store: StoreId,
    leaving: Option<StoreId>,
) -> impl Iterator<Item = StoreId> + Clone {
    let voters = range.descriptor.replicas.iter().filter(|replica| replica.role.votes());
    voters.map(|voter| voter.store).filter(move |other| *other != store && Some(*other) != leaving)
}

impl ReplicaLedger<'_> {
    /// The misfit of a voter on `store`, not counting the one on `leaving`.
    pub(crate) fn misfit(
        &self,
        range: &RangeView,
        store: StoreId,
        leaving: Option<StoreId>,
    ) -> Misfit {
        self.misfit_among(range, store, others(range, store, leaving))
    }

    /// The misfit of a voter on `store` that joins together with one on `first`.
    pub(crate) fn misfit_with(&self, range: &RangeView, store: StoreId, first: StoreId) -> Misfit {
        self.misfit_among(range, store, others(range, store, None).chain([first]))
    }

    fn misfit_among(
        &self,
        range: &RangeView,
        store: StoreId,
        others: impl Iterator<Item = StoreId> + Clone,
    ) -> Misfit {
        let (zone, mut misfit) = (self.view.zone(store), Misfit::default());
        let zones = || others.clone().map(|other| self.view.zone(other));
        if !zone.is_empty() {
            misfit.region_peers = zones().filter(|other| same_region(zone, other)).count();
            misfit.zone_peers = zones().filter(|other| same_zone(zone, other)).count();
        }
        if let Some(rule) = self.view.rule(range) {
            let mut open = rule.voters.iter().filter(|quota| quota.is_open(zones())).peekable();
            misfit.misses_voter = open.peek().is_some() && !open.any(|it| is_in(zone, &it.place));
            misfit.misses_leader = zones().chain([zone]).all(|it| rule.leader_rank(it) > 0);
            let mut here = self.view.non_voters(range).iter().filter(|it| is_in(zone, &it.place));
            misfit.displaces = here.any(|quota| {
                let is_free = |it: &&StoreView| {
                    it.id != store
                        && it.state != StoreState::Decommissioned
                        && others.clone().all(|other| other != it.id)
                };
                quota.is_open(self.view.stores.iter().filter(is_free).map(|it| it.zone.as_str()))
            });
        }
        misfit
    }

    /// True if the range's rule needs a voter where `store` is, besides its other voters and one on `joining`.
    pub(crate) fn rule_needs(
        &self,
        range: &RangeView,
        store: StoreId,
        joining: Option<StoreId>,
    ) -> bool {
        let zones = || others(range, store, None).chain(joining).map(|it| self.view.zone(it));
        let mut quotas = self.view.rule(range).into_iter().flat_map(|rule| &rule.voters);
        quotas.any(|quota| is_in(self.view.zone(store), &quota.place) && quota.is_open(zones()))
    }
}
