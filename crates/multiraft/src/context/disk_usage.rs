//! Room on the disks of stores: which ranges take writes, and which entries a store with a full disk takes.
//!
//! A disk is *full* while less than a reserve is free, long before a write fails: what fails stops the node. The
//! reserve is for what frees room or keeps groups going: deletes, the end of transactions, changes of members,
//! barriers, purges.
//!
//! * A range takes new data as long as a majority of its voters answer and have room. One full disk stops
//!   nothing: whoever has it goes on from its reserve, and its leaderships move away.
//! * Once most of the reserve is gone, too, a store takes no entries and no snapshots of ranges that go on
//!   without it. It is to them as if it were down, but it lives: it votes, and serves what it leads.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use cribwork_types::{RangeId, StoreId};
use parking_lot::RwLock;

use crate::error::RaftError;
use crate::replica::Replica;
use crate::store::MultiRaft;

/// How much a store may still write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Room {
    /// Anything.
    #[default]
    Enough,
    /// The disk is full but for the reserve.
    Reserve,
    /// Most of the reserve is gone, too.
    Spent,
}

/// What a node knows of the disks of its cluster.
#[derive(Default)]
pub(crate) struct Rooms {
    /// A [`Room`], of this store.
    own: AtomicU8,
    /// Stores whose disks are full, this one or not.
    full: RwLock<BTreeSet<StoreId>>,
    /// False while no disk is full: then nobody looks further.
    any_full: AtomicBool,
}

impl Rooms {
    pub(crate) fn own(&self) -> Room {
        match self.own.load(Ordering::Relaxed) {
            0 => Room::Enough,
            1 => Room::Reserve,
            _ => Room::Spent,
        }
    }

    fn set_own(&self, store: StoreId, room: Room) {
        self.own.store(room as u8, Ordering::Relaxed);
        let mut full = self.full.write();
        match room {
            Room::Enough => full.remove(&store),
            Room::Reserve | Room::Spent => full.insert(store),
        };
        self.any_full.store(!full.is_empty(), Ordering::Relaxed);
    }

    /// Of itself, a store knows best.
    fn set_others(&self, store: StoreId, others: BTreeSet<StoreId>) {
        let mut full = self.full.write();
        let own = full.contains(&store);
        *full = others;
        match own {
            true => full.insert(store),
            false => full.remove(&store),
        };
        self.any_full.store(!full.is_empty(), Ordering::Relaxed);
    }
}

impl MultiRaft {
    /// How much this store may still write, from now on.
    pub fn set_room(&self, room: Room) {
        self.shared.rooms.set_own(self.shared.options.store, room);
    }

    /// Which stores have full disks, as placement says.
    pub fn set_full_stores(&self, full: BTreeSet<StoreId>) {
        self.shared.rooms.set_others(self.shared.options.store, full);
    }

    /// Whether the leader of `range`, which is this store, may take new data; `from_reserve` if it may use
    /// the reserve for that.
    ///
    /// # Errors
    /// [`RaftError::DiskFull`] if it may not.
    pub fn check_room(&self, range: RangeId, from_reserve: bool) -> Result<(), RaftError> {
        if !self.shared.rooms.any_full.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.replica(range).map_or(Ok(()), |replica| replica.check_room(from_reserve))
    }
}

impl Replica {
    fn check_room(&self, from_reserve: bool) -> Result<(), RaftError> {
        let rooms = &self.shared().rooms;
        let here = rooms.own() < Room::Spent;
        if here && (from_reserve || self.majority(|store| !rooms.full.read().contains(&store))) {
            return Ok(());
        }
        // What lacks a majority anyway is for others to say.
        if here && !self.majority(|_| true) {
            return Ok(());
        }
        let mut stores: Vec<StoreId> =
            self.applied.lock().members.stores.values().copied().collect();
        stores.retain(|store| rooms.full.read().contains(store));
        Err(RaftError::DiskFull { range: self.range_id(), stores })
    }

    /// True if this store has to keep what room it has, and the range goes on without it.
    pub(crate) fn takes_nothing(&self) -> bool {
        let (rooms, own) = (&self.shared().rooms, self.shared().options.store);
        let has_room = |store: StoreId| store != own && !rooms.full.read().contains(&store);
        rooms.own() == Room::Spent
            && self.range_id() != RangeId::PLACEMENT
            && self.majority(has_room)
    }

    /// True if a majority of the voters, of both sets if there are two, are on stores that answer and of
    /// which `holds`.
    fn majority(&self, holds: impl Fn(StoreId) -> bool) -> bool {
        let applied = self.applied.lock();
        let (members, liveness) = (&applied.members, &self.shared().liveness);
        members.voter_sets.iter().all(|voters| {
            let stores = voters.iter().filter_map(|voter| members.stores.get(voter));
            let count = stores.filter(|store| liveness.is_live(**store) && holds(**store)).count();
            count > voters.len() / 2
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_knows_best_of_itself() {
        let (rooms, me, other) = (Rooms::default(), StoreId(1), StoreId(2));
        let full = || rooms.full.read().iter().copied().collect::<Vec<_>>();
        rooms.set_others(me, BTreeSet::from([me, other]));
        assert_eq!((full(), rooms.own()), (vec![other], Room::Enough));
        rooms.set_own(me, Room::Spent);
        rooms.set_others(me, BTreeSet::new());
        assert_eq!((full(), rooms.own()), (vec![me], Room::Spent));
        assert!(rooms.any_full.load(Ordering::Relaxed));
        rooms.set_own(me, Room::Enough);
        assert!(full().is_empty() && !rooms.any_full.load(Ordering::Relaxed));
    }
}
