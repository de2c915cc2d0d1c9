//! Three nodes in one process, up to and including the key-value service and the calls `Read` and `Commit`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cribwork_client::Client;
use cribwork_engine::testing::{HookedEngine, Operation};
use cribwork_engine::{Engine, EngineOptions, RocksEngine, WriteBack};
use cribwork_kv::gateway::{Forwarder, Gateway};
use cribwork_kv::{KvLimits, KvMetrics, KvParts, KvService, LockWaits};
use cribwork_multiraft::testing::{descriptor, metric, open_store_with};
use cribwork_multiraft::{MultiRaft, MultiRaftOptions, QUIESCE_AFTER, RaftError, Replica, Sender};
use cribwork_proto::cribwork::coordinator::coordinator_server::CoordinatorServer;
use cribwork_router::evenly_split_bounds;
use cribwork_rpc::HybridClock;
use cribwork_transport::{Class, Message, SendError, SendProgress, TcpConnector, Transport};
use cribwork_types::{
    Cf, FeatureLevel, KeyRange, RangeDescriptor, RangeId, ReplicaDescriptor, StoreId, WriteBatch,
};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tonic::service::Routes;

use crate::coordinator::BareCoordinator;
use crate::loopback::CLUSTER;
use crate::order::Shop;
use crate::placement::FixedPlacement;
use crate::{Host, Loopback};

/// How long a group may take to get its intended leader.
const START_LIMIT: Duration = Duration::from_secs(60);
/// The work that [`Cluster::work`] counts, and the metric of each kind.
const WORK: [(&str, &str); 10] = [
    ("client requests", "cribwork_kv_requests_total"),
    ("engine bytes written", "engine_bytes_total"),
    ("engine reads", "engine_reads_total"),
    ("engine rows written", "engine_rows_total"),
    ("engine writes", "engine_writes_total"),
    ("fsyncs", "cribwork_log_fsyncs_total"),
    ("peer bytes", "cribwork_transport_bytes_sent_total"),
    ("peer frames", "cribwork_transport_frames_sent_total"),
    ("peer messages", "cribwork_transport_messages_sent_total"),
    ("raft rounds", "cribwork_raft_rounds_total"),
];

const STORES: [StoreId; 3] = [StoreId(1), StoreId(2), StoreId(3)];

/// Long enough that no node is declared dead on a busy machine: an election would distort the measurement.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3600);
/// Long enough that a proposal does not time out on a slow disk.
const FATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for all replicas to quiesce.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(120);

/// A group's leader and where it runs.
#[derive(Clone)]
pub struct Leader {
    /// The host of the node that leads.
    pub handle: Handle,
    /// The leading replica.
    pub replica: Arc<Replica>,
    /// A key prefix that only this group holds.
    pub prefix: [u8; 2],
}

impl Leader {
    /// Replicates one raw put; returns when it is applied at the leader.
    pub async fn put(&self, number: u64, value: &'static [u8]) {
        let name = [&self.prefix[..], format!("{number:014}").as_bytes()].concat();
        self.put_key(name, value).await.unwrap();
    }

    async fn put_key(&self, name: Vec<u8>, value: &'static [u8]) -> Result<(), RaftError> {
        let token = self.replica.token().await?;
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, name, value);
        self.replica.propose(&token, batch).await.map(drop)
    }
}

// Fields are dropped in this order: the node's tasks end before its store closes.
struct Node {
    coordinator: Arc<BareCoordinator>,
    multi: MultiRaft,
    _transport: Arc<Transport>,
    host: Host,
    registry: Registry,
    _directory: TempDir,
}

/// Three nodes: each has one thread for its tasks, its own RocksDB, and its own port. They stop when it is dropped.
pub struct Cluster {
    // The leaders keep their stores open, so they are dropped first.
    leaders: Vec<Leader>,
    nodes: Vec<Node>,
    placement: Arc<FixedPlacement>,
}

impl Cluster {
    /// Starts the nodes with `groups` groups of three, whose leaders are spread evenly, and waits until
    /// every group has applied a write.
    pub fn start(groups: u32) -> Self {
        Self::with_bounds(Self::even_bounds(groups))
    }

    /// The bounds between the groups of [`Cluster::start`].
    #[doc(hidden)]
    pub fn even_bounds(groups: u32) -> Vec<Bytes> {
        let mut bounds = evenly_split_bounds(groups).unwrap();
        bounds.pop();
        bounds
    }

    /// Like [`Cluster::start`], with these bounds between the groups. [`Leader::prefix`] does not follow them.
    #[doc(hidden)]
    pub fn with_bounds(bounds: Vec<Bytes>) -> Self {
        Self::with_threads(bounds, 1)
    }

