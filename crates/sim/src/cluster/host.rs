//! A simulated machine, and the successive incarnations of the node that runs on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use cribwork_multiraft::MultiRaft;
use cribwork_placement::Operator;
use cribwork_server::{
    Config, EtcdConfig, ExtraConfig, Node, NodeOptions, RaftConfig, RunningNode,
};
use cribwork_types::StoreId;
use parking_lot::Mutex;

use crate::cluster::conf_change::{self, Leaving};
use crate::env::clock::{HostClock, SimRuntime, SimTime};
use crate::env::disk::{DiskEngine, SimDisk};
use crate::env::links::Links;
use crate::env::network::{
    ETCD_PORT, NodeNetwork, PORT, PROTECTED_NAMESPACE, QUIET_NAMESPACE, SimNetwork, address,
    etcd_address, name,
};
use crate::plan::Plan;
use crate::random::Random;

/// Interval at which a host polls for requested conf changes and shutdowns.
const CHANGES_PERIOD: std::time::Duration = std::time::Duration::from_millis(50);
/// Interval between the progress notifications of an idle etcd watcher.
const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_millis(300);

/// A machine.
pub(crate) struct Host {
    pub(crate) number: usize,
    pub(crate) name: String,
    pub(crate) clock: Arc<HostClock>,
    pub(crate) disk: Arc<SimDisk>,
    /// The node's zone, from its next start on.
    pub(crate) zone: Mutex<&'static str>,
    /// Whether an operator has stopped the machine, so that the end of a fault does not start it.
    is_switched_off: AtomicBool,
    /// The number of hosts in the node's join list, from its next start on.
    pub(crate) join_count: AtomicUsize,
    /// Initial size of the cluster.
    nodes: usize,
    log_entries_max: u64,
    has_tenants: bool,
    has_etcd: bool,
    has_lease_outages: bool,
    seed: u64,
    links: Option<Arc<Links>>,
    incarnation: Mutex<Incarnation>,
    /// Conf changes for this node to propose while it is up. Each number seeds one change.
    pub(crate) changes: Mutex<Vec<u64>>,
    /// Shared by all hosts.
    leaving: Leaving,
    /// Counters of past incarnations.
    counters: Mutex<BTreeMap<String, u64>>,
}

#[derive(Default)]
struct Incarnation {
    /// Incarnations so far.
    number: u64,
    node: Option<RunningNode>,
    /// The fatal error that ends this incarnation, such as a storage failure.
    fatal: Option<String>,
    shutdown: Option<Shutdown>,
}

/// The stage of a planned stop.
enum Shutdown {
    Requested,
    /// The invariants of these Raft groups are still checked.
    Running(Option<MultiRaft>),
    Done,
}

impl Host {
    /// # Errors
    /// If its disk cannot be created.
    pub(crate) fn new(
        number: usize,
        plan: &Plan,
        stepped: SimTime,
        leaving: Leaving,
        links: Option<Arc<Links>>,
    ) -> anyhow::Result<Arc<Self>> {
        // A host that joins later has exact clocks.
        let of = |all: &[i64]| all.get(number - 1).copied().unwrap_or_default();
        Ok(Arc::new(Self {
            number,
            name: name(number),
            zone: Mutex::new(plan.zone(number)),
            clock: HostClock::new(stepped, of(&plan.drift), of(&plan.wall_off_ms)),
            disk: SimDisk::new(plan.store, number)?,
            is_switched_off: AtomicBool::new(false),
            join_count: AtomicUsize::new(plan.nodes),
            nodes: plan.nodes,
            log_entries_max: plan.log_entries_max,
            has_tenants: plan.has_tenants(),
            has_etcd: plan.has_etcd() || plan.network_fault().is_some() || plan.has_operator(),
            has_lease_outages: plan.has_lease_outages(),
            links,
            seed: plan.seed,
            incarnation: Mutex::default(),
            changes: Mutex::default(),
            leaving,
            counters: Mutex::default(),
        }))
    }

