//! The channels to stores: opened once, shared by all callers, dropped when they fail.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::StoreId;
use dashmap::DashMap;
use tokio::sync::OnceCell;

use crate::channel::{ChannelError, StoreChannel};

/// How long a store that failed is not asked while another replica may know more. Followers go on
/// naming a dead leader until they have elected another one.
const SUSPECT_FOR: Duration = Duration::from_secs(1);
/// A follower that names a suspect as its leader so long after the failure is believed: it would have noticed a broken
/// connection, too. A node is back from a restart, and leads again, in less than [`SUSPECT_FOR`].
const BELIEVED_AFTER: Duration = Duration::from_millis(100);

/// One store's channel, opened by whoever needs it first. Who waits meanwhile shares a failure, too: each trying in
/// turn, the last of hundreds would wait for seconds to learn that the store is dead. A slot that failed is replaced.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) channel: OnceCell<Result<Arc<dyn StoreChannel>, ChannelError>>,
}

/// Channels by store. As many entries as the cluster has stores.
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

    /// Drops a slot, so that the next caller opens a channel anew; false if somebody else did already.
    pub(crate) fn forget(&self, store: StoreId, slot: &Arc<Slot>) -> bool {
        self.slots.remove_if(&store, |_, current| Arc::ptr_eq(current, slot)).is_some()
    }

    /// The same where the store is to blame.
    pub(crate) fn fail(&self, store: StoreId, slot: &Arc<Slot>, now: Duration) -> bool {
        let is_news = self.forget(store, slot);
        if is_news {
            self.suspects.insert(store, now);
        }
        is_news
    }

    pub(crate) fn is_suspect(&self, store: StoreId, now: Duration) -> bool {
        self.suspects.get(&store).is_some_and(|failed| now < *failed + SUSPECT_FOR)
    }

    /// A replica says that its leader is on `store`. False if it may not have heard of that one's failure yet.
    pub(crate) fn vouch_for(&self, store: StoreId, now: Duration) -> bool {
        self.suspects.remove_if(&store, |_, failed| now >= *failed + BELIEVED_AFTER);
        !self.suspects.contains_key(&store)
    }
}
