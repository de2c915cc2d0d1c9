//! Lock wait queues: pessimistic lock requests that wait for other transactions' locks.
//!
//! ```text
//!  key locked --> enqueue (under its latch) --> waiting --> ready --> the oldest retries --> the next finds its lock
//!                                                        ^         ^
//!            a commit or rollback of the lock is proposed         it is parked, or its outcome is known
//! ```
//!
//! A request enqueues while it holds the latch of the key that it found locked. The command that removes the lock needs
//! the same latch, so it finds the request here and marks it *ready*. Ready requests are woken one at a time, in the
//! order of their transactions' start timestamps. Each passes the [`WakeUp`] on once it has checked the key. It holds
//! the latch at that moment, so the next request sees its effect. If that one finds the key locked again, all ready
//! requests go back to waiting, without a retry. So a release costs two retries, however long the queue is.
//! Requests that take no lock share one wake-up, so that they can retry as one group.
//!
//! Latches are granted in FIFO order, so a new request may reach the key before the ready ones and find it free. If a
//! ready request is older, the new one yields and becomes ready itself. If it may not wait, its response reports the
//! lock that the older request is about to take.
//!
//! When the range's leader or bounds change, all its waiters are woken at once. Their retries then return the region
//! error.
//!
//! Invariant: while a key has a ready request, either a request holds the key's wake-up, or a [`Release`] of the key
//! has yet to be dropped. Both end in bounded time, because a retry waits for no transaction, and both wake the next
//! request.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::Observer;
use cribwork_mvcc::LockInfo;
use cribwork_types::{
    Cf, Mutation, RangeDescriptor, RangeId, ReplicaDescriptor, Timestamp, WriteBatch, key, mutant,
};
use tokio::sync::{oneshot, watch};

use crate::sync::{AtomicU64, AtomicUsize, Mutex};

/// Maximum number of waiting requests. Further requests get the lock error at once.
const WAITERS_MAX: usize = 4096;

/// A transaction's start timestamp, and a sequence number that distinguishes repeated requests.
type QueuePosition = (Timestamp, usize);

/// A queued request.
struct QueuedRequest {
    /// The lock that the request takes if it finds the key free.
    lock: LockInfo,
    wake_up: oneshot::Sender<WakeUp>,
    /// The transaction that it waits for; `None` while it is ready.
    holder: watch::Sender<Option<Timestamp>>,
    /// When it began to wait, by the runtime clock.
    since: Option<Duration>,
    /// True if it leaves its key free.
    shares_turn: bool,
}

/// A request that waits for another transaction's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockedRequest {
    /// The range of the key.
    pub range: RangeId,
    /// The start timestamp of the request's transaction.
    pub waiter: Timestamp,
    /// The start timestamp of the transaction that has the lock.
    pub holder: Timestamp,
    /// When the wait began, by the runtime clock.
    pub since: Duration,
}

/// The oldest transaction first.
type Queue = BTreeMap<QueuePosition, QueuedRequest>;

/// By range and encoded key.
type KeyQueues = HashMap<RangeId, HashMap<Bytes, KeyQueue>>;

/// The requests that wait for one key.
#[derive(Default)]
struct KeyQueue {
    /// Requests that found the key locked. No removal of that lock has been proposed.
    waiting: Queue,
    /// Requests that retry as soon as they are woken.
    ready: Queue,
    /// The request that is retrying now, and the lock that it wants.
    wake_up: Option<(QueuePosition, LockInfo)>,
}

/// The lock wait queues of a store. As an [`Observer`], it wakes a range's waiters when the range changes.
#[derive(Default)]
pub struct LockWaits {
    queues: Mutex<KeyQueues>,
    /// Number of live waiters and wake-ups. Zero enables the fast paths.
    count: AtomicUsize,
    next: AtomicUsize,
    /// Until when waits are reported without delay, in milliseconds of the runtime clock.
    alert_until_ms: AtomicU64,
}

/// Identifies a request in a queue.
struct WaiterId {
    waits: Arc<LockWaits>,
    range: RangeId,
    key: Bytes,
    position: QueuePosition,
}

