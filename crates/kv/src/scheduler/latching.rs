//! Acquires what a write holds from its evaluation until its outcome is known: the range's span lock, then the
//! latches, then the in-memory lock.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::WriteToken;
use cribwork_mvcc::KeySpan;
use cribwork_types::mutant;
use cribwork_types::{Cf, RangeId, RuntimeExt, Timestamp};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::concurrency::latches::{HeldLatches, slot};
use crate::concurrency::lock_waits::Release;
use crate::concurrency::max_ts::{MemoryLock, term_version};
use crate::concurrency::parked::Taken;
use crate::request::failure::Failure;
use crate::scheduler::Scheduler;

/// How long `DeleteRange` waits for the transactional writes of its range, and they for it.
const SPAN_WAIT: Duration = Duration::from_secs(1);
/// How long [`Scheduler::drain`] waits. It is short because new writes queue behind it.
const DRAIN_WAIT: Duration = Duration::from_millis(50);

/// What a write acquires before it is evaluated.
pub(crate) enum Locking {
    /// Nothing, for a blind write.
    Nothing,
    /// Latches on raw keys.
    RawKeys(Vec<u64>),
    /// Latches on transactional keys, and the span lock in shared mode.
    TxnKeys(Vec<u64>),
    /// As `TxnKeys`, plus in-memory locks on these keys (plain), for async commit and 1PC. The commit timestamp is
    /// above `max_ts` and not below the given one.
    MemoryLocks(Vec<Bytes>, Timestamp),
    /// The span lock in exclusive mode, which excludes all transactional writes of the range, and an in-memory lock on
    /// the span that is to be destroyed. Its timestamp is above all reads and commits of the span.
    Span(KeySpan),
}

/// Latches on transactional keys (plain).
pub(crate) fn txn_keys<'k>(keys: impl Iterator<Item = &'k Bytes>) -> Locking {
    Locking::TxnKeys(keys.map(|key| slot(Cf::Lock, key)).collect())
}

/// What a write holds until its outcome is known. The fields are dropped in order, and the order matters.
#[derive(Default)]
pub(super) struct LatchGuard {
    /// Dropped before the latches. Once they are free, another thread may take an in-memory lock on the same keys,
    /// which dropping this one would remove.
    memory_lock: Option<MemoryLock>,
    /// Put back before the latches are released, so that the next command finds them.
    pub(super) parked: Taken,
    keys: Option<HeldLatches>,
    shared: Option<OwnedRwLockReadGuard<()>>,
    exclusive: Option<OwnedRwLockWriteGuard<()>>,
    /// Dropped after the latches, so that a lock waiter finds them free when it is woken.
    pub(super) release: Option<Release>,
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        if mutant!("latches-freed-first") {
            self.keys = None;
        }
    }
}

impl LatchGuard {
    /// True if the write holds neither latches nor the span lock.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_none() && self.shared.is_none() && self.exclusive.is_none()
    }

    /// The timestamp at which the write destroys history, if it holds [`Locking::Span`].
    pub(super) fn destroys_at(&self) -> Option<Timestamp> {
        self.exclusive.as_ref().and(self.memory_lock.as_ref()).map(|lock| lock.commit_ts)
    }

    /// See [`MemoryLock::begin_check`].
    pub(super) fn begin_check(&self, start_ts: Timestamp, commit_ts: Timestamp) {
        if let Some(lock) = &self.memory_lock {
            lock.begin_check(start_ts, commit_ts);
        }
    }

    /// True if another command waits for this guard to be dropped.
    pub(super) fn has_waiters(&self) -> bool {
        // A queued writer blocks new readers of this lock.
        let has_queued_writer = |span: &OwnedRwLockReadGuard<()>| {
            OwnedRwLockReadGuard::rwlock(span).try_read().is_err()
        };
        self.keys.as_ref().is_some_and(HeldLatches::has_waiters)
            || self.shared.as_ref().is_some_and(has_queued_writer)
    }

    /// The earliest commit timestamp, or zero without an in-memory lock. `None` if `max_ts` was not synced for the term
    /// and version of `token`.
    pub(super) fn commit_ts(&self, token: WriteToken) -> Option<Timestamp> {
        match &self.memory_lock {
            None => Some(Timestamp::ZERO),
            Some(lock) if lock.term_version == Some(term_version(token)) => Some(lock.commit_ts),
            Some(_) => None,
        }
    }
}

