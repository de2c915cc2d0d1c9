//! [`HistoryState`]: what a change feed needs to know about a replica's commits without reading them.
//!
//! The apply task updates it *before* the engine write. So a value that is read after an engine snapshot covers that
//! snapshot. The newest commit and the arrival are kept in memory only.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use cribwork_types::{SpanSet, Timestamp, WriteBatch};

use crate::context::journal::newest_commit;
use crate::format::destroyed::{Destroyed, DestroyedSpans};

/// Upper bounds on the commits of a replica, and the limits of its history.
#[derive(Clone, Debug)]
pub struct History {
    /// No commit that this process has applied to the replica's keys is newer.
    pub newest_commit: Timestamp,
    /// The [journal's generation](crate::MultiRaft::journal_generation) after data last reached these keys in a
    /// snapshot; 0 for the data that the process started with. `newest_commit` does not cover that data.
    pub arrival: u64,
    /// The GC safe point.
    pub safe_point: Timestamp,
    /// The versions that were deleted without a record.
    pub destroyed: Option<Arc<Destroyed>>,
}

/// The state behind a replica's [`History`].
pub(crate) struct HistoryState {
    newest_commit: AtomicU64,
    arrival: AtomicU64,
    destroyed: ArcSwapOption<DestroyedSpans>,
}

impl HistoryState {
    pub(crate) fn new(destroyed: Option<Arc<DestroyedSpans>>) -> Self {
        let destroyed = ArcSwapOption::new(destroyed);
        Self { newest_commit: AtomicU64::new(0), arrival: AtomicU64::new(0), destroyed }
    }

    /// The safe point is read last, because it takes the place of the destroyed spans that it has passed.
    pub(crate) fn get(
        &self,
        spans: Option<&SpanSet>,
        safe_point: impl FnOnce() -> Timestamp,
    ) -> History {
        let destroyed = self.destroyed.load().as_ref().and_then(|it| it.newest(spans));
        History {
            newest_commit: Timestamp(self.newest_commit.load(Ordering::SeqCst)),
            arrival: self.arrival.load(Ordering::SeqCst),
            safe_point: safe_point(),
            destroyed,
        }
    }

    pub(crate) fn destroyed(&self) -> Option<Arc<DestroyedSpans>> {
        self.destroyed.load_full()
    }

    pub(crate) fn note_write(&self, write: &WriteBatch) {
        if let Some(newest) = newest_commit(write) {
            self.newest_commit.fetch_max(newest.get(), Ordering::SeqCst);
        }
    }

    pub(crate) fn note_arrival(&self, arrival: u64) {
        self.arrival.fetch_max(arrival, Ordering::SeqCst);
    }

    /// Takes the destroyed history of the applied record. A record that the safe point has removed may stay here.
    pub(crate) fn note_destroyed(&self, destroyed: &Option<Arc<DestroyedSpans>>) {
        if destroyed.is_some() {
            self.destroyed.store(destroyed.clone());
        }
    }

    /// Takes over keys from `other`, in a split or a merge.
    pub(crate) fn inherit(&self, other: &Self) {
        self.newest_commit.fetch_max(other.newest_commit.load(Ordering::SeqCst), Ordering::SeqCst);
        self.note_arrival(other.arrival.load(Ordering::SeqCst));
    }
}