/// A waiting request. Dropping it leaves the queue.
pub(crate) struct Waiter {
    id: WaiterId,
    wake_up: oneshot::Receiver<WakeUp>,
    holder: watch::Receiver<Option<Timestamp>>,
}

/// The right to retry a key whose lock was released. Dropping its last clone wakes the next oldest request. It is
/// empty if all waiters of a range were woken at once.
#[derive(Clone, Default)]
pub(crate) struct WakeUp {
    _turn: Option<Arc<Turn>>,
}

/// What the clones of a [`WakeUp`] share.
struct Turn(WaiterId);

/// Held by a write that removes locks. Dropping it wakes the first waiter of each key.
pub(crate) struct Release {
    waits: Arc<LockWaits>,
    range: RangeId,
    keys: Vec<Bytes>,
}

impl KeyQueue {
    /// The lock wanted by the retrying request or the next ready one, if its transaction is older than `start_ts`.
    fn older_request(&self, start_ts: Timestamp) -> Option<&LockInfo> {
        let retrying = self.wake_up.iter().map(|(_, lock)| lock);
        let next = self.ready.values().next().map(|request| &request.lock);
        retrying.chain(next).find(|lock| lock.lock_version < start_ts)
    }

    /// Makes the ready requests wait for `holder`, which has locked the key. Those of `holder` itself stay ready.
    fn wait_for(&mut self, holder: Timestamp) {
        for (position, request) in std::mem::take(&mut self.ready) {
            if position.0 == holder {
                self.ready.insert(position, request);
            } else {
                request.holder.send_replace(Some(holder));
                self.waiting.insert(position, request);
            }
        }
    }

    /// Makes all requests ready, because the lock is being removed.
    fn make_ready(&mut self) {
        for request in self.waiting.values() {
            request.holder.send_replace(None);
        }
        self.ready.append(&mut self.waiting);
    }

    /// Removes the ready requests that share a turn.
    fn take_sharing(&mut self) -> Queue {
        let (sharing, others): (Queue, Queue) =
            std::mem::take(&mut self.ready).into_iter().partition(|(_, it)| it.shares_turn);
        self.ready = others;
        sharing
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.ready.is_empty() && self.wake_up.is_none()
    }
}

/// Removes the queue of a key that has no requests left.
fn remove_if_empty(queues: &mut KeyQueues, range: RangeId, key: &Bytes) {
    let Entry::Occupied(mut keys) = queues.entry(range) else { return };
    if keys.get().get(key).is_some_and(KeyQueue::is_empty) {
        keys.get_mut().remove(key);
    }
    if keys.get().is_empty() {
        keys.remove();
    }
}