    /// Runs one incarnation of the node, until the host crashes.
    pub(crate) async fn run(self: Arc<Self>) -> turmoil::Result {
        let incarnation = {
            let mut incarnation = self.incarnation.lock();
            *incarnation = Incarnation { number: incarnation.number + 1, ..Incarnation::default() };
            incarnation.number
        };
        let config = Config {
            listen: format!("0.0.0.0:{PORT}"),
            http: "0.0.0.0:20180".to_owned(),
            advertise: Some(address(self.number)),
            join: (1..=self.join_count.load(Ordering::Relaxed)).map(address).collect(),
            zone: self.zone.lock().to_owned(),
            raft: RaftConfig {
                log_entries_max: self.log_entries_max,
                log_entries_kept: self.log_entries_max / 3,
                ..RaftConfig::default()
            },
            ..Config::default()
        };
        let seed = Random::new(self.seed, (self.number as u64) << 32 | incarnation);
        let host = self.clone();
        let options = NodeOptions {
            config,
            runtime: SimRuntime::new(self.clock.clone(), seed),
            network: Arc::new(NodeNetwork {
                authenticates: self.has_tenants,
                network: SimNetwork::new(&self.name, self.links.clone()),
            }),
            engine: Some(DiskEngine::new(self.disk.clone(), Some(self.clock.clone()))),
            on_fatal: Some(Arc::new(move |error| {
                host.incarnation.lock().fatal.get_or_insert_with(|| error.to_string());
            })),
        };
        let mut extra = ExtraConfig::default();
        extra.etcd = self.etcd_config();
        match Node::start_with(options, extra).await {
            Ok(node) => self.incarnation.lock().node = Some(node),
            // A disk failure at startup is handled like a later one.
            Err(error) => self.incarnation.lock().fatal = Some(error.to_string()),
        }
        loop {
            tokio::time::sleep(CHANGES_PERIOD).await;
            self.shut_down_if_requested().await;
            let changes = std::mem::take(&mut *self.changes.lock());
            let parts =
                self.incarnation.lock().node.as_ref().and_then(|it| it.multi().zip(it.place()));
            let Some((multi, place)) = parts else { continue };
            conf_change::remove_former_leaders(&multi, &self.leaving);
            for number in changes {
                let (multi, place, leaving) = (multi.clone(), place.clone(), self.leaving.clone());
                tokio::spawn(conf_change::change_one(multi, place, number, self.nodes, leaving));
            }
        }
    }

    pub(crate) fn set_switched_off(&self, is_off: bool) {
        self.is_switched_off.store(is_off, Ordering::Relaxed);
    }

    pub(crate) fn is_switched_off(&self) -> bool {
        self.is_switched_off.load(Ordering::Relaxed)
    }

    /// Makes the node stop as it does on SIGTERM.
    pub(crate) fn request_shutdown(&self) {
        self.incarnation.lock().shutdown = Some(Shutdown::Requested);
    }

    pub(crate) fn has_shut_down(&self) -> bool {
        matches!(self.incarnation.lock().shutdown, Some(Shutdown::Done))
    }

    async fn shut_down_if_requested(&self) {
        if !matches!(self.incarnation.lock().shutdown, Some(Shutdown::Requested)) {
            return;
        }
        let Some(node) = self.take_node() else { return };
        self.incarnation.lock().shutdown = Some(Shutdown::Running(node.multi()));
        match node.shutdown().await {
            Ok(()) => self.incarnation.lock().shutdown = Some(Shutdown::Done),
            Err(error) => self.incarnation.lock().fatal = Some(error.to_string()),
        }
    }

    fn etcd_config(&self) -> EtcdConfig {
        let mut etcd = EtcdConfig::default();
        if self.has_etcd {
            etcd.listen = Some(format!("0.0.0.0:{ETCD_PORT}"));
            etcd.advertise = Some(etcd_address(self.number));
            etcd.progress_interval = PROGRESS_INTERVAL;
        }
        let has_users = self.has_etcd && crate::plan::has_etcd_users(self.seed);
        let others = [
            has_users.then_some(PROTECTED_NAMESPACE),
            self.has_lease_outages.then_some(QUIET_NAMESPACE),
        ];
        for (namespace, port) in others.into_iter().flatten() {
            let host = name(self.number);
            etcd.namespaces.extend(
                format!("{namespace}=0.0.0.0:{port},{host}:{port}")
                    .parse::<cribwork_server::EtcdNamespace>(),
            );
        }
        etcd
    }

