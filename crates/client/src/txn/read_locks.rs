//! How a snapshot read gets past the locks that it meets.
//!
//! A request lists the transactions whose locks the store ignores or reads, by start timestamp alone. Any user can lock
//! its own keys with another's start timestamp. So a [`Pass`] is sent only for a key on which the read has met the lock
//! of that very transaction. A lock that replaces it was written after the snapshot, and commits above it.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_proto::kvrpcpb::{Context, LockInfo};
use cribwork_types::Timestamp;
use parking_lot::Mutex;

use super::resolve::Waiter;
use crate::ClientError;
use crate::routing::call::{Call, RetryDelay, RetryReason};
use crate::routing::core::Core;
use crate::routing::status_cache::{TxnId, TxnStatus};

/// How many times a reader retries before it pushes the lock holder's commit timestamp. These retries take about as
/// long as a commit.
const RETRIES_BEFORE_PUSH: usize = 3;
/// How many times a reader retries without checking the status of a young transaction. The check costs a timestamp and
/// one or two requests, and most transactions finish sooner.
const RETRIES_BEFORE_STATUS_CHECK: usize = 2;
/// A transaction is young if it started less than this many milliseconds before the snapshot.
const YOUNG_MS: u64 = 100;
/// Most pushed transactions that a snapshot remembers. It checks the status of any other again.
const PUSHED_MAX: usize = 256;

/// What the next read of a key does with the lock that it has met there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pass {
    /// It reports the lock, if that is still there.
    None,
    /// It ignores the lock, whose transaction cannot commit at or below the snapshot.
    Ignore,
    /// It takes the value from the lock, whose transaction has committed at or below the snapshot.
    Read,
}

impl Pass {
    /// Applies this pass to the transactions that started at `holders`.
    pub(super) fn list(self, holders: &[u64], context: &mut Context) {
        match self {
            Pass::None => {}
            Pass::Ignore => context.resolved_locks = holders.to_vec(),
            Pass::Read => context.committed_locks = holders.to_vec(),
        }
    }
}

/// The timestamp of a snapshot, and the transactions that its reads have pushed above it. Clones share them.
#[derive(Clone)]
pub(super) struct ReadLocks {
    pub(super) ts: Timestamp,
    pushed: Arc<Mutex<Vec<TxnId>>>,
}

impl ReadLocks {
    pub(super) fn new(ts: Timestamp) -> Self {
        Self { ts, pushed: Arc::default() }
    }

    fn is_young(&self, lock: &LockInfo) -> bool {
        let started_ms = Timestamp(lock.lock_version).physical_ms();
        self.ts.physical_ms().saturating_sub(started_ms) < YOUNG_MS.min(lock.lock_ttl)
    }

    /// The pass that needs no request. A young lock of a known commit is not resolved, because its commit is in flight.
    fn known_pass(&self, core: &Core, lock: &LockInfo) -> Pass {
        let txn = TxnId::of(lock);
        match core.statuses.get(&txn).filter(|_| self.is_young(lock)) {
            Some(TxnStatus::Committed(commit_ts)) if commit_ts <= self.ts.get() => Pass::Read,
            Some(TxnStatus::Committed(_)) => Pass::Ignore,
            _ if self.pushed.lock().contains(&txn) => Pass::Ignore,
            _ => Pass::None,
        }
    }

    /// Waits until the keys of `locks` are worth reading again, and returns a pass for each lock. `had_passes` says that
    /// a pass has not helped, so that the locks are resolved instead.
    pub(super) async fn wait(
        &self,
        core: &Core,
        call: &mut Call,
        locks: &[LockInfo],
        had_passes: bool,
    ) -> Result<Vec<Pass>, ClientError> {
        let known: Vec<_> = locks.iter().map(|lock| self.known_pass(core, lock)).collect();
        if !had_passes && known.iter().any(|pass| *pass != Pass::None) {
            return Ok(known);
        }
        let is_new = |lock| self.is_young(lock) && core.statuses.get(&TxnId::of(lock)).is_none();
        if call.turn < RETRIES_BEFORE_STATUS_CHECK && locks.iter().all(is_new) {
            let reason =
                RetryReason::new(RetryDelay::Lock, "locked by a recently started transaction");
            // If there is no time left to back off, the code below reports the lock.
            if call.pause(&*core.runtime, vec![reason]).await.is_ok() {
                return Ok(known);
            }
        }
        let waiter = Waiter::Reader { ts: self.ts, pushes: call.turn >= RETRIES_BEFORE_PUSH };
        let pushed = Box::pin(core.wait_for_locks(call, locks.to_vec(), waiter)).await?;
        // Send the retry to the leader: followers may not have applied the lock resolution yet.
        call.turn = call.turn.max(1);
        let pushed: BTreeSet<_> = pushed.iter().map(TxnId::of).collect();
        let mut remembered = self.pushed.lock();
        let room = PUSHED_MAX - remembered.len();
        remembered.extend(pushed.iter().take(room).cloned());
        let pass = |lock| match pushed.contains(&TxnId::of(lock)) {
            true => Pass::Ignore,
            false => Pass::None,
        };
        Ok(locks.iter().map(pass).collect())
    }
}
