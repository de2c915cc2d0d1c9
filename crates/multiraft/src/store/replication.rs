//! The replication progress of the ranges that this store leads. Read-only, for health checks.

use cribwork_types::{RangeId, StoreId};

use crate::store::MultiRaft;

/// The progress of one range, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    /// The range.
    pub range: RangeId,
    /// The leader's term.
    pub term: u64,
    /// Index of the last entry that the leader has applied.
    pub applied: u64,
    /// The store of each other voter, and the last index that it has acknowledged in this term; 0 for none.
    pub voters: Vec<(StoreId, u64)>,
}

impl MultiRaft {
    /// The progress of every range with an active leader on this store, sorted by range id.
    ///
    /// Replicas that are quiesced or have long been idle are neither visited nor woken. Their members have the whole
    /// log, unless they were down at the time.
    pub fn replication(&self) -> Vec<Replication> {
        let leaders =
            self.node.registry.active_replicas().into_iter().filter(|replica| replica.leads());
        let progress = leaders.filter_map(|replica| {
            let (active, descriptor) = (replica.active()?, replica.descriptor());
            let applied = replica.applied_index();
            let others = descriptor.voters().filter(|voter| voter.id != replica.replica_id());
            let voters = others.map(|it| (it.store, active.raft.matched(it.id).unwrap_or(0)));
            let (range, term) = (replica.range_id(), replica.leader().term);
            Some(Replication { range, term, applied, voters: voters.collect() })
        });
        progress.collect()
    }

    /// The quiesced ranges led here whose member on `store` was down when they quiesced, and may lack entries.
    #[doc(hidden)]
    pub fn quiesced_without(&self, store: StoreId) -> Vec<Replication> {
        let replicas = self.replicas();
        let missed = replicas.iter().filter(|replica| {
            replica.leads() && replica.lifecycle().any_uninformed(|other| *other == store)
        });
        let progress = missed.map(|replica| Replication {
            range: replica.range_id(),
            term: replica.leader().term,
            applied: replica.applied_index(),
            voters: replica
                .descriptor()
                .voters()
                .filter(|it| it.store == store)
                .map(|_| (store, 0))
                .collect(),
        });
        progress.collect()
    }
}
