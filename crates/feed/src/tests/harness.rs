//! One range on three stores. The first leads it, and alone runs the placement driver and the services.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::MemoryEngine;
use cribwork_kv::maintenance::Maintenance;
use cribwork_kv::{KvLimits, KvMetrics, KvParts, KvService, RangeOps};
use cribwork_multiraft::testing::{MemoryNetwork, descriptor, open_store};
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_pd::{
    CursorService, InternalKvClient, PlacementDriver, PlacementDriverParts, PlacementMetrics,
};
use cribwork_placement::{BootstrapPlan, PlannedStore, Wait};
use cribwork_proto::cribwork::admin::HeartbeatRequest;
use cribwork_proto::cribwork::feed::{ResolveRequest, ResolveResponse};
use cribwork_proto::kvrpcpb::{
    LockInfo, Mutation, PrewriteRequest, ReadIndexRequest, ReadIndexResponse,
};
use cribwork_proto::tikvpb::tikv_server::Tikv;
use cribwork_rpc::{AddressBook, HybridClock, PeerClients, ServerError};
use cribwork_testkit::{TestRuntime, wait_until};
use cribwork_transport::{Connector, TransportError};
use cribwork_types::{
    BoxFuture, ClusterId, FeatureLevel, KeyRange, RangeDescriptor, RangeId, Runtime, StoreId,
    Timestamp,
};
use prometheus_client::registry::Registry;
use tonic::Request;
use tonic::transport::Channel;

use crate::store::ChangeSource;
use crate::{FeedMetrics, FeedParts};

const FIRST: StoreId = StoreId(1);

pub(crate) struct Cluster {
    pub(crate) source: Arc<ChangeSource>,
    pub(super) replicas: Vec<Arc<Replica>>,
    network: Arc<MemoryNetwork>,
    kv: KvService,
    driver: PlacementDriver,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let (runtime, range) = (TestRuntime::new(), descriptor(RangeId(1), KeyRange::all(), 3));
        let network = MemoryNetwork::new(runtime.clone());
        let stores =
            [1, 2, 3].map(|id| open_store(StoreId(id), MemoryEngine::new(), runtime.clone()));
        for multi in &stores {
            multi.set_features(FeatureLevel::OWN);
            multi.create_range(range.clone(), range.replicas[0]).await.unwrap();
        }
        (1..).zip(&stores).for_each(|(id, multi)| network.attach(StoreId(id), multi));
        let replicas: Vec<_> = stores.iter().flat_map(|multi| multi.replica(range.id)).collect();
        let (kv, driver, parts) = services(stores[0].clone(), runtime).await;
        replicas[0].read().await.unwrap();
        Self { source: ChangeSource::new(Arc::new(parts)), replicas, network, kv, driver }
    }

    /// Reports this build's feature level, which the placement leader requires for checks and cursors.
    pub(super) async fn raise_feature_level(&self) {
        self.now().await;
        let request = HeartbeatRequest {
            cluster_id: self.source.parts.cluster.get(),
            store: FIRST.get(),
            address: "store:1".into(),
            http: "store:2".into(),
            feature_level: FeatureLevel::OWN.0,
            ..Default::default()
        };
        self.driver.heartbeat(request).await.unwrap();
    }

    pub(crate) async fn now(&self) -> Timestamp {
        self.source.parts.client.now().await.unwrap()
    }

    /// Asks the first store for all changes after `from`, up to now.
    pub(crate) async fn resolve(&self, from: Timestamp) -> Result<ResolveResponse, ServerError> {
        let (spans, from, to) = (vec![KeyRange::all().into()], from.get(), self.now().await.get());
        self.source
            .resolve(ResolveRequest { spans, from, to, confirm: true, ..Default::default() })
            .await
    }

    /// Locks `key`, or with `try_one_pc` commits it and returns the commit timestamp.
    pub(crate) async fn prewrite(
        &self,
        key: &'static str,
        start: Timestamp,
        try_one_pc: bool,
    ) -> u64 {
        let request = PrewriteRequest {
            context: Some(self.source.parts.kv.context(&self.replicas[0].read().await.unwrap())),
            mutations: vec![Mutation { key: key.into(), value: "v".into(), ..Default::default() }],
            primary_lock: key.into(),
            start_version: start.get(),
            min_commit_ts: start.next().get(),
            lock_ttl: 600_000,
            try_one_pc,
            ..Default::default()
        };
        let response = self.kv.kv_prewrite(Request::new(request)).await.unwrap().into_inner();
        assert!(
            response.errors.is_empty() && (response.one_pc_commit_ts > 0) == try_one_pc,
            "{response:?}"
        );
        response.one_pc_commit_ts
    }

    /// Isolates the first store, which does not notice, and waits for the next leader.
    pub(super) async fn fail_over(&self) {
        self.network.isolate(FIRST);
        wait_until("a new leader", || self.replicas[1..].iter().any(|it| it.leads())).await;
    }
}

