//! What began before a range's safe point: garbage collection may have taken what it would read.
//!
//! The safe point is looked at after the snapshot was taken, and all that a request reads comes from that
//! snapshot. So nothing can be gone that the look did not tell of, however long the reading takes: it stands for a look
//! before and one after.

use cribwork_mvcc::{CommitMode, KeyError, MvccError};
use cribwork_types::Timestamp;
use cribwork_types::limits::RECORD_GONE;
use cribwork_types::seeded::{Bug, has};

use crate::core::Opened;
use crate::failure::Failure;

impl Opened<'_> {
    fn too_old(&self, start_ts: Timestamp) -> Failure {
        let safe_point = self.safe_point;
        MvccError::from(KeyError::TooOld { start_ts, safe_point }).into()
    }

    /// Refuses a read at `ts` if versions that it would see may be gone.
    pub(crate) fn check_read(&self, ts: Timestamp) -> Result<(), Failure> {
        match ts >= self.safe_point || has(Bug::SafePointUnchecked) {
            true => Ok(()),
            false => Err(self.too_old(ts)),
        }
    }

    /// Refuses locks of a transaction that started at `start_ts` if the records may be gone that say that it is
    /// over.
    pub(crate) fn check_lock(&self, start_ts: Timestamp) -> Result<(), Failure> {
        match start_ts > self.safe_point || self.safe_point == Timestamp::ZERO {
            true => Ok(()),
            false => Err(self.too_old(start_ts)),
        }
    }

    /// As [`Opened::check_lock`], for a prewrite. One that decides about the commit may have done so before, when
    /// the answer was lost.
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

    /// What a commit that failed with `error` is to be told. Without a lock and without a record the transaction was
    /// rolled back, unless the record may be gone.
    pub(crate) fn commit_failed(&self, start_ts: Timestamp, error: MvccError) -> Failure {
        let lost = matches!(&error, MvccError::Key(key) if matches!(**key, KeyError::TxnLockNotFound { .. }));
        match lost && self.check_lock(start_ts).is_err() {
            true => Failure::Undetermined(RECORD_GONE.into()),
            false => error.into(),
        }
    }
}
