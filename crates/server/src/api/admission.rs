//! The layer before the gRPC router. It refuses the calls that the policy does not admit or that are meant for another
//! node, and meters the others.

use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_auth::ON_BEHALF_HEADER;
use cribwork_auth::rules::Rule;
use cribwork_net::{ConnectionInfo, InboundQuota, is_peer_call};
use cribwork_pd::{FORWARDED_METADATA, WrongPort};
use cribwork_proto::addressee::{CLUSTER_METADATA, STORE_METADATA};
use cribwork_proto::cribwork::security::TlsLevel;
use cribwork_rpc::admission::{self, Destination};
use cribwork_rpc::{OverTls, ServerError};
use cribwork_security::policy::Credentials;
use cribwork_security::{Guard, Session};
use cribwork_types::{BoxFuture, ClusterId, mutant};
use futures::future::{Either, ready};
use http::{Request, Response};
use tonic::Code;
use tonic::body::Body;
use tower::Service;

use super::http::NodeHandle;
use super::privileged::PrivilegedCall;
use super::{relaying, wrong_port};

#[derive(Clone)]
pub(super) struct Admission<S> {
    pub(super) inner: S,
    pub(super) node: NodeHandle,
    pub(super) guard: Arc<Guard>,
    pub(super) admission: Arc<admission::Admission>,
    pub(super) quota: Arc<InboundQuota>,
    pub(super) wrong_port: WrongPort,
}

impl<S> Admission<S> {
    /// Refuses a call that names another cluster or store. A node that is no member yet serves no data.
    fn check_addressee(&self, request: &Request<Body>) -> Result<(), ServerError> {
        let id = |name| request.headers().get(name)?.to_str().ok()?.parse::<u64>().ok();
        let Some(theirs) = id(CLUSTER_METADATA).map(ClusterId) else { return Ok(()) };
        let Ok((ours, store)) = self.node.identity() else { return Ok(()) };
        // A feed names its cluster in the request, and its own refusal tells the consumer to start again.
        let is_feed = request.uri().path() == "/cribwork.feed.Feed/Follow";
        if theirs != ours && !is_feed && !mutant!("addressee-unchecked") {
            return Err(ServerError::WrongCluster { ours, theirs });
        }
        let is_relayed = || relaying::target(request, &self.node).is_some();
        match id(STORE_METADATA).filter(|wanted| *wanted != store.get() && !is_relayed()) {
            None => Ok(()),
            Some(wanted) => Err(ServerError::NotFound(format!(
                "store {wanted} at the address of store {store}"
            ))),
        }
    }

    /// Checks the call, and attaches its connection's session and the caller whose rights apply.
    fn admit(&self, request: &mut Request<Body>) -> Result<Option<PrivilegedCall>, ServerError> {
        let connection = request.extensions().get::<ConnectionInfo>();
        let session = connection.ok_or(ServerError::Shutdown)?.session.clone();
        request.extensions_mut().insert(session.clone());
        if !self.guard.is_active() {
            return Ok(None);
        }
        let rule = self.guard.admit_call(&session, request.uri().path())?;
        if session.has_tls() {
            request.extensions_mut().insert(OverTls);
        }
        let authorizer = &self.guard.authorizer;
        let (caller, on_behalf) =
            (authorizer.caller(&session), request.headers_mut().remove(ON_BEHALF_HEADER));
        if session.credentials() != Credentials::Node {
            request.extensions_mut().insert(caller.clone());
            // Below this level, nodes may connect without a certificate.
            if self.guard.level() >= TlsLevel::Peers || self.guard.trusts_network {
                request.headers_mut().remove(FORWARDED_METADATA);
            }
        } else if let Some(user) = on_behalf {
            let address = caller.identity().address.clone();
            request
                .extensions_mut()
                .insert(authorizer.authority.on_behalf(user.as_bytes(), address));
        }
        // The first node has checked and audited a forwarded call.
        let is_privileged = matches!(rule, Rule::Cluster(_) | Rule::Setting)
            && !request.headers().contains_key(FORWARDED_METADATA);
        Ok(is_privileged.then(|| PrivilegedCall {
            guard: self.guard.clone(),
            caller: caller.clone(),
            rule,
        }))
    }

    /// Names the requester of a client's call. Returns where its response goes, if the port charges that: the key-value
    /// service charges its own responses, and those of the placement driver are small.
    fn attach_requester(&self, request: &mut Request<Body>) -> Option<Destination> {
        let path = request.uri().path();
        if is_peer_call(path) || path.starts_with("/pdpb.") {
            return None;
        }
        let session = request.extensions().get::<Arc<Session>>()?;
        if path.starts_with("/tikvpb.") || path.starts_with("/cribwork.txn.") {
            let requester = session.requester(&self.admission, request);
            request.extensions_mut().insert(requester);
            return None;
        }
        let session = session.clone();
        Some(session.attach_requester(&self.admission, request))
    }
}

impl<S> Service<Request<Body>> for Admission<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send, Error: Send>
        + Clone
        + Send
        + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let admitted =
            self.admit(&mut request).and_then(|call| self.check_addressee(&request).map(|()| call));
        if admitted.as_ref().err().is_none_or(|error| error.grpc_code() == Code::Unimplemented)
            && let Some(status) = wrong_port::check(&mut request, &self.wrong_port)
        {
            return Either::Right(Box::pin(ready(Ok(status.into_http()))));
        }
        let privileged = match admitted {
            Ok(call) => call,
            Err(error) => return Either::Right(Box::pin(ready(Ok(error.status().into_http())))),
        };
        let destination = self.attach_requester(&mut request);
        let request = self.quota.meter(request);
        let response: Self::Future = match privileged {
            None => Either::Left(self.inner.call(request)),
            Some(call) => Either::Right(Box::pin(call.run(self.inner.clone(), request))),
        };
        match destination {
            None => response,
            Some(to) => Either::Right(Box::pin(to.charging(Box::pin(response)))),
        }
    }
}
