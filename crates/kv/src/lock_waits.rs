//! Requests for pessimistic locks that wait until others let theirs go.
//!
//! ```text
//!  locked --> enter (under the key's latch) --> wait --.      .--> the oldest looks again --> next oldest ...
//!  commit, rollback, ...: a lock will be gone -> when its fate is known
//! ```
//!
//! A request enters while it holds the latch of the key that it found locked. Whoever removes that lock needs
//! the latch too, so it finds the request here, and *calls* it: it has to look again. Those who are called get
//! their turn in the order of their transactions' start, one after the other: each passes the turn on once it has
//! looked at the key, at which time it holds the latch, so that the next one looks behind it.
//!
//! Latches go by the order of arrival, so somebody else may look before those who were called, and find the key
//! free. It leaves the key to them if one is older, and is called itself. If it is not to wait, the lock that the older
//! one is about to take is its answer.
//!
//! What a waiting request needs from its range ends with the leadership of this replica, or with the range's
//! bounds: then it looks again at once, and is told.
//!
//! Invariant: while anybody is called for a key, it is somebody's turn, or a [`Release`] of the key is still to be
//! dropped. Either of them ends by itself, for a look waits for no transaction, and gives the next one its turn.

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

/// Most requests that wait at a time. Those beyond it are told of the lock at once.
const WAITERS_MAX: usize = 4096;

/// The start of a transaction; numbers tell repeats apart.
type Place = (Timestamp, usize);

/// What a request waits for.
struct Claim {
    /// What it locks its key with if it finds that free.
    lock: LockInfo,
    turn: oneshot::Sender<Turn>,
}

/// The oldest transaction first.
type Queue = BTreeMap<Place, Claim>;

/// By range and encoded key.
type Lines = HashMap<RangeId, HashMap<Bytes, Line>>;

/// Those who want one key.
#[derive(Default)]
struct Line {
    /// They found it locked, and nobody has begun to remove that lock.
    waiting: Queue,
    /// They have to look again.
    called: Queue,
    /// Who of them looks now, and the lock that it wants.
    turn: Option<(Place, LockInfo)>,
}

/// All waiting requests of a store.
#[derive(Default)]
pub struct LockWaits {
    lines: Mutex<Lines>,
    /// Requests that wait, or have not left yet, and turns.
    count: AtomicUsize,
    next: AtomicUsize,
}

/// Where a request stands.
struct Spot {
    waits: Arc<LockWaits>,
    range: RangeId,
    key: Bytes,
    place: Place,
}

/// A request that waits. Dropping it ends the wait.
pub(crate) struct Waiter {
    spot: Spot,
    turn: oneshot::Receiver<Turn>,
}

/// The right to look at a key that was let go. Dropping it passes it on to the next oldest. Without a spot it is
/// nobody's turn: all look at once.
#[derive(Default)]
pub(crate) struct Turn(Option<Spot>);

/// What follows a write that removes locks: those who wait for them are given their turn when it is dropped.
pub(crate) struct Release {
    waits: Arc<LockWaits>,
    range: RangeId,
    keys: Vec<Bytes>,
}

impl Line {
    /// The lock that a transaction older than `start_ts` wants which is to look at the key, or does so now.
    fn of_older(&self, start_ts: Timestamp) -> Option<&LockInfo> {
        let looks = self.turn.iter().map(|(_, lock)| lock);
        let next = self.called.values().next().map(|claim| &claim.lock);
        looks.chain(next).find(|lock| lock.lock_version < start_ts)
    }

    fn is_over(&self) -> bool {
        self.waiting.is_empty() && self.called.is_empty() && self.turn.is_none()
    }
}

/// Forgets a key that nobody wants.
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
    /// Takes a place in the line for a key that was found locked under its latch, for who wants to lock it with `lock`.
    /// None if too many wait already.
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

    /// For who has found keys free under their latches and wants to lock them with `locks`: if a transaction that is
    /// older has waited for one of them and is still to look, the lock that this one wants, and a place behind it. No
    /// place if too many wait already.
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

    /// Counts one more in, if there is room.
    fn admit(&self) -> bool {
        let has_room = self.count.fetch_add(1, Ordering::SeqCst) < WAITERS_MAX;
        if !has_room {
            self.count.fetch_sub(1, Ordering::SeqCst);
        }
        has_room
    }

    /// One that was admitted.
    fn waiter(self: &Arc<Self>, range: RangeId, key: Bytes, lock: LockInfo) -> (Waiter, Claim) {
        let place = (lock.lock_version, self.next.fetch_add(1, Ordering::Relaxed));
        let (sender, turn) = oneshot::channel();
        let spot = Spot { waits: self.clone(), range, key, place };
        (Waiter { spot, turn }, Claim { lock, turn: sender })
    }

    /// Calls who waits for locks that `batch`, a write to `range`, removes. Called under the latches of the write;
    /// the result is to be dropped when its fate is known. None if nobody waits.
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

    /// Gives the oldest of those who are called its turn, if it is nobody's but the one that has `ended`.
    fn pass_on(self: &Arc<Self>, range: RangeId, key: Bytes, ended: Option<Place>) {
        let mut lines = self.lines.lock();
        let line = lines.get_mut(&range).and_then(|keys| keys.get_mut(&key));
        // The line may be a new one: all who stood in the old one were sent away.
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
        // Whoever has left gives it back, and it goes on to the next one.
        drop(next.turn.send(turn));
    }

    /// The range has another leader or other bounds: all who wait in it have to look again.
    fn disturb(&self, range: RangeId) {
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let lines = self.lines.lock().remove(&range).into_iter().flatten();
        for (_, claim) in lines.flat_map(|(_, line)| line.waiting.into_iter().chain(line.called)) {
            // Whoever has left needs no turn.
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
    /// Where it waits.
    pub(crate) fn range(&self) -> RangeId {
        self.spot.range
    }

    /// Waits for its turn.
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
