//! Assembles and starts the components that run once the node is a member of a cluster.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{LogWriter, LogWriterMetrics, StoreIdentity};
use cribwork_etcd::{Elections, EtcdMetrics, EtcdParts, EtcdService, Splitter};
use cribwork_feed::{FeedMetrics, FeedParts, FeedService};
use cribwork_kv::maintenance::Maintenance;
use cribwork_kv::{KvMetrics, KvParts, KvService, LockWaits};
use cribwork_multiraft::{MultiRaft, MultiRaftMetrics, NodeParts, Observer};
use cribwork_pd::{
    AdminService, CursorService, InternalKvClient, PdService, PlacementDriver,
    PlacementDriverParts, PlacementMetrics,
};
use cribwork_placement::{BootstrapPlan, ReplicationFactor};
use cribwork_proto::cribwork::lineage::lineage_server::LineageServer;
use cribwork_rpc::{AddressBook, ServerError};
use cribwork_transport::{PeerIdentity, Transport, TransportMetrics, TransportOptions};
use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, StoreId};
use cribwork_workers::consistency_check::{
    ConsistencyChecker, ConsistencyMetrics, ConsistencyParts,
};
use cribwork_workers::disk_usage::DiskMonitor;
use cribwork_workers::expiry::{ExpiryMetrics, ExpiryParts, ExpiryWorker};
use cribwork_workers::gc::{Collector, CollectorParts, Compaction, GcMetrics};
use cribwork_workers::heartbeat::{HeartbeatParts, HeartbeatSender};
use cribwork_workers::load_split::{LoadSplitMetrics, LoadSplitter};
use cribwork_workers::local_ranges::LocalRanges;
use cribwork_workers::range_sizes::RangeSizes;
use cribwork_workers::report_queue::ReportQueue;
use cribwork_workers::split_check::{SplitCheckMetrics, SplitChecker};

use super::bootstrap::Bootstrapper;
use crate::api::security_service::{PolicySetting, SecurityService};
use crate::lineage::{Ledger, LedgerParts, LineageService};
use crate::monitor;
use crate::state::{DetachableSender, MonitorState, NodeState, RunningStore};

/// Fans out changes of local ranges to the components that observe them.
struct Observers {
    reports: Arc<ReportQueue>,
    lock_waits: Arc<LockWaits>,
    monitor: Arc<MonitorState>,
    elections: Arc<Elections>,
}

impl Observer for Observers {
    fn leader_changed(
        &self,
        range: RangeId,
        leader: Option<ReplicaDescriptor>,
        term: u64,
        is_self: bool,
    ) {
        self.reports.leader_changed(range, leader, term, is_self);
        self.lock_waits.leader_changed(range, leader, term, is_self);
        self.monitor.leader_changed(range, leader, term, is_self);
        if leader.is_some() {
            self.elections.saw_leader(range, term);
        }
        if is_self {
            self.elections.won(range);
        }
    }

    fn range_changed(&self, descriptor: Arc<RangeDescriptor>) {
        self.reports.range_changed(descriptor.clone());
        self.lock_waits.range_changed(descriptor);
    }
}

