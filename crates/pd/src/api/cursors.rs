//! The `Cursors` service. Every call runs on the placement leader.
//!
//! A user sees and changes only the cursors whose keys it may read. The node that receives a change checks that, and
//! the leader makes the change only if the cursor is still the one that was checked.

use std::time::Duration;

use cribwork_auth::{Access, Caller, Need, Rights, Tenant};
use cribwork_multiraft::RaftError;
use cribwork_proto::cribwork::feed::cursors_client::CursorsClient;
use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_proto::cribwork::feed::{
    CheckRequest, CheckResponse, CommitRequest, Cursor, DeleteRequest, DeleteResponse, ListRequest,
    ListResponse, OpenRequest, RecordRestoreRequest, RecordRestoreResponse, Scope, Span,
};
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::{FeedError, may_access, may_follow};
use cribwork_types::keyspace::Prefix;
use cribwork_types::{BoxFuture, KeyRange, Timestamp};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::leader::{PlacementDriver, forwarded, is_forwarded};

/// Timeout of a forwarded call.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The size limit of a forwarded response: the largest list of cursors.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Metadata key of the generation for which a change was checked. It only restricts, so any caller may send it.
const CHECKED_METADATA: &str = "cribwork-checked-generation";
/// Attempts to check and make a change, if other changes of its cursor intervene.
const CHANGE_ATTEMPTS: usize = 4;

/// The name of these calls in the audit log.
const CALL: &str = "/cribwork.feed.Cursors";

/// A request that changes one cursor.
trait CursorChange: Clone + Send + Sync + 'static {
    fn cursor_name(&self) -> &str;

    /// The spans that it gives the cursor; `None` if it keeps them.
    fn new_spans(&self, _exists: bool) -> Option<&[Span]> {
        None
    }
}

impl CursorChange for OpenRequest {
    fn cursor_name(&self) -> &str {
        &self.name
    }

    fn new_spans(&self, exists: bool) -> Option<&[Span]> {
        (!exists || self.reset || !self.spans.is_empty()).then_some(self.spans.as_slice())
    }
}

impl CursorChange for CommitRequest {
    fn cursor_name(&self) -> &str {
        &self.name
    }
}

impl CursorChange for DeleteRequest {
    fn cursor_name(&self) -> &str {
        &self.name
    }
}

fn with_checked<Q>(mut request: Request<Q>, checked: Option<u64>) -> Request<Q> {
    if let Some(generation) = checked {
        request.metadata_mut().insert(CHECKED_METADATA, MetadataValue::from(generation));
    }
    request
}

fn checked_of<Q>(request: &Request<Q>) -> Option<u64> {
    request.metadata().get(CHECKED_METADATA)?.to_str().ok()?.parse().ok()
}

/// Serves `cribwork.feed.Cursors` and `cribwork.backups.Backups` on any node.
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
        local: fn(PlacementDriver, Q, Option<u64>) -> L,
        remote: fn(CursorsClient<Channel>, Request<Q>) -> F,
    ) -> Result<Response<R>, Status>
    where
        Q: Clone + Send + Sync + 'static,
        R: Send + 'static,
        L: Future<Output = Result<R, ServerError>> + Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let client =
            |channel| CursorsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        self.serve_with(client, request, local, remote).await
    }

    /// Runs `local` if this node is the placement leader, and otherwise `remote` with a `client` of the leader.
    pub(super) async fn serve_with<C, Q, R, L, F>(
        &self,
        client: fn(Channel) -> C,
        request: Request<Q>,
        local: fn(PlacementDriver, Q, Option<u64>) -> L,
        remote: fn(C, Request<Q>) -> F,
    ) -> Result<Response<R>, Status>
    where
        C: Send + 'static,
        Q: Clone + Send + Sync + 'static,
        R: Send + 'static,
        L: Future<Output = Result<R, ServerError>> + Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let checked = checked_of(&request);
        let (was_forwarded, query) = (is_forwarded(&request), request.into_inner());
        let here = || -> BoxFuture<Result<R, ServerError>> {
            Box::pin(local(self.driver.clone(), query.clone(), checked))
        };
        let there = |address: String| -> BoxFuture<Result<R, ServerError>> {
            let (driver, query) = (self.driver.clone(), query.clone());
            Box::pin(async move {
                let client = client(driver.parts().peers.channel(&address).await?);
                Ok(remote(client, with_checked(forwarded(driver.cluster(), query), checked))
                    .await?
                    .into_inner())
            })
        };
        match self.driver.route_command(was_forwarded, FORWARD_TIMEOUT, here, there).await {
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
            |driver, _, _| async move { Ok(ListResponse { cursors: driver.list_cursors().await? }) },
            |mut client, request| async move { client.list(request).await },
        );
        Ok(listed.await?.into_inner().cursors)
    }

    /// Checks that `tenant` may read the cursor's keys before and after `query`. Returns the cursor's generation, or 0
    /// if there is no such cursor.
    async fn check_change<Q: CursorChange>(
        &self,
        tenant: &Tenant,
        query: &Q,
    ) -> Result<u64, Status> {
        let cursors = self.list_all(Request::new(ListRequest {})).await?;
        let stored = cursors.iter().find(|cursor| cursor.name == query.cursor_name());
        let needs = |rights: &Rights| {
            stored.map_or(Ok(()), |cursor| may_see(rights, cursor))?;
            let Some(spans) = query.new_spans(stored.is_some()) else { return Ok(()) };
            let keys: Vec<KeyRange> = spans.iter().cloned().map(Into::into).collect();
            may_follow(rights, spans).or_else(|need| match Prefix::of_spans(&keys) {
                Some(_) => may_follow(rights.in_scope(Scope::Keyspace), spans),
                None => Err(need),
            })
        };
        tenant.check(CALL, needs).map_err(ServerError::from)?;
        Ok(stored.map_or(0, |cursor| cursor.generation))
    }

    /// As [`Self::serve`], within the caller's rights.
    async fn serve_change<Q, R, L, F>(
        &self,
        request: Request<Q>,
        local: fn(PlacementDriver, Q, Option<u64>) -> L,
        remote: fn(CursorsClient<Channel>, Request<Q>) -> F,
    ) -> Result<Response<R>, Status>
    where
        Q: CursorChange,
        R: Send + 'static,
        L: Future<Output = Result<R, ServerError>> + Send + 'static,
        F: Future<Output = Result<Response<R>, Status>> + Send + 'static,
    {
        let Some(tenant) = partial_reader(&request) else {
            return self.serve(request, local, remote).await;
        };
        let query = request.into_inner();
        for _ in 0..CHANGE_ATTEMPTS {
            let generation = self.check_change(&tenant, &query).await?;
            let request = with_checked(Request::new(query.clone()), Some(generation));
            match self.serve(request, local, remote).await {
                Err(status) if status.code() == Code::Aborted => {}
                result => return result,
            }
        }
        let why = "other calls keep opening or deleting this cursor".to_owned();
        Err(ServerError::from(FeedError::Unavailable(why)).status())
    }
}

