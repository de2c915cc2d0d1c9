//! The `Lineage` service: returns to a starting node the latest mark that this node has of its store.

use std::sync::Weak;

use cribwork_proto::cribwork::lineage::lineage_server::Lineage;
use cribwork_proto::cribwork::lineage::{RecallRequest, RecallResponse};
use cribwork_rpc::ServerError;
use tonic::{Request, Response, Status};

/// A node that remembers the marks of its peers.
pub(crate) trait Witness: Send + Sync {
    /// Returns the latest mark and the address of the store in `request`.
    fn recall(&self, request: RecallRequest) -> Result<RecallResponse, ServerError>;
}

/// Implements the `Lineage` service. Holds the node weakly, because connections may outlive it.
pub(crate) struct LineageService(pub(crate) Weak<dyn Witness>);

#[tonic::async_trait]
impl Lineage for LineageService {
    async fn recall(
        &self,
        request: Request<RecallRequest>,
    ) -> Result<Response<RecallResponse>, Status> {
        let witness = self.0.upgrade().ok_or(ServerError::Shutdown)?;
        Ok(Response::new(witness.recall(request.into_inner())?))
    }
}
