//! Deprecated names of public items, kept for compatibility.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::EngineSnapshot;
use cribwork_types::{RangeDescriptor, RangeEpoch, RangeId, ReplicaId, WriteBatch};

use crate::{
    Applied, CfChecksums, Checksum, ConditionalDelete, DiskUsage, MergePart, MultiRaft, RaftError,
    ReadHandle, Replica, WriteToken,
};

/// The former name of `CfChecksums`.
#[deprecated(note = "renamed to `CfChecksums`")]
pub type FamilySums = CfChecksums;
#[deprecated(note = "renamed to `DiskUsage`")]
pub use crate::context::disk_usage::DiskUsage as Room;
/// The former name of `ConditionalDelete`.
#[deprecated(note = "renamed to `ConditionalDelete`")]
pub type StaleRow = ConditionalDelete;
/// The former name of `Checksum`.
#[deprecated(note = "renamed to `Checksum`")]
pub type Fingerprint = Checksum;

/// The former name of `QUIESCE_AFTER`.
#[deprecated(note = "renamed to `QUIESCE_AFTER`")]
pub const COLD_AFTER: Duration = crate::QUIESCE_AFTER;

/// The former name of `scan_interval`.
#[deprecated(note = "renamed to `scan_interval`")]
pub fn unhurried(period: Duration, replicas: usize) -> Duration {
    crate::scan_interval(period, replicas)
}

/// The former name of `checksums`.
///
/// # Errors
/// As `checksums`.
#[deprecated(note = "renamed to `checksums`")]
pub fn fingerprints(snapshot: &dyn EngineSnapshot) -> Result<Vec<Checksum>, RaftError> {
    crate::checksums(snapshot)
}

impl MultiRaft {
    /// The former name of `set_quiesce_after`.
    #[deprecated(note = "renamed to `set_quiesce_after`")]
    pub fn set_cold_after(&self, after: Duration) {
        self.set_quiesce_after(after);
    }

    /// The former name of `set_disk_usage`.
    #[deprecated(note = "renamed to `set_disk_usage`")]
    pub fn set_room(&self, usage: DiskUsage) {
        self.set_disk_usage(usage);
    }

    /// The former name of `check_disk_space`.
    ///
    /// # Errors
    /// As `check_disk_space`.
    #[deprecated(note = "renamed to `check_disk_space`")]
    pub fn check_room(&self, range: RangeId, from_reserve: bool) -> Result<(), RaftError> {
        self.check_disk_space(range, from_reserve)
    }

    /// The former name of `checksum_at`.
    ///
    /// # Errors
    /// As `checksum_at`.
    #[deprecated(note = "renamed to `checksum_at`")]
    pub async fn fingerprint_at(
        &self,
        range: RangeId,
        index: u64,
        limit: Duration,
    ) -> Result<CfChecksums, RaftError> {
        self.checksum_at(range, index, limit).await
    }

    /// The former name of `set_inconsistent`.
    #[deprecated(note = "renamed to `set_inconsistent`")]
    pub fn set_differing(&self, replicas: BTreeSet<(RangeId, ReplicaId)>) {
        self.set_inconsistent(replicas);
    }

    /// The former name of `has_election_backlog`.
    #[deprecated(note = "renamed to `has_election_backlog`")]
    pub fn elects_many(&self) -> bool {
        self.has_election_backlog()
    }

    /// The former name of `remove_if_stale`.
    #[deprecated(note = "renamed to `remove_if_stale`")]
    pub fn check_gone(&self, now: &RangeDescriptor) -> bool {
        self.remove_if_stale(now)
    }

    /// The former name of `remove_if_merged`.
    #[deprecated(note = "renamed to `remove_if_merged`")]
    pub fn check_merged(&self, range: RangeId, newer: &RangeDescriptor) -> bool {
        self.remove_if_merged(range, newer)
    }
}

