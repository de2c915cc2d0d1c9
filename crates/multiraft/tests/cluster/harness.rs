//! The cluster under test.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, MemoryEngine};
use cribwork_multiraft::testing::{MemoryNetwork, metric, open_store_with};
use cribwork_multiraft::{MultiRaft, MultiRaftOptions, NoObserver, Replica};
use cribwork_testkit::{TestRuntime, TestRuntimeOptions, wait_until};
use cribwork_types::{
    Cf, FeatureLevel, KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId,
    ReplicaRole, StoreId, WriteBatch, key,
};
use prometheus_client::registry::Registry;

pub const RANGE: RangeId = RangeId(1);

pub struct Node {
    pub multi: MultiRaft,
    pub engine: Arc<MemoryEngine>,
    metrics: Registry,
    runtime: Arc<TestRuntime>,
}

pub struct Cluster {
    pub wire: Arc<MemoryNetwork>,
    pub nodes: BTreeMap<StoreId, Node>,
    tune: fn(&mut MultiRaftOptions),
}

/// Lets `duration` pass on the paused clock, for a delay or an idle period that is part of the scenario.
pub async fn pass(duration: Duration) {
    cribwork_types::Runtime::sleep(&*TestRuntime::new(), duration).await;
}

/// True if `condition` comes to hold within five seconds of the paused clock.
pub async fn eventually(condition: impl FnMut() -> bool) -> bool {
    tokio::time::timeout(Duration::from_secs(5), wait_until("a condition", condition)).await.is_ok()
}

pub fn stores() -> [StoreId; 3] {
    [StoreId(1), StoreId(2), StoreId(3)]
}

/// The one range that a test begins with.
pub fn descriptor() -> RangeDescriptor {
    descriptor_on(&stores())
}

/// The same with a replica on each of `stores`.
pub fn descriptor_on(stores: &[StoreId]) -> RangeDescriptor {
    let replica = |store: &StoreId| ReplicaDescriptor {
        id: ReplicaId(store.get() + 100),
        store: *store,
        role: ReplicaRole::Voter,
    };
    let replicas = stores.iter().map(replica).collect();
    RangeDescriptor { id: RANGE, span: KeyRange::all(), epoch: RangeEpoch::INITIAL, replicas }
}

impl Cluster {
    pub async fn start() -> Self {
        Self::start_tuned(|_| {}).await
    }

    pub async fn start_tuned(tune: fn(&mut MultiRaftOptions)) -> Self {
        Self::start_with(tune, vec![descriptor()]).await
    }

    /// A node for each replica of the first of `ranges`; the others lie on the same ones.
    pub async fn start_with(tune: fn(&mut MultiRaftOptions), ranges: Vec<RangeDescriptor>) -> Self {
        let mut cluster = Self::empty(tune);
        for replica in &ranges[0].replicas {
            cluster.boot(replica.store, MemoryEngine::new());
        }
        for node in cluster.nodes.values() {
            let ranges = ranges.iter().map(|range| (range.clone(), range.replicas[0]));
            node.multi.create_ranges(ranges.collect()).await.unwrap();
        }
        cluster
    }

    /// One node, with the only replica of `range`.
    pub async fn start_on(store: StoreId, range: RangeDescriptor) -> Self {
        let mut cluster = Self::empty(|_| {});
        cluster.boot(store, MemoryEngine::new());
        let first = range.replicas[0];
        cluster.nodes[&store].multi.create_ranges(vec![(range, first)]).await.unwrap();
        cluster
    }

