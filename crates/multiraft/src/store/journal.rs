//! Access to the store's [journal](crate::context::journal), for change feeds.

use cribwork_types::{SpanSet, Timestamp};

use crate::context::journal::{JournalView, LockScan, StoredRow};
use crate::store::MultiRaft;

impl MultiRaft {
    /// Starts the journal if necessary, and returns a number that increases whenever a replica's data is replaced or
    /// removed. If a later view has the same number, it holds all data of the replicas that led in between.
    pub async fn journal_generation(&self) -> u64 {
        self.node.context.journal.start().await
    }

    /// The locks in `spans` (encoded), and their commit records above `from` and at or below `to`.
    pub async fn journal_view(
        &self,
        spans: &SpanSet,
        from: Timestamp,
        to: Timestamp,
    ) -> JournalView {
        self.node.context.journal.view(spans, from, to).await
    }

    /// Tells the journal all locks of the snapshot of the view that asked for `scan`.
    pub async fn seed_journal_locks(&self, scan: LockScan, found: &[StoredRow]) {
        self.node.context.journal.seed_locks(scan, found).await;
    }

    /// Completes once this store has applied a commit above `after`, or a new lock, in `spans` (encoded).
    /// It may complete early.
    pub async fn journal_changed(&self, spans: SpanSet, after: Timestamp) {
        self.node.context.journal.changed(spans, after).await;
    }
}
