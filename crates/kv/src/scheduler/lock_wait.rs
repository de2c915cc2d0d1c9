//! Waiting for another transaction's lock, and reporting the wait to the deadlock detector.
//!
//! In a deadlock no lock changes hands, and every transaction holds a lock. So a wait is reported only if its transaction
//! holds locks, and only once the same transaction has blocked it for [`REPORT_AFTER`].

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_placement::Wait;
use cribwork_proto::deadlock::WaitForEntry;
use cribwork_proto::kvrpcpb::{self, Deadlock};
use cribwork_types::Timestamp;
use tokio::sync::watch;

use crate::concurrency::contention::ConflictKind;
use crate::concurrency::key_hash::key_hash;
use crate::concurrency::lock_waits::{Waiter, WakeUp};
use crate::request::failure::{self, Failure};
use crate::scheduler::Scheduler;
use crate::trace::Stage;

/// How long one holder must block a request before the deadlock detector is told. A short transaction takes less.
pub(crate) const REPORT_AFTER: Duration = Duration::from_millis(20);
/// For this long after a deadlock, a store reports waits at once. If deadlocks are frequent, each delay would stall
/// all transactions that queue behind the cycle.
const ALERT_FOR: Duration = Duration::from_secs(2);
/// The backoff of a request that a key's queue has no time or room for.
const QUEUE_BACKOFF_MS: u64 = 100;

/// The refusal of a request that a key's queue has no time or room for. Queues are ordered by start timestamp, so a
/// repeat returns to its place.
pub(crate) fn queue_too_long() -> Failure {
    failure::busy("older transactions wait for the key", QUEUE_BACKOFF_MS)
}

/// A request's wait for the lock on one key. Instants are on the runtime's clock.
pub(crate) struct LockWait {
    pub(crate) start_ts: Timestamp,
    /// Plain.
    pub(crate) key: Bytes,
    /// False if the transaction is known to hold no lock, so that it cannot be part of a cycle.
    pub(crate) holds_locks: bool,
    /// When the request began to wait.
    pub(crate) since: Duration,
    pub(crate) until: Duration,
    /// If the key has changed hands by `until`, the request stays in the queue until then, and is refused as busy.
    pub(crate) stays_until: Option<Duration>,
}

impl Scheduler {
    /// Waits for the request's turn to retry. Returns `None` if it may not wait any longer, or has no `waiter`. Fails if
    /// the deadlock detector picks this wait, or at [`LockWait::stays_until`].
    pub(crate) async fn wait_for_lock(
        &self,
        waiter: impl Into<Option<Waiter>>,
        wait: LockWait,
    ) -> Result<Option<WakeUp>, Failure> {
        let limit = wait.until.saturating_sub(self.runtime.now());
        let Some(waiter) = waiter.into().filter(|_| !limit.is_zero()) else { return Ok(None) };
        let (range, holder) = (waiter.range(), waiter.holder());
        waiter.note_start(wait.since);
        let (first, current) = (*holder.borrow(), holder.clone());
        if first.is_some() {
            self.metrics.conflict(range, ConflictKind::Wait);
        }
        let expiry = async {
            self.runtime.sleep(limit).await;
            let has_moved = *current.borrow() != first;
            let Some(end) = wait.stays_until.filter(|_| has_moved) else { return Ok(None) };
            self.runtime.sleep(end.saturating_sub(self.runtime.now())).await;
            Err(queue_too_long())
        };
        let waited = async {
            tokio::select! {
                biased;
                wake_up = waiter.wake_up() => Ok(Some(wake_up)),
                deadlock = self.detect(holder, &wait) => {
                    self.metrics.conflict(range, ConflictKind::Deadlock);
                    self.lock_waits.stay_alert(self.runtime.now() + ALERT_FOR);
                    Err(deadlock)
                }
                expired = expiry => expired,
            }
        };
        Stage::LockWait.wait(pin!(waited)).await
    }

    /// Keeps the detector informed of the transaction that blocks `wait`. Completes only with a deadlock.
    async fn detect(
        &self,
        mut holder: watch::Receiver<Option<Timestamp>>,
        wait: &LockWait,
    ) -> Failure {
        // A request that holds no lock is in no cycle.
        let mut is_queued = wait.holds_locks;
        while is_queued {
            let current = *holder.borrow_and_update();
            tokio::select! {
                biased;
                changed = holder.changed() => is_queued = changed.is_ok(),
                deadlock = self.report(current, wait) => return deadlock,
            }
        }
        pending().await
    }

    /// Reports a wait for `holder` until the future is dropped. Completes only with a deadlock.
    async fn report(&self, holder: Option<Timestamp>, wait: &LockWait) -> Failure {
        let Some(holder) = holder else { return pending().await };
        if !self.lock_waits.is_alert(self.runtime.now()) {
            self.runtime.sleep(REPORT_AFTER).await;
        }
        self.metrics.reported_lock_waits.inc();
        let limit = wait.stays_until.unwrap_or(wait.until).saturating_sub(self.runtime.now());
        let edge = Wait { waiter: wait.start_ts, holder, key: wait.key.clone() };
        match self.ranges.begin_wait(edge.clone(), limit).await {
            Ok(cycle) if !cycle.is_empty() => deadlock(edge, cycle),
            // Without the deadlock detector, the timeout ends the wait.
            _ => pending().await,
        }
    }
}

/// The deadlock error for `wait`. As in TiKV, its wait chain lists the rest of the cycle, and then `wait`.
fn deadlock(wait: Wait, cycle: Vec<Wait>) -> Failure {
    let entry = |wait: &Wait| WaitForEntry {
        txn: wait.waiter.get(),
        wait_for_txn: wait.holder.get(),
        key_hash: key_hash(&wait.key),
        key: wait.key.clone(),
        ..Default::default()
    };
    // The key that the victim holds. If the same statement locked it, TiDB releases it and retries the statement.
    // Otherwise the transaction fails.
    let held = cycle.last().map(|last| last.key.clone()).unwrap_or_default();
    let deadlock = Deadlock {
        lock_ts: wait.holder.get(),
        lock_key: wait.key.clone(),
        deadlock_key_hash: key_hash(&held),
        wait_chain: cycle.iter().chain([&wait]).map(entry).collect(),
        deadlock_key: held,
    };
    let error = kvrpcpb::KeyError { deadlock: Some(deadlock), ..Default::default() };
    Failure::Key(Box::new(error))
}