    pub fn empty(tune: fn(&mut MultiRaftOptions)) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let options = TestRuntimeOptions { seed: Some(0), ..Default::default() };
        Self {
            wire: MemoryNetwork::new(TestRuntime::with_options(options)),
            nodes: BTreeMap::new(),
            tune,
        }
    }

    /// The sum of a counter over all nodes.
    pub fn counted(&self, name: &str) -> u64 {
        self.nodes.values().map(|node| metric(&node.metrics, name)).sum()
    }

    pub fn boot(&mut self, store: StoreId, engine: Arc<MemoryEngine>) {
        self.boot_behind(store, engine.clone(), engine);
    }

    /// Starts a node that sees its `engine` through `disk`.
    pub fn boot_behind(
        &mut self,
        store: StoreId,
        engine: Arc<MemoryEngine>,
        disk: Arc<dyn Engine>,
    ) {
        // Tests pause tokio's clock, so a stall of the machine cannot expire a lease.
        let runtime = TestRuntime::with_options(TestRuntimeOptions {
            uptime: Duration::from_secs(1),
            wall_ms: 0,
            ..Default::default()
        });
        let mut options = MultiRaftOptions::new(store);
        (self.tune)(&mut options);
        let mut metrics = Registry::default();
        let multi =
            open_store_with(options, disk, runtime.clone(), Arc::new(NoObserver), &mut metrics);
        multi.set_features(FeatureLevel::OWN);
        self.wire.attach(store, &multi);
        self.nodes.insert(store, Node { multi, engine, metrics, runtime });
    }

    /// As kill -9 and a power cut: tasks stop, what was not synced is gone.
    pub fn kill(&mut self, store: StoreId) -> Arc<MemoryEngine> {
        self.kill_keeping(store, 0)
    }

    /// The same, but the disk had taken so many of the batches that were not synced.
    pub fn kill_keeping(&mut self, store: StoreId, unsynced: usize) -> Arc<MemoryEngine> {
        self.wire.detach(store);
        let node = self.nodes.remove(&store).unwrap();
        node.runtime.stop();
        node.engine.crash_keeping(unsynced)
    }

    pub fn replica(&self, store: StoreId, range: RangeId) -> Option<Arc<Replica>> {
        self.nodes[&store].multi.replica(range)
    }

    /// Waits until a node serves `range` as leader.
    pub async fn leader(&self, range: RangeId) -> Arc<Replica> {
        let found = || {
            self.nodes.values().find_map(|node| {
                node.multi.replica(range).filter(|replica| replica.leader().is_self)
            })
        };
        wait_until("a leader", || found().is_some()).await;
        found().unwrap()
    }

    pub async fn put(&self, range: RangeId, name: &str, value: &str) {
        let leader = self.leader(range).await;
        put(&leader, name, value).await.unwrap();
    }

    /// Reads linearizably at the leader.
    pub async fn get(&self, range: RangeId, name: &str) -> Option<Bytes> {
        let handle = self.leader(range).await.read().await.unwrap();
        handle.snapshot.get(Cf::Raw, name.as_bytes()).unwrap()
    }

    /// Waits until `store` has compacted the first entries of `range`.
    pub async fn wait_for_cut_log(&self, store: StoreId, range: RangeId) {
        let first = [range.get().to_be_bytes().as_slice(), &[1], &0u64.to_be_bytes()].concat();
        let engine = self.nodes[&store].engine.clone();
        wait_until("the log to be compacted", || engine.get(Cf::Raft, &first).unwrap().is_none())
            .await;
    }

    /// Waits until every member that is up has applied what the leader has.
    pub async fn settle(&self, range: RangeId) {
        let leader = self.leader(range).await;
        let (target, descriptor) = (leader.applied_index(), leader.descriptor());
        let members =
            self.nodes.iter().filter(|(store, _)| descriptor.replica_on(**store).is_some());
        let members: Vec<&Node> = members.map(|(_, node)| node).collect();
        wait_until("followers to catch up", || {
            members.iter().all(|node| {
                node.multi.replica(range).is_some_and(|it| it.applied_index() >= target)
            })
        })
        .await;
    }
}

pub async fn put(
    leader: &Arc<Replica>,
    name: &str,
    value: &str,
) -> Result<cribwork_multiraft::Applied, cribwork_multiraft::RaftError> {
    let token = leader.token().await?;
    leader.propose(&token, one_put(name, value)).await
}

pub fn one_put(name: &str, value: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, name.to_owned(), value.to_owned());
    batch
}

pub fn bound(name: &str) -> Bytes {
    Bytes::from(key::encode(name.as_bytes()))
}
