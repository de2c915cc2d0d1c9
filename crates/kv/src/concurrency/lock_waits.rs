//! Lock wait queues: pessimistic lock requests that wait for other transactions' locks.
//!
//! ```text
//!  key locked --> enqueue (under its latch) --> waiting --> ready --> the oldest retries --> the next oldest ...
//!                                                        ^         ^
//!            a commit or rollback of the lock is proposed         its outcome is known
//! ```
//!
//! A request enqueues while it holds the latch of the key that it found locked. The command that removes the lock needs
//! the same latch, so it finds the request here and marks it *ready*. Ready requests are woken one at a time, in the
//! order of their transactions' start timestamps. Each passes the [`WakeUp`] on once it has checked the key. It holds
//! the latch at that moment, so the next request sees its effect.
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
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cribwork_multiraft::Observer;
use cribwork_mvcc::LockInfo;
use cribwork_types::{
    Cf, Mutation, RangeDescriptor, RangeId, ReplicaDescriptor, Timestamp, WriteBatch, key,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of waiting requests. Further requests get the lock error at once.
const WAITERS_MAX: usize = 4096;

/// A transaction's start timestamp, and a sequence number that distinguishes repeated requests.
type Place = (Timestamp, usize);

/// A queued request.
struct Claim {
    /// The lock that the request takes if it finds the key free.
    lock: LockInfo,
    turn: oneshot::Sender<Turn>,
}

/// The oldest transaction first.
type Queue = BTreeMap<Place, Claim>;

/// By range and encoded key.
type Lines = HashMap<RangeId, HashMap<Bytes, Line>>;

/// The requests that wait for one key.
#[derive(Default)]
struct Line {
    /// Requests that found the key locked. No removal of that lock has been proposed.
    waiting: Queue,
    /// Requests that retry as soon as they are woken.
    called: Queue,
    /// The request that is retrying now, and the lock that it wants.
    turn: Option<(Place, LockInfo)>,
}

/// The lock wait queues of a store. As an [`Observer`], it wakes a range's waiters when the range changes.
#[derive(Default)]
pub struct LockWaits {
    lines: Mutex<Lines>,
    /// Number of live waiters and wake-ups. Zero enables the fast paths.
    count: AtomicUsize,
    next: AtomicUsize,
}

/// Identifies a request in a queue.
struct Spot {
    waits: Arc<LockWaits>,
    range: RangeId,
    key: Bytes,
    place: Place,
}

/// A waiting request. Dropping it leaves the queue.
pub(crate) struct Waiter {
    spot: Spot,
    turn: oneshot::Receiver<Turn>,
}

/// The right to retry a key whose lock was released. Dropping it wakes the next oldest request. It is empty if all
/// waiters of a range were woken at once.
#[derive(Default)]
pub(crate) struct Turn(Option<Spot>);

/// Held by a write that removes locks. Dropping it wakes the first waiter of each key.
pub(crate) struct Release {
    waits: Arc<LockWaits>,
    range: RangeId,
    keys: Vec<Bytes>,
}

impl Line {
    /// The lock wanted by the retrying request or the next ready one, if its transaction is older than `start_ts`.
    fn of_older(&self, start_ts: Timestamp) -> Option<&LockInfo> {
        let looks = self.turn.iter().map(|(_, lock)| lock);
        let next = self.called.values().next().map(|claim| &claim.lock);
        looks.chain(next).find(|lock| lock.lock_version < start_ts)
    }

    fn is_over(&self) -> bool {
        self.waiting.is_empty() && self.called.is_empty() && self.turn.is_none()
    }
}

/// Removes the queue of a key that has no requests left.
fn tidy(lines: &mut Lines, range: RangeId, key: &Bytes) {
    let Entry::Occupied(mut keys) = lines.entry(range) else { return };
    if keys.get().get(key).is_some_and(Line::is_over) {
        keys.get_mut().remove(key);
    }
    if keys.get().is_empty() {
        keys.remove();
    }
}

impl LockWaits {
    /// Enqueues a request for `lock`, whose key was found locked. The caller holds the key's latch. Returns `None` if
    /// too many requests wait.
    pub(crate) fn enter(self: &Arc<Self>, range: RangeId, lock: LockInfo) -> Option<Waiter> {
        if !self.admit() {
            return None;
        }
        let (waiter, claim) = self.waiter(range, Bytes::from(key::encode(&lock.key)), lock);
        let mut lines = self.lines.lock();
        let line = lines.entry(range).or_default().entry(waiter.spot.key.clone()).or_default();
        line.waiting.insert(waiter.spot.place, claim);
        Some(waiter)
    }

    /// Checks whether a request for `locks` must yield, although it found the keys free under their latches. It must if
    /// an older transaction has waited for one of the keys and has not retried yet. Returns the lock that the older one
    /// wants, and a waiter behind it unless too many requests wait.
    pub(crate) fn give_way(
        self: &Arc<Self>,
        range: RangeId,
        locks: impl Iterator<Item = LockInfo>,
    ) -> Option<(LockInfo, Option<Waiter>)> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let mut lines = self.lines.lock();
        let of_range = lines.get_mut(&range)?;
        for lock in locks {
            let key = Bytes::from(key::encode(&lock.key));
            let Some(line) = of_range.get_mut(&key) else { continue };
            let Some(older) = line.of_older(lock.lock_version).cloned() else { continue };
            if !self.admit() {
                return Some((older, None));
            }
            let (waiter, claim) = self.waiter(range, key, lock);
            line.called.insert(waiter.spot.place, claim);
            return Some((older, Some(waiter)));
        }
        None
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
    fn waiter(self: &Arc<Self>, range: RangeId, key: Bytes, lock: LockInfo) -> (Waiter, Claim) {
        let place = (lock.lock_version, self.next.fetch_add(1, Ordering::Relaxed));
        let (sender, turn) = oneshot::channel();
        let spot = Spot { waits: self.clone(), range, key, place };
        (Waiter { spot, turn }, Claim { lock, turn: sender })
    }

    /// Marks the waiters ready whose locks `batch`, a write to `range`, removes. Call this under the write's latches,
    /// and drop the result when the proposal's outcome is known. Returns `None` if no request waits.
    pub(crate) fn released(
        self: &Arc<Self>,
        range: RangeId,
        batch: &WriteBatch,
    ) -> Option<Release> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let mut lines = self.lines.lock();
        let of_range = lines.get_mut(&range)?;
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
            if let Some(line) = of_range.get_mut(key) {
                line.called.append(&mut line.waiting);
            }
        }
        (!keys.is_empty()).then(|| Release { waits: self.clone(), range, keys })
    }

    /// Wakes the oldest ready request, unless a request other than `ended` holds the key's wake-up.
    fn pass_on(self: &Arc<Self>, range: RangeId, key: Bytes, ended: Option<Place>) {
        let mut lines = self.lines.lock();
        let line = lines.get_mut(&range).and_then(|keys| keys.get_mut(&key));
        // The queue may be a new one, if `wake_all` has emptied the old one.
        let is_over = |line: &&mut Line| line.turn.as_ref().map(|(place, _)| *place) == ended;
        let Some(line) = line.filter(is_over) else { return };
        line.turn = None;
        let Some((place, next)) = line.called.pop_first() else {
            return tidy(&mut lines, range, &key);
        };
        line.turn = Some((place, next.lock));
        drop(lines);
        self.count.fetch_add(1, Ordering::SeqCst);
        let turn = Turn(Some(Spot { waits: self.clone(), range, key, place }));
        // If the waiter is gone, the wake-up is dropped here, which wakes the next one.
        drop(next.turn.send(turn));
    }

    /// Wakes all waiters of a range whose leader or bounds have changed.
    fn disturb(&self, range: RangeId) {
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let lines = self.lines.lock().remove(&range).into_iter().flatten();
        for (_, claim) in lines.flat_map(|(_, line)| line.waiting.into_iter().chain(line.called)) {
            // An error means that the waiter is gone.
            drop(claim.turn.send(Turn::default()));
        }
    }
}

