//! The deadline of one call or transaction, which must not affect the others.
//!
//! A request that such a deadline cuts short does not show that its server has failed, so the shared channel and routes
//! are kept. But a client whose deadlines are all short must still notice a failure, so a background task probes the
//! server.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_types::{RuntimeExt, StoreId};

use crate::channel::health_probe::PROBE_DELAY;
use crate::channel::{ChannelError, Command};
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::stores::Slot;

impl Core {
    /// The same client with another own deadline. Background work has none, because it outlives its call.
    pub(crate) fn with_deadline(&self, own_deadline: Option<Duration>) -> Self {
        Self { shared: self.shared.clone(), own_deadline, scope: self.scope }
    }

    /// The same client with an own deadline of `limit` from now, if there is a limit.
    pub(crate) fn within(self: &Arc<Self>, limit: Option<Duration>) -> Arc<Self> {
        match limit.and_then(|limit| self.runtime.now().checked_add(limit)) {
            None => self.clone(),
            deadline => Arc::new(self.with_deadline(deadline)),
        }
    }

    /// True if `call` has timed out under an own deadline.
    pub(super) fn is_cut_short(&self, call: &Call) -> bool {
        self.own_deadline.is_some() && call.remaining(&*self.runtime).is_zero()
    }

    /// Marks `store` as failed unless it responds to a probe. At most one probe of a store runs at a time.
    pub(super) fn probe_store(&self, store: StoreId, slot: &Arc<Slot>) {
        if slot.is_probing.swap(true, Ordering::Relaxed) {
            return;
        }
        let (core, slot) = (self.with_deadline(None), slot.clone());
        self.runtime.spawn(Box::pin(async move {
            if !core.responds(store, &slot).await {
                core.store_failed(store, &slot);
            }
            slot.is_probing.store(false, Ordering::Relaxed);
        }));
    }

    async fn responds(&self, store: StoreId, slot: &Slot) -> bool {
        let Ok(channel) = self.open(store, slot).await else { return false };
        let limit = PROBE_DELAY + slot.round_trip.get().copied().unwrap_or_default() * 2;
        let probed = self.runtime.timeout(limit, channel.call(Command::Empty(Default::default())));
        matches!(
            probed.await,
            Ok(Ok(_) | Err(ChannelError::Refused { .. } | ChannelError::Full(_)))
        )
    }

    /// Sends one request to the placement driver with the full timeout, so that its channel can leave a failed node.
    pub(super) fn probe_pd(&self) {
        if self.is_probing_pd.swap(true, Ordering::Relaxed) {
            return;
        }
        let core = self.with_deadline(None);
        self.runtime.spawn(Box::pin(async move {
            drop(core.runtime.timeout(core.options.timeout, core.pd.members()).await);
            core.is_probing_pd.store(false, Ordering::Relaxed);
        }));
    }
}
