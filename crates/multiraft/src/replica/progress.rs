//! How far the snapshots have got that a replica sends.

use std::collections::BTreeMap;

use cribwork_types::{ReplicaDescriptor, ReplicaId};

use crate::replica::Replica;

/// Of the snapshots that a replica sends now, by the member that each goes to.
pub(crate) type OnTheirWay = BTreeMap<ReplicaId, SnapshotProgress>;

/// Of a snapshot that the leader of a range sends now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Sent so far, bytes.
    pub sent_bytes: u64,
    /// What the data takes in the store, bytes: an estimate, and compressed, so that more may be sent in
    /// the end. 0 for a snapshot that waits for its turn.
    pub total_bytes: u64,
}

impl Replica {
    /// How far a snapshot of this range has got that is on its way to a member that `is_awaited`. None if none is, or
    /// if the member's store is silent: a snapshot that waits for its turn notices that late.
    pub fn snapshot_progress(
        &self,
        is_awaited: impl Fn(&ReplicaDescriptor) -> bool,
    ) -> Option<SnapshotProgress> {
        let (descriptor, progress) = (self.descriptor(), self.progress.lock());
        let liveness = &self.shared().liveness;
        let mut members = descriptor.replicas.iter();
        members.find_map(|member| {
            let found = progress.get(&member.id).copied();
            found.filter(|_| is_awaited(member) && liveness.is_live(member.store))
        })
    }
}
