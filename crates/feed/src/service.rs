//! The gRPC services: `Feed` for consumers, and `Changes` for other nodes.

use std::future::pending;
use std::sync::Arc;

use cribwork_auth::{Access, Caller, Space};
use cribwork_proto::cribwork::feed as wire;
use cribwork_proto::cribwork::feed::changes_server::Changes;
use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_proto::cribwork::feed::feed_server::Feed;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::{FeedError, may_follow, requested_spans};
use cribwork_types::feed::Position;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::aggregator::follow::Follower;
use crate::aggregator::round::Rounds;
use crate::aggregator::scope::FeedScope;
use crate::aggregator::stores::Stores;
use crate::parts::FeedParts;
use crate::places::{Call, Places, Purpose};
use crate::store::ChangeSource;

/// The names of the calls in the audit log.
const FOLLOW: &str = "/cribwork.feed.Feed/Follow";
const STATUS: &str = "/cribwork.feed.Feed/Status";

/// Serves `cribwork.feed.Feed` and `cribwork.feed.Changes`. Cheap to clone.
#[derive(Clone)]
pub struct FeedService {
    stores: Stores,
    places: Arc<Places>,
}

impl FeedService {
    /// Creates the service. It does nothing until a request arrives.
    pub fn new(parts: FeedParts) -> Self {
        let stores = Stores(ChangeSource::new(Arc::new(parts)));
        Self { stores, places: Arc::new(Places::new()) }
    }

    /// Checks the keys and the position of a request, and prepares its rounds.
    async fn rounds(
        &self,
        check: wire::CheckRequest,
        scope: wire::Scope,
    ) -> Result<Rounds, Status> {
        let spans = requested_spans(&check.spans)?;
        self.stores.parts().cursors.check(Request::new(check)).await?;
        let scope = FeedScope::of(self.stores.parts(), scope, &spans).await?;
        Ok(Rounds::new(self.stores.clone(), &spans).in_scope(scope))
    }
}

/// Refuses a request for another cluster. Returns what the placement leader must check.
fn position_check(
    parts: &FeedParts,
    request: &wire::FollowRequest,
) -> Result<wire::CheckRequest, ServerError> {
    parts.check_cluster(request.cluster_id).map_err(|error| match (error, &request.after) {
        (ServerError::WrongCluster { ours, theirs }, Some(_)) => {
            FeedError::OtherCluster { ours, theirs }.into()
        }
        (error, _) => error,
    })?;
    if request.identified && request.cluster_id == 0 {
        return Err(ServerError::Invalid("an identified position needs a cluster id".to_owned()));
    }
    let spans = request.spans.clone();
    let after = request.after.clone();
    let wire::FollowRequest { identified, history_id, .. } = *request;
    Ok(wire::CheckRequest { spans, after, identified, history_id })
}

#[tonic::async_trait]
impl Feed for FeedService {
    type FollowStream = ReceiverStream<Result<wire::FollowResponse, Status>>;

    async fn follow(
        &self,
        request: Request<wire::FollowRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let parts = self.stores.0.parts.clone();
        let request = request.into_inner();
        let scope = request.scope();
        if let Some(caller) = &caller {
            caller
                .check(FOLLOW, |rights| may_follow(rights.in_scope(scope), &request.spans))
                .map_err(ServerError::from)?;
        }
        let tenant = caller.as_ref().and_then(Caller::tenant);
        let check = position_check(&parts, &request)?;
        let purpose = Purpose::of(request.backup, scope);
        let place = self.places.take(Call::Follow, purpose, tenant.as_ref())?;
        let rounds = self.rounds(check.clone(), scope).await?;
        let after = request.after.map(Position::from);
        let (responses, receiver) = mpsc::channel(1);
        let follower = Follower::new(rounds, request.unordered, responses.clone()).checking(check);
        parts.runtime.clone().spawn_request(Box::pin(async move {
            parts.metrics.open.inc();
            let denied = async {
                let Some(caller) = &caller else { return pending().await };
                caller
                    .until_denied(FOLLOW, |rights| {
                        may_follow(rights.in_scope(scope), &request.spans)
                    })
                    .await
            };
            let serve = async {
                let forfeited = async {
                    let Some(caller) = &caller else { return pending().await };
                    place.until_forfeited(caller).await
                };
                let ended = tokio::select! {
                    biased;
                    denied = denied => Some(ServerError::from(denied)),
                    error = forfeited => Some(error),
                    ended = Box::pin(follower.run(after)) => ended.err(),
                    () = responses.closed() => None,
                };
                // Before the send, which waits for a consumer that may never read again.
                drop(place);
                if let Some(error) = ended {
                    // The send fails if the consumer has gone.
                    drop(responses.send(Err(error.status())).await);
                }
            };
            parts.stop.run_until_cancelled(serve).await;
            parts.metrics.open.dec();
        }));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn status(
        &self,
        request: Request<wire::StatusRequest>,
    ) -> Result<Response<wire::StatusResponse>, Status> {
        let scope = request.get_ref().scope();
        let spans = &request.get_ref().spans;
        let mut tenant = request.extensions().get().and_then(Caller::tenant);
        if let Some(tenant) = &mut tenant {
            tenant.set_scope(scope);
            tenant.check(STATUS, |rights| may_follow(rights, spans)).map_err(ServerError::from)?;
        }
        let purpose = Purpose::of(request.get_ref().backup, scope);
        let _place = self.places.take(Call::Status, purpose, tenant.as_ref())?;
        let check = wire::CheckRequest { spans: spans.clone(), ..Default::default() };
        let rounds = self.rounds(check, scope).await?;
        let mut status = rounds.status().await?;
        if let Some(rights) = tenant.as_ref().and_then(|tenant| tenant.restriction())
            && let Some(blocker) = &mut status.blocker
        {
            for key in [&mut blocker.key, &mut blocker.primary] {
                if !rights.allows(Access::Read, Space::Txn, key) {
                    key.clear();
                }
            }
        }
        Ok(Response::new(status))
    }
}

#[tonic::async_trait]
impl Changes for FeedService {
    async fn resolve(
        &self,
        request: Request<wire::ResolveRequest>,
    ) -> Result<Response<wire::ResolveResponse>, Status> {
        Ok(Response::new(self.stores.0.resolve(request.into_inner()).await?))
    }

    async fn scan(
        &self,
        request: Request<wire::ScanRequest>,
    ) -> Result<Response<wire::ScanResponse>, Status> {
        Ok(Response::new(self.stores.0.clone().scan(request.into_inner()).await?))
    }

    async fn wait(
        &self,
        request: Request<wire::WaitRequest>,
    ) -> Result<Response<wire::WaitResponse>, Status> {
        Ok(Response::new(self.stores.0.wait(request.into_inner()).await?))
    }
}
