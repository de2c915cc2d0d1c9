//! The `Node` service: all calls between nodes other than Raft messages.

use std::sync::{Arc, Weak};

use cribwork_multiraft::{ReplicaChange, SnapshotProgress};
use cribwork_pd::is_forwarded;
use cribwork_placement::{BootstrapPlan, IdKind};
use cribwork_proto::cribwork::admin::node_server::Node;
use cribwork_proto::cribwork::admin::{
    self, AllocIdsRequest, AllocIdsResponse, BeginWaitRequest, BeginWaitResponse, BootstrapRequest,
    BootstrapResponse, ChangeReplicasRequest, ChangeReplicasResponse, CompareReplicasRequest,
    HeartbeatRequest, HeartbeatResponse, IdentifyRequest, IdentifyResponse, MergeStepKind,
    MergeStepRequest, MergeStepResponse, RangeInfo, ReadFingerprintRequest, RegisterRequest,
    RegisterResponse, ReplicaSums, ReportDifferingRequest, ReportDifferingResponse,
    SnapshotOnItsWay, SplitRangeRequest, SplitRangeResponse, TransferRangeLeaderRequest,
    TransferRangeLeaderResponse, VerifyRangeResponse,
};
use cribwork_rpc::{ServerError, detached};
use cribwork_types::{ClusterId, RangeDescriptor, RangeEpoch, RangeId, ReplicaId, StoreId};
use cribwork_workers::range_sizes;
use tonic::{Request, Response, Status};

use super::BootstrapHook;
use crate::state::NodeState;

/// Implements the `Node` service. Holds the node weakly, because connections may outlive it.
#[derive(Clone)]
pub(crate) struct NodeService {
    node: Weak<NodeState>,
    bootstrap: Arc<dyn BootstrapHook>,
}

impl NodeService {
    pub(crate) fn new(node: Weak<NodeState>, bootstrap: Arc<dyn BootstrapHook>) -> Self {
        Self { node, bootstrap }
    }

    fn node(&self) -> Result<Arc<NodeState>, ServerError> {
        self.node.upgrade().ok_or(ServerError::Shutdown)
    }

