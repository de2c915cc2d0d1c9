//! A bounded cache of the statuses of finished transactions, shared by all readers and writers of one client.

use std::collections::{HashMap, VecDeque};

use cribwork_types::quirk::{Quirk, at_work};
use parking_lot::Mutex;

/// Most cached statuses. With the cache, many locks of one transaction need only one status check.
const STATUSES_MAX: usize = 4096;

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnStatus {
    /// Committed at this timestamp.
    Committed(u64),
    RolledBack,
    /// Undecided. `pushed` is true if it can no longer commit at or below the caller's timestamp.
    Alive {
        pushed: bool,
    },
}

/// Commit timestamps (0: rolled back) of finished transactions by start timestamp.
#[derive(Default)]
pub(crate) struct StatusCache {
    inner: Mutex<(HashMap<u64, u64>, VecDeque<u64>)>,
}

impl StatusCache {
    pub(crate) fn get(&self, start_ts: u64) -> Option<TxnStatus> {
        self.inner.lock().0.get(&start_ts).map(|commit_ts| match commit_ts {
            0 => TxnStatus::RolledBack,
            commit_ts => TxnStatus::Committed(*commit_ts),
        })
    }

    /// Returns the transaction's commit timestamp, 0 if it was rolled back, or `None` if it is not cached.
    pub(crate) fn commit_ts(&self, start_ts: u64) -> Option<u64> {
        self.inner.lock().0.get(&start_ts).copied()
    }

    /// Caches a status. A `commit_ts` of 0 means rolled back.
    pub(crate) fn insert(&self, start_ts: u64, commit_ts: u64) {
        if at_work(Quirk::LeaveLocks) {
            return;
        }
        let (statuses, order) = &mut *self.inner.lock();
        if statuses.insert(start_ts, commit_ts).is_none() {
            order.push_back(start_ts);
        }
        if order.len() > STATUSES_MAX
            && let Some(oldest) = order.pop_front()
        {
            statuses.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_a_bounded_number_of_statuses() {
        let cache = StatusCache::default();
        for start_ts in 0..STATUSES_MAX as u64 + 10 {
            cache.insert(start_ts, start_ts % 2);
        }
        assert_eq!(cache.get(9), None, "the oldest are forgotten");
        assert_eq!(cache.get(10), Some(TxnStatus::RolledBack));
        assert_eq!(cache.get(11), Some(TxnStatus::Committed(1)));
        assert_eq!(cache.inner.lock().0.len(), STATUSES_MAX);
    }
}