/// Starts the store's components, creates the ranges that the plan assigns to it unless they exist, and opens the
/// service gates. Called once, after the identity has been persisted.
pub(crate) async fn start(
    node: &Arc<NodeState>,
    identity: StoreIdentity,
    plan: BootstrapPlan,
) -> Result<(), ServerError> {
    let store = identity.store;
    fill_addresses(node, store, &plan)?;
    let queue = Arc::new(ReportQueue::default());
    let lock_waits = Arc::new(LockWaits::default());
    let (reports, monitor) = (queue.clone(), node.monitor.clone());
    let elections = Arc::new(Elections::default());
    let observers = Observers {
        reports,
        lock_waits: lock_waits.clone(),
        monitor,
        elections: elections.clone(),
    };
    let (multi, writer) = open_groups(node, store, observers)?;
    if !node.records.ranges_created()? {
        // This must precede any peer traffic: a message for a missing range would create an uninitialised replica,
        // which waits for a snapshot.
        multi.create_ranges(planned_for(store, &plan)).await?;
        node.records.set_ranges_created()?;
    }
    let ledger = open_ledger(node, identity, &writer).await?;
    let (transport, sender) = connect_groups(node, &identity, &multi, &ledger);

    let pd = open_placement(node, &identity, plan, &multi);
    let ranges = LocalRanges::new(store, multi.clone(), pd.clone(), node.runtime.clone());
    let responses = node.admission.responses().metrics().clone();
    let kv = KvParts {
        store,
        cluster: identity.cluster,
        multi: multi.clone(),
        runtime: node.runtime.clone(),
        clock: node.clock.clone(),
        ranges: ranges.clone(),
        lock_waits,
        limits: node.config.limits.commands_within(node.engine.disk_space()),
        metrics: KvMetrics::register_with(&mut node.registry.lock(), responses),
    };
    let kv = start_kv(node, kv);
    open_gates(node, &kv, &pd);
    let parts = Started { multi, pd, ranges, queue, kv: kv.clone(), writer };
    start_feed(node, &identity, &parts);
    start_expiry(node, &parts);
    let etcd = start_etcd(node, &identity, &parts, elections);
    let heartbeat = start_heartbeat(node, &identity, &parts, &etcd);
    let checker = start_consistency_checker(node, &identity, &parts, heartbeat.sizes());
    let Started { multi, pd, ranges, writer, .. } = parts;
    let running = RunningStore {
        identity,
        multi,
        kv,
        etcd,
        pd,
        ranges,
        heartbeat,
        checker,
        writer,
        ledger,
        transport,
        sender,
    };
    node.set_running(running).await;
    monitor::start(node);
    tracing::info!(cluster = %identity.cluster, %store, "running as a member of the cluster");
    Ok(())
}

fn start_kv(node: &NodeState, parts: KvParts) -> KvService {
    node.admission.limit_request_bytes(parts.limits.bytes_in_flight_max);
    let kv =
        KvService::with_admission(parts, node.config.limits.messages(), node.admission.clone());
    if let Some(remote) = node.remote_reads.get() {
        kv.set_remote_reads(remote.clone());
    }
    kv
}

fn open_placement(
    node: &NodeState,
    identity: &StoreIdentity,
    plan: BootstrapPlan,
    multi: &MultiRaft,
) -> PlacementDriver {
    let is_alone = node.is_standalone && plan.stores.len() == 1;
    let first_factor = ReplicationFactor::new(1).ok().filter(|_| is_alone);
    let parts = PlacementDriverParts {
        store: identity.store,
        cluster: identity.cluster,
        plan,
        multi: multi.clone(),
        runtime: node.runtime.clone(),
        clock: node.clock.clone(),
        addresses: node.addresses.clone(),
        peers: node.peers.clone(),
        metrics: PlacementMetrics::register(&mut node.registry.lock()),
    };
    PlacementDriver::with_first_factor(parts, first_factor)
}

/// Starts serving clients.
fn open_gates(node: &Arc<NodeState>, kv: &KvService, pd: &PlacementDriver) {
    node.gates.open(
        kv.clone(),
        node.forwarder(),
        PdService::new(pd.clone()),
        AdminService::new(pd.clone(), Arc::new(Bootstrapper(Arc::downgrade(node))))
            .with_setting(Arc::new(PolicySetting::Tls(SecurityService(Arc::downgrade(node)))))
            .with_setting(Arc::new(PolicySetting::Auth(SecurityService(Arc::downgrade(node))))),
    );
}

/// The components that the background workers depend on.
struct Started {
    multi: MultiRaft,
    pd: PlacementDriver,
    ranges: Arc<LocalRanges>,
    queue: Arc<ReportQueue>,
    kv: KvService,
    writer: LogWriter,
}