    fn member_of(&self, cluster_id: u64) -> Result<Arc<NodeState>, ServerError> {
        let node = self.node()?;
        node.check_cluster(cluster_id)?;
        Ok(node)
    }
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        let response = self.node()?.identify_response()?;
        let (ours, theirs) = (response.cluster_id, request.into_inner().cluster_id);
        if ours != 0 && theirs != 0 && ours != theirs {
            let (ours, theirs) = (ClusterId(ours), ClusterId(theirs));
            return Err(ServerError::WrongCluster { ours, theirs }.into());
        }
        Ok(Response::new(response))
    }

    async fn bootstrap(
        &self,
        request: Request<BootstrapRequest>,
    ) -> Result<Response<BootstrapResponse>, Status> {
        let request = request.into_inner();
        let plan = BootstrapPlan::decode(request.plan).map_err(ServerError::from)?;
        let (cluster, store) = (ClusterId(request.cluster_id), StoreId(request.store_id));
        self.bootstrap.accept_plan(cluster, store, plan).await?;
        Ok(Response::new(BootstrapResponse {}))
    }

    async fn register(
        &self,
        request: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        let node = self.node()?;
        let is_new_store = request.get_ref().store_id == 0;
        if request.get_ref().cluster_id != 0 || !is_new_store {
            node.check_cluster(request.get_ref().cluster_id)?;
        }
        let forwarded = is_forwarded(&request);
        let pd = &node.running()?.pd;
        Ok(Response::new(pd.serve_register(request.into_inner(), forwarded).await?))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let forwarded = is_forwarded(&request);
        let pd = &node.running()?.pd;
        Ok(Response::new(pd.serve_heartbeat(request.into_inner(), forwarded).await?))
    }

    async fn alloc_ids(
        &self,
        request: Request<AllocIdsRequest>,
    ) -> Result<Response<AllocIdsResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let kind = match request.get_ref().kind() {
            admin::IdKind::Store => IdKind::Store,
            admin::IdKind::Range => IdKind::Range,
            admin::IdKind::Replica => IdKind::Replica,
            admin::IdKind::Unspecified => {
                return Err(
                    ServerError::Invalid("the kind of id is not specified".to_owned()).into()
                );
            }
        };
        let (forwarded, count) = (is_forwarded(&request), request.into_inner().count);
        let first = node.running()?.pd.serve_alloc_ids(kind, count, forwarded).await?;
        Ok(Response::new(AllocIdsResponse { first }))
    }

    async fn split_range(
        &self,
        request: Request<SplitRangeRequest>,
    ) -> Result<Response<SplitRangeResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let request = request.into_inner();
        let ranges = node.running()?.ranges.clone();
        let epoch = RangeEpoch { conf_ver: request.conf_ver, version: request.version };
        let (range, bound) = (RangeId(request.range_id), request.bound);
        let store = node.running()?.store();
        let work = async move { ranges.split_at_epoch(range, epoch, bound).await };
        let (left, right) = detached(&*node.runtime, Box::pin(work)).await?;
        let (left, right) = (range_info(&left, store), range_info(&right, store));
        Ok(Response::new(SplitRangeResponse { left: Some(left), right: Some(right) }))
    }

    async fn transfer_range_leader(
        &self,
        request: Request<TransferRangeLeaderRequest>,
    ) -> Result<Response<TransferRangeLeaderResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let request = request.into_inner();
        let ranges = node.running()?.ranges.clone();
        let (range, to) = (RangeId(request.range_id), StoreId(request.to_store));
        let work = async move { ranges.transfer_leader(range, to).await };
        detached(&*node.runtime, Box::pin(work)).await?;
        Ok(Response::new(TransferRangeLeaderResponse {}))
    }

    async fn change_replicas(
        &self,
        request: Request<ChangeReplicasRequest>,
    ) -> Result<Response<ChangeReplicasResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let request = request.into_inner();
        let ids = |ids: Vec<u64>| ids.into_iter().map(ReplicaId).collect::<Vec<_>>();
        let change = match request.add_learner {
            Some(new) => {
                ReplicaChange::AddLearner { id: ReplicaId(new.replica), store: StoreId(new.store) }
            }
            None => ReplicaChange::Members {
                promote: ids(request.promote),
                remove: ids(request.remove),
            },
        };
        let ranges = node.running()?.ranges.clone();
        let range = RangeId(request.range_id);
        let work = async move { ranges.change_replicas(range, change).await };
        let (descriptor, progress) = detached(&*node.runtime, Box::pin(work)).await?;
        let snapshot = progress.map(|SnapshotProgress { sent_bytes, total_bytes }| {
            SnapshotOnItsWay { sent_bytes, total_bytes }
        });
        Ok(Response::new(ChangeReplicasResponse { descriptor: descriptor.encode(), snapshot }))
    }

    async fn merge_step(
        &self,
        request: Request<MergeStepRequest>,
    ) -> Result<Response<MergeStepResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let step = request.into_inner();
        let running = node.running()?;
        let ranges = running.ranges.clone();
        // Measured first, so that the range is frozen no longer for it.
        let size = match step.kind() {
            MergeStepKind::Pin | MergeStepKind::Freeze => {
                let replica = ranges.replica(RangeId(step.range_id))?;
                let size = running.heartbeat.sizes().refresh_one(&replica).await;
                Some(range_sizes::to_proto(size.map_err(ServerError::from)?))
            }
            _ => None,
        };
        let work = async move { ranges.merge_step(step).await };
        let descriptor = detached(&*node.runtime, Box::pin(work)).await?;
        Ok(Response::new(MergeStepResponse { descriptor: descriptor.encode(), size }))
    }

    async fn compare_replicas(
        &self,
        request: Request<CompareReplicasRequest>,
    ) -> Result<Response<VerifyRangeResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let range = RangeId(request.into_inner().range);
        Ok(Response::new(node.running()?.checker.compare(range).await?))
    }

    async fn read_fingerprint(
        &self,
        request: Request<ReadFingerprintRequest>,
    ) -> Result<Response<ReplicaSums>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let ReadFingerprintRequest { range, index, .. } = request.into_inner();
        Ok(Response::new(node.running()?.checker.read(RangeId(range), index).await?))
    }

    async fn report_differing(
        &self,
        request: Request<ReportDifferingRequest>,
    ) -> Result<Response<ReportDifferingResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let forwarded = is_forwarded(&request);
        let pd = &node.running()?.pd;
        Ok(Response::new(pd.serve_report_differing(request.into_inner(), forwarded).await?))
    }

    async fn begin_wait(
        &self,
        request: Request<BeginWaitRequest>,
    ) -> Result<Response<BeginWaitResponse>, Status> {
        let node = self.member_of(request.get_ref().cluster_id)?;
        let forwarded = is_forwarded(&request);
        let pd = &node.running()?.pd;
        Ok(Response::new(pd.serve_begin_wait(request.into_inner(), forwarded).await?))
    }
}

/// Describes a range that `leader` has just split. Its size is not known yet.
fn range_info(range: &RangeDescriptor, leader: StoreId) -> RangeInfo {
    RangeInfo { leader_store: leader.get(), state: "ok".to_owned(), ..RangeInfo::from(range) }
}
