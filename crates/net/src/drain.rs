//! Lets ports finish their requests before the node stops (docs/decisions/0084).
//!
//! A port that drains accepts no connection and sends GOAWAY. A stream that carries many requests would outlast that,
//! so its input ends with [`ServerError::Shutdown`]. Its service responds to what it has read, and then passes the
//! status on. Other streams, such as watches, run until the node stops, and their clients resume them elsewhere.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cribwork_kv::gateway::BATCH_PATH;
use cribwork_proto::addressee::FORWARDED_HOST;
use cribwork_rpc::ServerError;
use cribwork_rpc::connection_limiter::ConnectionLimiter;
use cribwork_types::{BoxFuture, Runtime};
use futures::TryFutureExt;
use futures::future::Either;
use http::{Request, Response};
use http_body::Frame;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::{TaskTrackerToken, TrackedFuture};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::inbound_quota::is_peer_call;

/// The streams that carry many requests.
const REQUEST_STREAMS: [&str; 3] = [BATCH_PATH, "/pdpb.PD/Tso", "/cribwork.relay.Relay/Exchange"];
/// A long poll, which its caller repeats.
const FEED_WAIT: &str = "/cribwork.feed.Changes/Wait";
/// How long a connection that stays open may still bring a request: the round trip of a distant client.
const LINGER: Duration = Duration::from_millis(400);
/// How long requests have to finish. One that waits for an etcd lock may never do so.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

/// The requests in flight on some ports.
#[derive(Clone)]
pub struct Drain {
    /// Cancelled when the ports must take no new requests.
    pub begun: CancellationToken,
    pub requests: TaskTracker,
    ports: Arc<[Weak<ConnectionLimiter>]>,
}

impl Drain {
    /// The drain of `ports`. It begins at `stop` at the latest.
    pub fn new(
        stop: &CancellationToken,
        ports: impl IntoIterator<Item = Weak<ConnectionLimiter>>,
    ) -> Self {
        let ports = ports.into_iter().collect();
        Self { begun: stop.child_token(), requests: TaskTracker::new(), ports }
    }

    pub fn has_clients(&self) -> bool {
        self.ports.iter().filter_map(Weak::upgrade).any(|port| port.has_clients())
    }

    /// Begins the drain, and waits until no request is in flight or on its way.
    pub async fn run(&self, runtime: &dyn Runtime) {
        self.begun.cancel();
        let begun = runtime.now();
        let mut busy_at = begun;
        while runtime.now() < begun + DRAIN_TIMEOUT {
            let now = runtime.now();
            if !self.requests.is_empty() {
                busy_at = now;
            } else if now >= busy_at + if self.has_clients() { LINGER } else { POLL * 2 } {
                return;
            }
            runtime.sleep(POLL).await;
        }
        let requests = self.requests.len();
        tracing::info!(requests, "stopping although some requests have not finished");
    }
}

/// The layer that counts the gRPC port's requests.
#[derive(Clone)]
pub struct Draining<S> {
    pub inner: S,
    pub drain: Drain,
}

impl<S> Service<Request<Body>> for Draining<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<TrackedFuture<S::Future>, BoxFuture<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if is_peer_call(path) || path == FEED_WAIT {
            return Either::Right(Box::pin(self.inner.call(request)));
        }
        if !REQUEST_STREAMS.contains(&path) {
            return Either::Left(self.drain.requests.track_future(self.inner.call(request)));
        }
        // A token of its own, because each poll locks it.
        let begun = Box::pin(self.drain.begun.child_token().cancelled_owned());
        let _token = self.drain.requests.token();
        let is_forwarded = request.headers().get(FORWARDED_HOST).is_some_and(|it| !it.is_empty());
        let request = request.map(|body| Body::new(Requests { body, begun, is_forwarded }));
        let response = self.inner.call(request);
        let counted = |it: Response<Body>| it.map(|body| Body::new(Responses { body, _token }));
        Either::Right(Box::pin(response.map_ok(counted)))
    }
}

type NextFrame = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// The input of a request stream, which fails once the drain has begun.
struct Requests {
    body: Body,
    begun: Pin<Box<WaitForCancellationFutureOwned>>,
    /// It becomes a request to another store. A failure would reset that, and lose the responses in flight.
    is_forwarded: bool,
}

impl http_body::Body for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        match self.begun.as_mut().poll(context) {
            Poll::Ready(()) if self.is_forwarded => Poll::Ready(None),
            Poll::Ready(()) => Poll::Ready(Some(Err(ServerError::Shutdown.status()))),
            Poll::Pending => Pin::new(&mut self.body).poll_frame(context),
        }
    }
}

/// The output of a request stream, which counts as one request until it ends.
struct Responses {
    body: Body,
    _token: TaskTrackerToken,
}

impl http_body::Body for Responses {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
