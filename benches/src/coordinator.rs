//! A node's `Read` and `Commit` calls, without the server's checks of rights, keyspaces and admission.

use std::sync::Arc;

use cribwork_client::coordinator::{self, Caller};
use cribwork_client::{Client, ClientError};
use cribwork_kv::RemoteReads;
use cribwork_proto::cribwork::coordinator::coordinator_server::Coordinator;
use cribwork_proto::cribwork::coordinator::{
    ApplyRequest, ApplyResponse, CommitRequest, CommitResponse, ReadRequest, ReadResponse,
    WaitRequest, WaitResponse,
};
use cribwork_proto::read_check::{Checked, RemoteCheck};
use cribwork_types::limits::WAIT_MAX;
use cribwork_types::{FeatureLevel, Runtime};
use tokio::sync::OnceCell;
use tonic::{Request, Response, Status};

use crate::placement::FixedPlacement;

/// Like a real node, it runs all calls through one SDK client of its own.
pub(crate) struct BareCoordinator {
    placement: Arc<FixedPlacement>,
    runtime: Arc<dyn Runtime>,
    client: OnceCell<Client>,
}

impl BareCoordinator {
    pub(crate) fn new(placement: Arc<FixedPlacement>, runtime: Arc<dyn Runtime>) -> Self {
        Self { placement, runtime, client: OnceCell::new() }
    }

    /// Waits until the finished commits have released their locks.
    pub(crate) async fn wait_for_cleanup(&self) {
        if let Some(client) = self.client.get() {
            client.wait_for_cleanup().await;
        }
    }

    async fn client(&self) -> &Client {
        let connect = || Box::pin(self.placement.clone().connect(self.runtime.clone()));
        self.client.get_or_init(connect).await
    }
}

#[tonic::async_trait]
impl Coordinator for BareCoordinator {
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let served =
            coordinator::read(self.client().await, request.into_inner(), FeatureLevel::OWN).await;
        let (response, _) = served.map_err(|error| status(&error))?;
        Ok(Response::new(response))
    }

    async fn wait(&self, request: Request<WaitRequest>) -> Result<Response<WaitResponse>, Status> {
        let served = coordinator::wait(self.client().await, request.into_inner(), WAIT_MAX).await;
        served.map(Response::new).map_err(|error| status(&error))
    }

    /// No caller of a benchmark cancels a call, so the commit needs no task of its own.
    async fn commit(
        &self,
        request: Request<CommitRequest>,
    ) -> Result<Response<CommitResponse>, Status> {
        let caller = Caller { may_write_reads: true, on_wait: &|| {} };
        let served = coordinator::commit(self.client().await, request.into_inner(), caller).await;
        served.map(Response::new).map_err(|error| status(&error))
    }

    async fn apply(&self, _: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        Err(Status::unimplemented("a benchmark sends one-shot transactions through the SDK"))
    }
}

#[tonic::async_trait]
impl RemoteReads for BareCoordinator {
    async fn check(&self, check: RemoteCheck) -> Checked {
        coordinator::check_reads(self.client().await, check).await
    }
}

fn status(error: &ClientError) -> Status {
    Status::internal(error.to_string())
}
