//! Whom a replica has bound itself to: the leader whose message it acknowledged last.
//!
//! While the leader's store is supported ([`crate::lease::support`]) in the life in which it was acknowledged, the
//! replica's vote goes to nobody on another store, its own included. The bond holds nobody while there is no
//! support, and holds again when it returns; it ends if the leader hands over, or is known to lead no more.
//!
//! openraft keeps a promise of its own, of one lease from a leader's last message. This one lasts for as
//! long as the leader's *node* is heard, which costs nothing per range.
//!
//! Invariant: giving a vote and acknowledging a leader exclude each other under one lock. Once a vote in
//! term 7 is about to leave this replica, it acknowledges nobody of an earlier term, and serves nothing as the
//! leader of one; and it is about to leave only if whoever the replica is bound to is not supported, or asked for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::StoreId;
use cribwork_types::seeded::{Bug, has};
use parking_lot::Mutex;

use crate::lease::support::Support;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FortifiedLeader {
    store: StoreId,
    /// The life of that store in which it was supported when it was acknowledged.
    incarnation: u64,
}

/// One replica's bond.
#[derive(Default)]
pub(crate) struct Fortification {
    /// The newest term in which the replica gave its vote or acknowledged a leader. Changed under the lock.
    term: AtomicU64,
    to: Mutex<Option<FortifiedLeader>>,
}

impl Fortification {
    /// The newest term in which the replica gave its vote or acknowledged a leader: it leads in no
    /// earlier one.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    /// The replica is about to acknowledge the leader of `term`, on `store`. False if it must not.
    pub(crate) fn acknowledge(&self, support: &Support, term: u64, store: StoreId) -> bool {
        let mut to = self.to.lock();
        let known = self.term.load(Ordering::SeqCst);
        if term < known && !has(Bug::BondComesLate) {
            return false;
        }
        self.term.store(term, Ordering::SeqCst);
        // Each time anew: the store may have been supported in an earlier life until now. Without support
        // there is nothing that the leader could count on.
        *to =
            support.given_to(store).map(|(incarnation, _)| FortifiedLeader { store, incarnation });
        if has(Bug::BondForgotten) {
            *to = None;
        }
        true
    }

    /// The replica is about to give its vote of `term` to a candidate on `store`. False if it must not.
    /// A vote that the leader itself asked for, to hand over, ends any bond.
    pub(crate) fn grant_vote(
        &self,
        support: &Support,
        term: u64,
        store: StoreId,
        asked: bool,
    ) -> bool {
        let mut to = self.to.lock();
        if !asked && Self::held(*to, support, store).is_some() && !has(Bug::SupportUnchecked) {
            return false;
        }
        if term > self.term.load(Ordering::SeqCst) {
            self.term.store(term, Ordering::SeqCst);
            *to = None;
        }
        true
    }

    /// `store` says that it leads in no term before `term`, or somebody else that it leads in `term`.
    pub(crate) fn release(&self, term: u64, store: Option<StoreId>) {
        let mut to = self.to.lock();
        let meant = to.is_some_and(|bound| store.is_none_or(|store| store == bound.store));
        if meant && term > self.term.load(Ordering::SeqCst) {
            *to = None;
        }
    }

    /// For whom a candidate on `store` is refused the vote, and until when at least (runtime clock); none
    /// if it is not.
    pub(crate) fn blocks_vote(
        &self,
        support: &Support,
        store: StoreId,
    ) -> Option<(StoreId, Duration)> {
        Self::held(*self.to.lock(), support, store).filter(|_| !has(Bug::SupportUnchecked))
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
