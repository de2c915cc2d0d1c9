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

use cribwork_types::StoreId;
use parking_lot::RwLock;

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

    pub(crate) fn any_full(&self) -> bool {
        self.any_full.load(Ordering::Relaxed)
    }

    pub(crate) fn is_full(&self, store: StoreId) -> bool {
        self.full.read().contains(&store)
    }

    pub(crate) fn set_own(&self, store: StoreId, room: Room) {
        self.own.store(room as u8, Ordering::Relaxed);
        let mut full = self.full.write();
        match room {
            Room::Enough => full.remove(&store),
            Room::Reserve | Room::Spent => full.insert(store),
        };
        self.any_full.store(!full.is_empty(), Ordering::Relaxed);
    }

    /// Of itself, a store knows best.
    pub(crate) fn set_others(&self, store: StoreId, others: BTreeSet<StoreId>) {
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
