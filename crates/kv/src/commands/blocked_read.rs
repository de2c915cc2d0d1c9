//! What a node does about the locks that block a read, before it reports them.

use cribwork_mvcc::LockVerdict;
use cribwork_proto::kvrpcpb::{CheckTxnStatusRequest, Context, LockInfo};
use cribwork_proto::txn_status::PrimaryStatus;
use cribwork_types::Timestamp;

use crate::commands::foreign_locks::check_primary;
use crate::request::context::Target;
use crate::request::failure::Failure;
use crate::request::lock_hints::LockHints;
use crate::request::origin::Origin;
use crate::scheduler::Scheduler;
use crate::scheduler::commit_wait::keys_of;

/// The state of one read between its attempts.
pub(super) struct BlockedRead<'r> {
    pub(super) hints: LockHints,
    context: Option<&'r Context>,
    ts: Timestamp,
    needs_commit_ts: bool,
    has_waited: bool,
}

impl<'r> BlockedRead<'r> {
    pub(super) fn new(
        origin: &Origin,
        context: Option<&'r Context>,
        ts: Timestamp,
        needs_commit_ts: bool,
    ) -> Self {
        Self { hints: LockHints::of(origin), context, ts, needs_commit_ts, has_waited: false }
    }

    /// Returns true if another attempt may get past some of the `locks` that the last one has met. It first waits for the
    /// writes in flight on their keys, once. Then it asks the primaries of the locks that the client has listed.
    pub(super) async fn gets_past(
        &mut self,
        scheduler: &Scheduler,
        target: &Target,
        locks: Vec<&LockInfo>,
    ) -> Result<bool, Failure> {
        if locks.is_empty() {
            return Ok(false);
        }
        if !std::mem::replace(&mut self.has_waited, true)
            && scheduler.wait_for_commits(&target.replica, &keys_of(&locks)).await
        {
            return Ok(true);
        }
        let mut has_passed = false;
        for lock in locks {
            if self.hints.is_open(self.context, lock) {
                let verdict = Box::pin(self.ask_primary(scheduler, lock)).await?;
                self.hints.learn(lock, verdict);
                has_passed |= verdict != LockVerdict::Blocked;
            }
        }
        Ok(has_passed)
    }

    /// Pushes a live transaction above the read, whose timestamp the first attempt has checked. It ends no transaction,
    /// and writes nothing to this range, so a follower can serve the read too.
    async fn ask_primary(
        &self,
        scheduler: &Scheduler,
        lock: &LockInfo,
    ) -> Result<LockVerdict, Failure> {
        let request = CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: self.ts.get(),
            current_ts: lock.lock_version,
            ..CheckTxnStatusRequest::default()
        };
        Ok(match check_primary(scheduler, request).await? {
            PrimaryStatus::Committed(commit_ts) if commit_ts > self.ts => LockVerdict::Pass,
            PrimaryStatus::Committed(_) if !self.needs_commit_ts => LockVerdict::Committed,
            PrimaryStatus::RolledBack | PrimaryStatus::Locked { is_pushed: true, .. } => {
                LockVerdict::Pass
            }
            _ => LockVerdict::Blocked,
        })
    }
}