async fn services(
    multi: MultiRaft,
    runtime: Arc<dyn Runtime>,
) -> (KvService, PlacementDriver, FeedParts) {
    let (store, cluster, registry) = (FIRST, ClusterId(77), &mut Registry::default());
    let planned = PlannedStore { id: store, address: "store:1".into(), http: "store:2".into() };
    let plan = BootstrapPlan::make(cluster, vec![planned], 1).unwrap();
    multi.create_range(plan.placement.clone(), plan.placement.replicas[0]).await.unwrap();
    let clock = Arc::new(HybridClock::new(runtime.clone()));
    let addresses = Arc::new(AddressBook::from_plan(&plan));
    let peers = Arc::new(PeerClients::new(Arc::new(NoConnections), runtime.clone()));
    let driver = PlacementDriver::new(PlacementDriverParts {
        store,
        cluster,
        plan,
        multi: multi.clone(),
        runtime: runtime.clone(),
        clock: clock.clone(),
        addresses: addresses.clone(),
        peers: peers.clone(),
        metrics: PlacementMetrics::register(registry),
    });
    let kv = KvService::new(KvParts {
        store,
        cluster,
        multi: multi.clone(),
        runtime: runtime.clone(),
        clock,
        ranges: Arc::new(OnlyTimestamps(driver.clone())),
        lock_waits: Arc::default(),
        limits: KvLimits::default(),
        metrics: KvMetrics::register(registry),
    });
    let parts = FeedParts {
        store,
        cluster,
        multi,
        kv: Maintenance::new(&kv),
        client: InternalKvClient::new(driver.clone()),
        cursors: CursorService::new(driver.clone()),
        addresses,
        peers,
        runtime,
        stop: Default::default(),
        metrics: FeedMetrics::register(registry),
    };
    (kv, driver, parts)
}

struct OnlyTimestamps(PlacementDriver);

#[tonic::async_trait]
impl RangeOps for OnlyTimestamps {
    async fn tso(&self, count: u32) -> Result<Timestamp, ServerError> {
        self.0.tso(count).await
    }

    async fn split_here(
        &self,
        _: RangeId,
        _: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError> {
        Err(ServerError::Shutdown)
    }

    async fn destroy(&self, _: KeyRange) -> Result<(), ServerError> {
        Err(ServerError::Shutdown)
    }

    async fn begin_wait(&self, _: Wait, _: Duration) -> Result<Vec<Wait>, ServerError> {
        Err(ServerError::Shutdown)
    }

    async fn read_index(
        &self,
        _: StoreId,
        _: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError> {
        Err(ServerError::Shutdown)
    }

    async fn finish(&self, _: LockInfo) -> Result<(), ServerError> {
        Err(ServerError::Shutdown)
    }
}

/// Refuses every gRPC connection.
struct NoConnections;

impl Connector for NoConnections {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let (address, why) = (address.to_owned(), "the test has no ports".to_owned());
        Box::pin(async { Err(TransportError::Unreachable { address, why }) })
    }
}
