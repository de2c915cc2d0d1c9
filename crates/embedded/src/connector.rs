//! Channels to nodes in this process. Commands go to the node's key-value service and timestamp requests to its
//! placement driver, both without gRPC. Infrequent requests (admin calls, route lookups, unary requests) use gRPC.
//!
//! Every call runs on the runtime of the node that serves it, as if the request had arrived over the network.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_client::{
    AdminChannel, ChannelError, Client, ClientError, ClientOptions, Command, CommandResponse,
    Connector, FeedChannel, GrpcConnector, KeyspaceChannel, Members, NamespaceChannel, PdChannel,
    Probed, RangeLocation, StoreAddress, StoreChannel, UnaryRequest, UnaryResponse,
};
use cribwork_server::RunningNode;
use cribwork_server::kv::KvService;
use cribwork_server::place::PlacementDriver;
use cribwork_types::{ClusterId, CodedError, KeyRange, RangeId, Runtime, StoreId, Timestamp};
use tokio::sync::oneshot;

/// A handle of a node that runs in this process.
#[derive(Clone)]
pub struct LocalNode {
    /// The gRPC address that it advertises.
    address: String,
    kv: KvService,
    place: PlacementDriver,
    /// The node's runtime.
    runtime: Arc<dyn Runtime>,
}

impl LocalNode {
    /// Returns a handle of `node`, or `None` if it is not a member of a cluster yet. The node's store stays open while
    /// the handle exists.
    pub fn of(node: &RunningNode) -> Option<Self> {
        let address = node.advertised().to_owned();
        Some(Self { address, kv: node.kv()?, place: node.place()?, runtime: node.runtime() })
    }

    /// Runs `work` on the node's runtime. Returns `None` if the node stopped first.
    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, outcome) = oneshot::channel();
        self.runtime.spawn(Box::pin(async move {
            // The caller may have gone away.
            let _ = done.send(work.await);
        }));
        outcome.await.ok()
    }
}

/// Like [`Client::connect`], but the client calls `nodes` directly. Its own tasks run on `runtime`.
///
/// # Errors
/// As [`Client::connect`].
pub async fn connect(
    options: ClientOptions,
    nodes: impl IntoIterator<Item = LocalNode>,
    runtime: Arc<dyn Runtime>,
) -> Result<Client, ClientError> {
    let nodes = nodes.into_iter().map(|node| (node.address.clone(), node)).collect();
    let grpc =
        GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
    Client::connect_with(
        options,
        Arc::new(InProcessConnector { nodes, grpc: Arc::new(grpc) }),
        runtime,
    )
    .await
}

/// Opens direct channels to nodes in this process, and gRPC channels to all others.
struct InProcessConnector {
    /// By address.
    nodes: HashMap<String, LocalNode>,
    grpc: Arc<dyn Connector>,
}

#[async_trait]
impl Connector for InProcessConnector {
    fn for_cluster(&self, cluster: ClusterId) -> Option<Arc<dyn Connector>> {
        Some(Arc::new(Self { nodes: self.nodes.clone(), grpc: self.grpc.for_cluster(cluster)? }))
    }

    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        let remote = self.grpc.connect_store(address).await?;
        Ok(match self.nodes.get(address) {
            Some(node) => Arc::new(LocalStore { node: node.clone(), remote }),
            None => remote,
        })
    }

    async fn connect_pd(&self, endpoints: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        let remote = self.grpc.connect_pd(endpoints).await?;
        let leader = remote.members().await?.leader;
        // Prefer the placement leader, which saves a hop. Any other node forwards to it.
        let node = leader.and_then(|address| self.nodes.get(&address));
        Ok(match node.or_else(|| self.nodes.values().next()) {
            Some(node) => Arc::new(LocalPd { node: node.clone(), remote }),
            None => remote,
        })
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        self.grpc.connect_admin(endpoint).await
    }

    async fn connect_feed(&self, endpoint: &str) -> Result<Arc<dyn FeedChannel>, ChannelError> {
        self.grpc.connect_feed(endpoint).await
    }

    async fn connect_namespaces(
        &self,
        endpoint: &str,
    ) -> Result<Arc<dyn NamespaceChannel>, ChannelError> {
        self.grpc.connect_namespaces(endpoint).await
    }

    async fn probe(&self, endpoint: &str) -> Probed {
        self.grpc.probe(endpoint).await
    }
}

struct LocalStore {
    node: LocalNode,
    remote: Arc<dyn StoreChannel>,
}

#[async_trait]
impl StoreChannel for LocalStore {
    async fn call(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        let kv = self.node.kv.clone();
        let response = self.node.run(async move { kv.execute(command).await }).await;
        response.ok_or_else(|| ChannelError::Unknown("the node has stopped".to_owned()))
    }

    async fn unary(&self, request: UnaryRequest) -> Result<UnaryResponse, ChannelError> {
        self.remote.unary(request).await
    }
}

struct LocalPd {
    node: LocalNode,
    remote: Arc<dyn PdChannel>,
}

#[async_trait]
impl PdChannel for LocalPd {
    fn cluster(&self) -> Option<ClusterId> {
        self.remote.cluster()
    }

    fn member_addresses(&self) -> Vec<String> {
        self.remote.member_addresses()
    }

    fn keyspaces(&self) -> Option<&dyn KeyspaceChannel> {
        self.remote.keyspaces()
    }

    async fn tso(&self, count: u32) -> Result<Timestamp, ChannelError> {
        let place = self.node.place.clone();
        match self.node.run(async move { place.tso(count).await }).await {
            Some(Ok(last)) => Ok(last),
            Some(Err(error)) => Err(ChannelError::Refused {
                code: error.code().to_owned(),
                message: error.to_string(),
                hint: error.hint().to_owned(),
                retryable: error.is_retryable(),
            }),
            None => self.remote.tso(count).await,
        }
    }

    async fn get_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        self.remote.get_region(key).await
    }

    async fn get_prev_region(&self, key: Bytes) -> Result<Option<RangeLocation>, ChannelError> {
        self.remote.get_prev_region(key).await
    }

    async fn get_region_by_id(&self, id: RangeId) -> Result<Option<RangeLocation>, ChannelError> {
        self.remote.get_region_by_id(id).await
    }

    async fn scan_regions(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<RangeLocation>, ChannelError> {
        self.remote.scan_regions(span, limit).await
    }

    async fn get_store(&self, id: StoreId) -> Result<StoreAddress, ChannelError> {
        self.remote.get_store(id).await
    }

    async fn get_all_stores(&self) -> Result<Vec<StoreAddress>, ChannelError> {
        self.remote.get_all_stores().await
    }

    async fn store_zones(&self) -> Result<Vec<(StoreId, String)>, ChannelError> {
        self.remote.store_zones().await
    }

    async fn members(&self) -> Result<Members, ChannelError> {
        self.remote.members().await
    }

    async fn gc_safe_point(&self) -> Result<Timestamp, ChannelError> {
        self.remote.gc_safe_point().await
    }

    async fn update_gc_safe_point(&self, ts: Timestamp) -> Result<Timestamp, ChannelError> {
        self.remote.update_gc_safe_point(ts).await
    }

    async fn hold_gc_safe_point(
        &self,
        service: Bytes,
        ttl: Duration,
        ts: Timestamp,
    ) -> Result<Timestamp, ChannelError> {
        self.remote.hold_gc_safe_point(service, ttl, ts).await
    }
}
