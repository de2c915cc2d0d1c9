//! Counts the bytes of responses as they arrive. tonic shows a message only once it is complete.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use cribwork_proto::addressee::Addressed;
use cribwork_types::BoxFuture;
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};

/// A connection that counts the bytes of its responses. Clones share the count.
#[derive(Clone)]
pub(super) struct Metered {
    channel: Addressed,
    received: Arc<AtomicU64>,
}

impl Metered {
    pub(super) fn new(channel: Addressed) -> Self {
        Self { channel, received: Arc::default() }
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }
}

impl Service<Request<Body>> for Metered {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::<Request<Body>>::poll_ready(&mut self.channel, context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (response, received) = (self.channel.call(request), self.received.clone());
        Box::pin(async move {
            let (head, body) = response.await?.into_parts();
            let body = MeteredBody { body: Body::new(body), received };
            Ok(Response::from_parts(head, Body::new(body)))
        })
    }
}

struct MeteredBody {
    body: Body,
    received: Arc<AtomicU64>,
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = http_body::Body::poll_frame(Pin::new(&mut self.body), context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(bytes) = frame.data_ref()
        {
            self.received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        http_body::Body::is_end_stream(&self.body)
    }
}
