//! Whether a range accepts writes, and a replica accepts entries, given the disk usage of their stores.
//!
//! [`crate::context::disk_usage`] describes the policy.

use cribwork_types::{RangeId, StoreId};

use crate::context::disk_usage::DiskUsage;
use crate::error::RaftError;
use crate::format::records::Members;
use crate::replica::Replica;

impl Replica {
    pub(crate) fn check_disk_space(&self, from_reserve: bool) -> Result<(), RaftError> {
        let disks = &self.context.disks;
        let here = disks.own() < DiskUsage::Spent;
        if here && (from_reserve || self.quorum(|store| !disks.is_full(store))) {
            return Ok(());
        }
        // A range without a live quorum fails later, with a more accurate error.
        if here && !self.quorum(|_| true) {
            return Ok(());
        }
        let mut stores: Vec<StoreId> =
            self.applied.record().members.stores.values().copied().collect();
        stores.retain(|store| disks.is_full(*store));
        Err(RaftError::DiskFull { range: self.range_id(), stores })
    }

    /// True if this store must save its remaining space, and the members that it knows have a quorum without it.
    pub(crate) fn saves_space(&self) -> bool {
        let (disks, own) = (&self.context.disks, self.context.options.store);
        let has_space = |store: StoreId| store != own && !disks.is_full(store);
        disks.own() == DiskUsage::Spent
            && self.range_id() != RangeId::PLACEMENT
            && self.quorum(has_space)
    }

    /// True if the newest members in the log have no quorum with disk space unless `store` takes part.
    pub(crate) fn needs(&self, store: StoreId) -> bool {
        let has_space = |other: StoreId| other != store && !self.context.disks.is_full(other);
        self.active().is_some_and(|active| !self.quorum_of(&active.raft.members(), has_space))
    }

    /// [`Self::quorum_of`] the applied members.
    fn quorum(&self, holds: impl Fn(StoreId) -> bool) -> bool {
        self.quorum_of(&self.applied.record().members, holds)
    }

    /// True if each voter set has a quorum on live stores for which `holds` is true.
    fn quorum_of(&self, members: &Members, holds: impl Fn(StoreId) -> bool) -> bool {
        let liveness = &self.context.liveness;
        members.voter_sets.iter().all(|voters| {
            let stores = voters.iter().filter_map(|voter| members.stores.get(voter));
            let count = stores.filter(|store| liveness.is_live(**store) && holds(**store)).count();
            count > voters.len() / 2
        })
    }
}
