//! Deals with the transactions whose locks hold feeds back, as a reader would.
//!
//! The store asks for the status at the primary key, and resolves the locks of a transaction that has ended. A running
//! one cannot commit below its primary's `min_commit_ts`, so its locks are ignored *up to that timestamp only*. When that
//! gets old, the store pushes it. So a long transaction delays a feed, but does not stop it.
//!
//! Any client can use another's start timestamp, so what a primary says applies only to the locks that name it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_kv::maintenance::{MaintenanceError, UncachedView};
use cribwork_multiraft::Replica;
use cribwork_mvcc::{Lock, LockInfo};
use cribwork_pd::TxnStatus;
use cribwork_types::{RangeId, RuntimeExt, Timestamp, key, mutant};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::lock_scan::prewritten_keys;
use crate::parts::FeedParts;

/// The locks of younger transactions are not tracked. Most disappear by themselves.
const AGE_MIN: Duration = Duration::from_millis(100);
/// The time before the first status check, and between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between two pushes of a transaction, by any stores. A push makes a commit in flight start again.
const PUSH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The interval grows to a quarter of the time for which the locks are held, up to this, because large transactions
/// commit slowly.
const PUSH_INTERVAL_MAX: Duration = Duration::from_secs(4);
/// A transaction is forgotten this long after its next check was due.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of tracked transactions, and of the checks that wait for their turn.
const TRACKED_MAX: usize = 4096;
/// Maximum number of status checks in flight.
const CHECKS_MAX: usize = 32;
/// Maximum number of locks that one request resolves.
const RESOLVE_KEYS_MAX: usize = 1024;

/// A transaction's start timestamp and primary key.
type TxnId = (Timestamp, Bytes);

struct Tracked {
    since: Duration,
    /// `None` while a check is queued or in flight.
    check_at: Option<Duration>,
    /// The transaction does not commit at or below this timestamp; zero until a check has found it running.
    floor: Timestamp,
    /// The ranges in which its locks have held back a round.
    ranges: BTreeSet<RangeId>,
}

#[derive(Default)]
struct State {
    /// Oldest first.
    transactions: BTreeMap<TxnId, Tracked>,
    sweep_at: Duration,
}

/// The transactions that have held back a round on this store.
pub(super) struct OldLocks {
    parts: Arc<FeedParts>,
    state: Mutex<State>,
    /// First come, first served.
    checks: Semaphore,
}

/// True if a status check can move the commit of the lock's transaction.
pub(super) fn is_pushable(lock: &Lock) -> bool {
    !lock.use_async_commit && lock.min_commit_ts != Timestamp::ZERO
}

fn between(earlier: Timestamp, later: Timestamp) -> Duration {
    Duration::from_millis(later.physical_ms().saturating_sub(earlier.physical_ms()))
}

impl OldLocks {
    pub(super) fn new(parts: Arc<FeedParts>) -> Arc<Self> {
        Arc::new(Self { parts, state: Mutex::default(), checks: Semaphore::new(CHECKS_MAX) })
    }

    /// Notes that `lock` on the encoded key holds back a round at `to`, and starts a status check if one is due. Returns
    /// a timestamp at or below which the transaction does not commit.
    pub(super) fn observe(
        self: &Arc<Self>,
        encoded: &Bytes,
        lock: &Lock,
        to: Timestamp,
    ) -> Timestamp {
        if between(lock.start_ts, to) < AGE_MIN {
            return Timestamp::ZERO;
        }
        let range = self.parts.multi.replica_for_key(encoded).map(|replica| replica.range_id());
        let now = self.parts.runtime.now();
        let id: TxnId = (lock.start_ts, Bytes::copy_from_slice(&lock.primary));
        let State { transactions, sweep_at } = &mut *self.state.lock();
        if now >= *sweep_at {
            transactions.retain(|_, it| it.check_at.is_none_or(|at| now < at + FORGET_AFTER));
            *sweep_at = now + FORGET_AFTER;
        }
        if transactions.len() >= TRACKED_MAX && !transactions.contains_key(&id) {
            // The oldest transactions matter most.
            let is_spare =
                |(other, it): &(&TxnId, &Tracked)| other.0 > lock.start_ts && it.check_at.is_some();
            let youngest = transactions.last_key_value().filter(is_spare).map(|it| it.0.clone());
            let Some(youngest) = youngest else { return Timestamp::ZERO };
            transactions.remove(&youngest);
        }
        let tracked = transactions.entry(id).or_insert_with(|| Tracked {
            since: now,
            check_at: Some(now + CHECK_INTERVAL),
            floor: Timestamp::ZERO,
            ranges: BTreeSet::new(),
        });
        tracked.ranges.extend(range);
        if tracked.check_at.take_if(|at| now >= *at).is_some() {
            let held = now.saturating_sub(tracked.since);
            let interval = (held / 4).clamp(PUSH_INTERVAL_MIN, PUSH_INTERVAL_MAX);
            let push =
                is_pushable(lock) && held >= interval && between(tracked.floor, to) >= interval;
            let lock = lock.info(key::decode(encoded).unwrap_or_default());
            self.parts.runtime.spawn_request(Box::pin(self.clone().run_check(lock, push)));
        }
        match tracked.floor {
            _ if !is_pushable(lock) => Timestamp::ZERO,
            floor if floor != Timestamp::ZERO && mutant!("feed-push-forever") => Timestamp::MAX,
            floor => floor,
        }
    }