    /// Like [`Cluster::with_bounds`], where each node runs its tasks on this many threads.
    #[doc(hidden)]
    pub fn with_threads(bounds: Vec<Bytes>, threads: usize) -> Self {
        let mut loopback = Loopback::bind(&STORES);
        let ranges = descriptors(bounds);
        let groups = ranges.len() as u32;
        let placement = Arc::new(FixedPlacement::new(&ranges, loopback.addresses()));
        let start = |store| Node::start(store, threads, &mut loopback, placement.clone());
        let nodes = STORES.map(start).into();
        let mut cluster = Self { nodes, leaders: Vec::new(), placement };
        for node in &cluster.nodes {
            let (multi, ranges) = (node.multi.clone(), ranges.clone());
            node.host.run(async move { multi.create_ranges(ranges).await.unwrap() });
        }
        for (index, (range, leader)) in ranges.iter().enumerate() {
            let store = leader.store;
            let node = &cluster.nodes[store.get() as usize - 1];
            let replica = node.multi.replica(range.id).expect("just created");
            let prefix = prefix(index as u32, groups);
            let leader = Leader { handle: node.host.handle().clone(), replica, prefix };
            cluster.leaders.push(leader.clone());
            cluster.write_first(&leader, store, [&range.span.start[..], &[0]].concat());
        }
        cluster
    }

    /// Puts `key` through `leader`, which is on `store`. On a busy machine, another replica may have been elected while
    /// the nodes started, and has to transfer the leadership back.
    fn write_first(&self, leader: &Leader, store: StoreId, key: Vec<u8>) {
        let deadline = Instant::now() + START_LIMIT;
        loop {
            let (writer, key) = (leader.clone(), key.clone());
            let host = &self.nodes[store.get() as usize - 1].host;
            let Err(error) = host.run(async move { writer.put_key(key, b"first").await }) else {
                return;
            };
            assert!(Instant::now() < deadline, "store {store} does not lead: {error}");
            for node in &self.nodes {
                let replica = node.multi.replica(leader.replica.range_id()).expect("a member");
                // Only the leader can. The next put shows whether it has worked.
                let _ = node.host.run(async move { replica.transfer_leader(store).await });
            }
        }
    }

    /// An SDK client on `host`, which reaches the nodes through gRPC.
    #[doc(hidden)]
    pub fn client(&self, host: &Host) -> Client {
        host.run(self.placement.clone().connect(host.runtime()))
    }

    /// A caller of the nodes' `Read` and `Commit` on `host`.
    #[doc(hidden)]
    pub fn shop(&self, host: &Host) -> Shop {
        host.run(Shop::connect(self.placement.addresses()))
    }

    /// Waits until the finished `Commit` calls have released their locks.
    #[doc(hidden)]
    pub fn wait_for_cleanup(&self) {
        for node in &self.nodes {
            let coordinator = node.coordinator.clone();
            node.host.run(async move { coordinator.wait_for_cleanup().await });
        }
    }

    /// The work that all nodes have done so far, by kind.
    #[doc(hidden)]
    pub fn work(&self) -> BTreeMap<&'static str, u64> {
        let total = |name| self.nodes.iter().map(|node| metric(&node.registry, name)).sum();
        let counted = WORK.into_iter().map(|(kind, name)| (kind, total(name)));
        let polls = self.nodes.iter().map(|node| node.host.polls()).sum();
        counted
            .chain([("task polls", polls), ("timestamps", self.placement.timestamps())])
            .collect()
    }

    /// Quiesces every replica, so that the next write to a group has to wake it. This takes over a second.
    pub fn quiesce(&self) {
        let set = |after| self.nodes.iter().for_each(|node| node.multi.set_quiesce_after(after));
        let active = |node: &Node| metric(&node.registry, "cribwork_raft_live_replicas");
        set(Duration::from_millis(1));
        let deadline = Instant::now() + QUIESCE_TIMEOUT;
        while self.nodes.iter().any(|node| active(node) > 0) {
            assert!(Instant::now() < deadline, "some replicas do not quiesce");
            std::thread::sleep(Duration::from_millis(100));
        }
        set(QUIESCE_AFTER);
    }

    /// The leaders of all groups.
    pub fn leaders(&self) -> &[Leader] {
        &self.leaders
    }

    /// For each node, the leaders that it hosts.
    pub fn leaders_by_node(&self) -> Vec<Vec<Leader>> {
        let hosted = |node| self.leaders.iter().skip(node).step_by(STORES.len()).cloned().collect();
        (0..STORES.len()).map(hosted).collect()
    }
}

