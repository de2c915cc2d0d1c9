//! Deals with the transactions whose locks hold feeds back, as a reader would.
//!
//! The store asks for the status at the primary key, and resolves the locks of a transaction that has ended. It pushes
//! the commit timestamp of one that is still running. Those locks are then passed *up to that timestamp only*, until the
//! next push. So a long transaction delays a feed, but does not stop it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_kv::maintenance::MaintenanceError;
use cribwork_mvcc::{Lock, LockInfo};
use cribwork_pd::TxnStatus;
use cribwork_types::{RangeId, Timestamp, key, mutant};
use parking_lot::Mutex;

use crate::parts::FeedParts;

/// The locks of younger transactions are ignored, in milliseconds. Most disappear by themselves.
const AGE_MIN_MS: u64 = 100;
/// The time before the first status check, and between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The same for pushes. A push makes a commit in flight start again, so each commit must have this long.
const PUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A transaction is forgotten this long after its next check was due.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of tracked transactions, counted once for each range.
const TRACKED_MAX: usize = 64 * 1024;
/// Maximum number of status checks in flight.
const CHECKS_MAX: usize = 32;

/// A transaction's start timestamp, and a range in which it has locks.
type Holder = (Timestamp, RangeId);

struct Tracked {
    check_at: Duration,
    push_at: Duration,
    /// The transaction does not commit at or below this timestamp.
    pushed: Timestamp,
}

#[derive(Default)]
struct State {
    holders: BTreeMap<Holder, Tracked>,
    checks: usize,
    sweep_at: Duration,
}

/// The transactions that have held back a round on this store.
pub(super) struct OldLocks {
    parts: Arc<FeedParts>,
    state: Mutex<State>,
}

/// True if a status check can move the commit of the lock's transaction.
pub(super) fn is_pushable(lock: &Lock) -> bool {
    !lock.use_async_commit && lock.min_commit_ts != Timestamp::ZERO
}

impl OldLocks {
    pub(super) fn new(parts: Arc<FeedParts>) -> Arc<Self> {
        Arc::new(Self { parts, state: Mutex::default() })
    }

    /// Notes that `lock` on the encoded key holds back a round at `to`, and starts a status check if one is due. Returns
    /// the timestamp above which the transaction has been pushed, or zero.
    pub(super) fn observe(
        self: &Arc<Self>,
        encoded: &Bytes,
        lock: &Lock,
        to: Timestamp,
    ) -> Timestamp {
        if to.physical_ms().saturating_sub(lock.start_ts.physical_ms()) < AGE_MIN_MS {
            return Timestamp::ZERO;
        }
        let Some(replica) = self.parts.multi.replica_for_key(encoded) else {
            return Timestamp::ZERO;
        };
        let (holder, now) = ((lock.start_ts, replica.range_id()), self.parts.runtime.now());
        let State { holders, checks, sweep_at } = &mut *self.state.lock();
        if now >= *sweep_at {
            holders.retain(|_, tracked| now < tracked.check_at + FORGET_AFTER);
            *sweep_at = now + FORGET_AFTER;
        }
        if holders.len() >= TRACKED_MAX && !holders.contains_key(&holder) {
            // The oldest transactions matter most.
            holders.pop_last();
        }
        let (check_at, push_at) = (now + CHECK_INTERVAL, now + PUSH_INTERVAL);
        let tracked =
            holders.entry(holder).or_insert(Tracked { check_at, push_at, pushed: Timestamp::ZERO });
        if now >= tracked.check_at && *checks < CHECKS_MAX {
            let push = now >= tracked.push_at && is_pushable(lock);
            tracked.check_at = check_at;
            if push {
                tracked.push_at = push_at;
            }
            *checks += 1;
            let lock = lock.info(key::decode(encoded).unwrap_or_default());
            self.parts.runtime.spawn(Box::pin(self.clone().run_check(holder, lock, push)));
        }
        match mutant!(FeedPushForever) && tracked.pushed != Timestamp::ZERO {
            true => Timestamp::MAX,
            false => tracked.pushed,
        }
    }

    async fn run_check(self: Arc<Self>, holder: Holder, lock: LockInfo, push: bool) {
        let checked = self.parts.stop.run_until_cancelled(self.check(holder, &lock, push)).await;
        if let Some(Err(error)) = checked {
            tracing::debug!(start_ts = %holder.0, %error, "cannot resolve a lock for a feed");
        }
        self.state.lock().checks -= 1;
    }

    async fn check(
        &self,
        holder: Holder,
        lock: &LockInfo,
        push: bool,
    ) -> Result<(), MaintenanceError> {
        let FeedParts { client, kv, multi, metrics, .. } = &*self.parts;
        let now = client.now().await?;
        match client.check_txn_status(lock, now, push).await? {
            TxnStatus::Pushed => {
                metrics.pushes.inc();
                if let Some(tracked) = self.state.lock().holders.get_mut(&holder) {
                    tracked.pushed = tracked.pushed.max(now);
                }
            }
            TxnStatus::Decided(commit_ts) => {
                let Some(replica) = multi.replica(holder.1) else { return Ok(()) };
                let context = kv.context(&replica.read().await?);
                kv.resolve_locks(&context, holder.0, commit_ts, Vec::new()).await?;
            }
            _ => {}
        }
        Ok(())
    }
}
