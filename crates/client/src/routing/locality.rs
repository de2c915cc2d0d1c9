//! Keeps follower reads in the client's region: which replica is nearest, and timestamps that need no round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, StoreId, Timestamp};
use parking_lot::Mutex;

use crate::ClientError;
use crate::routing::core::Core;
use crate::routing::request::Effect;

/// How often follower reads refresh the stores' zones, and the routes without a near replica.
const REFRESH_PERIOD: Duration = Duration::from_secs(10);
/// Most routes that one refresh looks up.
const DISTANT_RANGES_MAX: usize = 256;

/// Where the client and the stores are.
struct Zones {
    own: String,
    of_stores: BTreeMap<StoreId, String>,
    /// The ranges that were read outside the region. No error tells the client that one has gained a replica.
    distant: BTreeSet<RangeId>,
    /// When the next refresh is due; `None` while one runs.
    refresh_at: Option<Duration>,
}

impl Zones {
    /// 0 in the client's zone, 1 elsewhere in its region, and `None` outside it.
    fn distance(&self, store: StoreId) -> Option<u8> {
        let zone = self.of_stores.get(&store)?;
        (zone.split('/').next() == self.own.split('/').next()).then(|| u8::from(*zone != self.own))
    }
}

/// An allocated timestamp.
#[derive(Clone, Copy)]
struct Sample {
    ts: Timestamp,
    asked_at: Duration,
    /// A newer one has been requested.
    is_renewed: bool,
}

#[derive(Default)]
pub(crate) struct Locality {
    /// `None` unless the client has a zone.
    zones: Mutex<Option<Zones>>,
    sample: Mutex<Option<Sample>>,
}

impl Locality {
    /// The `usable` replicas in the client's zone, or else those in its region. `None` if the client has no zone.
    pub(crate) fn nearest(
        &self,
        range: &RangeDescriptor,
        usable: impl Fn(&ReplicaDescriptor) -> bool,
    ) -> Option<Vec<ReplicaDescriptor>> {
        let mut zones = self.zones.lock();
        let zones = zones.as_mut()?;
        let mut replicas: Vec<_> = range.replicas.iter().copied().filter(usable).collect();
        let least = replicas.iter().filter_map(|replica| zones.distance(replica.store)).min();
        replicas.retain(|replica| least.is_some() && zones.distance(replica.store) == least);
        if replicas.is_empty() && zones.distant.len() < DISTANT_RANGES_MAX {
            zones.distant.insert(range.id);
        }
        Some(replicas)
    }
}

impl Core {
    async fn store_zones(&self) -> Result<BTreeMap<StoreId, String>, ClientError> {
        let mut call = self.call("zones", Effect::Read);
        let zones = self.call_pd(&mut call, |pd| async move { pd.store_zones().await }).await?;
        Ok(zones.into_iter().collect())
    }

    pub(crate) async fn set_zone(&self, own: &str) -> Result<(), ClientError> {
        let zones = Zones {
            own: own.to_owned(),
            of_stores: self.store_zones().await?,
            distant: BTreeSet::new(),
            refresh_at: Some(self.runtime.now() + REFRESH_PERIOD),
        };
        if zones.of_stores.keys().all(|store| zones.distance(*store).is_none()) {
            let why =
                format!("no node is in the region of {own:?}; `cribwork nodes` lists the zones");
            return Err(ClientError::Invalid { what: "zone", why });
        }
        *self.locality.zones.lock() = Some(zones);
        Ok(())
    }

    /// Refreshes the zones and the distant routes in the background, if that is due.
    pub(crate) fn refresh_locality(self: &Arc<Self>) {
        let due = self.locality.zones.lock().as_mut().and_then(|zones| {
            zones.refresh_at.take_if(|at| *at <= self.runtime.now())?;
            Some(std::mem::take(&mut zones.distant))
        });
        let Some(distant) = due else { return };
        let core = self.with_deadline(None);
        self.runtime.spawn(Box::pin(async move {
            let of_stores = core.store_zones().await;
            for id in distant {
                let mut call = core.call("route", Effect::Read);
                let ask =
                    core.call_pd(&mut call, move |pd| async move { pd.get_region_by_id(id).await });
                match ask.await {
                    Ok(Some(location)) => drop(core.cache_route(location)),
                    Ok(None) => {}
                    Err(_) => break,
                }
            }
            if let Some(zones) = core.locality.zones.lock().as_mut() {
                zones.refresh_at = Some(core.runtime.now() + REFRESH_PERIOD);
                if let Ok(of_stores) = of_stores {
                    zones.of_stores = of_stores;
                }
            }
        }));
    }

    async fn take_sample(&self) -> Result<Sample, ClientError> {
        let asked_at = self.runtime.now();
        let ts = self.timestamp(&self.call("timestamp", Effect::Read)).await?;
        let sample = Sample { ts, asked_at, is_renewed: false };
        *self.locality.sample.lock() = Some(sample);
        Ok(sample)
    }

    /// A timestamp from about `age` ago, and never above an allocated one. It is derived from a sample that is younger
    /// than `age`, and that is renewed in the background halfway.
    pub(crate) async fn stale_timestamp(
        self: &Arc<Self>,
        age: Duration,
    ) -> Result<Timestamp, ClientError> {
        let now = self.runtime.now();
        let elapsed = |sample: &Sample| now.saturating_sub(sample.asked_at);
        let known = self.locality.sample.lock().as_mut().filter(|it| elapsed(it) < age).map(|it| {
            if elapsed(it) >= age / 2 && !std::mem::replace(&mut it.is_renewed, true) {
                let core = self.with_deadline(None);
                // After a failure the sample expires, and a caller gets the error.
                self.runtime.spawn(Box::pin(async move { drop(core.take_sample().await) }));
            }
            *it
        });
        let sample = match known {
            Some(sample) => sample,
            None => self.take_sample().await?,
        };
        Ok(match u64::try_from((age - elapsed(&sample)).as_millis()).unwrap_or(u64::MAX) {
            0 => sample.ts,
            back_ms => Timestamp::new(sample.ts.physical_ms().saturating_sub(back_ms).max(1), 0),
        })
    }
}
