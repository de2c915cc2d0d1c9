//! A test node: a placement driver on an in-memory engine.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_multiraft::MultiRaft;
use cribwork_multiraft::testing::{MemoryNetwork, open_store};
use cribwork_placement::{BootstrapPlan, PlannedStore};
use cribwork_proto::cribwork::admin::{HeartbeatRequest, HeartbeatResponse, RangeReport};
use cribwork_rpc::{AddressBook, HybridClock, PeerClients, ServerError};
use cribwork_runtime::{TokioRuntime, tokio_runtime};
use cribwork_testkit::{TestRuntime, wait_until};
use cribwork_transport::TcpConnector;
use cribwork_types::{ClusterId, FeatureLevel, RangeDescriptor, Runtime, StoreId};
use prometheus_client::registry::Registry;
use tokio::runtime::Builder;

use crate::api::PdService;
use crate::leader::{PlacementDriver, PlacementDriverParts, PlacementMetrics};

pub(crate) const CLUSTER: ClusterId = ClusterId(77);

/// Three stores, all at `address`. The first `members` of them are in the placement group.
fn plan(ranges: u32, members: usize, address: SocketAddr) -> BootstrapPlan {
    let store = |id: u64| PlannedStore {
        id: StoreId(id),
        address: format!("s{id}@{address}"),
        http: format!("h{id}:1"),
    };
    let mut plan = BootstrapPlan::make(CLUSTER, (1..=3).map(store).collect(), ranges).unwrap();
    // Set afterwards, because a plan rejects duplicate addresses.
    for store in &mut plan.stores {
        store.address = address.to_string();
    }
    plan.placement.replicas.truncate(members);
    plan.placement_members.truncate(members);
    plan
}

/// Accepts connections and never responds, like a paused node, so that requests to it stay in flight.
fn silent() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

/// One incarnation of a node.
pub(crate) struct TestNode {
    runtime: tokio::runtime::Runtime,
    engine: Arc<MemoryEngine>,
    pub(crate) driver: PlacementDriver,
    pub(crate) plan: BootstrapPlan,
    silent: TcpListener,
    is_paused: bool,
    network: Arc<MemoryNetwork>,
    /// The other members of the placement group. They run no driver.
    others: Vec<MultiRaft>,
}

impl TestNode {
    /// The node that holds the placement group, on an empty store.
    pub(crate) fn first(ranges: u32) -> Self {
        Self::of(StoreId(1), ranges)
    }

    /// The node of `store`, on an empty store.
    pub(crate) fn of(store: StoreId, ranges: u32) -> Self {
        let silent = silent();
        let plan = plan(ranges, 1, silent.local_addr().unwrap());
        Self::on(MemoryEngine::new(), store, plan, silent, false)
    }

    /// As [`Self::first`], with `members` stores in the placement group, and on a paused clock. The node runs only
    /// while the test waits for it. A crash sets its wall clock back to the start.
    pub(crate) fn paused(ranges: u32, members: usize) -> Self {
        let silent = silent();
        let plan = plan(ranges, members, silent.local_addr().unwrap());
        Self::on(MemoryEngine::new(), StoreId(1), plan, silent, true)
    }

    fn on(
        engine: Arc<MemoryEngine>,
        store: StoreId,
        plan: BootstrapPlan,
        silent: TcpListener,
        is_paused: bool,
    ) -> Self {
        let runtime = match is_paused {
            true => Builder::new_current_thread().enable_all().start_paused(true).build().unwrap(),
            false => tokio_runtime(2).unwrap(),
        };
        let _entered = runtime.enter();
        let clock: Arc<dyn Runtime> = match is_paused {
            true => TestRuntime::new(),
            false => Arc::new(TokioRuntime::new(runtime.handle().clone())),
        };
        let network = MemoryNetwork::new(clock.clone());
        let open = |store, engine: Arc<MemoryEngine>| {
            let multi = open_store(store, engine, clock.clone());
            network.attach(store, &multi);
            if plan.placement.replica_on(store).is_some() {
                let (group, leader) = (plan.placement.clone(), plan.placement.replicas[0]);
                runtime.block_on(multi.create_range(group, leader)).unwrap();
            }
            multi
        };
        let others =
            plan.placement_members[1..].iter().map(|it| open(*it, MemoryEngine::new())).collect();
        let multi = open(store, engine.clone());
        let driver = PlacementDriver::new(PlacementDriverParts {
            store,
            cluster: CLUSTER,
            plan: plan.clone(),
            multi,
            runtime: clock.clone(),
            clock: Arc::new(HybridClock::new(clock.clone())),
            addresses: Arc::new(AddressBook::from_plan(&plan)),
            peers: Arc::new(PeerClients::new(Arc::new(TcpConnector), clock)),
            metrics: PlacementMetrics::register(&mut Registry::default()),
        });
        drop(_entered);
        let node = Self { runtime, engine, driver, plan, silent, is_paused, network, others };
        // An earlier request would be forwarded to the silent address, and on a busy machine use up its retries there.
        if !is_paused && node.plan.placement_members == [store] {
            node.wait(wait_until("the driver leads", || node.driver.leads()));
        }
        node
    }

