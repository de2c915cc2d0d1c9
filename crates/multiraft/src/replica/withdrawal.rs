//! What a range does while the store of one of its members is withdrawn ([`crate::stall::detector`]).
//!
//! To Raft, a withdrawal is a partition: the store asks for no support, its leaders send nothing, and it gets no
//! entries. So the usual failover replaces those leaders, and needs nothing from their disk. No lease is cut short or
//! extended, and no Raft state changes.
//!
//! A range that has no quorum without the store ignores the withdrawal.

use cribwork_types::{StoreId, mutant};

use crate::replica::Replica;

impl Replica {
    /// True if this replica must neither lead nor campaign, and sends its clients elsewhere.
    #[doc(hidden)]
    pub fn is_withdrawn(&self) -> bool {
        self.context.stages.is_withdrawn() && self.has_quorum_without(self.context.options.store)
    }

    /// True until this replica's leadership in `term` has ended for good. [`Self::leads`] is also false during a
    /// withdrawal, after which the replica may serve in the same term again.
    #[doc(hidden)]
    pub fn holds_term(&self, term: u64) -> bool {
        let (known, is_serving) = self.leadership.view();
        is_serving && known.term == term && (!mutant!("withdrawal-ends-term") || self.leads())
    }

    /// True if this leader must send no entries to its member on `store`.
    pub(crate) fn withholds_entries(&self, store: StoreId) -> bool {
        self.is_withdrawn()
            || self.context.liveness.is_withdrawn(store) && self.has_quorum_without(store)
    }

    /// Tells the observer that this replica leads again, unless it has learned of a successor meanwhile.
    pub(crate) fn end_withdrawal(&self) {
        if self.leads() {
            let view = self.leader();
            self.context.observer.leader_changed(self.range, view.leader, view.term, true);
        }
    }

    fn has_quorum_without(&self, store: StoreId) -> bool {
        let (descriptor, liveness) = (self.descriptor(), &self.context.liveness);
        let others =
            descriptor.voters().filter(|it| it.store != store && liveness.is_live(it.store));
        others.count() > descriptor.voters().count() / 2 || mutant!("needed-store-withdraws")
    }
}