    /// Drops the node after its machine has stopped, and keeps its counters.
    pub(crate) fn drop_node(&self) {
        self.incarnation.lock().shutdown = None;
        self.take_node();
    }

    fn take_node(&self) -> Option<RunningNode> {
        let node = self.incarnation.lock().node.take()?;
        add_counters(&node, &mut self.counters.lock());
        Some(node)
    }

    /// The node's counters by name, summed over all labels and incarnations.
    pub(crate) fn counters(&self) -> BTreeMap<String, u64> {
        let mut counters = self.counters.lock().clone();
        if let Some(node) = &self.incarnation.lock().node {
            add_counters(node, &mut counters);
        }
        counters
    }

    /// The node's metrics, as Prometheus gets them.
    pub(crate) fn metrics(&self) -> String {
        self.incarnation.lock().node.as_ref().map(metrics).unwrap_or_default()
    }

    /// The fatal error of this incarnation, if any.
    pub(crate) fn fatal(&self) -> Option<String> {
        self.incarnation.lock().fatal.clone()
    }

    /// Whether this incarnation has ended because the node's disk is an outdated copy or a duplicate.
    pub(crate) fn is_refused(&self) -> bool {
        self.fatal().is_some_and(|why| why.contains("this data directory cannot run as store"))
    }

    /// The node's Raft groups, once it has joined the cluster.
    pub(crate) fn multi(&self) -> Option<MultiRaft> {
        let incarnation = self.incarnation.lock();
        match &incarnation.shutdown {
            Some(Shutdown::Running(multi)) => multi.clone(),
            _ => incarnation.node.as_ref()?.multi(),
        }
    }

    /// The operators in flight and their schedulers, if the node is the placement leader.
    pub(crate) fn operators(&self) -> Vec<(&'static str, Operator)> {
        let driver = self.incarnation.lock().node.as_ref().and_then(|it| it.place());
        driver.map(|it| it.operators()).unwrap_or_default()
    }

    /// The node's store id, once it has joined the cluster.
    pub(crate) fn store(&self) -> Option<StoreId> {
        self.incarnation.lock().node.as_ref()?.identity().map(|(_, store)| store)
    }

    /// Whether all of the node's replicas have a leader, and the placement driver responds.
    pub(crate) fn is_ready(&self) -> bool {
        self.incarnation.lock().node.as_ref().is_some_and(|node| node.readiness().is_ok())
    }

    /// The incarnation number, from 1; 0 before the first start.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation.lock().number
    }
}

/// Prefixes of the counters that show which code paths a run covered.
const FAMILIES: [&str; 7] = [
    "cribwork_raft_",
    "cribwork_kv_",
    "cribwork_feed_",
    "cribwork_etcd_",
    "cribwork_placement_",
    "cribwork_autosplit_",
    "cribwork_verify_",
];

fn metrics(node: &RunningNode) -> String {
    let mut text = String::new();
    let encoded = prometheus_client::encoding::text::encode(&mut text, &node.registry().lock());
    encoded.map(|()| text).unwrap_or_default()
}

fn add_counters(node: &RunningNode, counters: &mut BTreeMap<String, u64>) {
    for line in metrics(node).lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else { continue };
        let name = series.split('{').next().unwrap_or(series);
        let Some(name) = name.strip_suffix("_total") else { continue };
        let ours = FAMILIES.iter().any(|family| name.starts_with(family));
        if let Some(value) = value.parse::<u64>().ok().filter(|value| ours && *value > 0) {
            *counters.entry(name.to_owned()).or_default() += value;
        }
    }
}
