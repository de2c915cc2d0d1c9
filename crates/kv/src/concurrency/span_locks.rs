//! One read-write lock for each range: transactional writes share it, and `DeleteRange` takes it exclusively.
//!
//! `DeleteRange` cannot take latches, because its keys are not known in advance. The lock ensures that a command
//! evaluated before the deletion does not take effect after it.

use std::sync::Arc;

use cribwork_types::RangeId;
use dashmap::DashMap;
use tokio::sync::RwLock;

/// The span locks of the ranges that this store has written to.
#[derive(Default)]
pub(crate) struct SpanLocks(DashMap<RangeId, Arc<RwLock<()>>>);

impl SpanLocks {
    /// The lock of `range`, created if it has none.
    pub(crate) fn of(&self, range: RangeId) -> Arc<RwLock<()>> {
        self.0.entry(range).or_default().clone()
    }

    /// The lock of `range`; `None` means that no command holds or awaits it.
    pub(crate) fn existing(&self, range: RangeId) -> Option<Arc<RwLock<()>>> {
        self.0.get(&range).map(|lock| lock.clone())
    }

    /// Drops the locks of ranges for which `keep` is false, except locks in use: two locks for one range
    /// would exclude nothing. A lock is cloned only under its shard's lock, so the count cannot rise meanwhile.
    pub(crate) fn retain(&self, keep: impl Fn(RangeId) -> bool) {
        self.0.retain(|range, lock| Arc::strong_count(lock) > 1 || keep(*range));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_dropped_only_when_its_range_is_gone_and_it_is_unused() {
        let locks = SpanLocks::default();
        let (local, gone) = (RangeId(1), RangeId(2));
        drop(locks.of(local));
        let write = locks.of(gone).try_read_owned().unwrap();
        locks.retain(|range| range == local);
        assert!(locks.of(gone).try_write().is_err(), "the write still excludes a deletion");
        drop(write);
        locks.retain(|range| range == local);
        assert!(locks.existing(local).is_some() && locks.existing(gone).is_none());
    }
}
