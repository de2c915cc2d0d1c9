//! State shared by all services of a node, before and after it becomes a member of a cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_config::NodeSettings;
use cribwork_engine::{Engine, EngineError};
use cribwork_kv::RemoteReads;
use cribwork_kv::gateway::Forwarder;
use cribwork_multiraft::Replica;
use cribwork_net::{InboundBytes, Tunnels};
use cribwork_proto::cribwork::admin::IdentifyResponse;
use cribwork_proto::cribwork::lineage::{RecallRequest, RecallResponse};
use cribwork_rpc::admission::Admission;
use cribwork_rpc::records::NodeRecords;
use cribwork_rpc::{AddressBook, HybridClock, PeerClients, ServerError, StoreInfo};
use cribwork_security::Guard;
use cribwork_transport::Connector;
use cribwork_types::namespace::Name;
use cribwork_types::{ClusterId, RangeId, Runtime, StoreId};
use cribwork_workers::heartbeat::DECOMMISSIONED;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::{Gates, InspectState, MonitorState, RunningSlot, RunningStore};
use crate::lineage::Witness;

/// Services whose status gRPC health checks can request by name.
const MEMBER_SERVICES: [&str; 3] = ["tikvpb.Tikv", "pdpb.PD", "cribwork.admin.Admin"];

/// How long a store must be stuck before its liveness probes fail.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Called on the first failure of the storage engine. It must end the process, because the store's contents are unknown
/// from then on. Also called when the node stops because one of its tasks has panicked.
pub type FatalHook = Arc<dyn Fn(EngineError) + Send + Sync>;

/// The state of one node.
pub(crate) struct NodeState {
    pub(crate) config: NodeSettings,
    /// True if a new cluster of only this node gets the replication factor 1.
    pub(crate) is_standalone: bool,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) records: Arc<NodeRecords>,
    pub(crate) registry: Arc<Mutex<Registry>>,
    pub(crate) clock: Arc<HybridClock>,
    pub(crate) addresses: Arc<AddressBook>,
    pub(crate) peers: Arc<PeerClients>,
    /// As `peers`, but exempt from the network's interceptor. The console uses them.
    pub(crate) direct_peers: Arc<PeerClients>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) tunnels: Arc<Tunnels>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) inbound_bytes: InboundBytes,
    pub(crate) gates: Gates,
    /// How the store's leaders reach other ranges. It is set before the store starts.
    pub(crate) remote_reads: OnceLock<Arc<dyn RemoteReads>>,
    pub(crate) health: HealthReporter,
    pub(crate) monitor: Arc<MonitorState>,
    pub(crate) inspect: InspectState,
    pub(crate) on_fatal: FatalHook,
    /// The advertised gRPC address.
    pub(crate) address: String,
    /// The advertised HTTP address.
    pub(crate) http: String,
    /// The advertised `host:port` of each etcd namespace that this node serves.
    pub(crate) etcd_ports: BTreeMap<Name, String>,
    /// A random id of this process.
    pub(crate) instance: u64,
    /// Cancelled when the node stops. Ends servers, connections and background tasks.
    pub(crate) stop: CancellationToken,
    /// Set at the start of a shutdown, while the node is still serving.
    pub(crate) stopping: AtomicBool,
    /// Held while the node becomes a member, so that this happens only once.
    pub(crate) joining: tokio::sync::Mutex<()>,
    /// Held while this node coordinates an initialisation.
    pub(crate) initialising: tokio::sync::Mutex<()>,
    pub(crate) running: RunningSlot,
    pub(crate) is_member: watch::Sender<bool>,
}

impl NodeState {
    /// The running store, or [`ServerError::Uninitialised`] if the node is not a member yet. A member whose store is
    /// still starting has another error, so that nobody is told to initialise its cluster.
    pub(crate) fn running(&self) -> Result<&RunningStore, ServerError> {
        self.running.get().ok_or_else(|| match self.has_joined() {
            true => starting(),
            false => ServerError::Uninitialised,
        })
    }

    /// True if the store belongs to a cluster, whether or not it runs yet.
    pub(crate) fn has_joined(&self) -> bool {
        self.records.identity().is_ok_and(|identity| identity.is_some())
    }

    /// Passes clients' calls to other members, on connections of its own.
    pub(crate) fn forwarder(&self) -> Forwarder {
        Forwarder::new(self.addresses.clone(), self.connector.clone(), self.runtime.clone())
    }

    /// The description of this store that other stores receive.
    pub(crate) fn own_info(&self, store: StoreId) -> StoreInfo {
        StoreInfo {
            id: store,
            address: self.address.clone(),
            http: self.http.clone(),
            zone: self.config.zone.clone(),
            ..StoreInfo::default()
        }
    }

    pub(crate) async fn set_running(&self, running: RunningStore) {
        if !self.running.fill(running) {
            tracing::error!("became a member twice");
        }
        for service in MEMBER_SERVICES {
            self.health.set_service_status(service, ServingStatus::Serving).await;
        }
        self.is_member.send_replace(true);
    }