impl LockWaits {
    /// Enqueues a request for `lock`, whose key the transaction `holder` has locked. The caller holds the key's latch,
    /// and drops its [`WakeUp`] afterwards. Returns `None` if too many requests wait.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        range: RangeId,
        lock: LockInfo,
        holder: Timestamp,
    ) -> Option<Waiter> {
        if !self.admit() {
            return None;
        }
        let (waiter, request) = self.waiter(range, Bytes::from(key::encode(&lock.key)), lock);
        request.holder.send_replace(Some(holder));
        let mut queues = self.queues.lock();
        let queue = queues.entry(range).or_default().entry(waiter.id.key.clone()).or_default();
        queue.wait_for(holder);
        queue.waiting.insert(waiter.id.position, request);
        Some(waiter)
    }

    /// True if a request waits for any of `keys` (plain) of `range`.
    pub(crate) fn has_waiters(&self, range: RangeId, keys: &[Bytes]) -> bool {
        self.count.load(Ordering::SeqCst) > 0
            && self.queues.lock().get(&range).is_some_and(|queues| {
                keys.iter().any(|plain| queues.contains_key(&key::encode(plain)[..]))
            })
    }

    /// Has waits reported without delay until `until`, by the runtime clock.
    pub(crate) fn stay_alert(&self, until: Duration) {
        self.alert_until_ms.store(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// True if waits are reported without delay at `now`.
    pub(crate) fn is_alert(&self, now: Duration) -> bool {
        (now.as_millis() as u64) < self.alert_until_ms.load(Ordering::Relaxed)
    }

    /// Checks whether a request for `locks` must yield, although it found the keys free under their latches. It must if
    /// an older transaction has waited for one of the keys and has not retried yet. Returns the lock that the older one
    /// wants, and a waiter behind it unless too many requests wait.
    pub(crate) fn yield_to_older(
        self: &Arc<Self>,
        range: RangeId,
        locks: impl Iterator<Item = LockInfo>,
    ) -> Option<(LockInfo, Option<Waiter>)> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let mut queues = self.queues.lock();
        let of_range = queues.get_mut(&range)?;
        for lock in locks {
            let key = Bytes::from(key::encode(&lock.key));
            let Some(queue) = of_range.get_mut(&key) else { continue };
            let Some(older) = queue.older_request(lock.lock_version).cloned() else { continue };
            if !self.admit() {
                return Some((older, None));
            }
            let (waiter, request) = self.waiter(range, key, lock);
            queue.ready.insert(waiter.id.position, request);
            return Some((older, Some(waiter)));
        }
        None
    }

    /// The requests that wait for a lock, longest first.
    pub(crate) fn blocked(&self) -> Vec<BlockedRequest> {
        let mut all = Vec::new();
        for (&range, keys) in &*self.queues.lock() {
            for (&(waiter, _), request) in keys.values().flat_map(|queue| &queue.waiting) {
                if let Some((holder, since)) = request.holder.borrow().zip(request.since) {
                    all.push(BlockedRequest { range, waiter, holder, since });
                }
            }
        }
        all.sort_unstable_by_key(|request| (request.since, request.waiter));
        all
    }

    /// Counts one more waiter, if the limit allows it.
    fn admit(&self) -> bool {
        let has_room = self.count.fetch_add(1, Ordering::SeqCst) < WAITERS_MAX;
        if !has_room {
            self.count.fetch_sub(1, Ordering::SeqCst);
        }
        has_room
    }

    /// Creates an admitted waiter and its queue entry.
    fn waiter(
        self: &Arc<Self>,
        range: RangeId,
        key: Bytes,
        lock: LockInfo,
    ) -> (Waiter, QueuedRequest) {
        let position = (lock.lock_version, self.next.fetch_add(1, Ordering::Relaxed));
        let (sender, wake_up) = oneshot::channel();
        let id = WaiterId { waits: self.clone(), range, key, position };
        let (holder, watched) = watch::channel(None);
        let request =
            QueuedRequest { lock, wake_up: sender, holder, since: None, shares_turn: false };
        (Waiter { id, wake_up, holder: watched }, request)
    }

    /// Marks the waiters ready whose locks `batch`, a write to `range`, removes. Call this under the write's latches,
    /// and drop the result when the batch is parked or its outcome is known. Returns `None` if no request waits.
    pub(crate) fn released(
        self: &Arc<Self>,
        range: RangeId,
        batch: &WriteBatch,
    ) -> Option<Release> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let mut queues = self.queues.lock();
        let of_range = queues.get_mut(&range)?;
        let mut keys = Vec::new();
        for mutation in &batch.mutations {
            match mutation {
                Mutation::Delete { cf: Cf::Lock, key } if of_range.contains_key(key) => {
                    keys.push(key.clone());
                }
                Mutation::DeleteRange { cf: Cf::Lock, .. } => keys.extend(of_range.keys().cloned()),
                _ => {}
            }
        }
        for key in &keys {
            if let Some(queue) = of_range.get_mut(key) {
                queue.make_ready();
            }
        }
        (!keys.is_empty()).then(|| Release { waits: self.clone(), range, keys })
    }

    /// Wakes the oldest ready request, unless a request other than `ended` holds the key's wake-up.
    fn wake_next(self: &Arc<Self>, range: RangeId, key: Bytes, ended: Option<QueuePosition>) {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&range).and_then(|keys| keys.get_mut(&key));
        // The queue may be a new one, if `wake_all` has emptied the old one.
        let has_ended =
            |queue: &&mut KeyQueue| queue.wake_up.as_ref().map(|(position, _)| *position) == ended;
        let Some(queue) = queue.filter(has_ended) else { return };
        queue.wake_up = None;
        let Some((position, next)) = queue.ready.pop_first() else {
            return remove_if_empty(&mut queues, range, &key);
        };
        queue.wake_up = Some((position, next.lock));
        let sharing = if next.shares_turn { queue.take_sharing() } else { Queue::new() };
        drop(queues);
        let turn = Turn(WaiterId { waits: self.clone(), range, key, position });
        let wake_up = WakeUp { _turn: Some(Arc::new(turn)) };
        if mutant!("wake-up-sent-before-count") {
            drop(next.wake_up.send(wake_up));
            self.count.fetch_add(1, Ordering::SeqCst);
            return;
        }
        self.count.fetch_add(1, Ordering::SeqCst);
        for request in sharing.into_values() {
            drop(request.wake_up.send(wake_up.clone()));
        }
        // If the waiters are gone, the wake-up is dropped here, which wakes the next one.
        drop(next.wake_up.send(wake_up));
    }

    /// Wakes all waiters of a range whose leader or bounds have changed, or that has lost a lock.
    pub(crate) fn wake_all(&self, range: RangeId) {
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let queues = self.queues.lock().remove(&range).into_iter().flatten();
        for (_, request) in
            queues.flat_map(|(_, queue)| queue.waiting.into_iter().chain(queue.ready))
        {
            // An error means that the waiter is gone.
            drop(request.wake_up.send(WakeUp::default()));
        }
    }
}

