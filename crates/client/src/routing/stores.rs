//! The channels to stores: opened once, shared by all callers, dropped when they fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_types::StoreId;
use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::channel::{ChannelError, StoreChannel};
use crate::routing::window::Window;

/// How long a failed store is avoided in favour of other replicas. Followers keep reporting a dead leader until they
/// have elected a new one.
const SUSPECT_FOR: Duration = Duration::from_secs(1);
/// This long after a store failed, the client trusts a follower that reports it as leader: the follower would have
/// noticed a broken connection too. A node can restart and lead again in less than [`SUSPECT_FOR`].
const TRUST_HINT_AFTER: Duration = Duration::from_millis(100);
/// Most addresses that a client remembers: more than any cluster has stores.
const ADDRESSES_MAX: usize = 1024;

/// One store's channel, opened by the first caller that needs it. Concurrent callers share the result, even a failure:
/// if each tried in turn, the last of hundreds would wait for seconds to learn that the store is down. A failed slot is
/// replaced.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) channel: OnceCell<Result<Arc<dyn StoreChannel>, ChannelError>>,
    /// How long the first probe took.
    pub(crate) round_trip: OnceLock<Duration>,
    /// True while a background task probes the store.
    pub(crate) is_probing: AtomicBool,
    /// Until this instant, in microseconds, the response to a recent probe makes another one unnecessary.
    pub(super) alive_until_us: AtomicU64,
    pub(super) window: Window,
    /// How long cancelled calls have waited for the store since they last started a probe.
    pub(super) cancelled_us: AtomicU64,
}

/// Channels by store; at most one entry per store of the cluster.
#[derive(Default)]
pub(crate) struct Stores {
    slots: DashMap<StoreId, Arc<Slot>>,
    /// When the store failed, on the clock of the runtime.
    suspects: DashMap<StoreId, Duration>,
}

impl Stores {
    pub(crate) fn slot(&self, store: StoreId) -> Arc<Slot> {
        if let Some(slot) = self.slots.get(&store) {
            return slot.clone();
        }
        self.slots.entry(store).or_default().clone()
    }

    /// Drops a slot, so that the next caller opens a new channel. Returns false if it was already dropped.
    pub(crate) fn forget(&self, store: StoreId, slot: &Arc<Slot>) -> bool {
        slot.window.close();
        self.slots.remove_if(&store, |_, current| Arc::ptr_eq(current, slot)).is_some()
    }

    /// Like [`Self::forget`], and marks the store as suspect.
    pub(crate) fn fail(&self, store: StoreId, slot: &Arc<Slot>, now: Duration) -> bool {
        let is_new = self.forget(store, slot);
        if is_new {
            // Removed stores would otherwise never be dropped.
            if self.suspects.len() >= ADDRESSES_MAX {
                self.suspects.retain(|_, failed| now < *failed + SUSPECT_FOR);
            }
            self.suspects.insert(store, now);
        }
        is_new
    }

    /// True if `store` has failed, and no channel to it has opened since.
    pub(crate) fn is_unreached(&self, store: StoreId) -> bool {
        let is_open =
            self.slots.get(&store).is_some_and(|it| matches!(it.channel.get(), Some(Ok(_))));
        !is_open && self.suspects.contains_key(&store)
    }

    pub(crate) fn is_suspect(&self, store: StoreId, now: Duration) -> bool {
        self.suspects.get(&store).is_some_and(|failed| now < *failed + SUSPECT_FOR)
    }

    /// Handles a replica's report that its leader is on `store`. Returns false if that store failed so recently that
    /// the replica may not have noticed.
    pub(crate) fn on_leader_hint(&self, store: StoreId, now: Duration) -> bool {
        self.suspects.remove_if(&store, |_, failed| now >= *failed + TRUST_HINT_AFTER);
        !self.suspects.contains_key(&store)
    }
}

#[derive(Clone, Copy)]
pub(super) enum Path {
    Direct,
    /// Until this instant on the runtime's clock.
    Relayed(Duration),
}

/// How this client has reached each address.
#[derive(Default)]
pub(crate) struct Paths {
    known: Mutex<BTreeMap<String, Path>>,
    /// Selects the endpoint that relays next.
    pub(super) turn: AtomicUsize,
}

impl Paths {
    pub(super) fn get(&self, address: &str) -> Option<Path> {
        self.known.lock().get(address).copied()
    }

    pub(super) fn set(&self, address: &str, path: Path) {
        let mut known = self.known.lock();
        if known.len() >= ADDRESSES_MAX {
            known.clear();
        }
        known.insert(address.to_owned(), path);
    }
}
