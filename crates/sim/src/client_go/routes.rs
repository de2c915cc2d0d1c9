//! The cache of ranges, leaders and streams.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_client::RangeLocation;
use cribwork_types::{RangeDescriptor, RangeId, StoreId, key};

use super::call::{Backoff, Call};
use super::stream::Stream;
use super::{GoClient, GoError};

#[derive(Default)]
pub(super) struct Routes {
    /// No two of them overlap.
    ranges: Vec<RangeLocation>,
    addresses: BTreeMap<StoreId, String>,
    streams: BTreeMap<StoreId, Stream>,
}

impl Routes {
    /// Adds a range in the place of those that it overlaps.
    pub(super) fn learn(&mut self, location: RangeLocation) {
        let RangeDescriptor { id, span, .. } = &location.range;
        self.ranges.retain(|known| known.range.id != *id && !known.range.span.overlaps(span));
        self.ranges.push(location);
    }

    pub(super) fn forget(&mut self, range: RangeId) {
        self.ranges.retain(|known| known.range.id != range);
    }

    pub(super) fn forget_all(&mut self) {
        self.ranges.clear();
    }

    /// Notes which store serves a range, if the range is still cached.
    pub(super) fn set_leader(&mut self, range: RangeId, store: StoreId) {
        if let Some(known) = self.ranges.iter_mut().find(|known| known.range.id == range) {
            known.leader = known.range.replica_on(store);
        }
    }

    fn find(&self, matches: impl Fn(&RangeDescriptor) -> bool) -> Option<RangeLocation> {
        self.ranges.iter().find(|known| matches(&known.range)).cloned()
    }
}

impl GoClient {
    /// The range that holds the plain key `plain`.
    pub(super) async fn locate(
        &self,
        call: &mut Call,
        plain: &[u8],
    ) -> Result<RangeLocation, GoError> {
        self.locate_bound(call, key::encode(plain).into()).await
    }

    /// The range that holds `bound`: an encoding or a raw key.
    pub(super) async fn locate_bound(
        &self,
        call: &mut Call,
        bound: Bytes,
    ) -> Result<RangeLocation, GoError> {
        loop {
            if let Some(location) = self.routes.lock().find(|range| range.span.contains(&bound)) {
                return Ok(location);
            }
            match self.lookups.region(bound.clone()).await {
                Ok(Some(location)) => self.routes.lock().learn(location),
                Ok(None) => call.back_off(Backoff::Region, "no range holds the key").await?,
                Err(error) => call.back_off(Backoff::Rpc, &error.to_string()).await?,
            }
        }
    }

    /// The range that holds the keys just below `plain`, for a reverse scan.
    pub(super) async fn locate_end(
        &self,
        call: &mut Call,
        plain: &[u8],
    ) -> Result<RangeLocation, GoError> {
        self.locate_below(call, key::encode(plain).into()).await
    }

    /// The range that holds the keys just below `bound`: an encoding or a raw key.
    pub(super) async fn locate_below(
        &self,
        call: &mut Call,
        bound: Bytes,
    ) -> Result<RangeLocation, GoError> {
        loop {
            let holder = self.locate_bound(call, bound.clone()).await?;
            if holder.range.span.start != bound {
                return Ok(holder);
            }
            if let Some(location) = self.routes.lock().find(|range| range.span.end == bound) {
                return Ok(location);
            }
            match self.lookups.previous(bound.clone()).await {
                Ok(Some(location)) if location.range.span.end == bound => {
                    self.routes.lock().learn(location);
                }
                _ => {
                    self.routes.lock().forget(holder.range.id);
                    call.back_off(Backoff::Region, "no range ends at the key").await?;
                }
            }
        }
    }

    /// Divides `keys` among their ranges.
    pub(super) async fn group(
        &self,
        call: &mut Call,
        keys: Vec<Bytes>,
    ) -> Result<Vec<(RangeLocation, Vec<Bytes>)>, GoError> {
        let mut groups: Vec<(RangeLocation, Vec<Bytes>)> = Vec::new();
        for plain in keys {
            let location = self.locate(call, &plain).await?;
            match groups.iter_mut().find(|(known, _)| known.range == location.range) {
                Some((_, keys)) => keys.push(plain),
                None => groups.push((location, vec![plain])),
            }
        }
        Ok(groups)
    }

    /// The stream to `store`, opened again if the last one has ended; `None` if its address is unknown.
    pub(super) async fn stream(&self, store: StoreId) -> Option<Stream> {
        let known = self.routes.lock().addresses.get(&store).cloned();
        let address = match known {
            Some(address) => address,
            None => self.pd.get_store(store).await.ok()?.address,
        };
        let mut routes = self.routes.lock();
        routes.addresses.insert(store, address.clone());
        routes.streams.retain(|_, stream| !stream.is_closed());
        Some(routes.streams.entry(store).or_insert_with(|| Stream::open(address)).clone())
    }
}