impl Replica {
    /// The former name of `delete_if_unchanged`.
    ///
    /// # Errors
    /// As `delete_if_unchanged`.
    #[deprecated(note = "renamed to `delete_if_unchanged`")]
    pub async fn delete_stale(
        self: &Arc<Self>,
        token: &WriteToken,
        rows: Vec<ConditionalDelete>,
    ) -> Result<Applied, RaftError> {
        self.delete_if_unchanged(token, rows).await
    }

    /// The former name of `start_consistency_check`.
    ///
    /// # Errors
    /// As `start_consistency_check`.
    #[deprecated(note = "renamed to `start_consistency_check`")]
    pub async fn ask_for_fingerprints(self: &Arc<Self>) -> Result<u64, RaftError> {
        self.start_consistency_check().await
    }

    /// The former name of `is_inconsistent`.
    #[deprecated(note = "renamed to `is_inconsistent`")]
    pub fn differs(&self) -> bool {
        self.is_inconsistent()
    }

    /// The former name of `propose_deferred`.
    ///
    /// # Errors
    /// As `propose_deferred`.
    #[deprecated(note = "renamed to `propose_deferred`")]
    pub async fn propose_lazily(
        self: &Arc<Self>,
        token: &WriteToken,
        batch: WriteBatch,
        is_wanted: impl FnOnce() -> bool + Send,
    ) -> Result<Applied, RaftError> {
        self.propose_deferred(token, batch, is_wanted).await
    }

    /// The former name of `flush_proposals`.
    #[deprecated(note = "renamed to `flush_proposals`")]
    pub fn hurry_proposals(self: &Arc<Self>) {
        self.flush_proposals();
    }

    /// The former name of `flush_followers`.
    #[deprecated(note = "renamed to `flush_followers`")]
    pub fn hurry_followers(&self) {
        self.flush_followers();
    }

    /// The former name of `prepare_merge_source`.
    ///
    /// # Errors
    /// As `prepare_merge_source`.
    #[deprecated(note = "renamed to `prepare_merge_source`")]
    pub async fn freeze(
        self: &Arc<Self>,
        part: MergePart,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        self.prepare_merge_source(part).await
    }

    /// The former name of `prepare_merge_target`.
    ///
    /// # Errors
    /// As `prepare_merge_target`.
    #[deprecated(note = "renamed to `prepare_merge_target`")]
    pub async fn pin(self: &Arc<Self>, part: MergePart) -> Result<Arc<RangeDescriptor>, RaftError> {
        self.prepare_merge_target(part).await
    }

    /// The former name of `commit_merge`.
    ///
    /// # Errors
    /// As `commit_merge`.
    #[deprecated(note = "renamed to `commit_merge`")]
    pub async fn absorb(
        self: &Arc<Self>,
        merge: u64,
        planned: RangeEpoch,
        right: RangeDescriptor,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        self.commit_merge(merge, planned, right).await
    }

    /// The former name of `rollback_merge`.
    ///
    /// # Errors
    /// As `rollback_merge`.
    #[deprecated(note = "renamed to `rollback_merge`")]
    pub async fn abandon_merge(
        self: &Arc<Self>,
        merge: u64,
        planned: RangeEpoch,
    ) -> Result<(), RaftError> {
        self.rollback_merge(merge, planned).await
    }

    /// The former name of `check_merge_prepared`.
    ///
    /// # Errors
    /// As `check_merge_prepared`.
    #[deprecated(note = "renamed to `check_merge_prepared`")]
    pub async fn has_promised(&self, merge: u64) -> Result<(), RaftError> {
        self.check_merge_prepared(merge).await
    }

    /// The former name of `follower_read`.
    ///
    /// # Errors
    /// As `follower_read`.
    #[deprecated(note = "renamed to `follower_read`")]
    pub async fn read_behind(&self, index: u64, limit: Duration) -> Result<ReadHandle, RaftError> {
        self.follower_read(index, limit).await
    }
}
