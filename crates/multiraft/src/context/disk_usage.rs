//! Disk usage: which ranges accept writes, and which entries a store with a full disk accepts.
//!
//! A disk counts as full when only a reserve is free, long before a write fails and stops the node. The reserve is for
//! work that frees space or keeps groups running: deletes, commits and rollbacks, conf changes, barriers and log
//! compaction.
//!
//! * A range accepts new data while a quorum of its voters is live and has space. One full disk stops nothing: that
//!   store continues on its reserve, and its leaderships move away.
//! * Once most of the reserve is used too, a store refuses entries and snapshots of ranges that have a quorum without
//!   it. To them it appears down, but it still votes and serves the ranges that it leads. It misses their conf changes
//!   too, so it asks their leaders whether it is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use cribwork_types::{RangeId, StoreId};
use parking_lot::{Mutex, RwLock};

/// How long a leader's answer that it needs this store holds.
const NEEDED_FOR: Duration = Duration::from_secs(3);

/// How full a store's disk is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DiskUsage {
    /// Normal: all writes are allowed.
    #[default]
    Enough,
    /// Full: only the reserve is free.
    Reserve,
    /// Full, and most of the reserve is used too.
    Spent,
}

/// What a store knows about the disks of its cluster.
#[derive(Default)]
pub(crate) struct DiskUsages {
    /// This store's [`DiskUsage`].
    own: AtomicU8,
    /// The stores with full disks, which may include this one.
    full: RwLock<BTreeSet<StoreId>>,
    /// False while no disk is full, so that the write path can skip the lock.
    any_full: AtomicBool,
    /// The ranges whose leaders have lately said that they need this store, and until when that holds.
    needed_until: Mutex<BTreeMap<RangeId, Duration>>,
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

    pub(crate) fn is_needed_by(&self, range: RangeId, now: Duration) -> bool {
        self.needed_until.lock().get(&range).is_some_and(|until| now < *until)
    }

    pub(crate) fn note_needed_by(&self, range: RangeId, now: Duration) {
        let mut needed_until = self.needed_until.lock();
        needed_until.retain(|_, until| now < *until);
        needed_until.insert(range, now + NEEDED_FOR);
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

    /// Replaces the set of full stores, but keeps the entry of `store`, which knows its own disk best.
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
