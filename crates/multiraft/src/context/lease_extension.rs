//! Longer support for distant peers (docs/decisions/0082).
//!
//! A grant of support is a round trip old when it arrives, so a fixed lease would have ended by then. This store
//! therefore promises a distant peer more, and says so in the grant ([`crate::lease::support`]).
//!
//! Invariant: a store that restarts has forgotten its promises, and must outwait them. So it extends none before a
//! record on its disk makes every later start wait for [`EXTENSION_MAX`] too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cribwork_engine::{Engine, EngineError};
use cribwork_types::{Cf, FeatureLevel, StoreId, WriteBatch, mutant};

use crate::context::StoreContext;
use crate::format::keys::LEASES_EXTENDED;

/// The longest extension. The record on disk stands for this value, so a larger one needs a new record.
const EXTENSION_MAX: Duration = Duration::from_millis(500);

/// The state of the record.
#[derive(Default)]
pub(crate) struct LeaseExtension {
    found_at_start: AtomicBool,
    is_requested: AtomicBool,
    is_durable: AtomicBool,
}

impl LeaseExtension {
    /// Reads the record. It may not have been synced, so this process writes it again before it extends a lease.
    pub(crate) fn load(&self, engine: &dyn Engine) -> Result<(), EngineError> {
        let found = engine.get(Cf::State, LEASES_EXTENDED)?.is_some();
        self.found_at_start.store(found && !mutant!("extension-forgotten"), Ordering::Release);
        Ok(())
    }

    /// The longest extension that an earlier process may have granted.
    pub(crate) fn before_start(&self) -> Duration {
        EXTENSION_MAX * u32::from(self.found_at_start.load(Ordering::Acquire))
    }
}

impl StoreContext {
    /// How much longer than one lease a heartbeat from `peer` earns support.
    pub(crate) fn lease_extension_for(self: &Arc<Self>, peer: StoreId) -> Duration {
        let estimate = self.round_trips.to(peer, self.runtime.now()).filter(|it| it.is_settled());
        // A heartbeat waits up to one period for its grant, and that must last until the next one arrives.
        let spare = self.options.safe_lease().saturating_sub(self.options.liveness_period * 2);
        let needed = estimate.map_or(Duration::ZERO, |it| (it.get() * 3 / 2).saturating_sub(spare));
        if needed.is_zero() || self.features() < Some(FeatureLevel::DISTANCE) {
            return Duration::ZERO;
        }
        if self.lease_extension.is_durable.load(Ordering::Acquire) {
            return needed.min(EXTENSION_MAX);
        }
        if !self.lease_extension.is_requested.swap(true, Ordering::AcqRel) {
            let context = self.clone();
            self.runtime.spawn(Box::pin(async move {
                let mut batch = WriteBatch::new();
                batch.put(Cf::State, LEASES_EXTENDED, bytes::Bytes::new());
                let is_durable = context.writer.write_durable(batch).await.is_ok();
                context.lease_extension.is_durable.store(is_durable, Ordering::Release);
            }));
        }
        Duration::ZERO
    }
}