impl Observer for LockWaits {
    fn leader_changed(&self, range: RangeId, _: Option<ReplicaDescriptor>, _: u64, _: bool) {
        self.disturb(range);
    }

    fn range_changed(&self, descriptor: Arc<RangeDescriptor>) {
        self.disturb(descriptor.id);
    }
}

impl Waiter {
    /// The range of the key.
    pub(crate) fn range(&self) -> RangeId {
        self.spot.range
    }

    /// Waits until the request is woken.
    pub(crate) async fn turn(mut self) -> Turn {
        // The sender is dropped only after it was used.
        (&mut self.turn).await.unwrap_or_default()
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let Spot { waits, range, key, place } = &self.spot;
        waits.count.fetch_sub(1, Ordering::SeqCst);
        let mut lines = waits.lines.lock();
        if let Some(line) = lines.get_mut(range).and_then(|keys| keys.get_mut(key)) {
            line.waiting.remove(place);
            line.called.remove(place);
        }
        tidy(&mut lines, *range, key);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(Spot { waits, range, key, place }) = self.0.take() {
            waits.count.fetch_sub(1, Ordering::SeqCst);
            waits.pass_on(range, key, Some(place));
        }
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        for key in self.keys.drain(..) {
            self.waits.pass_on(self.range, key, None);
        }
    }
}

#[cfg(test)]
mod tests;
