//! Lets a read that finds a lock wait for the in-flight commit or rollback that removes it.
//!
//! Otherwise the client would check the transaction's primary and then resolve the lock: two round trips and possibly a
//! write, for an outcome that is already being replicated. So the read waits until the key's latch is released, or its
//! parked rows are written, and then reads once more. The second result is final.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::Replica;
use cribwork_proto::kvrpcpb::{KeyError, KvPair, LockInfo};
use cribwork_types::{Cf, RangeId, RuntimeExt};
use tokio::sync::oneshot;

use crate::concurrency::latches::slot;
use crate::request::failure::Failure;
use crate::scheduler::Scheduler;
use crate::trace::Stage;

/// Maximum wait. A write that takes longer may have lost its quorum.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum wait of a scan for locks, which cannot go on without the parked ones.
const PARKED_WAIT_MAX: Duration = Duration::from_secs(1);

/// The keys (plain) that `errors` report as locked.
pub(crate) fn locked_keys<'e>(errors: impl Iterator<Item = &'e KeyError>) -> Vec<Bytes> {
    errors.filter_map(|error| error.locked.as_ref()).map(|lock| lock.key.clone()).collect()
}

/// The locks that `pairs` report.
pub(crate) fn locks_in(pairs: &[KvPair]) -> Vec<&LockInfo> {
    pairs.iter().filter_map(|pair| pair.error.as_ref()?.locked.as_ref()).collect()
}

/// The keys (plain) of `locks`.
pub(crate) fn keys_of(locks: &[&LockInfo]) -> Vec<Bytes> {
    locks.iter().map(|lock| lock.key.clone()).collect()
}

impl Scheduler {
    /// True if a write is in flight on any of `keys` (plain), so that a read that found them locked should wait.
    pub(crate) fn is_being_written(&self, keys: &[Bytes]) -> bool {
        let mut slots = keys.iter().map(|key| slot(Cf::Lock, key));
        slots.any(|slot| self.parked.has(slot) || self.latches.is_held(slot))
    }

    /// Waits for the writes in flight on `keys` (plain), which were found locked. Returns false if there are none or
    /// the wait times out, because a second read would then find the same locks.
    pub(crate) async fn wait_for_commits(&self, replica: &Arc<Replica>, keys: &[Bytes]) -> bool {
        let watch = |slot| self.parked.hasten(slot).or_else(|| self.latches.watch(slot));
        let writes: Vec<_> = keys.iter().map(|key| slot(Cf::Lock, key)).filter_map(watch).collect();
        if writes.is_empty() {
            return false;
        }
        // The writes may be deferred proposals.
        replica.flush_proposals();
        self.wait_for_writes(writes, WAIT_MAX).await
    }

    /// Waits until the parked rows of `range` are written, for a command that scans the engine for locks.
    pub(crate) async fn wait_for_parked(&self, range: RangeId) -> Result<(), Failure> {
        let writes = self.parked.hasten_range(range);
        let limit = self.multi.timeout_for(PARKED_WAIT_MAX, 2);
        match writes.is_empty() || self.wait_for_writes(writes, limit).await {
            true => Ok(()),
            false => Err(self.busy("locks of the range are still being written")),
        }
    }

    /// Returns false if the wait times out.
    async fn wait_for_writes(&self, writes: Vec<oneshot::Receiver<()>>, limit: Duration) -> bool {
        let all_over = async {
            for write in writes {
                // The channel closes when the write is over.
                let _ = write.await;
            }
        };
        Stage::LockWait.wait(pin!(self.runtime.timeout(limit, all_over))).await.is_ok()
    }
}
