//! Leader fortification: a replica binds itself to the leader that it acknowledged last.
//!
//! While this store supports the leader's store ([`crate::lease::support`]) in the acknowledged incarnation, the
//! replica votes for no candidate on another store, including itself. The fortification is suspended while support
//! lapses, and applies again when support returns. It ends when the leader transfers leadership or is known to be
//! deposed.
//!
//! openraft's own vote lease lasts for one lease after the leader's last message. A fortification lasts as long as the
//! leader's *store* sends heartbeats, which costs nothing per range.
//!
//! Invariant: one lock orders granting a vote and acknowledging a leader. Once a vote in term 7 is about to be sent,
//! the replica acknowledges no leader of an earlier term, and serves nothing as such a leader. The vote is sent only if
//! the fortified leader has lost support or has requested the election.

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

/// The fortification state of one replica.
#[derive(Default)]
pub(crate) struct Fortification {
    /// The newest term in which the replica has voted or acknowledged a leader. It changes only under the lock.
    term: AtomicU64,
    to: Mutex<Option<FortifiedLeader>>,
}

impl Fortification {
    /// The newest term in which the replica has voted or acknowledged a leader. It must not serve in an earlier one.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    /// Fortifies the leader of `term` on `store`, before acknowledging it. Returns false if the replica must not
    /// acknowledge it.
    pub(crate) fn acknowledge(&self, support: &Support, term: u64, store: StoreId) -> bool {
        let mut to = self.to.lock();
        let known = self.term.load(Ordering::SeqCst);
        if term < known && !mutant!(BondComesLate) {
            return false;
        }
        self.term.store(term, Ordering::SeqCst);
        // Set this every time: the previous value may name an earlier incarnation. Without support, the leader can rely
        // on nothing.
        *to =
            support.given_to(store).map(|(incarnation, _)| FortifiedLeader { store, incarnation });
        if mutant!(BondForgotten) {
            *to = None;
        }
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
        if !asked && Self::held(*to, support, store).is_some() && !mutant!(SupportUnchecked) {
            return false;
        }
        if term > self.term.load(Ordering::SeqCst) {
            self.term.store(term, Ordering::SeqCst);
            *to = None;
        }
        true
    }

    /// Ends the fortification if `store` has denied leading in any term before `term`, or, without a `store`, if
    /// another replica leads in `term`.
    pub(crate) fn release(&self, term: u64, store: Option<StoreId>) {
        let mut to = self.to.lock();
        let meant = to.is_some_and(|bound| store.is_none_or(|store| store == bound.store));
        if meant && term > self.term.load(Ordering::SeqCst) {
            *to = None;
        }
    }

    /// If a candidate on `store` must be refused: the fortified leader's store, and the earliest end of its support by
    /// the runtime clock.
    pub(crate) fn blocks_vote(
        &self,
        support: &Support,
        store: StoreId,
    ) -> Option<(StoreId, Duration)> {
        Self::held(*self.to.lock(), support, store).filter(|_| !mutant!(SupportUnchecked))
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
