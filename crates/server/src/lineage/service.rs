//! The `Lineage` service: returns to a starting node the latest mark that this node has of its store.

use std::sync::{Arc, Weak};

use cribwork_proto::cribwork::lineage::lineage_server::Lineage;
use cribwork_proto::cribwork::lineage::{RecallRequest, RecallResponse};
use cribwork_types::StoreId;
use tonic::{Request, Response, Status};

use crate::node_state::NodeState;
use cribwork_rpc::ServerError;

/// Holds the node weakly, because connections may outlive it.
pub(crate) struct LineageService(Weak<NodeState>);

impl LineageService {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self(Arc::downgrade(node))
    }
}

#[tonic::async_trait]
impl Lineage for LineageService {
    async fn recall(
        &self,
        request: Request<RecallRequest>,
    ) -> Result<Response<RecallResponse>, Status> {
        let node = self.0.upgrade().ok_or(ServerError::Shutdown)?;
        node.check_cluster(request.get_ref().cluster_id)?;
        let (member, store) = (node.member()?, StoreId(request.get_ref().store));
        Ok(Response::new(RecallResponse {
            witness: member.store().get(),
            mark: member.ledger.recall(store),
            address: node.addresses.get(store).map(|info| info.address).unwrap_or_default(),
        }))
    }
}