impl Observer for LockWaits {
    fn leader_changed(&self, range: RangeId, _: Option<ReplicaDescriptor>, _: u64, _: bool) {
        self.wake_all(range);
    }

    fn range_changed(&self, descriptor: Arc<RangeDescriptor>) {
        self.wake_all(descriptor.id);
    }
}

impl Waiter {
    /// The range of the key.
    pub(crate) fn range(&self) -> RangeId {
        self.id.range
    }

    /// The transaction that the request waits for; `None` while it waits only for its turn to retry.
    pub(crate) fn holder(&self) -> watch::Receiver<Option<Timestamp>> {
        self.holder.clone()
    }

    /// Records when the request began to wait.
    pub(crate) fn note_start(&self, since: Duration) {
        self.update(|request| request.since = Some(since));
    }

    /// Records that the request takes no lock, so that it is woken together with the others that take none.
    pub(crate) fn share_turn(&self) {
        self.update(|request| request.shares_turn = true);
    }

    /// True if at least `count` requests are ahead of this one.
    pub(crate) fn is_behind(&self, count: usize) -> bool {
        let WaiterId { waits, range, key, position } = &self.id;
        let queues = waits.queues.lock();
        let Some(queue) = queues.get(range).and_then(|keys| keys.get(key)) else { return false };
        let ahead = queue.waiting.range(..*position).chain(queue.ready.range(..*position));
        ahead.take(count).count() == count
    }

    fn update(&self, change: impl FnOnce(&mut QueuedRequest)) {
        let WaiterId { waits, range, key, position } = &self.id;
        let mut queues = waits.queues.lock();
        let Some(queue) = queues.get_mut(range).and_then(|keys| keys.get_mut(key)) else { return };
        if let Some(request) = queue.waiting.get_mut(position).or(queue.ready.get_mut(position)) {
            change(request);
        }
    }

    /// Waits until the request is woken.
    pub(crate) async fn wake_up(mut self) -> WakeUp {
        // The sender is dropped only after it was used.
        (&mut self.wake_up).await.unwrap_or_default()
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let WaiterId { waits, range, key, position } = &self.id;
        waits.count.fetch_sub(1, Ordering::SeqCst);
        let mut queues = waits.queues.lock();
        if let Some(queue) = queues.get_mut(range).and_then(|keys| keys.get_mut(key)) {
            queue.waiting.remove(position);
            queue.ready.remove(position);
        }
        remove_if_empty(&mut queues, *range, key);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let WaiterId { waits, range, key, position } = &self.0;
        waits.count.fetch_sub(1, Ordering::SeqCst);
        waits.wake_next(*range, key.clone(), Some(*position));
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        for key in self.keys.drain(..) {
            self.waits.wake_next(self.range, key, None);
        }
    }
}

#[cfg(test)]
mod tests;
