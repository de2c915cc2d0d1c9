//! Progress reporting for large commits.

use std::sync::atomic::{AtomicUsize, Ordering};

use cribwork_proto::kvrpcpb::{KeyError, Mutation};

/// The progress of a transaction's commit. All counts are zero before the commit starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Keys that the transaction writes or locks.
    pub keys_total: usize,
    /// Keys locked so far. A pessimistic transaction locks all keys before it prewrites any; an optimistic one locks
    /// each key by prewriting it.
    pub keys_locked: usize,
    /// Keys prewritten so far. After the last one, the commit takes a few more round trips.
    pub keys_written: usize,
}

/// The counters behind [`Progress`]. For display only: they are not read atomically.
#[derive(Debug, Default)]
pub(super) struct Counts {
    total: AtomicUsize,
    locked: AtomicUsize,
    written: AtomicUsize,
}

impl Counts {
    /// Records the start of the commit.
    pub(super) fn begin(&self, total: usize) {
        self.total.store(total, Ordering::Relaxed);
    }

    /// Records how many keys a pessimistic transaction had locked before the commit.
    pub(super) fn locked_before(&self, keys: usize) {
        self.locked.store(keys, Ordering::Relaxed);
    }

    /// Records the response to a lock request.
    pub(super) fn locked(&self, group: &[Mutation], errors: &[KeyError]) {
        if errors.is_empty() {
            self.locked.fetch_add(group.len(), Ordering::Relaxed);
        }
    }

    /// Records the response to a prewrite.
    pub(super) fn written(&self, group: &[Mutation], errors: &[KeyError]) {
        if errors.is_empty() {
            self.written.fetch_add(group.len(), Ordering::Relaxed);
        }
    }

    pub(super) fn read(&self) -> Progress {
        let keys_written = self.written.load(Ordering::Relaxed);
        Progress {
            keys_total: self.total.load(Ordering::Relaxed),
            // A prewritten key is also locked.
            keys_locked: self.locked.load(Ordering::Relaxed).max(keys_written),
            keys_written,
        }
    }
}
