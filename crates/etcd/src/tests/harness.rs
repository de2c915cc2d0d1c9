//! Three stores with one head. They exchange only Raft messages, so a test calls the store that leads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, MemoryEngine};
use cribwork_multiraft::testing::{MemoryNetwork, descriptor, open_store};
use cribwork_multiraft::{MultiRaft, NewRange, Replica};
use cribwork_namespace::{Reply, Request};
use cribwork_pd::{InternalKvClient, PlacementDriver, PlacementDriverParts, PlacementMetrics};
use cribwork_placement::{BootstrapPlan, PlannedStore};
use cribwork_proto::etcd::etcdserverpb::{PutRequest, RangeRequest};
use cribwork_proto::etcd::mvccpb::KeyValue;
use cribwork_rpc::admission::Admission;
use cribwork_rpc::{HybridClock, PeerClients, ServerError};
use cribwork_testkit::{TestRuntime, wait_for, wait_until};
use cribwork_transport::{Connector, TransportError};
use cribwork_types::namespace::Name;
use cribwork_types::{
    BoxFuture, ClusterId, FeatureLevel, KeyRange, RangeId, ReplicaId, Runtime, StoreId,
};
use prometheus_client::registry::Registry;
use tonic::transport::Channel;

use crate::client::Client;
use crate::head::{Context, Heads};
use crate::log::Log;
use crate::route::Router;
use crate::{EtcdMetrics, EtcdParts, Splitter};

pub(super) const CLUSTER: ClusterId = ClusterId(77);
pub(super) const HEAD: RangeId = RangeId(1);

pub(super) struct Cluster {
    pub(super) network: Arc<MemoryNetwork>,
    /// One for each store. The first store leads at the start.
    pub(super) clients: Vec<Client>,
    pub(super) heads: Vec<Arc<Heads>>,
}

impl Cluster {
    pub(super) async fn start() -> Self {
        Self::start_over(MemoryEngine::new()).await
    }

    /// Starts with the engine `first` in the first store.
    pub(super) async fn start_over(first: Arc<dyn Engine>) -> Self {
        let (runtime, name): (_, Name) = (TestRuntime::new(), "test".parse().unwrap());
        let (network, mut heads) = (MemoryNetwork::new(runtime.clone()), Vec::new());
        let range = descriptor(HEAD, KeyRange::new(name.start().clone(), ""), 3);
        for (store, engine) in (1..).zip([first, MemoryEngine::new(), MemoryEngine::new()]) {
            let parts = parts(StoreId(store), engine, runtime.clone());
            parts.multi.create_range(range.clone(), range.replicas[0]).await.unwrap();
            heads.push(start_heads(parts));
        }
        let clients: Vec<_> = heads.iter().map(|it| Client::new(it, &name)).collect();
        clients.iter().for_each(|it| network.attach(it.parts().store, &it.parts().multi));
        clients[0].state().await.unwrap();
        Self { network, clients, heads }
    }

    /// Starts a fourth store, which shares another range with the three, and returns its client.
    pub(super) async fn add_store_without_head(&self) -> Client {
        let (first, store) = (&self.clients[0], StoreId(4));
        let parts = parts(store, MemoryEngine::new(), first.parts().runtime.clone());
        let client = Client::new(&start_heads(parts), &first.name);
        self.network.attach(store, &client.parts().multi);
        let range = descriptor(RangeId(9), KeyRange::new("", first.name.start().clone()), 4);
        for it in self.clients.iter().chain([&client]) {
            it.parts().multi.create_range(range.clone(), range.replicas[0]).await.unwrap();
        }
        client
    }

    /// Isolates the first store, which does not notice, and returns the client of the next leader.
    pub(super) async fn fail_over(&self) -> &Client {
        self.network.isolate(StoreId(1));
        wait_for("a new leader", async || self.clients[1..].iter().find(|it| head(it).leads()))
            .await
    }
}

fn start_heads(parts: EtcdParts) -> Arc<Heads> {
    let admission = Admission::new(Default::default(), parts.runtime.clone());
    let log = Log { router: Arc::new(Router::new(Arc::new(parts), admission)) };
    Arc::new(Heads::start(Context::new(log, Default::default())))
}

fn parts(store: StoreId, engine: Arc<dyn Engine>, runtime: Arc<dyn Runtime>) -> EtcdParts {
    let multi = open_store(store, engine.clone(), runtime.clone());
    multi.set_features(FeatureLevel::OWN);
    let clock = Arc::new(HybridClock::new(runtime.clone()));
    let peers = Arc::new(PeerClients::new(Arc::new(NoConnections), runtime.clone()));
    let planned = PlannedStore { id: store, address: "store:1".into(), http: "store:2".into() };
    let driver = PlacementDriver::new(PlacementDriverParts {
        store,
        cluster: CLUSTER,
        plan: BootstrapPlan::make(CLUSTER, vec![planned], 1).unwrap(),
        multi: multi.clone(),
        runtime: runtime.clone(),
        clock: clock.clone(),
        addresses: Arc::default(),
        peers: peers.clone(),
        metrics: PlacementMetrics::register(&mut Registry::default()),
    });
    EtcdParts {
        store,
        cluster: CLUSTER,
        splitter: Arc::new(SplitOnce(multi.clone())),
        multi,
        engine,
        elections: Arc::default(),
        directory: InternalKvClient::new(driver),
        addresses: Arc::default(),
        peers,
        generation: Box::new(|| 0),
        ports: Default::default(),
        progress_interval: Duration::from_secs(600),
        response_bytes_max: 64 << 20,
        clock,
        runtime,
        stop: Default::default(),
        metrics: EtcdMetrics::register(&mut Registry::default()),
    }
}

/// The replica of the head on the client's store.
pub(super) fn head(client: &Client) -> Arc<Replica> {
    client.parts().multi.replica(HEAD).unwrap()
}

pub(super) async fn transfer_leadership(from: &Client, to: &Client) {
    let store = to.parts().store;
    wait_for("a transfer", async || head(from).transfer_leader(store).await.ok()).await;
    wait_until("the new leader", || head(to).leads()).await;
}

pub(super) fn put(key: &'static str) -> Request {
    Request::Put(PutRequest { key: key.into(), value: "v".into(), ..Default::default() })
}

pub(super) fn list() -> Request {
    Request::Range(RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() })
}

pub(super) async fn pairs(client: &Client) -> Vec<KeyValue> {
    match client.call(list()).await.unwrap().reply {
        Some(Reply::Range(range)) => range.kvs,
        other => panic!("{other:?}"),
    }
}

/// Has the ids for one segment.
struct SplitOnce(MultiRaft);

#[tonic::async_trait]
impl Splitter for SplitOnce {
    async fn split(&self, range: RangeId, bound: Bytes) -> Result<(), ServerError> {
        let replica = self.0.replica(range).unwrap();
        let replicas = (1..=3).map(|store| (StoreId(store), ReplicaId(20 + store))).collect();
        replica
            .split(&replica.token().await?, bound, NewRange { id: RangeId(2), replicas })
            .await?;
        Ok(())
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