    /// Simulates a power failure, and returns the next incarnation.
    pub(crate) fn crash(self) -> Self {
        let engine = self.engine.crash();
        self.runtime.shutdown_background();
        Self::on(engine, StoreId(1), self.plan, self.silent, self.is_paused)
    }

    /// Isolates the node, which does not notice, and waits until another member leads the placement group.
    pub(crate) fn fail_over(&self) {
        self.network.isolate(StoreId(1));
        let leads = |multi: &MultiRaft| multi.replicas().iter().any(|replica| replica.leads());
        self.wait(wait_until("a new leader", || self.others.iter().any(leads)));
    }

    /// Lets a node on a paused clock run for `time`.
    pub(crate) fn run_for(&self, time: Duration) {
        assert!(self.is_paused);
        self.wait(async { self.driver.parts().runtime.sleep(time).await });
    }

    /// Lets a node on a paused clock run until `condition` holds, for a minute at most.
    #[track_caller]
    pub(crate) fn run_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let holds = (0..600).any(|_| {
            self.run_for(Duration::from_millis(100));
            condition()
        });
        assert!(holds, "timed out waiting for: {what}");
    }

    /// As [`Self::run_for`], while all stores send heartbeats.
    pub(crate) fn run_with_heartbeats(&self, seconds: u64) {
        for _ in 0..seconds {
            (1..=3).for_each(|store| drop(self.heartbeat(store, true, &[])));
            self.run_for(Duration::from_secs(1));
        }
    }

    /// The node's store.
    pub(crate) fn engine(&self) -> &dyn Engine {
        &*self.engine
    }

    pub(crate) fn pd(&self) -> PdService {
        PdService::new(self.driver.clone())
    }

    /// Waits for `future`, 20 seconds at most.
    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        let result = self
            .runtime
            .block_on(async { tokio::time::timeout(Duration::from_secs(20), future).await });
        result.expect("timed out")
    }

    /// Sends a heartbeat from `store`, which leads the given ranges in the given terms.
    pub(crate) fn heartbeat(
        &self,
        store: u64,
        full: bool,
        led: &[(RangeDescriptor, u64)],
    ) -> HeartbeatResponse {
        self.heartbeat_resigned(store, full, led, 0)
    }

    /// Sends a heartbeat that also says for how long the store wants no leaders.
    pub(crate) fn heartbeat_resigned(
        &self,
        store: u64,
        full: bool,
        led: &[(RangeDescriptor, u64)],
        resigned_for_ms: u64,
    ) -> HeartbeatResponse {
        let request =
            HeartbeatRequest { full, resigned_for_ms, ..self.heartbeat_request(store, led) };
        self.wait(self.driver.heartbeat(request)).unwrap()
    }

    /// A heartbeat of `store` that reports only the given ranges.
    pub(crate) fn heartbeat_request(
        &self,
        store: u64,
        led: &[(RangeDescriptor, u64)],
    ) -> HeartbeatRequest {
        let report = |(range, term): &(RangeDescriptor, u64)| RangeReport {
            descriptor: range.encode(),
            leader_replica: range.replica_on(StoreId(store)).unwrap().id.get(),
            term: *term,
            is_leader: true,
            size_bytes: 100,
            load: Some(50),
            ..RangeReport::default()
        };
        let planned = &self.plan.stores[store as usize - 1];
        HeartbeatRequest {
            cluster_id: CLUSTER.get(),
            store,
            address: planned.address.clone(),
            http: planned.http.clone(),
            ranges: led.iter().map(report).collect(),
            leaders: led.len() as u64,
            feature_level: FeatureLevel::OWN.0,
            ..HeartbeatRequest::default()
        }
    }
}

impl TestNode {
    /// Sends a heartbeat from a store of the bootstrap plan that runs another build.
    pub(crate) fn heartbeat_of_build(
        &self,
        store: u64,
        level: FeatureLevel,
    ) -> Result<HeartbeatResponse, ServerError> {
        let planned = &self.plan.stores[store as usize - 1];
        let request = HeartbeatRequest {
            cluster_id: CLUSTER.get(),
            store,
            address: planned.address.clone(),
            http: planned.http.clone(),
            feature_level: level.0,
            ..HeartbeatRequest::default()
        };
        self.wait(self.driver.heartbeat(request))
    }

    /// Sends a heartbeat from a store that joined later. Its disk is nearly full, so that nothing moves there except on
    /// request.
    pub(crate) fn heartbeat_of(&self, store: u64, address: &str) -> HeartbeatResponse {
        let request = HeartbeatRequest {
            cluster_id: CLUSTER.get(),
            store,
            address: address.to_owned(),
            full: true,
            used_bytes: 90,
            capacity_bytes: 100,
            feature_level: FeatureLevel::OWN.0,
            ..HeartbeatRequest::default()
        };
        self.wait(self.driver.heartbeat(request)).unwrap()
    }
}