/// Starts serving change feeds and their cursors.
fn start_feed(node: &NodeState, identity: &StoreIdentity, parts: &Started) {
    let cursors = CursorService::new(parts.pd.clone());
    let feed = FeedService::new(FeedParts {
        store: identity.store,
        cluster: identity.cluster,
        multi: parts.multi.clone(),
        kv: Maintenance::new(&parts.kv),
        client: InternalKvClient::new(parts.pd.clone()),
        cursors: cursors.clone(),
        addresses: node.addresses.clone(),
        peers: node.peers.clone(),
        runtime: node.runtime.clone(),
        stop: node.stop.clone(),
        metrics: FeedMetrics::register(&mut node.registry.lock()),
    });
    node.gates.open_feed(feed, cursors);
}

/// Starts deleting expired transactional keys.
fn start_expiry(node: &NodeState, parts: &Started) {
    let worker = ExpiryWorker::new(ExpiryParts {
        kv: Maintenance::new(&parts.kv),
        multi: parts.multi.clone(),
        client: InternalKvClient::new(parts.pd.clone()),
        engine: node.engine.clone(),
        runtime: node.runtime.clone(),
        metrics: ExpiryMetrics::register(&mut node.registry.lock()),
    });
    node.runtime.spawn(Box::pin(worker.run(node.stop.clone())));
}

/// Lets the etcd service split the ranges of its namespaces.
struct NamespaceSplitter(Arc<LocalRanges>);

#[tonic::async_trait]
impl Splitter for NamespaceSplitter {
    async fn split(&self, range: RangeId, bound: Bytes) -> Result<(), ServerError> {
        self.0.split_namespace(range, bound).await
    }
}

/// Starts the store's part in etcd namespaces.
fn start_etcd(
    node: &NodeState,
    identity: &StoreIdentity,
    parts: &Started,
    elections: Arc<Elections>,
) -> EtcdService {
    let connector = node.connector.clone();
    let etcd_parts = EtcdParts {
        store: identity.store,
        cluster: identity.cluster,
        multi: parts.multi.clone(),
        engine: node.engine.clone(),
        elections,
        splitter: Arc::new(NamespaceSplitter(parts.ranges.clone())),
        directory: InternalKvClient::new(parts.pd.clone()),
        addresses: node.addresses.clone(),
        peers: node.peers.clone(),
        generation: Box::new(move || connector.generation()),
        ports: node.etcd_ports.clone(),
        progress_interval: node.config.etcd.progress_interval,
        response_bytes_max: node.config.limits.answer_bytes_max as usize,
        clock: node.clock.clone(),
        runtime: node.runtime.clone(),
        stop: node.stop.clone(),
        metrics: EtcdMetrics::register(&mut node.registry.lock()),
    };
    let member = node.config.etcd.member();
    let etcd = EtcdService::start_admitted(etcd_parts, member, node.admission.clone());
    if node.config.data_dir.is_dir() {
        etcd.set_data_dir(node.config.data_dir.clone());
    }
    etcd.observe_with(parts.kv.tracer().clone(), &mut node.registry.lock());
    node.gates.relay.open(etcd.relay());
    node.gates.namespaces.open(etcd.namespaces());
    etcd
}

/// Starts garbage collection, and the compactions that reclaim its disk space.
fn start_collector(node: &NodeState, parts: &Started, sizes: &Arc<RangeSizes>) -> Arc<Collector> {
    let (metrics, runtime) = (GcMetrics::register(&mut node.registry.lock()), &node.runtime);
    let compaction = Compaction {
        multi: parts.multi.clone(),
        engine: node.engine.clone(),
        sizes: sizes.clone(),
        runtime: runtime.clone(),
        metrics: metrics.clone(),
        data_key_lifetime: node.config.encryption.data_key_lifetime,
    };
    runtime.spawn_worker("gc-compaction", Box::pin(compaction.run(node.stop.clone())));
    let collector = Collector::new(CollectorParts {
        kv: Maintenance::new(&parts.kv),
        multi: parts.multi.clone(),
        client: InternalKvClient::new(parts.pd.clone()),
        engine: node.engine.clone(),
        queue: parts.queue.clone(),
        runtime: runtime.clone(),
        metrics,
    });
    runtime.spawn(Box::pin(collector.clone().run(node.stop.clone())));
    collector
}

