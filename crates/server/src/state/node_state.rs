//! State shared by all services of a node, before and after it becomes a member of a cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use cribwork_engine::{Engine, EngineError};
use cribwork_multiraft::Replica;
use cribwork_transport::Connector;
use cribwork_types::{ClusterId, RangeId, Runtime, StoreId};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::config::Config;
use crate::grpc::Gates;
use crate::identity::NodeRecords;
use crate::member::RunningStore;
use crate::monitor::Monitor;
use crate::report::DECOMMISSIONED;
use cribwork_rpc::{AddressBook, HybridClock, PeerClients, ServerError, StoreInfo};

/// Services whose status gRPC health checks can request by name.
const MEMBER_SERVICES: [&str; 3] = ["tikvpb.Tikv", "pdpb.PD", "cribwork.admin.Admin"];

/// Called on the first failure of the storage engine. It must end the process, because the store's contents are unknown
/// from then on.
pub type FatalHook = Arc<dyn Fn(EngineError) + Send + Sync>;

/// The state of one node.
pub(crate) struct NodeState {
    pub(crate) config: Config,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) records: Arc<NodeRecords>,
    pub(crate) registry: Arc<Mutex<Registry>>,
    pub(crate) clock: Arc<HybridClock>,
    pub(crate) addresses: Arc<AddressBook>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) gates: Gates,
    pub(crate) health: HealthReporter,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) on_fatal: FatalHook,
    /// The advertised gRPC address.
    pub(crate) address: String,
    /// The advertised HTTP address.
    pub(crate) http: String,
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
    pub(crate) member: OnceLock<RunningStore>,
    pub(crate) is_member: watch::Sender<bool>,
}

impl NodeState {
    /// The running store, or [`ServerError::Uninitialised`] if the node is not a member yet.
    pub(crate) fn member(&self) -> Result<&RunningStore, ServerError> {
        self.member.get().ok_or(ServerError::Uninitialised)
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

    pub(crate) async fn set_member(&self, member: RunningStore) {
        if self.member.set(member).is_err() {
            tracing::error!("became a member twice");
        }
        for service in MEMBER_SERVICES {
            self.health.set_service_status(service, ServingStatus::Serving).await;
        }
        self.is_member.send_replace(true);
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
        let ours = self.member()?.cluster();
        match theirs == ours.get() {
            true => Ok(()),
            false => Err(ServerError::WrongCluster { ours, theirs: ClusterId(theirs) }),
        }
    }

    /// `Ok` if every local range has a leader and the placement leader responds; otherwise the reason.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        if self.stopping.load(Ordering::Acquire) {
            return Err("stopping".to_owned());
        }
        let member = self.member().map_err(|error| error.to_string())?;
        if member.heartbeat.is_decommissioned() {
            return Err(format!("store {} {DECOMMISSIONED}", member.store()));
        }
        let replicas = member.multi.replicas();
        let mut leaderless = replicas.iter().filter(|replica| is_leaderless(replica));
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
        match member.heartbeat.placement_leader() {
            Some(_) => Ok(()),
            None => Err("the placement leader does not respond".to_owned()),
        }
    }
}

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
