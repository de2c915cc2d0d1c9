//! The gRPC services: `Feed` for consumers, and `Changes` for other nodes.

use std::sync::Arc;

use cribwork_proto::cribwork::feed as wire;
use cribwork_proto::cribwork::feed::changes_server::Changes;
use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_proto::cribwork::feed::feed_server::Feed;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::requested_spans;
use cribwork_types::feed::Position;
use futures::future::{Either, select};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::aggregator::follow::Follower;
use crate::aggregator::round::Rounds;
use crate::aggregator::stores::Stores;
use crate::parts::FeedParts;
use crate::store::ChangeSource;

/// Maximum number of feeds and status requests that one node serves at a time.
const FEEDS_MAX: usize = 64;

/// Serves `cribwork.feed.Feed` and `cribwork.feed.Changes`. Cheap to clone.
#[derive(Clone)]
pub struct FeedService {
    stores: Stores,
    feeds: Arc<Semaphore>,
}

impl FeedService {
    /// Creates the service. It does nothing until a request arrives.
    pub fn new(parts: FeedParts) -> Self {
        let stores = Stores(ChangeSource::new(Arc::new(parts)));
        Self { stores, feeds: Arc::new(Semaphore::new(FEEDS_MAX)) }
    }

    /// Checks a request for the user keys in `spans`, and prepares its rounds. The permit counts it as an open feed.
    async fn rounds(
        &self,
        spans: &[wire::Span],
        after: Option<wire::Position>,
    ) -> Result<(Rounds, OwnedSemaphorePermit), Status> {
        let spans = requested_spans(spans)?;
        let permit = self.feeds.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| ServerError::Busy { what: "the node's list of open feeds" })?;
        self.stores.parts().cursors.check(Request::new(wire::CheckRequest { after })).await?;
        Ok((Rounds::new(self.stores.clone(), &spans), permit))
    }
}

#[tonic::async_trait]
impl Feed for FeedService {
    type FollowStream = ReceiverStream<Result<wire::FollowResponse, Status>>;

    async fn follow(
        &self,
        request: Request<wire::FollowRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let (parts, request) = (self.stores.0.parts.clone(), request.into_inner());
        parts.check_cluster(request.cluster_id)?;
        let (rounds, permit) = self.rounds(&request.spans, request.after.clone()).await?;
        let after = request.after.map(Position::from);
        let (responses, receiver) = mpsc::channel(1);
        let follower = Follower::new(rounds, request.unordered, responses.clone());
        parts.runtime.clone().spawn(Box::pin(async move {
            parts.metrics.open.inc();
            let serve = async {
                let run = Box::pin(follower.run(after));
                if let Either::Left((Err(error), _)) =
                    select(run, Box::pin(responses.closed())).await
                {
                    // The send fails if the consumer has gone.
                    drop(responses.send(Err(error.status())).await);
                }
            };
            parts.stop.run_until_cancelled(serve).await;
            parts.metrics.open.dec();
            drop(permit);
        }));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn status(
        &self,
        request: Request<wire::StatusRequest>,
    ) -> Result<Response<wire::StatusResponse>, Status> {
        let (rounds, _permit) = self.rounds(&request.get_ref().spans, None).await?;
        Ok(Response::new(rounds.status().await?))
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
