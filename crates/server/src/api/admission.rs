//! The layer before the gRPC router. It refuses the calls that the TLS level does not admit, and meters the others.

use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_rpc::{OverTls, ServerError};
use futures::future::{Either, Ready, ready};
use http::{Request, Response};
use tonic::body::Body;
use tower::Service;

use crate::net::{ConnectionInfo, InboundQuota};
use crate::security::Guard;
use crate::security::policy::Caller;

#[derive(Clone)]
pub(super) struct Admission<S> {
    pub(super) inner: S,
    pub(super) guard: Arc<Guard>,
    pub(super) quota: Arc<InboundQuota>,
}

impl<S> Admission<S> {
    /// Checks the call, and attaches its connection's session.
    fn admit(&self, request: &mut Request<Body>) -> Result<(), ServerError> {
        let connection = request.extensions().get::<ConnectionInfo>();
        let session = connection.ok_or(ServerError::Shutdown)?.session.clone();
        self.guard.admit_call(&session, request.uri().path())?;
        if session.caller() != Caller::Plaintext {
            request.extensions_mut().insert(OverTls);
        }
        request.extensions_mut().insert(session);
        Ok(())
    }
}

impl<S: Service<Request<Body>, Response = Response<Body>>> Service<Request<Body>> for Admission<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        match self.admit(&mut request) {
            Ok(()) => Either::Left(self.inner.call(self.quota.meter(request))),
            Err(error) => Either::Right(ready(Ok(error.status().into_http()))),
        }
    }
}
