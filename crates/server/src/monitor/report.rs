//! The `Monitor` service, and the report that it serves.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::NodeInfo;
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_proto::cribwork::monitor::monitor_server::Monitor;
use cribwork_proto::cribwork::monitor::{
    AnnounceStopRequest, AnnounceStopResponse, LaggingReplica, NodeReport, NodeSetting,
    ReportRequest,
};
use cribwork_types::{FeatureLevel, RangeId, RuntimeExt, StoreId};
use futures::future::join_all;
use tonic::{Request, Response, Status};

use super::expected_peers;
use crate::member::RunningStore;
use crate::node_state::{NodeState, is_leaderless};
use cribwork_rpc::ServerError;

/// Maximum number of lagging replicas in one report.
const LAGGING_MAX: usize = 16 * 1024;
/// How long a stopping node waits for its peers to acknowledge the announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Implements the `Monitor` service. It has no gate, so it responds before the node is a member.
pub(crate) struct MonitorService(pub(crate) Weak<NodeState>);

impl MonitorService {
    fn node(&self) -> Result<Arc<NodeState>, ServerError> {
        self.0.upgrade().ok_or(ServerError::Shutdown)
    }
}

#[tonic::async_trait]
impl Monitor for MonitorService {
    async fn report(
        &self,
        request: Request<ReportRequest>,
    ) -> Result<Response<NodeReport>, Status> {
        let node = self.node()?;
        let mut report = report(&node);
        if request.into_inner().with_settings {
            report.settings = settings(&node);
        }
        Ok(Response::new(report))
    }

    async fn announce_stop(
        &self,
        request: Request<AnnounceStopRequest>,
    ) -> Result<Response<AnnounceStopResponse>, Status> {
        let (node, request) = (self.node()?, request.into_inner());
        node.check_cluster(request.cluster_id)?;
        let store = StoreId(request.store);
        node.addresses.get(store).ok_or_else(|| ServerError::NotFound(format!("store {store}")))?;
        node.monitor.peers.lock().announce_stop(node.runtime.now(), store);
        Ok(Response::new(AnnounceStopResponse {}))
    }
}

/// Notifies the live peers that this node is about to stop.
pub(crate) async fn announce_stop(node: &NodeState, member: &RunningStore) {
    let request =
        AnnounceStopRequest { cluster_id: member.cluster().get(), store: member.store().get() };
    let announce = |store| async move {
        let channel = node.peers.channel(&node.addresses.get(store)?.address).await.ok()?;
        MonitorClient::new(channel).announce_stop(request).await.ok()
    };
    let live = member.multi.peers().into_iter().filter(|(_, process)| process.is_some());
    let all = join_all(live.map(|(store, _)| announce(store)));
    // A peer that misses it, or runs an older build, only logs a warning.
    let _ = node.runtime.timeout(ANNOUNCE_TIMEOUT, all).await;
}

/// The configuration, with the address that `advertise` defaults to.
fn settings(node: &NodeState) -> Vec<NodeSetting> {
    let config = crate::Config { advertise: Some(node.address.clone()), ..node.config.clone() };
    let setting = |(key, value): (&str, String)| NodeSetting { key: key.to_owned(), value };
    config.settings().into_iter().map(setting).collect()
}

/// The node's current report about itself.
pub(super) fn report(node: &NodeState) -> NodeReport {
    let row = NodeInfo {
        address: node.address.clone(),
        http: node.http.clone(),
        zone: node.config.zone.clone(),
        ..NodeInfo::default()
    };
    let mut report = NodeReport {
        instance: node.instance,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FeatureLevel::OWN.0,
        not_ready: node.readiness().err().unwrap_or_default(),
        stopping: node.stopping.load(Ordering::Acquire),
        ..NodeReport::default()
    };
    match node.member() {
        Ok(member) => {
            add_cluster(&mut report, node, member);
            add_store(&mut report, row, node, member);
        }
        Err(_) => {
            report.join_refusal.clone_from(&node.monitor.join_refusal.lock());
            report.node = Some(row);
        }
    }
    report
}

/// Adds this node's view of the other stores and of the placement group.
fn add_cluster(report: &mut NodeReport, node: &NodeState, member: &RunningStore) {
    let (place, monitor) = (&member.place, &node.monitor);
    report.cluster_id = member.cluster().get();
    report.stores = node.addresses.all().iter().map(Into::into).collect();
    report.placement_stores = place.members().into_iter().map(StoreId::get).collect();
    let silent = expected_peers(node, member).into_iter().filter(|(_, process)| process.is_none());
    report.silent_peers = silent.map(|(store, _)| store.get()).collect();
    let leader = place.leader_store().map(StoreId::get);
    report.placement_leader = leader.filter(|it| !report.silent_peers.contains(it)).unwrap_or(0);
    let now = node.runtime.now();
    report.unstable_peers = monitor.peers.lock().unstable(now).map(StoreId::get).collect();
    let replica = |(range, store): &(RangeId, StoreId)| LaggingReplica {
        range: range.get(),
        store: store.get(),
    };
    report.lagging = monitor.lag.lock().lagging().iter().take(LAGGING_MAX).map(replica).collect();
    report.placement = place.figures().ok();
}

/// Adds the state of this store's replicas, disk and clock.
fn add_store(report: &mut NodeReport, mut row: NodeInfo, node: &NodeState, member: &RunningStore) {
    row.store = member.store().get();
    member.heartbeat.state().unwrap_or(StoreState::Up).name().clone_into(&mut row.state);
    member.heartbeat.describe_disk(&mut row);
    let replicas = member.multi.replicas();
    let ranges = replicas.iter().filter(|it| it.range_id() != RangeId::PLACEMENT);
    for replica in ranges.filter(|replica| replica.is_initialised()) {
        row.replicas += 1;
        row.leaders += u64::from(replica.leads());
        report.leaderless += u64::from(is_leaderless(replica));
        report.differing += u64::from(replica.differs());
    }
    report.node = Some(row);
    report.sync_ms =
        member.writer.recent_sync_time(node.runtime.now()).map(|it| it.as_millis() as u64);
    report.wrong_clock = member.place.has_wrong_clock();
}