impl Scheduler {
    /// Acquires what `locking` names in `range`.
    pub(super) async fn acquire(
        &self,
        range: RangeId,
        locking: Locking,
    ) -> Result<LatchGuard, Failure> {
        let mut guard = LatchGuard::default();
        let mut to_lock = None;
        let span = || self.spans.of(range);
        let slots = match locking {
            Locking::Nothing => return Ok(guard),
            Locking::Span(destroyed) => {
                guard.exclusive =
                    Some(Box::pin(self.lock_exclusive(range, span(), SPAN_WAIT)).await?);
                let fresh = Box::pin(self.runtime.timeout(SPAN_WAIT, self.ranges.tso(1))).await;
                let fresh = fresh.ok().and_then(Result::ok);
                let fresh =
                    fresh.ok_or_else(|| self.busy("the placement driver does not respond"))?;
                self.parked.discard(range, destroyed.encoded());
                guard.memory_lock = Some(self.max_ts.lock_span(range, destroyed, fresh));
                return Ok(guard);
            }
            Locking::RawKeys(slots) => slots,
            Locking::TxnKeys(slots) => {
                guard.shared = Some(self.lock_shared(span()).await?);
                slots
            }
            Locking::MemoryLocks(keys, at_least) => {
                guard.shared = Some(self.lock_shared(span()).await?);
                let slots = keys.iter().map(|key| slot(Cf::Lock, key)).collect();
                to_lock = Some((keys, at_least));
                slots
            }
        };
        let slots = if mutant!("no-latches") { Vec::new() } else { slots };
        let held = self.latches.acquire(slots, || self.flush_deferred(range)).await;
        let held = held.map_err(|_| self.busy("too many commands wait for latches"))?;
        if held.waited() {
            self.metrics.latch_waits.inc();
        }
        guard.parked = self.parked.take(held.slots());
        guard.keys = Some(held);
        guard.memory_lock =
            to_lock.map(|(keys, at_least)| self.max_ts.lock_keys(range, &keys, at_least));
        Ok(guard)
    }

    /// Waits until the transactional writes in flight on `range` are applied or have failed.
    pub(crate) async fn drain(&self, range: RangeId) -> Result<(), Failure> {
        let Some(span) = self.spans.existing(range) else { return Ok(()) };
        self.lock_exclusive(range, span, DRAIN_WAIT).await.map(drop)
    }

    /// Proposes the deferred writes of `range` at once, because a command waits for them.
    fn flush_deferred(&self, range: RangeId) {
        if let Some(replica) = self.multi.replica(range) {
            replica.flush_proposals();
        }
    }

    /// Takes a span lock in shared mode. The common, uncontended case needs no timer.
    async fn lock_shared(
        &self,
        span: Arc<RwLock<()>>,
    ) -> Result<OwnedRwLockReadGuard<()>, Failure> {
        if let Ok(shared) = span.clone().try_read_owned() {
            return Ok(shared);
        }
        let shared = Box::pin(self.runtime.timeout(SPAN_WAIT, span.read_owned())).await;
        shared.map_err(|_| self.busy("a range of keys is being deleted"))
    }

    /// Takes the span lock of `range` in exclusive mode, which waits for its transactional writes in flight.
    async fn lock_exclusive(
        &self,
        range: RangeId,
        span: Arc<RwLock<()>>,
        limit: Duration,
    ) -> Result<OwnedRwLockWriteGuard<()>, Failure> {
        let mut acquiring = pin!(span.write_owned());
        if let Poll::Ready(exclusive) = futures::poll!(acquiring.as_mut()) {
            return Ok(exclusive);
        }
        // Flush only after queueing: every later write sees the waiter and is not deferred.
        self.flush_deferred(range);
        let exclusive = self.runtime.timeout(limit, acquiring).await;
        exclusive.map_err(|_| self.busy("other writes are in flight"))
    }
}

#[cfg(test)]
mod tests;
