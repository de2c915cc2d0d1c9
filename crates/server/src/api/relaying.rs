//! The layer that passes a call on to the member that `tikv-forwarded-host` names (docs/decisions/0114).
//!
//! It comes after the checks of this node, and relays only the services that a client needs from one particular node.
//! `tikvpb.Tikv` forwards by itself, and any node serves the others.

use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_kv::gateway::Forwarder;
use cribwork_proto::addressee::FORWARDED_HOST;
use cribwork_types::BoxFuture;
use futures::future::Either;
use http::{HeaderValue, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::http::NodeHandle;

const RELAYED: [&str; 3] = ["/cribwork.txn.", "/cribwork.monitor.", "/cribwork.inspect."];

/// The other member that `request` is meant for, if there is one.
pub(super) fn target<'r>(request: &'r Request<Body>, node: &NodeHandle) -> Option<&'r HeaderValue> {
    let path = request.uri().path();
    let host = request.headers().get(FORWARDED_HOST)?;
    let is_relayed = path.starts_with("/tikvpb.") || RELAYED.iter().any(|it| path.starts_with(it));
    (is_relayed && !host.is_empty() && host != node.address()).then_some(host)
}

#[derive(Clone)]
pub(super) struct Relaying<S> {
    pub(super) inner: S,
    pub(super) node: NodeHandle,
    pub(super) forwarder: Arc<Forwarder>,
}

impl<S> Service<Request<Body>> for Relaying<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let target = target(&request, &self.node).cloned();
        if target.is_some() && request.uri().path().starts_with("/tikvpb.") {
            return Either::Left(self.inner.call(request));
        }
        request.headers_mut().remove(FORWARDED_HOST);
        let Some(host) = target else { return Either::Left(self.inner.call(request)) };
        let (forwarder, identity) = (self.forwarder.clone(), self.node.identity());
        let forwarded = async move { forwarder.forward(identity?.0, &host, request).await };
        Either::Right(Box::pin(
            async move { Ok(forwarded.await.unwrap_or_else(Status::into_http)) },
        ))
    }
}
