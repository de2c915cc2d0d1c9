//! Stands in for the placement driver, for the nodes and for the client: ranges and leaders never change, and
//! timestamps come from a counter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_client::{
    AdminChannel, ChannelError, Client, ClientOptions, Connector, GrpcConnector, Members,
    PdChannel, RangeLocation, StoreAddress, StoreChannel,
};
use cribwork_kv::RangeOps;
use cribwork_placement::Wait;
use cribwork_proto::kvrpcpb::{LockInfo, ReadIndexRequest, ReadIndexResponse};
use cribwork_rpc::ServerError;
use cribwork_types::{
    KeyRange, RangeDescriptor, RangeId, ReplicaDescriptor, Runtime, StoreId, Timestamp,
};

use crate::loopback::CLUSTER;

const UNSUPPORTED: &str = "a benchmark's cluster has no placement driver";

pub(crate) struct FixedPlacement {
    /// In key order.
    ranges: Vec<RangeLocation>,
    addresses: BTreeMap<StoreId, String>,
    last_timestamp: AtomicU64,
    timestamps: AtomicU64,
}

impl FixedPlacement {
    pub(crate) fn new(
        ranges: &[(RangeDescriptor, ReplicaDescriptor)],
        addresses: BTreeMap<StoreId, String>,
    ) -> Self {
        let locate = |(range, leader)| RangeLocation { range, leader: Some(leader) };
        let ranges = ranges.iter().cloned().map(locate).collect();
        Self { ranges, addresses, last_timestamp: 0.into(), timestamps: 0.into() }
    }

    pub(crate) async fn connect(self: Arc<Self>, runtime: Arc<dyn Runtime>) -> Client {
        let options = ClientOptions::new(self.addresses.values());
        let grpc =
            GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
        let connector = Arc::new(Channels { placement: self, grpc });
        Client::connect_with(options, connector, runtime).await.unwrap()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.addresses.values().cloned().collect()
    }

    /// The number of timestamps allocated so far.
    pub(crate) fn timestamps(&self) -> u64 {
        self.timestamps.load(Ordering::Relaxed)
    }

    fn allocate(&self, count: u32) -> Timestamp {
        let now = Timestamp::new(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64, 0);
        let count = u64::from(count);
        self.timestamps.fetch_add(count, Ordering::Relaxed);
        self.last_timestamp.fetch_max(now.get(), Ordering::SeqCst);
        Timestamp(self.last_timestamp.fetch_add(count, Ordering::SeqCst) + count)
    }

    /// The range that holds `key`, and all later ones.
    fn ranges_from(&self, key: &Bytes) -> &[RangeLocation] {
        &self.ranges[self.ranges.partition_point(|it| it.range.span.start <= *key) - 1..]
    }
}

#[async_trait]
impl RangeOps for FixedPlacement {
    async fn tso(&self, count: u32) -> Result<Timestamp, ServerError> {
        Ok(self.allocate(count))
    }

    /// No deadlock detector tracks the wait.
    async fn begin_wait(&self, _: Wait, _: Duration) -> Result<Vec<Wait>, ServerError> {
        Ok(Vec::new())
    }

    async fn split_here(
        &self,
        _: RangeId,
        _: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError> {
        Err(ServerError::Invalid(UNSUPPORTED.to_owned()))
    }

    async fn destroy(&self, _: KeyRange) -> Result<(), ServerError> {
        Err(ServerError::Invalid(UNSUPPORTED.to_owned()))
    }

    async fn read_index(
        &self,
        _: StoreId,
        _: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError> {
        Err(ServerError::Invalid(UNSUPPORTED.to_owned()))
    }

    async fn finish(&self, _: LockInfo) -> Result<(), ServerError> {
        Err(ServerError::Invalid(UNSUPPORTED.to_owned()))
    }
}

#[async_trait]
impl PdChannel for FixedPlacement {
    async fn tso(&self, count: u32) -> Result<Timestamp, ChannelError> {
        Ok(self.allocate(count))
    }

    async fn get_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        Ok(self.ranges_from(&key).first().cloned())
    }

    async fn get_region_by_id(&self, id: RangeId) -> Result<Option<RangeLocation>, ChannelError> {
        Ok(self.ranges.iter().find(|it| it.range.id == id).cloned())
    }

    async fn scan_regions(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ChannelError> {
        let inside = |it: &&RangeLocation| span.end.is_empty() || it.range.span.start < span.end;
        Ok(self
            .ranges_from(&span.start)
            .iter()
            .take_while(inside)
            .take(limit as usize)
            .cloned()
            .collect())
    }

    async fn get_store(&self, id: StoreId) -> Result<StoreAddress, ChannelError> {
        Ok(StoreAddress { id, address: self.addresses[&id].clone() })
    }

    async fn get_all_stores(&self) -> Result<Vec<StoreAddress>, ChannelError> {
        Ok(self
            .addresses
            .clone()
            .into_iter()
            .map(|(id, address)| StoreAddress { id, address })
            .collect())
    }

    async fn members(&self) -> Result<Members, ChannelError> {
        Ok(Members {
            cluster: CLUSTER,
            addresses: self.addresses.values().cloned().collect(),
            leader: None,
        })
    }

    async fn gc_safe_point(&self) -> Result<Timestamp, ChannelError> {
        Ok(Timestamp::ZERO)
    }

    async fn get_prev_region(&self, _: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        Err(ChannelError::Unsent(UNSUPPORTED.to_owned()))
    }

    async fn update_gc_safe_point(&self, _: Timestamp) -> Result<Timestamp, ChannelError> {
        Err(ChannelError::Unsent(UNSUPPORTED.to_owned()))
    }

    async fn hold_gc_safe_point(
        &self,
        _: Bytes,
        _: Duration,
        _: Timestamp,
    ) -> Result<Timestamp, ChannelError> {
        Err(ChannelError::Unsent(UNSUPPORTED.to_owned()))
    }
}

struct Channels {
    placement: Arc<FixedPlacement>,
    grpc: GrpcConnector,
}

#[async_trait]
impl Connector for Channels {
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        self.grpc.connect_store(address).await
    }

    async fn connect_pd(&self, _: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Ok(self.placement.clone())
    }

    async fn connect_admin(&self, _: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        Err(ChannelError::Unsent(UNSUPPORTED.to_owned()))
    }
}