    fn update<T>(&self, lock: &LockInfo, change: impl FnOnce(&mut Tracked) -> T) -> Option<T> {
        let id = (lock.lock_version, lock.primary.clone());
        self.state.lock().transactions.get_mut(&id).map(change)
    }

    async fn run_check(self: Arc<Self>, lock: LockInfo, push: bool) {
        let start_ts = lock.lock_version;
        if let Some(Err(error)) = self.parts.stop.run_until_cancelled(self.check(&lock, push)).await
        {
            tracing::debug!(%start_ts, %error, "cannot resolve a lock for a feed");
        }
        let next = self.parts.runtime.now() + CHECK_INTERVAL;
        self.update(&lock, |tracked| tracked.check_at = Some(next));
    }

    async fn check(&self, lock: &LockInfo, push: bool) -> Result<(), MaintenanceError> {
        let _turn = self.checks.acquire().await;
        let FeedParts { client, multi, metrics, .. } = &*self.parts;
        let now = client.now().await?;
        match client.check_txn_status(lock, now, push).await? {
            TxnStatus::NotBefore(min_commit_ts) => {
                metrics.pushes.inc_by(u64::from(push));
                self.update(lock, |it| it.floor = it.floor.max(min_commit_ts.prev().min(now)));
            }
            TxnStatus::Decided(commit_ts) => {
                let ranges = self.update(lock, |tracked| std::mem::take(&mut tracked.ranges));
                for replica in ranges.into_iter().flatten().filter_map(|id| multi.replica(id)) {
                    self.resolve(&replica, lock, commit_ts).await?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Commits or rolls back the prewritten locks that the transaction of `lock` has in one range.
    async fn resolve(
        &self,
        replica: &Arc<Replica>,
        lock: &LockInfo,
        commit_ts: Option<Timestamp>,
    ) -> Result<(), MaintenanceError> {
        let FeedParts { kv, runtime, .. } = &*self.parts;
        let handle = replica.read().await?;
        let (context, snapshot) = (kv.context(&handle), handle.snapshot.clone());
        let mut rest = Some(handle.descriptor.span.clone());
        drop(handle);
        while let Some(span) = rest {
            let (snapshot, of) = (snapshot.clone(), lock.clone());
            let scan =
                move || prewritten_keys(&UncachedView(&*snapshot), &span, &of, RESOLVE_KEYS_MAX);
            let (keys, next) = runtime.blocking(scan).await?;
            // No keys would mean all locks with this start timestamp.
            if !keys.is_empty() {
                kv.resolve_locks(&context, lock.lock_version, commit_ts, keys).await?;
            }
            rest = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::harness::Cluster;

    #[tokio::test(start_paused = true)]
    async fn a_pushed_transaction_is_passed_only_as_far_as_it_was_pushed() {
        let cluster = Cluster::start().await;
        let start = Timestamp::new(cluster.now().await.physical_ms() - 1000, 0);
        cluster.prewrite("a", start, false).await;
        let pushed_to = cluster.now().await;
        assert!(cluster.resolve(start).await.unwrap().resolved < pushed_to.get());
        // What a status check records after a push.
        for tracked in cluster.source.old_locks.state.lock().transactions.values_mut() {
            tracked.floor = pushed_to;
        }
        let resolved = Timestamp(cluster.resolve(start).await.unwrap().resolved);
        assert_eq!(resolved, pushed_to, "a feed passed a timestamp at which a lock can commit");
    }
}
