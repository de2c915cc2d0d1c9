//! Nodes for tests: real Raft groups over in-memory engines, on a network that can be cut.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_engine::MemoryEngine;
use cribwork_engine::testing::HookedEngine;
use cribwork_multiraft::testing::{MemoryNetwork, descriptor, open_store_with};
use cribwork_multiraft::{MultiRaft, MultiRaftOptions, NewRange};
use cribwork_placement::{DeadlockVictim, Wait, WaitGraph, WaitId};
use cribwork_proto::kvrpcpb::{Context, LockInfo, ReadIndexRequest, ReadIndexResponse};
use cribwork_proto::tikvpb::tikv_server::Tikv;
use cribwork_rpc::dialect::Dialect;
use cribwork_rpc::{HybridClock, ServerError};
use cribwork_runtime::TokioRuntime;
use cribwork_testkit::{TestRuntime, TestRuntimeOptions, wait_for};
use cribwork_transport::Class;
use cribwork_types::{
    Cf, ClusterId, FeatureLevel, KeyRange, RangeDescriptor, RangeId, ReplicaId, Runtime, StoreId,
    Timestamp, key,
};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Request;

use crate::concurrency::latches::{HeldLatches, slot};
use crate::request::origin::Origin;
use crate::request::response::{KvResponse, failed};
use crate::scheduler::command::Command;
use crate::{KvLimits, KvMetrics, KvParts, KvService, LockWaits, MessageLimits, RangeOps};

pub(crate) const CLUSTER: ClusterId = ClusterId(77);
/// Holds every key below "m".
pub(crate) const LOW: RangeId = RangeId(1);
/// Holds the others.
pub(crate) const HIGH: RangeId = RangeId(2);

/// The test cluster allocates timestamps above this one.
pub(crate) const TIMESTAMPS: Timestamp = Timestamp::new(1000, 0);

/// What the stores of a test share.
pub(crate) struct Network {
    /// Creates the runtime of a store.
    runtime: fn() -> Arc<dyn Runtime>,
    /// Carries the Raft messages.
    pub(crate) raft: Arc<MemoryNetwork>,
    /// For the ReadIndex requests of followers, which fail while `cut` is set.
    services: Mutex<HashMap<StoreId, KvService>>,
    cut: AtomicBool,
    /// No range is split at this bound.
    pub(crate) unsplittable: Mutex<Bytes>,
    /// Number of timestamps that all stores have allocated.
    timestamps: AtomicU64,
}

impl Network {
    fn new(runtime: fn() -> Arc<dyn Runtime>) -> Self {
        let (services, cut, unsplittable, timestamps) = Default::default();
        let raft = MemoryNetwork::new(runtime());
        Self { runtime, raft, services, cut, unsplittable, timestamps }
    }

    /// Its stores use tokio's clock and start no threads, so the test can pause the clock.
    fn in_virtual_time() -> Arc<Self> {
        Arc::new(Self::new(|| {
            let uptime = Duration::from_secs(1);
            TestRuntime::with_options(TestRuntimeOptions { uptime, ..Default::default() })
        }))
    }

    /// Cuts every connection, or restores them.
    pub(crate) fn cut(&self, cut: bool) {
        self.cut.store(cut, Ordering::SeqCst);
        self.raft.set_down(cut);
    }

    /// Exactly these stores receive no log entries.
    pub(crate) fn set_lagging(&self, stores: &'static [u64]) {
        self.raft.drop_if(|(_, to), class, _| class == Class::Data && stores.contains(&to.get()));
    }
}

/// The deadlock detector of one store: the wait-for graph, and a channel to each waiter.
#[derive(Default)]
struct Detector {
    graph: WaitGraph,
    waiters: BTreeMap<WaitId, oneshot::Sender<Vec<Wait>>>,
}

/// Removes a wait from the detector when it is dropped.
struct WaitGuard<'d>(&'d Mutex<Detector>, WaitId);

impl Detector {
    /// Adds a wait, and sends each victim its cycle.
    fn begin(&mut self, wait: Wait, waiter: oneshot::Sender<Vec<Wait>>) -> WaitId {
        let (id, victims) = self.graph.begin(wait).expect("the graph has room");
        self.waiters.insert(id, waiter);
        for DeadlockVictim { id, cycle } in victims {
            self.waiters.remove(&id).unwrap().send(cycle).unwrap();
        }
        id
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let mut detector = self.0.lock();
        detector.graph.end(self.1);
        detector.waiters.remove(&self.1);
    }
}

