//! Latches: in-memory locks on keys, held while a command is evaluated, replicated and applied.
//!
//! A latch is a *slot*: the hash of a key. Two keys that share a slot wait for each other needlessly, which is
//! harmless. A command acquires its slots one by one in ascending order, so latches cannot deadlock. Each slot is
//! granted in FIFO order.
//!
//! Invariants:
//! - A slot has at most one owner.
//! - Dropping a waiting future removes it from the queue. If the slot was granted to it at the same moment, the slot
//!   passes to the next waiter.

use std::collections::hash_map::{DefaultHasher, Entry};
use std::collections::{HashMap, VecDeque};
use std::hash::Hasher;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_types::Cf;
use tokio::sync::oneshot;

use crate::sync::{AtomicU64, AtomicUsize, Mutex};

/// Independently locked parts of the table.
const SHARDS: usize = 64;

/// The slot of `key` among the keys of `cf` (transactions count as [`Cf::Lock`]).
pub(crate) fn slot(cf: Cf, key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u8(cf as u8);
    hasher.write(key);
    hasher.finish()
}

/// The limit on waiting commands is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooManyWaiters;

/// A slot that is held.
struct Queue {
    owner: u64,
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Reads that wait for the current owner to release the slot. Dropping a sender wakes its read.
    watching: VecDeque<oneshot::Sender<()>>,
}

/// All latches of a store.
pub(crate) struct Latches {
    shards: Box<[Mutex<HashMap<u64, Queue>>]>,
    waiters: AtomicUsize,
    waiters_max: usize,
    next_owner: AtomicU64,
}

/// The slots that a command holds. Dropping it releases them.
pub(crate) struct HeldLatches {
    latches: Arc<Latches>,
    owner: u64,
    slots: Vec<u64>,
    waited: bool,
}

impl Latches {
    /// An empty table in which at most `waiters_max` commands may wait.
    pub(crate) fn new(waiters_max: usize) -> Arc<Self> {
        Arc::new(Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            waiters: AtomicUsize::new(0),
            waiters_max,
            next_owner: AtomicU64::new(0),
        })
    }

    /// Acquires all `slots`, without a timeout. Calls `flush` before each wait, when the owner can already see that it
    /// has a waiter.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        mut slots: Vec<u64>,
        flush: impl Fn() + Send,
    ) -> Result<HeldLatches, TooManyWaiters> {
        slots.sort_unstable();
        slots.dedup();
        let owner = self.next_owner.fetch_add(1, Ordering::Relaxed);
        let (latches, taken) = (self.clone(), Vec::with_capacity(slots.len()));
        let mut held = HeldLatches { latches, owner, slots: taken, waited: false };
        for slot in slots {
            let granted = self.enter(slot, owner)?;
            // Recorded before the wait, so that dropping this future also leaves the queue.
            held.slots.push(slot);
            if let Some(granted) = granted {
                let _waiting = Waiting(&self.waiters);
                held.waited = true;
                flush();
                // The sender stays in the queue until it is used, or this owner leaves.
                let _ = granted.await;
            }
        }
        Ok(held)
    }

    /// True if a command holds `slot`.
    pub(crate) fn is_held(&self, slot: u64) -> bool {
        self.shard(slot).lock().contains_key(&slot)
    }

    /// Returns a channel that closes when the current owner releases `slot`, or `None` if the slot is free.
    pub(crate) fn watch(&self, slot: u64) -> Option<oneshot::Receiver<()>> {
        let mut shard = self.shard(slot).lock();
        let watching = &mut shard.get_mut(&slot)?.watching;
        // All watchers have the same timeout, so those that timed out are at the front.
        while watching.front().is_some_and(oneshot::Sender::is_closed) {
            watching.pop_front();
        }
        let (watcher, gone) = oneshot::channel();
        watching.push_back(watcher);
        Some(gone)
    }

    /// True if `slot` has a waiter or a watcher.
    fn has_waiters(&self, slot: u64) -> bool {
        let shard = self.shard(slot).lock();
        shard.get(&slot).is_some_and(|it| !it.waiting.is_empty() || !it.watching.is_empty())
    }

    fn shard(&self, slot: u64) -> &Mutex<HashMap<u64, Queue>> {
        &self.shards[slot as usize % SHARDS]
    }

    /// Takes a free slot, or joins its queue.
    fn enter(
        &self,
        slot: u64,
        owner: u64,
    ) -> Result<Option<oneshot::Receiver<()>>, TooManyWaiters> {
        match self.shard(slot).lock().entry(slot) {
            Entry::Vacant(free) => {
                free.insert(Queue { owner, waiting: VecDeque::new(), watching: VecDeque::new() });
                Ok(None)
            }
            Entry::Occupied(mut taken) => {
                if self.waiters.fetch_add(1, Ordering::Relaxed) >= self.waiters_max {
                    self.waiters.fetch_sub(1, Ordering::Relaxed);
                    return Err(TooManyWaiters);
                }
                let (sender, granted) = oneshot::channel();
                taken.get_mut().waiting.push_back((owner, sender));
                Ok(Some(granted))
            }
        }
    }

    /// Passes a slot to the next waiter if `owner` holds it. Otherwise removes `owner` from the queue.
    fn leave(&self, slot: u64, owner: u64) {
        let mut shard = self.shard(slot).lock();
        let Entry::Occupied(mut taken) = shard.entry(slot) else { return };
        let queue = taken.get_mut();
        if queue.owner != owner {
            queue.waiting.retain(|(waiting, _)| *waiting != owner);
            return;
        }
        queue.watching.clear();
        match queue.waiting.pop_front() {
            Some((next, granted)) => {
                queue.owner = next;
                // If the next waiter is being dropped right now, it leaves as the owner and passes the slot on.
                let _ = granted.send(());
            }
            None => drop(taken.remove()),
        }
    }
}

impl HeldLatches {
    /// The slots, in ascending order.
    pub(crate) fn slots(&self) -> &[u64] {
        &self.slots
    }

    /// True if the command had to wait for a slot.
    pub(crate) fn waited(&self) -> bool {
        self.waited
    }

    /// True if any of the slots has a waiter or a watcher.
    pub(crate) fn has_waiters(&self) -> bool {
        self.slots.iter().any(|slot| self.latches.has_waiters(*slot))
    }
}

impl Drop for HeldLatches {
    fn drop(&mut self) {
        for slot in self.slots.drain(..) {
            self.latches.leave(slot, self.owner);
        }
    }
}

/// Decrements the count of waiters however the wait ends. [`Latches::enter`] incremented it.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
