//! A bounded cache of the statuses of finished transactions, shared by all readers and writers of one client.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use cribwork_proto::kvrpcpb::LockInfo;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{Timestamp, mutant};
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

/// Identifies a transaction. The start timestamp alone does not, because any user can lock its own keys with another's.
/// The primary key does, because only a user who may write it can name it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TxnId {
    start_ts: u64,
    primary: Arc<[u8]>,
}

impl TxnId {
    pub(crate) fn new(start_ts: Timestamp, primary: &[u8]) -> Self {
        let primary = if mutant!("status-by-start-alone") { &[] } else { primary };
        Self { start_ts: start_ts.get(), primary: primary.into() }
    }

    /// The transaction that holds `lock`.
    pub(crate) fn of(lock: &LockInfo) -> Self {
        Self::new(Timestamp(lock.lock_version), &lock.primary_lock)
    }
}

/// Commit timestamps (0: rolled back) of finished transactions.
#[derive(Default)]
pub(crate) struct StatusCache {
    inner: Mutex<(HashMap<TxnId, u64>, VecDeque<TxnId>)>,
}

impl StatusCache {
    pub(crate) fn get(&self, txn: &TxnId) -> Option<TxnStatus> {
        self.inner.lock().0.get(txn).map(|commit_ts| match commit_ts {
            0 => TxnStatus::RolledBack,
            commit_ts => TxnStatus::Committed(*commit_ts),
        })
    }

    /// Caches a status. A `commit_ts` of 0 means rolled back.
    pub(crate) fn insert(&self, txn: TxnId, commit_ts: u64) {
        if at_work(Quirk::LeaveLocks) {
            return;
        }
        let (statuses, order) = &mut *self.inner.lock();
        if statuses.insert(txn.clone(), commit_ts).is_none() {
            order.push_back(txn);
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
        let (cache, txn) = (StatusCache::default(), |ts| TxnId::new(Timestamp(ts), b"a"));
        for start_ts in 0..STATUSES_MAX as u64 + 10 {
            cache.insert(txn(start_ts), start_ts % 2);
        }
        assert_eq!(cache.get(&txn(9)), None, "the oldest are forgotten");
        assert_eq!(cache.get(&txn(10)), Some(TxnStatus::RolledBack));
        assert_eq!(cache.get(&txn(11)), Some(TxnStatus::Committed(1)));
        assert_eq!(cache.inner.lock().0.len(), STATUSES_MAX);
    }
}
