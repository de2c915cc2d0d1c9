//! The cluster under test.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, LogWriter, LogWriterMetrics, LogWriterOptions, MemoryEngine};
use cribwork_multiraft::{
    MultiRaft, MultiRaftMetrics, MultiRaftOptions, NoObserver, NodeParts, Replica, Sender,
};
use cribwork_testkit::{TestRuntime, TestRuntimeOptions, wait_until};
use cribwork_transport::{Class, Message, MessageHandler, SendError};
use cribwork_types::{
    Cf, FeatureLevel, KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId,
    ReplicaRole, StoreId, WriteBatch, key,
};
use prometheus_client::registry::Registry;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub const RANGE: RangeId = RangeId(1);

/// Takes messages with the time at which they arrive.
type Lane = mpsc::UnboundedSender<(Instant, Message)>;

/// Delivers messages in order per pair of stores, unless the pair is cut.
#[derive(Default)]
pub struct Wire {
    lanes: Mutex<HashMap<(StoreId, StoreId), Lane>>,
    handlers: Mutex<HashMap<StoreId, Arc<dyn MessageHandler>>>,
    cut: Mutex<HashSet<StoreId>>,
    /// Pairs that do not reach each other, both ways round.
    parted: Mutex<HashSet<(StoreId, StoreId)>>,
    /// How long each message takes.
    delay: Mutex<Duration>,
    /// Messages handed over so far, by sender and receiver.
    delivered: Mutex<HashMap<(StoreId, StoreId), u64>>,
    /// Bytes of payload in all of them.
    delivered_bytes: Mutex<usize>,
}

impl Wire {
    fn lane(self: &Arc<Self>, from: StoreId, to: StoreId) -> Lane {
        let mut lanes = self.lanes.lock().unwrap();
        let lane = lanes.entry((from, to)).or_insert_with(|| {
            let (sender, mut messages) = mpsc::unbounded_channel::<(Instant, Message)>();
            let wire = self.clone();
            tokio::spawn(async move {
                while let Some((due, message)) = messages.recv().await {
                    if due > Instant::now() {
                        pass(due - Instant::now()).await;
                    }
                    let cut = {
                        let cut = wire.cut.lock().unwrap();
                        cut.contains(&from) || cut.contains(&to)
                    } || wire.parted.lock().unwrap().contains(&(from, to));
                    let handler = wire.handlers.lock().unwrap().get(&to).cloned();
                    if let (false, Some(handler)) = (cut, handler) {
                        *wire.delivered.lock().unwrap().entry((from, to)).or_default() += 1;
                        *wire.delivered_bytes.lock().unwrap() += message.payload.len();
                        handler.on_message(from, message);
                    }
                }
            });
            sender
        });
        lane.clone()
    }

    /// The number of messages delivered from `from` to `to`.
    pub fn delivered(&self, from: StoreId, to: StoreId) -> u64 {
        self.delivered.lock().unwrap().get(&(from, to)).copied().unwrap_or_default()
    }

    pub fn delivered_bytes(&self) -> usize {
        *self.delivered_bytes.lock().unwrap()
    }

    /// Delays every later message by half of `round_trip`.
    pub fn set_round_trip(&self, round_trip: Duration) {
        *self.delay.lock().unwrap() = round_trip / 2;
    }

    /// Nothing reaches or leaves `store` any more.
    pub fn isolate(&self, store: StoreId) {
        self.cut.lock().unwrap().insert(store);
    }

    /// Nothing passes between `one` and `other` any more.
    pub fn part(&self, one: StoreId, other: StoreId) {
        self.parted.lock().unwrap().extend([(one, other), (other, one)]);
    }

    pub fn heal(&self, store: StoreId) {
        self.cut.lock().unwrap().remove(&store);
    }
}

struct Port {
    wire: Arc<Wire>,
    from: StoreId,
    /// openraft's own tasks outlive a killed node, and must not send messages as its successor.
    runtime: Arc<TestRuntime>,
}

impl Sender for Port {
    fn send(&self, to: StoreId, _: Class, message: Message) -> Result<(), SendError> {
        if !self.runtime.is_stopped() {
            let due = Instant::now() + *self.wire.delay.lock().unwrap();
            let _ = self.wire.lane(self.from, to).send((due, message));
        }
        Ok(())
    }
}

pub struct Node {
    pub multi: MultiRaft,
    pub engine: Arc<MemoryEngine>,
    metrics: Registry,
    runtime: Arc<TestRuntime>,
}

pub struct Cluster {
    pub wire: Arc<Wire>,
    pub nodes: HashMap<StoreId, Node>,
    tune: fn(&mut MultiRaftOptions),
}

/// Lets `duration` pass on the paused clock, for a delay or an idle period that is part of the scenario.
pub async fn pass(duration: Duration) {
    cribwork_types::Runtime::sleep(&*TestRuntime::new(), duration).await;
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

    fn empty(tune: fn(&mut MultiRaftOptions)) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        Self { wire: Arc::default(), nodes: HashMap::new(), tune }
    }

    /// The sum of a counter over all nodes.
    pub fn counted(&self, name: &str) -> u64 {
        let count = |node: &Node| {
            let mut text = String::new();
            prometheus_client::encoding::text::encode(&mut text, &node.metrics).unwrap();
            let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            line.trim().parse::<u64>().unwrap()
        };
        self.nodes.values().map(count).sum()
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
        let writer = LogWriter::start(
            disk.clone(),
            runtime.clone(),
            LogWriterOptions::default(),
            LogWriterMetrics::register(&mut Default::default()),
            Arc::new(|_| {}),
        );
        let mut metrics = Registry::default();
        let parts = NodeParts {
            engine: disk,
            writer,
            runtime: runtime.clone(),
            observer: Arc::new(NoObserver),
            metrics: MultiRaftMetrics::register(&mut metrics),
        };
        let multi = MultiRaft::open(options, parts).unwrap();
        multi.set_features(FeatureLevel::OWN);
        self.wire.handlers.lock().unwrap().insert(store, multi.handler());
        let port = Port { wire: self.wire.clone(), from: store, runtime: runtime.clone() };
        multi.start(Arc::new(port));
        self.nodes.insert(store, Node { multi, engine, metrics, runtime });
    }

    /// As kill -9 and a power cut: tasks stop, what was not synced is gone.
    pub fn kill(&mut self, store: StoreId) -> Arc<MemoryEngine> {
        self.kill_keeping(store, 0)
    }

    /// The same, but the disk had taken so many of the batches that were not synced.
    pub fn kill_keeping(&mut self, store: StoreId, unsynced: usize) -> Arc<MemoryEngine> {
        self.wire.handlers.lock().unwrap().remove(&store);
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