/// Stands in for the rest of the node and for the placement driver.
struct TestRangeOps {
    multi: MultiRaft,
    next: AtomicU64,
    detector: Mutex<Detector>,
    network: Arc<Network>,
}

#[async_trait]
impl RangeOps for TestRangeOps {
    async fn split_here(
        &self,
        range: RangeId,
        bound: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError> {
        if *self.network.unsplittable.lock() == bound {
            return Err(ServerError::Shutdown);
        }
        let replica = self.multi.replica(range).ok_or(ServerError::NotFound("range".into()))?;
        let token = replica.token().await?;
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let stores = replica.descriptor().replicas.clone();
        let ids = stores.iter().map(|it| (it.store, ReplicaId(id * 10 + it.store.get())));
        let right = NewRange { id: RangeId(id), replicas: ids.collect() };
        Ok(replica.split(&token, bound, right).await?)
    }

    async fn destroy(&self, _: KeyRange) -> Result<(), ServerError> {
        Err(ServerError::Shutdown)
    }

    async fn tso(&self, count: u32) -> Result<Timestamp, ServerError> {
        let before = self.network.timestamps.fetch_add(count.into(), Ordering::SeqCst);
        Ok(Timestamp(TIMESTAMPS.get() + before + u64::from(count)))
    }

    async fn begin_wait(&self, wait: Wait, _: Duration) -> Result<Vec<Wait>, ServerError> {
        let (waiter, mut cycle) = oneshot::channel();
        let id = self.detector.lock().begin(wait, waiter);
        let _guard = WaitGuard(&self.detector, id);
        Ok((&mut cycle).await.unwrap_or_default())
    }

    async fn read_index(
        &self,
        store: StoreId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError> {
        let leader = self.network.services.lock().get(&store).cloned();
        let leader = leader.filter(|_| !self.network.cut.load(Ordering::SeqCst));
        let leader = leader.ok_or(ServerError::Shutdown)?;
        Ok(leader.read_index(Request::new(request)).await?.into_inner())
    }

    /// Not supported here: tests of async commit recovery use whole nodes.
    async fn finish(&self, _: LockInfo) -> Result<(), ServerError> {
        Err(ServerError::Shutdown)
    }
}

/// One store and its service.
pub(crate) struct Node {
    pub(crate) store: StoreId,
    pub(crate) multi: MultiRaft,
    pub(crate) engine: Arc<HookedEngine>,
    pub(crate) clock: Arc<HybridClock>,
    pub(crate) service: KvService,
    network: Arc<Network>,
}

impl Node {
    /// One store with the ranges [`LOW`] and [`HIGH`].
    pub(crate) async fn single() -> Self {
        Self::single_with(KvLimits::default()).await
    }

    /// As [`Node::single`], with the real clock and threads, for a test that blocks the engine.
    pub(crate) async fn single_in_real_time() -> Self {
        let network = Arc::new(Network::new(|| Arc::new(TokioRuntime::new(Handle::current()))));
        Self::start(MultiRaftOptions::new(StoreId(1)), 1, Default::default(), &network).await
    }

    /// As [`Node::single`], with other limits.
    pub(crate) async fn single_with(limits: KvLimits) -> Self {
        let options = MultiRaftOptions::new(StoreId(1));
        Self::start(options, 1, (limits, MessageLimits::default()), &Network::in_virtual_time())
            .await
    }

    /// As [`Node::single`], with other limits on messages.
    pub(crate) async fn single_with_messages(limits: MessageLimits) -> Self {
        let options = MultiRaftOptions::new(StoreId(1));
        Self::start(options, 1, (KvLimits::default(), limits), &Network::in_virtual_time()).await
    }

    /// As [`Node::single`], but a deferred write is never proposed because of its timer.
    pub(crate) async fn single_without_flush_timer() -> Self {
        let lazy_write = Duration::from_secs(24 * 3600);
        let options = MultiRaftOptions { lazy_write, ..MultiRaftOptions::new(StoreId(1)) };
        Self::start(options, 1, Default::default(), &Network::in_virtual_time()).await
    }

    /// Stores 1 to 3; store 1 leads both ranges.
    pub(crate) async fn three(fate_timeout: Duration) -> (Vec<Self>, Arc<Network>) {
        let network = Network::in_virtual_time();
        let mut nodes = Vec::new();
        for store in (1..=3).rev() {
            let options =
                MultiRaftOptions { fate_timeout, ..MultiRaftOptions::new(StoreId(store)) };
            nodes.insert(0, Self::start(options, 3, Default::default(), &network).await);
        }
        (nodes, network)
    }

    async fn start(
        options: MultiRaftOptions,
        stores: u64,
        (limits, messages): (KvLimits, MessageLimits),
        network: &Arc<Network>,
    ) -> Self {
        let runtime = (network.runtime)();
        let engine = HookedEngine::new(MemoryEngine::new());
        let mut registry = Registry::default();
        let (store, lock_waits) = (options.store, Arc::new(LockWaits::default()));
        let multi = open_store_with(
            options,
            engine.clone(),
            runtime.clone(),
            lock_waits.clone(),
            &mut registry,
        );
        multi.set_features(FeatureLevel::OWN);
        network.raft.attach(store, &multi);
        let middle = key::encode(b"m");
        for (id, span) in
            [(LOW, KeyRange::new("", middle.clone())), (HIGH, KeyRange::new(middle, ""))]
        {
            let range = descriptor(id, span, stores);
            let leader = range.replicas[0];
            multi.create_range(range, leader).await.unwrap();
        }
        let clock = Arc::new(HybridClock::new(runtime.clone()));
        let parts = KvParts {
            store,
            cluster: CLUSTER,
            multi: multi.clone(),
            runtime,
            clock: clock.clone(),
            ranges: Arc::new(TestRangeOps {
                multi: multi.clone(),
                next: AtomicU64::new(100),
                detector: Mutex::default(),
                network: network.clone(),
            }),
            lock_waits,
            limits,
            metrics: KvMetrics::register(&mut registry),
        };
        let service = KvService::with_message_limits(parts, messages);
        network.services.lock().insert(store, service.clone());
        Self { store, multi, engine, clock, service, network: network.clone() }
    }

    /// Makes the timestamp oracle continue above `ts`, without the knowledge of this node's clock.
    pub(crate) fn advance_oracle(&self, ts: u64) {
        self.network.timestamps.fetch_max(ts - TIMESTAMPS.get(), Ordering::SeqCst);
    }

    /// A context that matches the current descriptor of a local range.
    pub(crate) fn context(&self, range: RangeId) -> Option<Context> {
        let range = self.multi.replica(range).unwrap().descriptor();
        Some(Context {
            region_id: range.id.get(),
            region_epoch: Some(range.epoch.into()),
            peer: range.replica_on(self.store).map(Into::into),
            ..Default::default()
        })
    }

    /// Transfers the leadership of a range to store `to`, retrying until the stores have exchanged heartbeats.
    pub(crate) async fn transfer_leader(&self, range: RangeId, to: u64) {
        let replica = self.multi.replica(range).unwrap();
        wait_for("a store that can lead", async || replica.transfer_leader(StoreId(to)).await.ok())
            .await;
    }

    /// Holds the latch of a raw key, as a slow command would.
    pub(crate) async fn hold_raw_latch(&self, key: &[u8]) -> HeldLatches {
        self.service.scheduler.latches.acquire(vec![slot(Cf::Raw, key)], || ()).await.unwrap()
    }

    /// The response to `command`, as the batch stream would carry it.
    pub(crate) async fn call<C: Command>(&self, command: C) -> C::Response {
        let outcome = self.service.scheduler.serve_detached(command, Origin::local()).await;
        outcome.unwrap_or_else(C::Response::of)
    }

    /// As [`Node::call`], for one of TiKV's clients.
    pub(crate) async fn call_as_tikv<C: Command>(&self, command: C) -> C::Response {
        let outcome =
            self.service.scheduler.serve_detached(command, Origin::new(Dialect::Tikv, None)).await;
        outcome.or_else(|failure| failed(C::KIND, Dialect::Tikv, failure)).unwrap()
    }
}
