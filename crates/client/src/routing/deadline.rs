//! The deadline of one call or transaction, which must not affect the others.
//!
//! A request that such a deadline cuts short does not show that its server has failed, so the shared channel and routes
//! are kept. But a client whose deadlines are all short must still notice a failure, so a background task probes the
//! server. The same holds for a caller that drops its future, as `tokio::time::timeout` does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::{RangeId, Runtime, RuntimeExt, StoreId};

use crate::channel::health_probe::PROBE_DELAY;
use crate::channel::{ChannelError, Command};
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::stores::Slot;

/// A wait for a server. If it is dropped before [`Self::finish`], its caller has cancelled it.
///
/// Cancelled waits are added up, and start a probe whenever they reach [`PROBE_DELAY`]. So callers that each give up
/// early leave a failed server about as soon as a patient one would.
pub(super) struct CancellableWait<'w, P: FnOnce()> {
    runtime: &'w dyn Runtime,
    begun: Duration,
    /// The server's sum, in microseconds.
    cancelled_us: &'w AtomicU64,
    probe: Option<P>,
}

impl<'w, P: FnOnce()> CancellableWait<'w, P> {
    pub(super) fn begin(runtime: &'w dyn Runtime, cancelled_us: &'w AtomicU64, probe: P) -> Self {
        Self { runtime, begun: runtime.now(), cancelled_us, probe: Some(probe) }
    }

    pub(super) fn finish(mut self) {
        self.probe = None;
    }
}

impl<P: FnOnce()> Drop for CancellableWait<'_, P> {
    fn drop(&mut self) {
        let Some(probe) = self.probe.take() else { return };
        let waited_us = self.runtime.now().saturating_sub(self.begun).as_micros() as u64;
        let sum_us = self.cancelled_us.fetch_add(waited_us, Ordering::Relaxed) + waited_us;
        if Duration::from_micros(sum_us) >= PROBE_DELAY {
            self.cancelled_us.store(0, Ordering::Relaxed);
            probe();
        }
    }
}

impl Core {
    /// The same client with another own deadline. Background work has none, because it outlives its call.
    pub(crate) fn with_deadline(&self, own_deadline: Option<Duration>) -> Self {
        Self { shared: self.shared.clone(), own_deadline, ..*self }
    }

    /// The same client with an own deadline of `limit` from now, if there is a limit.
    pub(crate) fn within(self: &Arc<Self>, limit: Option<Duration>) -> Arc<Self> {
        match limit.and_then(|limit| self.runtime.now().checked_add(limit)) {
            None => self.clone(),
            deadline => Arc::new(self.with_deadline(deadline)),
        }
    }

    /// True if `call` has timed out under an own deadline, or after an overload has used up its time.
    pub(super) fn is_cut_short(&self, call: &Call) -> bool {
        (self.own_deadline.is_some() || call.is_throttled)
            && call.remaining(&*self.runtime).is_zero()
    }

    /// Begins a wait for `store`, on behalf of a request to `range`.
    pub(super) fn wait_for_store<'w>(
        &'w self,
        store: StoreId,
        slot: &'w Arc<Slot>,
        range: RangeId,
    ) -> CancellableWait<'w, impl FnOnce() + 'w> {
        let probe = move || self.probe_store(store, slot, range);
        CancellableWait::begin(&*self.runtime, &slot.cancelled_us, probe)
    }

    /// Begins a wait for the placement driver.
    pub(super) fn wait_for_pd(&self) -> CancellableWait<'_, impl FnOnce() + '_> {
        CancellableWait::begin(&*self.runtime, &self.pd_cancelled_us, || self.probe_pd())
    }

    /// Marks `store` as failed unless it responds to a probe. If it does, looks up the leader of `range`, because a
    /// stuck store answers probes after it has lost its leaderships. At most one probe of a store runs at a time.
    pub(super) fn probe_store(&self, store: StoreId, slot: &Arc<Slot>, range: RangeId) {
        if slot.is_probing.swap(true, Ordering::Relaxed) {
            return;
        }
        let (core, slot) = (self.with_deadline(None), slot.clone());
        self.runtime.spawn(Box::pin(async move {
            if core.responds(store, &slot).await {
                let lookup = core.pd.get_region_by_id(range);
                let found = core.runtime.timeout(core.probe_limit(), lookup).await;
                if let Ok(Ok(Some(location))) = found {
                    core.cache_route(location);
                }
            } else {
                core.store_failed(store, &slot, range);
            }
            slot.is_probing.store(false, Ordering::Relaxed);
        }));
    }

    async fn responds(&self, store: StoreId, slot: &Slot) -> bool {
        let Ok(channel) = self.open(store, slot).await else { return false };
        let limit = PROBE_DELAY + slot.round_trip.get().copied().unwrap_or_default() * 2;
        let received = channel.received_bytes();
        let probed = self.runtime.timeout(limit, channel.call(Command::Empty(Default::default())));
        match probed.await {
            Ok(probed) => {
                !matches!(probed, Err(ChannelError::Unsent(_) | ChannelError::Unknown(_)))
            }
            // The probe may be waiting behind other requests.
            Err(_) => channel.received_bytes() != received,
        }
    }

    /// Long enough for the channel to the placement driver to time out by itself.
    fn probe_limit(&self) -> Duration {
        self.options.timeout.max(self.options.attempt_timeout.saturating_mul(2))
    }

    /// Sends one request that needs the placement leader, and does not cancel it early, so that the channel can leave a
    /// failed or stuck node.
    pub(super) fn probe_pd(&self) {
        if self.is_probing_pd.swap(true, Ordering::Relaxed) {
            return;
        }
        let core = self.with_deadline(None);
        self.runtime.spawn(Box::pin(async move {
            drop(core.runtime.timeout(core.probe_limit(), core.pd.tso(1)).await);
            core.is_probing_pd.store(false, Ordering::Relaxed);
        }));
    }
}
