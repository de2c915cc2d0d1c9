//! Calls to the `Changes` service of any store. Calls to this node's own store bypass gRPC.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::feed as wire;
use cribwork_proto::cribwork::feed::changes_client::ChangesClient;
use cribwork_rpc::ServerError;
use cribwork_rpc::feed_error::FeedError;
use cribwork_types::feed::{DESTROYED_CODE, TOO_OLD_CODE};
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{BoxFuture, RuntimeExt, StoreId};
use tokio::sync::oneshot;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::parts::FeedParts;
use crate::store::{ChangeSource, WAIT_MAX};

/// Timeout of a `Resolve` or `Scan` call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed `Scan` call.
const SCAN_RETRY: Duration = Duration::from_millis(25);
/// How long a failed `Wait` call takes, so that an unreachable store does not cause continuous rounds.
const WAIT_RETRY: Duration = Duration::from_millis(100);

/// True for the errors that no retry and no other store can fix.
pub(super) fn is_final(error: &ServerError) -> bool {
    matches!(error, ServerError::Remote { code, .. } if code == TOO_OLD_CODE || code == DESTROYED_CODE)
}

/// A client of all stores. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Stores(pub(crate) Arc<ChangeSource>);

impl Stores {
    pub(crate) fn parts(&self) -> &FeedParts {
        &self.0.parts
    }

    /// The stores that may lead a range.
    pub(super) fn all(&self) -> Vec<StoreId> {
        let stores = self.parts().addresses.all().into_iter();
        stores.filter(|info| !info.is_decommissioned()).map(|info| info.id).collect()
    }

    /// Runs in its own task. A round often ends before all stores have responded, and cancelling calls at that rate
    /// would exceed HTTP/2's limits on stream resets.
    pub(super) fn resolve(
        &self,
        store: StoreId,
        request: wire::ResolveRequest,
    ) -> BoxFuture<(StoreId, Result<wire::ResolveResponse, ServerError>)> {
        let ((done, outcome), stores) = (oneshot::channel(), self.clone());
        self.parts().runtime.spawn_request(Box::pin(async move {
            let response =
                match store == stores.parts().store {
                    true => stores.0.resolve(request).await,
                    false => {
                        stores
                            .remote(store, CALL_TIMEOUT, |mut it| async move {
                                it.resolve(request).await
                            })
                            .await
                    }
                };
            drop(done.send(response));
        }));
        Box::pin(async move { (store, outcome.await.unwrap_or(Err(ServerError::Shutdown))) })
    }

    /// Scans one page, and retries for `limit` while its range moves. Runs in its own task, so that a feed whose
    /// consumer has stopped reading neither holds a store's turn nor runs into a timeout.
    pub(super) fn scan(
        &self,
        request: wire::ScanRequest,
        limit: Duration,
    ) -> BoxFuture<Result<wire::ScanResponse, ServerError>> {
        let ((done, outcome), stores) = (oneshot::channel(), self.clone());
        self.parts().runtime.spawn_request(Box::pin(async move {
            let runtime = &stores.parts().runtime;
            let deadline = runtime.now() + limit;
            let page = loop {
                match stores.scan_at_leader(request.clone()).await {
                    Ok(page) => break Ok(page),
                    Err(error) if is_final(&error) => break Err(error),
                    Err(error) if done.is_closed() || runtime.now() >= deadline => {
                        let why = format!("cannot scan for changes: {error}");
                        break Err(FeedError::Unavailable(why).into());
                    }
                    Err(_) => runtime.sleep(SCAN_RETRY).await,
                }
            };
            drop(done.send(page));
        }));
        Box::pin(async move { outcome.await.unwrap_or(Err(ServerError::Shutdown)) })
    }

    /// Scans a page at the leader of the range in which the request's span starts.
    async fn scan_at_leader(
        &self,
        request: wire::ScanRequest,
    ) -> Result<wire::ScanResponse, ServerError> {
        let start = request.span.as_ref().map(|span| span.start.clone()).unwrap_or_default();
        let leader = self.parts().client.locate(&start).await?.leader;
        match leader.ok_or_else(|| ServerError::NotFound("the range's leader".to_owned()))? {
            store if store == self.parts().store => self.0.clone().scan(request).await,
            store => {
                self.remote(store, CALL_TIMEOUT, |mut it| async move { it.scan(request).await })
                    .await
            }
        }
    }

    /// Completes when a round is worthwhile: `store` has a new commit, or the call has ended for another reason.
    pub(super) fn wait(&self, store: StoreId, request: wire::WaitRequest) -> BoxFuture<StoreId> {
        let stores = self.clone();
        Box::pin(async move {
            if store == stores.parts().store {
                // It refuses only spans that no feed can have.
                drop(stores.0.wait(request).await);
            } else if stores
                .remote(
                    store,
                    WAIT_MAX + CALL_TIMEOUT,
                    |mut it| async move { it.wait(request).await },
                )
                .await
                .is_err()
            {
                stores.parts().runtime.sleep(WAIT_RETRY).await;
            }
            store
        })
    }

    async fn remote<T, F>(
        &self,
        store: StoreId,
        limit: Duration,
        call: impl FnOnce(ChangesClient<Channel>) -> F + Send,
    ) -> Result<T, ServerError>
    where
        T: Send,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let FeedParts { addresses, peers, runtime, .. } = self.parts();
        let missing = || ServerError::NotFound(format!("the address of store {store}"));
        let address = addresses.get(store).ok_or_else(missing)?.address;
        let client = ChangesClient::new(peers.channel(&address).await?);
        match runtime
            .timeout(limit, call(client.max_decoding_message_size(MESSAGE_BYTES_MAX)))
            .await
        {
            Ok(response) => Ok(response?.into_inner()),
            Err(_) => {
                peers.forget(&address);
                Err(ServerError::Timeout { what: "a request for changes" })
            }
        }
    }
}