impl Node {
    fn start(
        store: StoreId,
        threads: usize,
        loopback: &mut Loopback,
        placement: Arc<FixedPlacement>,
    ) -> Self {
        let (host, directory) = (Host::with_workers(threads), tempfile::tempdir().unwrap());
        let (runtime, mut registry) = (host.runtime(), Registry::default());
        let entered = host.handle().enter();
        let rocks = RocksEngine::open(directory.path(), EngineOptions::default()).unwrap();
        let options = MultiRaftOptions {
            liveness_timeout: LIVENESS_TIMEOUT,
            fate_timeout: FATE_TIMEOUT,
            ..MultiRaftOptions::new(store)
        };
        let block_cache_bytes = EngineOptions::default().block_cache_bytes;
        let engine = WriteBack::new(counted(rocks, &mut registry), block_cache_bytes);
        engine.start_threads(threads);
        runtime.spawn(engine.maintain(runtime.clone()));
        let lock_waits = Arc::new(LockWaits::default());
        let multi =
            open_store_with(options, engine, runtime.clone(), lock_waits.clone(), &mut registry);
        multi.set_features(FeatureLevel::OWN);
        let coordinator = Arc::new(BareCoordinator::new(placement.clone(), runtime.clone()));
        let kv = KvService::new(KvParts {
            store,
            cluster: CLUSTER,
            multi: multi.clone(),
            runtime: runtime.clone(),
            clock: Arc::new(HybridClock::new(runtime.clone())),
            ranges: placement,
            lock_waits,
            limits: KvLimits::default(),
            metrics: KvMetrics::register(&mut registry),
        });
        let forwarder = Forwarder::new(Arc::default(), Arc::new(TcpConnector), runtime);
        kv.set_remote_reads(coordinator.clone());
        let services = Routes::new(Gateway::new(kv, forwarder))
            .add_service(CoordinatorServer::from_arc(coordinator.clone()));
        let transport = loopback.start_with(store, &host, multi.handler(), services, &mut registry);
        let transport = Arc::new(transport);
        multi.start(Arc::new(WeakSender(Arc::downgrade(&transport))));
        drop(entered);
        Self { coordinator, multi, _transport: transport, host, registry, _directory: directory }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let multi = self.multi.clone();
        self.host.run(async move { multi.halt().await });
    }
}

/// The transport refers to the Raft groups. If they held it too, the cycle would keep the store open.
struct WeakSender(Weak<Transport>);

impl Sender for WeakSender {
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError> {
        self.0.upgrade().ok_or(SendError::Shutdown)?.send(to, class, message)
    }

    fn progress(&self, to: StoreId) -> Option<SendProgress> {
        self.0.upgrade()?.progress(to)
    }
}

/// Counts the engine's reads and writes in `registry`. A read is a lookup or a move of a cursor.
fn counted(engine: Arc<dyn Engine>, registry: &mut Registry) -> Arc<dyn Engine> {
    let [reads, writes, rows, bytes] = ["reads", "writes", "rows", "bytes"].map(|name| {
        let counter: Counter = Counter::default();
        registry.register(format!("engine_{name}"), name, counter.clone());
        counter
    });
    let engine = HookedEngine::new(engine);
    engine.set_hook(move |operation| {
        match operation {
            Operation::Write(batch) => {
                writes.inc();
                rows.inc_by(batch.mutations.len() as u64);
                bytes.inc_by(batch.size_bytes() as u64);
            }
            Operation::Get(..) | Operation::CursorMove(_) => _ = reads.inc(),
            _ => {}
        }
        Ok(())
    });
    engine
}

/// The first two bytes of the keys of group `index`: those of [`evenly_split_bounds`].
fn prefix(index: u32, groups: u32) -> [u8; 2] {
    (((u64::from(index) << 16) / u64::from(groups)) as u16).to_be_bytes()
}

/// The ranges into which `bounds` divide the keys, and the first leader of each.
fn descriptors(bounds: Vec<Bytes>) -> Vec<(RangeDescriptor, ReplicaDescriptor)> {
    let mut start = Bytes::new();
    let mut ranges = Vec::new();
    for (index, end) in bounds.into_iter().chain([Bytes::new()]).enumerate() {
        let span = KeyRange { start, end: end.clone() };
        let range = descriptor(RangeId(index as u64 + 1), span, STORES.len() as u64);
        let leader = range.replicas[index % STORES.len()];
        ranges.push((range, leader));
        start = end;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use procfs::process::{FDTarget, Process};

    use super::*;

    #[test]
    fn a_dropped_cluster_has_closed_its_stores() {
        let cluster = Cluster::start(3);
        let stores: Vec<_> =
            cluster.nodes.iter().map(|it| it._directory.path().to_owned()).collect();
        let open_files = || {
            let files = Process::myself().unwrap().fd().unwrap().flatten();
            let paths = files.filter_map(|file| match file.target {
                FDTarget::Path(path) => Some(path),
                _ => None,
            });
            paths.filter(|path| stores.iter().any(|store| path.starts_with(store))).count()
        };
        assert!(open_files() > 0);
        drop(cluster);
        assert_eq!(open_files(), 0);
    }
}
