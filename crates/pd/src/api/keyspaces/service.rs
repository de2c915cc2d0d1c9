//! The `Keyspaces` service. Every call but `Step` runs on the placement leader.

use std::time::Duration;

use cribwork_multiraft::RaftError;
use cribwork_proto::cribwork::keyspaces::keyspaces_client::KeyspacesClient;
use cribwork_proto::cribwork::keyspaces::keyspaces_server::Keyspaces;
use cribwork_proto::cribwork::keyspaces::{
    CreateRequest, CreateResponse, Keyspace, ListRequest, ListResponse, SetStateRequest,
    StepRequest, StepResponse,
};
use cribwork_proto::keyspacepb::KeyspaceState;
use cribwork_rpc::keyspace_error::KeyspaceError;
use cribwork_rpc::{ServerError, detached};
use cribwork_types::keyspace::KeyspaceId;
use cribwork_types::{BoxFuture, mutant};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::free::free;
use super::{lifecycle, steps};
use crate::leader::{KeyspaceTerm, PlacementDriver, forwarded, is_forwarded};

/// Timeout of a forwarded call.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves `cribwork.keyspaces.Keyspaces` and `keyspacepb.Keyspace` on any node.
#[doc(hidden)]
#[derive(Clone)]
pub struct KeyspaceService {
    pub(super) driver: PlacementDriver,
}

impl KeyspaceService {
    /// Creates the service on top of the node's placement driver.
    pub fn new(driver: PlacementDriver) -> Self {
        Self { driver }
    }

    /// All keyspaces that reserve prefixes, by id.
    pub async fn all(&self) -> Result<Vec<Keyspace>, ServerError> {
        Ok(self.list(Request::new(ListRequest {})).await?.into_inner().keyspaces)
    }

    /// Creates a keyspace unless it exists.
    pub async fn create_named(&self, name: &str) -> Result<CreateResponse, ServerError> {
        let request = CreateRequest { name: name.to_owned(), id: None };
        Ok(self.create(Request::new(request)).await?.into_inner())
    }

    /// As the call `SetState`.
    pub async fn change_state(
        &self,
        id: u32,
        state: KeyspaceState,
    ) -> Result<Keyspace, ServerError> {
        let request = SetStateRequest { id, state: state.into() };
        Ok(self.set_state(Request::new(request)).await?.into_inner())
    }

    /// On the placement leader, frees the keys of deleted keyspaces that no running backup needs. Call it periodically.
    pub async fn free_deleted(&self) {
        let Ok(term) = KeyspaceTerm::of(self.driver.clone()) else { return };
        for id in term.due_to_be_freed().unwrap_or_default() {
            if let Err(error) = Box::pin(free(term.clone(), id)).await {
                tracing::info!(%error, id = id.0, "cannot free the keys of a deleted keyspace yet");
            }
        }
    }

    async fn serve<Q, R, L, F>(
        &self,
        request: Request<Q>,
        local: fn(KeyspaceTerm, Q) -> L,
        remote: fn(KeyspacesClient<Channel>, Request<Q>) -> F,
    ) -> Result<Response<R>, Status>
    where
        Q: Clone + Send + Sync + 'static,
        R: Send + 'static,
        L: Future<Output = Result<R, ServerError>> + Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let (was_forwarded, query) = (is_forwarded(&request), request.into_inner());
        let here = || -> BoxFuture<Result<R, ServerError>> {
            let (driver, query) = (self.driver.clone(), query.clone());
            Box::pin(async move {
                let work = Box::pin(local(KeyspaceTerm::of(driver.clone())?, query));
                detached(&*driver.parts().runtime, work).await.map_err(|error| match error {
                    // The calls are idempotent, so the next leader may repeat this one.
                    ServerError::Raft(RaftError::Undetermined { .. }) => {
                        ServerError::NotPlacementLeader { leader: None }
                    }
                    error => error,
                })
            })
        };
        let there = |address: String| -> BoxFuture<Result<R, ServerError>> {
            let (driver, query) = (self.driver.clone(), query.clone());
            Box::pin(async move {
                let client = KeyspacesClient::new(driver.parts().peers.channel(&address).await?);
                match remote(client, forwarded(driver.cluster(), query)).await {
                    Err(status) if status.code() == Code::Unimplemented => {
                        Err(KeyspaceError::Unsupported.into())
                    }
                    response => Ok(response?.into_inner()),
                }
            })
        };
        Ok(Response::new(
            self.driver.route_command(was_forwarded, FORWARD_TIMEOUT, here, there).await?,
        ))
    }
}

/// All rows. A backup of any release takes a deleted keyspace to have no keys after `changed_at`, and would restore
/// those that it finds as V1 keys. So that is now, for as long as it has any.
async fn listing(term: KeyspaceTerm) -> Result<ListResponse, ServerError> {
    let mut keyspaces = term.rows().await?;
    if keyspaces.iter().any(|row| row.has_keys) && !mutant!("kept-keyspace-unlisted") {
        let now = term.now().await?;
        keyspaces.iter_mut().filter(|row| row.has_keys).for_each(|row| row.changed_at = now);
    }
    Ok(ListResponse { keyspaces })
}

#[tonic::async_trait]
impl Keyspaces for KeyspaceService {
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        self.serve(
            request,
            |term, _| listing(term),
            |mut client, request| async move { client.list(request).await },
        )
        .await
    }

    async fn create(
        &self,
        request: Request<CreateRequest>,
    ) -> Result<Response<CreateResponse>, Status> {
        self.serve(request, lifecycle::create, |mut client, request| async move {
            client.create(request).await
        })
        .await
    }

    async fn set_state(
        &self,
        request: Request<SetStateRequest>,
    ) -> Result<Response<Keyspace>, Status> {
        let unknown = |_| ServerError::Invalid("the request names no known state".to_owned());
        KeyspaceState::try_from(request.get_ref().state).map_err(unknown)?;
        self.serve(
            request,
            |term, query| lifecycle::set_state(term, KeyspaceId(query.id), query.state()),
            |mut client, request| async move { client.set_state(request).await },
        )
        .await
    }

    async fn step(&self, request: Request<StepRequest>) -> Result<Response<StepResponse>, Status> {
        Ok(Response::new(steps::run(&self.driver, request.into_inner()).await?))
    }
}