/// Starts the store heartbeat and the workers that it configures: garbage collection, splits by size and by load, and
/// the disk monitor.
fn start_heartbeat(
    node: &NodeState,
    identity: &StoreIdentity,
    parts: &Started,
    etcd: &EtcdService,
) -> Arc<HeartbeatSender> {
    let Started { multi, pd, ranges, queue, .. } = parts;
    let sizes = RangeSizes::new(node.engine.clone(), node.runtime.clone());
    let collector = start_collector(node, parts, &sizes);
    let split_checker = SplitChecker::new(
        multi.clone(),
        ranges.clone(),
        node.engine.clone(),
        sizes.clone(),
        node.runtime.clone(),
        SplitCheckMetrics::register(&mut node.registry.lock()),
    );
    node.runtime.spawn(Box::pin(split_checker.clone().run(node.stop.clone())));
    let load_splitter = LoadSplitter::new(
        multi.clone(),
        ranges.clone(),
        node.engine.clone(),
        node.runtime.clone(),
        LoadSplitMetrics::register(&mut node.registry.lock()),
    );
    node.runtime.spawn(Box::pin(load_splitter.clone().run(node.stop.clone())));
    let disk = DiskMonitor::new(
        node.engine.clone(),
        multi.clone(),
        queue.clone(),
        node.runtime.clone(),
        node.config.engine.data_memtable,
        &mut node.registry.lock(),
    );
    node.runtime.spawn(Box::pin(disk.clone().run(node.stop.clone())));
    let heartbeat = HeartbeatSender::new(HeartbeatParts {
        cluster: identity.cluster,
        store: node.own_info(identity.store),
        incarnation: identity.boot_count,
        queue: queue.clone(),
        multi: multi.clone(),
        pd: pd.clone(),
        addresses: node.addresses.clone(),
        sizes,
        split_checker,
        load_splitter,
        collector,
        disk,
        tracer: parts.kv.tracer().clone(),
        etcd: etcd.clone(),
        writer: parts.writer.clone(),
        records: node.records.clone(),
        guard: node.guard.clone(),
        runtime: node.runtime.clone(),
        clock: node.clock.clone(),
    });
    node.runtime.spawn(Box::pin(heartbeat.clone().watch_placement(node.stop.clone())));
    node.runtime.spawn(Box::pin(heartbeat.clone().run(node.stop.clone())));
    heartbeat
}

/// Starts the background consistency check.
fn start_consistency_checker(
    node: &NodeState,
    identity: &StoreIdentity,
    parts: &Started,
    sizes: &Arc<RangeSizes>,
) -> Arc<ConsistencyChecker> {
    let checker = ConsistencyChecker::new(ConsistencyParts {
        sizes: sizes.clone(),
        store: identity.store,
        cluster: identity.cluster,
        multi: parts.multi.clone(),
        ranges: parts.ranges.clone(),
        pd: parts.pd.clone(),
        addresses: node.addresses.clone(),
        peers: node.peers.clone(),
        runtime: node.runtime.clone(),
        metrics: ConsistencyMetrics::register(&mut node.registry.lock()),
    });
    node.runtime.spawn(Box::pin(checker.clone().run(node.stop.clone())));
    checker
}

/// Fills the address book with the persisted stores, and this node's own addresses. The plan applies only until a list
/// is persisted, because its stores may have been removed since.
fn fill_addresses(
    node: &NodeState,
    store: StoreId,
    plan: &BootstrapPlan,
) -> Result<(), ServerError> {
    let mut stores = node.records.stores()?;
    if stores.is_empty() {
        stores = AddressBook::from_plan(plan).all();
    }
    for info in stores.into_iter().chain([node.own_info(store)]) {
        node.addresses.set(info);
    }
    Ok(())
}

