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
pub enum DiskUsage {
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
pub(crate) struct DiskUsages {
    /// A [`DiskUsage`], of this store.
    own: AtomicU8,
    /// Stores whose disks are full, this one or not.
    full: RwLock<BTreeSet<StoreId>>,
    /// False while no disk is full: then nobody looks further.
    any_full: AtomicBool,
}

impl DiskUsages {
    pub(crate) fn own(&self) -> DiskUsage {
        match self.own.load(Ordering::Relaxed) {
            0 => DiskUsage::Enough,
            1 => DiskUsage::Reserve,
            _ => DiskUsage::Spent,
        }
    }

    pub(crate) fn any_full(&self) -> bool {
        self.any_full.load(Ordering::Relaxed)
    }

    pub(crate) fn is_full(&self, store: StoreId) -> bool {
        self.full.read().contains(&store)
    }

    pub(crate) fn set_own(&self, store: StoreId, usage: DiskUsage) {
        self.own.store(usage as u8, Ordering::Relaxed);
        let mut full = self.full.write();
        match usage {
            DiskUsage::Enough => full.remove(&store),
            DiskUsage::Reserve | DiskUsage::Spent => full.insert(store),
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
    fn a_stores_own_disk_usage_overrides_reports() {
        let (disks, me, other) = (DiskUsages::default(), StoreId(1), StoreId(2));
        let full = || disks.full.read().iter().copied().collect::<Vec<_>>();
        disks.set_others(me, BTreeSet::from([me, other]));
        assert_eq!((full(), disks.own()), (vec![other], DiskUsage::Enough));
        disks.set_own(me, DiskUsage::Spent);
        disks.set_others(me, BTreeSet::new());
        assert_eq!((full(), disks.own()), (vec![me], DiskUsage::Spent));
        assert!(disks.any_full.load(Ordering::Relaxed));
        disks.set_own(me, DiskUsage::Enough);
        assert!(full().is_empty() && !disks.any_full.load(Ordering::Relaxed));
    }
}
