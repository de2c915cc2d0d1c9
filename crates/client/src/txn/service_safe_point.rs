//! Service safe points: protect a snapshot that is read for longer than `gc_life_time` from garbage collection.
//!
//! The placement driver keeps the GC safe point at or below every registered service safe point. A registration has a
//! TTL, so a dead client does not block GC for long.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{RuntimeExt, Timestamp};
use tokio::sync::{oneshot, watch};

use crate::ClientError;
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// TTL of a registration.
const POINT_TTL: Duration = Duration::from_secs(60);
/// Longer than the interval of lock heartbeats, because each renewal is a write in the placement driver. The TTL spans
/// three periods.
const RENEWAL_PERIOD: Duration = Duration::from_secs(20);

/// Protects the snapshot at one timestamp from garbage collection until it is dropped or its time limit passes. See
/// [`crate::Client::keep_versions`].
#[must_use = "versions are kept only until this is dropped"]
#[derive(Debug)]
pub struct ServiceSafePoint {
    ts: Timestamp,
    alive: Alive,
    /// Closed when the renewal task has removed the registration, or failed to.
    released: oneshot::Receiver<()>,
}

/// Dropping this stops the renewal task. The removal that follows counts as the client's background work.
#[derive(Debug)]
struct Alive {
    end: Option<oneshot::Sender<watch::Receiver<()>>>,
    background: watch::Sender<()>,
}

impl Drop for Alive {
    fn drop(&mut self) {
        if let Some(end) = self.end.take() {
            // The task has already ended if its time limit has passed.
            let _ = end.send(self.background.subscribe());
        }
    }
}

impl ServiceSafePoint {
    pub(crate) async fn new(
        core: &Arc<Core>,
        ts: Timestamp,
        at_most: Duration,
    ) -> Result<Self, ClientError> {
        let until = core.runtime.now().saturating_add(at_most);
        // The random suffix separates readers of the same timestamp.
        let service = format!("cribwork-client-{ts}-{:x}", core.runtime.random_u64());
        let registration = Registration { core: core.clone(), service: service.into(), ts };
        let lowest = registration.register(POINT_TTL).await?;
        if lowest > ts {
            let why = format!("{ts} is below the GC safe point {lowest}");
            return Err(ClientError::Invalid { what: "timestamp", why });
        }
        let registration =
            Registration { core: Arc::new(core.with_deadline(None)), ..registration };
        let (end, ended) = oneshot::channel();
        let alive = Alive { end: Some(end), background: core.background.clone() };
        let (holding, released) = oneshot::channel();
        core.runtime.spawn(Box::pin(async move {
            registration.hold(until, ended).await;
            drop(holding);
        }));
        Ok(Self { ts, alive, released })
    }

    /// Like dropping the handle, but waits until the registration is removed or that times out. Use it before the
    /// program exits.
    pub async fn release(self) {
        drop(self.alive);
        // The channel is only ever closed.
        let _ = self.released.await;
    }

    /// Returns the protected timestamp.
    pub fn ts(&self) -> Timestamp {
        self.ts
    }
}

/// A registration with the placement driver.
struct Registration {
    core: Arc<Core>,
    service: Bytes,
    ts: Timestamp,
}

impl Registration {
    /// Registers the safe point for `ttl`, or removes it (zero). Returns the minimum service safe point, which is above
    /// `self.ts` if GC has already passed it.
    async fn register(&self, ttl: Duration) -> Result<Timestamp, ClientError> {
        let mut call = self.core.call("keep versions", Effect::Idempotent);
        let (service, ts) = (self.service.clone(), self.ts);
        self.core
            .call_pd(&mut call, move |pd| {
                let service = service.clone();
                async move { pd.hold_gc_safe_point(service, ttl, ts).await }
            })
            .await
    }

    /// Renews the registration until `ended` completes or the runtime's clock reaches `until`, then removes it.
    async fn hold(self, until: Duration, mut ended: oneshot::Receiver<watch::Receiver<()>>) {
        let runtime = self.core.runtime.clone();
        let _in_background = loop {
            let left = until.saturating_sub(runtime.now());
            let end = runtime.timeout(left.min(RENEWAL_PERIOD), &mut ended).await;
            if end.is_ok() || runtime.now() >= until {
                break end;
            }
            if let Err(error) = self.register(POINT_TTL).await {
                tracing::debug!(ts = %self.ts, %error, "cannot renew the service safe point");
            }
        };
        if let Err(error) = self.register(Duration::ZERO).await {
            tracing::debug!(ts = %self.ts, %error, "cannot remove the service safe point; it will expire");
        }
    }
}
