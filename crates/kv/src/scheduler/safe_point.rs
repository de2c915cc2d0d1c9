//! Checks timestamps against a range's GC safe point, below which versions may have been deleted.
//!
//! The safe point is read after the snapshot is taken, and a request reads only from that snapshot. So one check covers
//! the whole read, however long it takes, and no second check is needed afterwards.

use bytes::Bytes;
use cribwork_mvcc::{CommitMode, KeyError, MvccError};
use cribwork_types::Timestamp;
use cribwork_types::limits::RECORD_GONE;
use cribwork_types::mutant;

use crate::request::failure::Failure;
use crate::scheduler::snapshot::RangeSnapshot;

impl RangeSnapshot<'_> {
    fn too_old(&self, start_ts: Timestamp) -> Failure {
        let safe_point = self.safe_point;
        MvccError::from(KeyError::TooOld { start_ts, safe_point }).into()
    }

    /// Refuses a read at `ts` if GC may have deleted versions that it would see.
    pub(crate) fn check_read(&self, ts: Timestamp) -> Result<(), Failure> {
        match ts >= self.safe_point || mutant!("safe-point-unchecked") {
            true => Ok(()),
            false => Err(self.too_old(ts)),
        }
    }

    /// Refuses new locks of the transaction `start_ts` if GC may have deleted its commit or rollback records.
    pub(crate) fn check_lock(&self, start_ts: Timestamp) -> Result<(), Failure> {
        match start_ts > self.safe_point || self.safe_point == Timestamp::ZERO {
            true => Ok(()),
            false => Err(self.too_old(start_ts)),
        }
    }

    /// As [`RangeSnapshot::check_lock`], for a prewrite. With async commit or 1PC the outcome is undetermined: this may
    /// be the retry of a prewrite that committed and whose response was lost.
    pub(crate) fn check_prewrite(
        &self,
        start_ts: Timestamp,
        mode: &CommitMode,
    ) -> Result<(), Failure> {
        match (self.check_lock(start_ts), mode) {
            (Err(_), CommitMode::Async { .. } | CommitMode::OnePhase) => {
                Err(Failure::Undetermined(RECORD_GONE.into()))
            }
            (checked, _) => checked,
        }
    }

    /// The failure to report for a commit that failed with `error`. Without a lock and without a commit record the
    /// transaction was rolled back, unless GC or a destruction of `keys` may have deleted the record.
    pub(crate) fn commit_failed(
        &self,
        keys: &[Bytes],
        start_ts: Timestamp,
        error: MvccError,
    ) -> Failure {
        let lost = matches!(&error, MvccError::Key(key) if matches!(**key, KeyError::TxnLockNotFound { .. }));
        let is_destroyed = self.destroyed.check_keys(keys, start_ts).is_err()
            && !mutant!("destroyed-commit-as-rollback");
        match lost && (is_destroyed || self.check_lock(start_ts).is_err()) {
            true => Failure::Undetermined(RECORD_GONE.into()),
            false => error.into(),
        }
    }
}
