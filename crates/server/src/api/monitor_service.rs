//! The `Monitor` service: a node's report, and the backlogs and stop announcements of its peers.

use std::sync::{Arc, Weak};

use cribwork_proto::cribwork::monitor::monitor_server::Monitor;
use cribwork_proto::cribwork::monitor::{
    AnnounceStopRequest, AnnounceStopResponse, BacklogRequest, BacklogResponse, NodeReport,
    ReportRequest,
};
use cribwork_rpc::ServerError;
use cribwork_types::StoreId;
use tonic::{Request, Response, Status};

use crate::monitor::{backlog, scanned_report, settings, stop_check};
use crate::state::NodeState;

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
        let (node, request) = (self.node()?, request.into_inner());
        // First, because it can take a second, and the rest should be current.
        let stop_check = if request.with_stop_check { stop_check(&node).await } else { None };
        let mut report = NodeReport { stop_check, ..scanned_report(&node).await };
        if request.with_settings {
            report.settings = settings(&node);
        }
        Ok(Response::new(report))
    }

    async fn backlog(
        &self,
        request: Request<BacklogRequest>,
    ) -> Result<Response<BacklogResponse>, Status> {
        let (node, request) = (self.node()?, request.into_inner());
        node.check_cluster(request.cluster_id)?;
        let (multi, store) = (&node.running()?.multi, StoreId(request.store));
        // In this order, a range that wakes meanwhile is not missed.
        let ranges = backlog(&[multi.quiesced_without(store), multi.replication()].concat(), store);
        Ok(Response::new(BacklogResponse { ranges }))
    }

    async fn announce_stop(
        &self,
        request: Request<AnnounceStopRequest>,
    ) -> Result<Response<AnnounceStopResponse>, Status> {
        let (node, request) = (self.node()?, request.into_inner());
        node.check_cluster(request.cluster_id)?;
        let store = StoreId(request.store);
        if store == node.running()?.store() {
            *node.monitor.stop_wanted_at.lock() = Some(node.runtime.now());
            return Ok(Response::new(AnnounceStopResponse {}));
        }
        node.addresses.get(store).ok_or_else(|| ServerError::NotFound(format!("store {store}")))?;
        node.monitor.peers.lock().announce_stop(node.runtime.now(), store);
        node.running()?.multi.note_stopping(store);
        Ok(Response::new(AnnounceStopResponse {}))
    }
}