fn may_see(rights: &Rights, cursor: &Cursor) -> Result<(), Need> {
    let scope = if cursor.keyspace.is_empty() { Scope::V1 } else { Scope::Keyspace };
    may_follow(rights.in_scope(scope), &cursor.spans)
}

fn check_access<Q>(
    request: &Request<Q>,
    access: Access,
    spans: &[Span],
) -> Result<(), ServerError> {
    let Some(tenant) = request.extensions().get().and_then(Caller::tenant) else { return Ok(()) };
    Ok(tenant.check(CALL, |rights| may_access(rights, access, spans))?)
}

/// The caller, unless it needs no check because it may read all keys.
pub(super) fn partial_reader<Q>(request: &Request<Q>) -> Option<Tenant> {
    let tenant = request.extensions().get().and_then(Caller::tenant)?;
    tenant
        .restriction()
        .is_some_and(|rights| may_follow(rights.in_scope(Scope::All), &[]).is_err())
        .then_some(tenant)
}

#[tonic::async_trait]
impl Cursors for CursorService {
    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<CheckResponse>, Status> {
        // The result shows when these keys were restored.
        if !request.get_ref().spans.is_empty() {
            check_access(&request, Access::Read, &request.get_ref().spans)?;
        }
        let checked = self.serve(
            request,
            |driver, query, _| async move { driver.check_feed(query).await },
            |mut client, request| async move { client.check(request).await },
        );
        let response = checked.await?;
        self.driver.parts().clock.observe(Timestamp(response.get_ref().now));
        Ok(response)
    }

    async fn record_restore(
        &self,
        request: Request<RecordRestoreRequest>,
    ) -> Result<Response<RecordRestoreResponse>, Status> {
        check_access(&request, Access::Write, &request.get_ref().spans)?;
        self.serve(
            request,
            |driver, query, _| async move {
                driver.record_restore(&query.spans).await.map(|()| RecordRestoreResponse {})
            },
            |mut client, request| async move { client.record_restore(request).await },
        )
        .await
    }

    async fn open(&self, request: Request<OpenRequest>) -> Result<Response<Cursor>, Status> {
        self.serve_change(
            request,
            |driver, query, checked| async move { driver.open_cursor(query, checked).await },
            |mut client, request| async move { client.open(request).await },
        )
        .await
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<Cursor>, Status> {
        self.serve_change(
            request,
            |driver, query, checked| async move { driver.commit_cursor(query, checked).await },
            |mut client, request| async move { client.commit(request).await },
        )
        .await
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let tenant = partial_reader(&request);
        let mut cursors = self.list_all(request).await?;
        if let Some(rights) = tenant.as_ref().and_then(Tenant::restriction) {
            cursors.retain(|cursor| may_see(rights, cursor).is_ok());
        }
        Ok(Response::new(ListResponse { cursors }))
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        self.serve_change(
            request,
            |driver, query, checked| async move {
                Ok(DeleteResponse { existed: driver.delete_cursor(&query.name, checked).await? })
            },
            |mut client, request| async move { client.delete(request).await },
        )
        .await
    }
}