    /// This node's response to `Identify`. A node that has persisted its own plan reports that plan's cluster.
    pub(crate) fn identify_response(&self) -> Result<IdentifyResponse, ServerError> {
        let identity = self.records.identity()?;
        let cluster = match identity {
            Some(identity) => identity.cluster,
            None => self.records.plan()?.map_or(ClusterId(0), |plan| plan.cluster),
        };
        let level = self.running().ok().and_then(|running| running.multi.features());
        Ok(IdentifyResponse {
            cluster_id: cluster.get(),
            store_id: identity.map_or(0, |identity| identity.store.get()),
            address: self.address.clone(),
            http: self.http.clone(),
            zone: self.config.zone.clone(),
            instance: self.instance,
            cluster_level: Some(level.unwrap_or_default().0),
        })
    }

    /// Marks the node as stopping, and reports `NOT_SERVING` to health checks.
    pub(crate) async fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
        for service in MEMBER_SERVICES.into_iter().chain([""]) {
            self.health.set_service_status(service, ServingStatus::NotServing).await;
        }
    }

    /// Rejects a call that is meant for another cluster, or that arrives before this node is a member.
    pub(crate) fn check_cluster(&self, theirs: u64) -> Result<(), ServerError> {
        let ours = self.running()?.cluster();
        match theirs == ours.get() {
            true => Ok(()),
            false => Err(ServerError::WrongCluster { ours, theirs: ClusterId(theirs) }),
        }
    }

    /// `Ok` unless a restart might help: the store has long been stuck, and a majority of the others is not. A fault
    /// that all nodes share must not restart the whole cluster.
    pub(crate) fn liveness(&self) -> Result<(), String> {
        let Ok(RunningStore { multi, identity, .. }) = self.running() else { return Ok(()) };
        match multi.stall().filter(|stall| stall.delay >= STALL_MAX && multi.is_withdrawn()) {
            Some(stall) => Err(format!("store {} is {stall}", identity.store)),
            None => Ok(()),
        }
    }

    /// `Ok` if the store is not stuck, every local voter has a leader, the placement leader responds, and the cluster's
    /// feature level is known; otherwise the reason.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        if self.stopping.load(Ordering::Acquire) {
            return Err("stopping".to_owned());
        }
        let running = self.running().map_err(|error| error.to_string())?;
        if running.heartbeat.is_decommissioned() {
            return Err(format!("store {} {DECOMMISSIONED}", running.store()));
        }
        if let Some(stall) = running.multi.stall().filter(|stall| stall.is_stuck) {
            return Err(format!("store {} is {stall}", running.store()));
        }
        let replicas = running.multi.replicas();
        // A non-voter's range may have lost all its voters, while this node serves all other keys.
        let mut leaderless = replicas.iter().filter(|it| is_leaderless(it) && !is_learner(it));
        match leaderless.next().map(|replica| replica.range_id()) {
            None => {}
            Some(RangeId::PLACEMENT) => {
                return Err("the placement group has no leader".to_owned());
            }
            Some(range) => {
                return Err(match leaderless.count() {
                    0 => format!("range {range} has no leader"),
                    more => {
                        format!("{} ranges have no leader, the first is range {range}", 1 + more)
                    }
                });
            }
        }
        match running.heartbeat.placement_leader() {
            Some(_) if running.multi.features().is_some() => Ok(()),
            Some(_) => Err("the cluster's feature level is not known yet".to_owned()),
            None => Err("the placement leader does not respond".to_owned()),
        }
    }
}

impl Witness for NodeState {
    fn recall(&self, request: RecallRequest) -> Result<RecallResponse, ServerError> {
        self.check_cluster(request.cluster_id)?;
        let (running, store) = (self.running()?, StoreId(request.store));
        Ok(RecallResponse {
            witness: running.store().get(),
            mark: running.ledger.recall(store),
            address: self.addresses.get(store).map(|info| info.address).unwrap_or_default(),
        })
    }
}

fn starting() -> ServerError {
    ServerError::Remote {
        grpc: Code::Unavailable,
        code: "CW-SERVER-STARTING".to_owned(),
        message: "the node is starting".to_owned(),
        hint: "retry, or use another node".to_owned(),
    }
}

fn is_learner(replica: &Replica) -> bool {
    replica.descriptor().replica(replica.replica_id()).is_some_and(|own| !own.role.votes())
}

/// True if the replica's range has no leader that can serve, as far as this store knows.
pub(crate) fn is_leaderless(replica: &Replica) -> bool {
    let view = replica.leader();
    let leads = view.leader.is_some_and(|leader| leader.id == replica.replica_id());
    // A new leader cannot serve until it has applied the entries of earlier terms.
    match leads {
        true => !view.is_self,
        // The last known leader does not count unless its store is live.
        false => !replica.has_live_leader(),
    }
}