/// Begins a new run of the store. If a peer later proves the store stale, the node stops.
async fn open_ledger(
    node: &NodeState,
    identity: StoreIdentity,
    writer: &LogWriter,
) -> Result<Arc<Ledger>, ServerError> {
    let (stop, on_fatal) = (node.stop.clone(), node.on_fatal.clone());
    Ledger::open(LedgerParts {
        identity,
        engine: node.engine.clone(),
        writer: writer.clone(),
        runtime: node.runtime.clone(),
        clock: node.clock.clone(),
        addresses: node.addresses.clone(),
        on_stale: Box::new(move |error| {
            stop.cancel();
            on_fatal(super::open_store::stale(&error));
        }),
    })
    .await
}

/// Connects the Raft groups to other stores, through streams that the ledger has admitted.
fn connect_groups(
    node: &Arc<NodeState>,
    identity: &StoreIdentity,
    multi: &MultiRaft,
    ledger: &Arc<Ledger>,
) -> (Transport, Arc<DetachableSender>) {
    let metrics = TransportMetrics::new(&mut node.registry.lock());
    metrics.register_as_etcd(&mut node.monitor.etcd_registry.lock());
    let transport = Transport::start(
        PeerIdentity { cluster: identity.cluster, store: identity.store },
        node.addresses.clone(),
        ledger.intercept(multi.handler()),
        node.connector.clone(),
        node.runtime.clone(),
        TransportOptions::default(),
        metrics,
    )
    .with_admission(ledger.clone())
    .with_queue_limit(node.config.limits.peer_lanes_bytes());
    let sender = DetachableSender::new(transport.clone());
    node.gates.peer.open(transport.service());
    let witness = Arc::downgrade(node);
    node.gates.lineage.open(LineageServer::new(LineageService(witness)));
    multi.start(sender.clone());
    node.runtime.spawn(Box::pin(ledger.clone().run(transport.clone(), node.stop.clone())));
    (transport, sender)
}

fn open_groups(
    node: &NodeState,
    store: StoreId,
    observers: Observers,
) -> Result<(MultiRaft, LogWriter), ServerError> {
    let log_metrics = LogWriterMetrics::register(&mut node.registry.lock());
    let writer = LogWriter::start(
        node.engine.clone(),
        node.runtime.clone(),
        node.config.limits.log_writer(),
        log_metrics.clone(),
        node.on_fatal.clone(),
    );
    writer.register_times(&mut node.registry.lock());
    let parts = NodeParts {
        engine: node.engine.clone(),
        writer: writer.clone(),
        runtime: node.runtime.clone(),
        observer: Arc::new(observers),
        metrics: MultiRaftMetrics::register(&mut node.registry.lock()),
    };
    for (name, help, histogram) in [
        ("wal_fsync", "Duration of an fsync of the Raft log", log_metrics.fsync_seconds),
        ("backend_commit", "Duration of an apply batch", parts.metrics.apply_seconds()),
    ] {
        let name = format!("etcd_disk_{name}_duration_seconds");
        node.monitor.etcd_registry.lock().register(name, help, histogram);
    }
    let multi = MultiRaft::open(node.config.raft.options(store), parts)?;
    multi.set_snapshot_limits(
        node.config.limits.snapshots_sent_max,
        node.config.limits.snapshots_received_max,
    );
    multi.set_memory_limits(node.config.limits.raft_memory());
    // The block cache's size follows the node's memory.
    multi.set_instance_budget(node.config.engine.block_cache);
    Ok((multi, writer))
}

/// The planned ranges with a replica on `store`, including the placement group, each with its initial leader.
fn planned_for(store: StoreId, plan: &BootstrapPlan) -> Vec<(RangeDescriptor, ReplicaDescriptor)> {
    let groups = [&plan.placement].into_iter().chain(&plan.ranges);
    let mine = groups.filter(|range| range.replica_on(store).is_some());
    mine.filter_map(|range| Some((range.clone(), *range.replicas.first()?))).collect()
}
