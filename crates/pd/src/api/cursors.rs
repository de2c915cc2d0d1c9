//! The `Cursors` service. Every call runs on the placement leader.
//!
//! A user sees and changes only the cursors whose keys it may read.

use std::time::Duration;

use cribwork_auth::{Caller, Tenant};
use cribwork_multiraft::RaftError;
use cribwork_proto::cribwork::feed::cursors_client::CursorsClient;
use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_proto::cribwork::feed::{
    CheckRequest, CheckResponse, CommitRequest, Cursor, DeleteRequest, DeleteResponse, ListRequest,
    ListResponse, OpenRequest,
};
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::{FeedError, may_follow};
use cribwork_types::BoxFuture;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::leader::{PlacementDriver, forwarded, is_forwarded};

/// Timeout of a forwarded call.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit of a forwarded response: the largest list of cursors.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The name of these calls in the audit log.
const CALL: &str = "/cribwork.feed.Cursors";

/// Serves `cribwork.feed.Cursors` on any node.
#[derive(Clone)]
pub struct CursorService {
    driver: PlacementDriver,
}

impl CursorService {
    /// Creates the service on top of the node's placement driver.
    pub fn new(driver: PlacementDriver) -> Self {
        Self { driver }
    }

    async fn serve<Q, R, L, F>(
        &self,
        request: Request<Q>,
        local: fn(PlacementDriver, Q) -> L,
        remote: fn(CursorsClient<Channel>, Request<Q>) -> F,
    ) -> Result<Response<R>, Status>
    where
        Q: Clone + Send + Sync + 'static,
        R: Send + 'static,
        L: Future<Output = Result<R, ServerError>> + Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let (was_forwarded, query) = (is_forwarded(&request), request.into_inner());
        let here = || -> BoxFuture<Result<R, ServerError>> {
            // In a task of its own: a change that is cancelled midway would leave the leader's cache out of date.
            let (done, outcome) = tokio::sync::oneshot::channel();
            let work = local(self.driver.clone(), query.clone());
            self.driver.parts().runtime.spawn(Box::pin(async move { drop(done.send(work.await)) }));
            Box::pin(async move { outcome.await.unwrap_or(Err(ServerError::Shutdown)) })
        };
        let there = |address: String| -> BoxFuture<Result<R, ServerError>> {
            let (driver, query) = (self.driver.clone(), query.clone());
            Box::pin(async move {
                let client = CursorsClient::new(driver.parts().peers.channel(&address).await?);
                let client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
                Ok(remote(client, forwarded(query)).await?.into_inner())
            })
        };
        match self.driver.route_slow(was_forwarded, FORWARD_TIMEOUT, here, there).await {
            // The calls are idempotent, so the client may retry one whose outcome is unknown.
            Err(ServerError::Raft(error @ RaftError::Undetermined { .. })) => {
                Err(ServerError::from(FeedError::Unavailable(error.to_string())).status())
            }
            result => Ok(Response::new(result?)),
        }
    }

    async fn list_all(&self, request: Request<ListRequest>) -> Result<Vec<Cursor>, Status> {
        let listed = self.serve(
            request,
            |driver, _| async move { Ok(ListResponse { cursors: driver.list_cursors().await? }) },
            |mut client, request| async move { client.list(request).await },
        );
        Ok(listed.await?.into_inner().cursors)
    }

    /// Checks that `tenant` may read the keys of the cursor `name`. Returns false if there is no such cursor.
    async fn check_stored(&self, tenant: &Tenant, name: &str) -> Result<bool, Status> {
        let cursors = self.list_all(Request::new(ListRequest {})).await?;
        let Some(cursor) = cursors.iter().find(|cursor| cursor.name == name) else {
            return Ok(false);
        };
        tenant
            .check(CALL, |rights| may_follow(rights, &cursor.spans))
            .map_err(ServerError::from)?;
        Ok(true)
    }
}

/// The caller, unless it needs no check because it may read all keys.
fn partial_reader<Q>(request: &Request<Q>) -> Option<Tenant> {
    let tenant = request.extensions().get().and_then(Caller::tenant)?;
    tenant.restriction().is_some_and(|rights| may_follow(rights, &[]).is_err()).then_some(tenant)
}

#[tonic::async_trait]
impl Cursors for CursorService {
    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<CheckResponse>, Status> {
        self.serve(
            request,
            |driver, query| async move {
                driver.check_feed(query.after.map(Into::into)).await.map(|()| CheckResponse {})
            },
            |mut client, request| async move { client.check(request).await },
        )
        .await
    }

    async fn open(&self, request: Request<OpenRequest>) -> Result<Response<Cursor>, Status> {
        if let Some(tenant) = partial_reader(&request) {
            let OpenRequest { name, spans, reset, .. } = request.get_ref();
            let keeps_spans = self.check_stored(&tenant, name).await? && spans.is_empty() && !reset;
            if !keeps_spans {
                tenant
                    .check(CALL, |rights| may_follow(rights, spans))
                    .map_err(ServerError::from)?;
            }
        }
        self.serve(
            request,
            |driver, query| async move { driver.open_cursor(query).await },
            |mut client, request| async move { client.open(request).await },
        )
        .await
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<Cursor>, Status> {
        if let Some(tenant) = partial_reader(&request) {
            self.check_stored(&tenant, &request.get_ref().name).await?;
        }
        self.serve(
            request,
            |driver, query| async move { driver.commit_cursor(query).await },
            |mut client, request| async move { client.commit(request).await },
        )
        .await
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let tenant = partial_reader(&request);
        let mut cursors = self.list_all(request).await?;
        if let Some(rights) = tenant.as_ref().and_then(Tenant::restriction) {
            cursors.retain(|cursor| may_follow(rights, &cursor.spans).is_ok());
        }
        Ok(Response::new(ListResponse { cursors }))
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        if let Some(tenant) = partial_reader(&request) {
            self.check_stored(&tenant, &request.get_ref().name).await?;
        }
        self.serve(
            request,
            |driver, query| async move {
                Ok(DeleteResponse { existed: driver.delete_cursor(&query.name).await? })
            },
            |mut client, request| async move { client.delete(request).await },
        )
        .await
    }
}
