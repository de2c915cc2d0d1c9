//! Leader fortification: a replica binds itself to the leader that it acknowledged last.
//!
//! While this store supports the leader's store ([`crate::lease::support`]) in the acknowledged incarnation, the
//! replica votes for no candidate on another store, including itself. The fortification is suspended while support
//! lapses, and applies again when support returns. It ends when the leader transfers leadership or is known to be
//! deposed.
//!
//! An acknowledgement also starts a *vote lease*, with or without support: the replica votes for no other store's
//! candidate for one lease after that request arrived. A fortification lasts as long as the leader's *store* sends
//! heartbeats, which costs nothing per range.
//!
//! Invariant: one lock orders granting a vote and acknowledging a leader. Once a vote in term 7 is about to be sent,
//! the replica acknowledges no leader of an earlier term, and serves nothing as such a leader. The vote is sent only if
//! the leader has requested the election, or has lost both its support and the vote lease.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::StoreId;
use cribwork_types::mutant;
use parking_lot::Mutex;

use crate::lease::support::Support;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FortifiedLeader {
    store: StoreId,
    /// The incarnation in which that store was supported at the acknowledgement.
    incarnation: u64,
}

/// What a replica has promised to the leader that it acknowledged last.
#[derive(Default)]
struct Promises {
    fortified: Option<FortifiedLeader>,
    /// The leader's store, and the end of its vote lease by the runtime clock.
    vote_lease: Option<(StoreId, Duration)>,
}

/// The fortification state of one replica.
#[derive(Default)]
pub(crate) struct Fortification {
    /// The newest term in which the replica has voted or acknowledged a leader. It changes only under the lock.
    term: AtomicU64,
    to: Mutex<Promises>,
}

impl Fortification {
    /// The newest term in which the replica has voted or acknowledged a leader. It must not serve in an earlier one.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    /// Fortifies the leader of `term` on `store`, before acknowledging it, and grants it a vote lease until
    /// `lease_end`. Returns false if the replica must not acknowledge it.
    pub(crate) fn acknowledge(
        &self,
        support: &Support,
        term: u64,
        store: StoreId,
        lease_end: Duration,
    ) -> bool {
        let mut to = self.to.lock();
        let known = self.term.load(Ordering::SeqCst);
        if term < known && !mutant!("bond-comes-late") {
            return false;
        }
        self.term.store(term, Ordering::SeqCst);
        // Set this every time: the previous value may name an earlier incarnation. Without support, the leader can rely
        // on nothing.
        to.fortified =
            support.given_to(store).map(|(incarnation, _)| FortifiedLeader { store, incarnation });
        if mutant!("bond-forgotten") {
            to.fortified = None;
        }
        // Requests may be acknowledged out of order.
        to.vote_lease =
            Some((store, to.vote_lease.map_or(lease_end, |(_, end)| end.max(lease_end))));
        true
    }

    /// Records a vote in `term` for a candidate on `store`, before it is sent. Returns false if the replica must not
    /// vote. If the leader has `asked` for the election, as a transfer, any fortification ends.
    pub(crate) fn grant_vote(
        &self,
        support: &Support,
        term: u64,
        store: StoreId,
        asked: bool,
    ) -> bool {
        let mut to = self.to.lock();
        let is_leased =
            to.vote_lease.is_some_and(|(leader, end)| leader != store && support.now() < end);
        let is_fortified =
            Self::held(to.fortified, support, store).is_some() && !mutant!("support-unchecked");
        if !asked && (is_leased || is_fortified) {
            return false;
        }
        if term > self.term.load(Ordering::SeqCst) {
            self.term.store(term, Ordering::SeqCst);
            *to = Promises::default();
        }
        true
    }

    /// Ends the fortification if `store` has denied leading in any term before `term`, or, without a `store`, if
    /// another replica leads in `term`.
    pub(crate) fn release(&self, term: u64, store: Option<StoreId>) {
        let mut to = self.to.lock();
        let meant =
            to.fortified.is_some_and(|bound| store.is_none_or(|store| store == bound.store));
        if meant && term > self.term.load(Ordering::SeqCst) {
            to.fortified = None;
        }
    }

    /// Only a mutant calls this.
    pub(crate) fn forget_promises(&self) {
        *self.to.lock() = Promises::default();
    }

    /// If a candidate on `store` must be refused: the fortified leader's store, and the earliest end of its support by
    /// the runtime clock.
    pub(crate) fn blocks_vote(
        &self,
        support: &Support,
        store: StoreId,
    ) -> Option<(StoreId, Duration)> {
        Self::held(self.to.lock().fortified, support, store)
            .filter(|_| !mutant!("support-unchecked"))
    }

    fn held(
        to: Option<FortifiedLeader>,
        support: &Support,
        candidate: StoreId,
    ) -> Option<(StoreId, Duration)> {
        let bound = to.filter(|bound| bound.store != candidate)?;
        let (incarnation, until) = support.given_to(bound.store)?;
        (incarnation == bound.incarnation).then_some((bound.store, until))
    }
}

#[cfg(test)]
mod tests;
