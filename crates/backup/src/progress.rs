//! Progress reports, for a progress bar.

/// A step of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Copying keys from the cluster to the storage.
    BackUp,
    /// Reading and checking data files.
    Verify,
    /// Reading increments, and merging their changes.
    Merge,
    /// Writing keys to the cluster.
    Restore,
    /// Comparing the cluster's keys with the backup.
    Compare,
}

/// Receives the progress of an operation, in bytes of keys and values.
pub trait Progress: Send + Sync {
    /// A stage begins. `total` is `None` if it is not known in advance.
    fn begin(&self, stage: Stage, total: Option<u64>);

    /// The current stage has processed `bytes` more.
    fn advance(&self, bytes: u64);
}

/// Ignores all reports.
impl Progress for () {
    fn begin(&self, _: Stage, _: Option<u64>) {}

    fn advance(&self, _: u64) {}
}
