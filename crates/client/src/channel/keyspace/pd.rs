//! The ranges of a keyspace.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_types::{KeyRange, RangeId, StoreId, Timestamp, key};

use super::bounds::{inner_span, outer_key, outer_span};
use super::{InKeyspace, KeyspaceChannel};
use crate::channel::{ChannelError, Members, PdChannel, RangeLocation, StoreAddress};

impl InKeyspace<dyn PdChannel> {
    fn inside(&self, mut found: RangeLocation) -> Option<RangeLocation> {
        found.range.span = inner_span(self.prefix, &found.range.span)?;
        Some(found)
    }
}

#[async_trait]
impl PdChannel for InKeyspace<dyn PdChannel> {
    fn reaches_members(&self) -> bool {
        self.inner.reaches_members()
    }

    fn member_addresses(&self) -> Vec<String> {
        self.inner.member_addresses()
    }

    async fn get_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        Ok(self
            .inner
            .get_region(outer_key(self.prefix, &key))
            .await?
            .and_then(|it| self.inside(it)))
    }

    async fn get_prev_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        let mut key = outer_key(self.prefix, &key);
        loop {
            match self.inner.get_prev_region(key).await? {
                // A raw-only range holds no key of a keyspace.
                Some(found) if key::is_raw_bound(&found.range.span.start) => {
                    key = found.range.span.start
                }
                found => return Ok(found.and_then(|it| self.inside(it))),
            }
        }
    }

    async fn get_region_by_id(&self, id: RangeId) -> Result<Option<RangeLocation>, ChannelError> {
        Ok(self.inner.get_region_by_id(id).await?.and_then(|it| self.inside(it)))
    }

    async fn scan_regions(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ChannelError> {
        let (mut rest, mut found) = (outer_span(self.prefix, &span), Vec::new());
        // A short result would mean that there are no more, so those that are left out are made up for.
        loop {
            let wanted = limit.saturating_sub(found.len() as u32);
            let page = self.inner.scan_regions(rest.clone(), wanted).await?;
            let end = page.last().map(|last| last.range.span.end.clone());
            found.extend(page.into_iter().filter_map(|it| self.inside(it)));
            match end.filter(|end| *end > rest.start && rest.contains(end)) {
                Some(end) if limit == 0 || found.len() < limit as usize => rest.start = end,
                _ => return Ok(found),
            }
        }
    }

    fn keyspaces(&self) -> Option<&dyn KeyspaceChannel> {
        self.inner.keyspaces()
    }

    async fn tso(&self, count: u32) -> Result<Timestamp, ChannelError> {
        self.inner.tso(count).await
    }

    async fn get_store(&self, id: StoreId) -> Result<StoreAddress, ChannelError> {
        self.inner.get_store(id).await
    }

    async fn get_all_stores(&self) -> Result<Vec<StoreAddress>, ChannelError> {
        self.inner.get_all_stores().await
    }

    async fn store_zones(&self) -> Result<Vec<(StoreId, String)>, ChannelError> {
        self.inner.store_zones().await
    }

    async fn members(&self) -> Result<Members, ChannelError> {
        self.inner.members().await
    }

    async fn gc_safe_point(&self) -> Result<Timestamp, ChannelError> {
        self.inner.gc_safe_point().await
    }

    async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ChannelError> {
        self.inner.update_gc_safe_point(ts).await
    }

    async fn hold_gc_safe_point(
        &self,
        service: Bytes,
        ttl: Duration,
        ts: Timestamp,
    ) -> Result<Timestamp, ChannelError> {
        self.inner.hold_gc_safe_point(service, ttl, ts).await
    }
}
