//! The `Admin` service of a node that is not yet a member of a cluster.

use std::sync::{Arc, Weak};

use cribwork_proto::cribwork::admin::admin_server::Admin;
use cribwork_proto::cribwork::admin::{
    ConfigRequest, ConfigResponse, DecommissionRequest, DrainRequest, ExplainRequest,
    ExplainResponse, GetRangeRequest, GetRangeResponse, InitRequest, InitResponse, MergeRequest,
    MoveReplicaRequest, NodesRequest, NodesResponse, Progress, RangesRequest, RangesResponse,
    ScatterRequest, SplitRequest, SplitResponse, StatusRequest, StatusResponse,
    TransferLeaderRequest, TransferLeaderResponse, VerifyRangeRequest, VerifyRangeResponse,
};
use cribwork_rpc::ServerError;
use tonic::{Request, Response, Status};

use super::BootstrapHook;
use crate::state::NodeState;

/// Metadata with which an uninitialised node reports that its join list names no other node; the value identifies its
/// process. `cribwork init` uses it to detect nodes that were started without `--join`.
const STANDALONE_METADATA: &str = "cribwork-standalone";

/// Serves `Init` and rejects all other calls. Holds the node weakly, because connections may outlive it.
pub(super) struct InitService {
    node: Weak<NodeState>,
    bootstrap: Arc<dyn BootstrapHook>,
}

impl InitService {
    pub(super) fn new(node: Weak<NodeState>, bootstrap: Arc<dyn BootstrapHook>) -> Self {
        Self { node, bootstrap }
    }
}

/// True if the node's join list names no other node.
fn is_standalone(node: &NodeState) -> bool {
    let is_own = |address: &String| *address == node.address || *address == node.config.listen;
    node.config.join.iter().all(is_own)
}

fn uninitialised<T>() -> Result<Response<T>, Status> {
    Err(ServerError::Uninitialised.into())
}

#[tonic::async_trait]
impl Admin for InitService {
    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let ranges = request.into_inner().ranges;
        Ok(Response::new(self.bootstrap.init(ranges).await?))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        uninitialised()
    }

    async fn nodes(&self, _: Request<NodesRequest>) -> Result<Response<NodesResponse>, Status> {
        let mut status = ServerError::Uninitialised.status();
        if let Some(node) = self.node.upgrade().filter(|node| is_standalone(node)) {
            status.metadata_mut().insert(STANDALONE_METADATA, node.instance.into());
        }
        Err(status)
    }

    async fn ranges(&self, _: Request<RangesRequest>) -> Result<Response<RangesResponse>, Status> {
        uninitialised()
    }

    async fn get_range(
        &self,
        _: Request<GetRangeRequest>,
    ) -> Result<Response<GetRangeResponse>, Status> {
        uninitialised()
    }

    async fn split(&self, _: Request<SplitRequest>) -> Result<Response<SplitResponse>, Status> {
        uninitialised()
    }

    async fn transfer_leader(
        &self,
        _: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        uninitialised()
    }

    async fn move_replica(
        &self,
        _: Request<MoveReplicaRequest>,
    ) -> Result<Response<Progress>, Status> {
        uninitialised()
    }

    async fn merge(&self, _: Request<MergeRequest>) -> Result<Response<Progress>, Status> {
        uninitialised()
    }

    async fn scatter(&self, _: Request<ScatterRequest>) -> Result<Response<Progress>, Status> {
        uninitialised()
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Result<Response<Progress>, Status> {
        uninitialised()
    }

    async fn decommission(
        &self,
        _: Request<DecommissionRequest>,
    ) -> Result<Response<Progress>, Status> {
        uninitialised()
    }

    async fn explain(
        &self,
        _: Request<ExplainRequest>,
    ) -> Result<Response<ExplainResponse>, Status> {
        uninitialised()
    }

    async fn config(&self, _: Request<ConfigRequest>) -> Result<Response<ConfigResponse>, Status> {
        uninitialised()
    }

    async fn verify_range(
        &self,
        _: Request<VerifyRangeRequest>,
    ) -> Result<Response<VerifyRangeResponse>, Status> {
        uninitialised()
    }
}
