//! Whether a range accepts writes, and a replica accepts entries, given the disk usage of their stores.
//!
//! [`crate::context::disk_usage`] describes the policy.

use cribwork_types::{RangeId, StoreId};

use crate::context::disk_usage::Room;
use crate::error::RaftError;
use crate::replica::Replica;

impl Replica {
    pub(crate) fn check_room(&self, from_reserve: bool) -> Result<(), RaftError> {
        let rooms = &self.context.rooms;
        let here = rooms.own() < Room::Spent;
        if here && (from_reserve || self.majority(|store| !rooms.is_full(store))) {
            return Ok(());
        }
        // What lacks a majority anyway is for others to say.
        if here && !self.majority(|_| true) {
            return Ok(());
        }
        let mut stores: Vec<StoreId> =
            self.applied.record().members.stores.values().copied().collect();
        stores.retain(|store| rooms.is_full(*store));
        Err(RaftError::DiskFull { range: self.range_id(), stores })
    }

    /// True if this store has to keep what room it has, and the range goes on without it.
    pub(crate) fn takes_nothing(&self) -> bool {
        let (rooms, own) = (&self.context.rooms, self.context.options.store);
        let has_room = |store: StoreId| store != own && !rooms.is_full(store);
        rooms.own() == Room::Spent
            && self.range_id() != RangeId::PLACEMENT
            && self.majority(has_room)
    }

    /// True if a majority of the voters, of both sets if there are two, are on stores that answer and of
    /// which `holds`.
    fn majority(&self, holds: impl Fn(StoreId) -> bool) -> bool {
        let applied = self.applied.record();
        let (members, liveness) = (&applied.members, &self.context.liveness);
        members.voter_sets.iter().all(|voters| {
            let stores = voters.iter().filter_map(|voter| members.stores.get(voter));
            let count = stores.filter(|store| liveness.is_live(**store) && holds(**store)).count();
            count > voters.len() / 2
        })
    }
}
