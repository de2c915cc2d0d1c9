//! Versions that garbage collection leaves alone because somebody reads them for longer than it waits by itself.
//!
//! The placement service holds back its safe point for whoever has registered with it, for a time. A dead client does
//! not ask again, so that it holds nothing back for long.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{RuntimeExt, Timestamp};
use tokio::sync::oneshot;

use crate::ClientError;
use crate::core::Core;
use crate::request::Effect;

/// How long versions are kept after the last sign of their reader.
const POINT_TTL: Duration = Duration::from_secs(60);
/// Less often than heartbeats of locks: each sign is a write of the placement service. Two may get lost.
const RENEWAL_PERIOD: Duration = Duration::from_secs(20);

/// Keeps what can be read at one timestamp from garbage collection until it is dropped, or its time is up. See
/// [`crate::Client::keep_versions`].
#[must_use = "versions are kept only until this is dropped"]
#[derive(Debug)]
pub struct KeptVersions {
    ts: Timestamp,
    /// Its other end hears when this is gone.
    alive: oneshot::Sender<()>,
    /// Closed when the placement service has been told.
    released: oneshot::Receiver<()>,
}

impl KeptVersions {
    pub(crate) async fn new(
        core: &Arc<Core>,
        ts: Timestamp,
        at_most: Duration,
    ) -> Result<Self, ClientError> {
        let until = core.runtime.now().saturating_add(at_most);
        // Others may read at the same timestamp.
        let service = format!("cribwork-client-{ts}-{:x}", core.runtime.random_u64());
        let point = Point { core: core.clone(), service: service.into(), ts };
        let lowest = point.register(POINT_TTL).await?;
        if lowest > ts {
            let why = format!("versions below {lowest} may be gone, so {ts} cannot be kept");
            return Err(ClientError::Invalid { what: "timestamp", why });
        }
        let (alive, ended) = oneshot::channel();
        let (holding, released) = oneshot::channel();
        core.runtime.spawn(Box::pin(async move {
            point.hold(until, ended).await;
            drop(holding);
        }));
        Ok(Self { ts, alive, released })
    }

    /// As dropping it, but waits until the cluster has been told, or that has timed out: for a program that is about to
    /// end.
    pub async fn release(self) {
        drop(self.alive);
        // It is only ever closed.
        let _ = self.released.await;
    }

    /// The timestamp.
    pub fn ts(&self) -> Timestamp {
        self.ts
    }
}

/// What the placement service is told.
struct Point {
    core: Arc<Core>,
    service: Bytes,
    ts: Timestamp,
}

impl Point {
    /// Holds the safe point back for `ttl`, or not any more (zero). How far it may go; above the timestamp if this
    /// comes too late.
    async fn register(&self, ttl: Duration) -> Result<Timestamp, ClientError> {
        let mut call = self.core.call("keep versions", Effect::Idempotent);
        let (service, ts) = (self.service.clone(), self.ts);
        self.core
            .ask_pd(&mut call, move |pd| {
                let service = service.clone();
                async move { pd.hold_gc_safe_point(service, ttl, ts).await }
            })
            .await
    }

    /// Renews it until `ended` is closed, `until` at the latest (runtime clock), and then takes it back.
    async fn hold(self, until: Duration, mut ended: oneshot::Receiver<()>) {
        let runtime = self.core.runtime.clone();
        loop {
            let left = until.saturating_sub(runtime.now());
            let has_ended = runtime.timeout(left.min(RENEWAL_PERIOD), &mut ended).await.is_ok();
            if has_ended || runtime.now() >= until {
                break;
            }
            if let Err(error) = self.register(POINT_TTL).await {
                tracing::debug!(ts = %self.ts, %error, "versions are kept for a while only");
            }
        }
        if let Err(error) = self.register(Duration::ZERO).await {
            tracing::debug!(ts = %self.ts, %error, "versions are kept until their time is up");
        }
    }
}
