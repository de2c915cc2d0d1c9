//! The gRPC services of one namespace, behind their admission check.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock, Weak};

use cribwork_net::InboundQuota;
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::Charging;
use cribwork_security::Session;
use cribwork_types::namespace::Name;
use cribwork_types::{BoxFuture, Runtime};
use futures::future::{Either, ready};
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthService;
use tower::Service;

use super::auth;
use super::call_metrics::{CallMetrics, Counted};
use crate::host::Host;

/// The future response to an admitted call.
pub(super) type Call = Either<
    Charging<<Routes as Service<Request<Body>>>::Future>,
    BoxFuture<Result<Response<Body>, Infallible>>,
>;

/// The future response to any request.
pub(super) type Responding = Counted<Call>;

/// What the connections of one port share.
pub(super) struct Services {
    pub(super) node: Weak<dyn Host>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) name: Name,
    pub(super) quota: Arc<InboundQuota>,
    pub(super) message_bytes_max: usize,
    pub(super) calls: Arc<CallMetrics>,
    /// The origins of the web pages that may use the gateway.
    pub(super) origins: Vec<String>,
    /// Set at the first call after the node has become a member.
    routes: OnceLock<Routes>,
}

impl Services {
    /// `advertised` is the `host:port` that clients are told.
    pub(super) fn new(node: &Arc<dyn Host>, name: Name, advertised: &str) -> Self {
        let mut origins = node.config().port_of(&name).cors;
        // Some WebSocket libraries send the port's own origin. It serves no page, so no browser does.
        origins.extend([format!("http://{advertised}"), format!("https://{advertised}")]);
        let message_bytes_max = node.config().member().limits.message_bytes();
        Self {
            origins,
            calls: CallMetrics::new(node.runtime().clone()),
            node: Arc::downgrade(node),
            runtime: node.runtime().clone(),
            name,
            quota: Arc::new(InboundQuota::with_message_limit(
                message_bytes_max,
                node.inbound_bytes(),
            )),
            message_bytes_max,
            routes: OnceLock::new(),
        }
    }

    /// As [`Services::call`], but counts the call, and turns a refusal into a response.
    pub(super) fn respond(&self, session: &Arc<Session>, request: Request<Body>) -> Responding {
        let call = self.calls.start(request.uri().path());
        let inner = match self.call(session, request) {
            Ok(started) => started,
            Err(status) => Call::Right(Box::pin(ready(Ok(status.into_http())))),
        };
        Counted { inner, call }
    }

    /// Admits a gRPC call that arrived on `session`, and starts it.
    pub(super) fn call(
        &self,
        session: &Arc<Session>,
        mut request: Request<Body>,
    ) -> Result<Call, Status> {
        let node = self.node.upgrade().ok_or(ServerError::Shutdown)?;
        let admission = auth::admit(&*node, &self.name, session, &mut request)?;
        let etcd = node.etcd()?;
        let routes = self.routes.get_or_init(|| {
            let health = HealthService::from_health_reporter(node.health());
            let routes = etcd.api(&self.name).routes();
            routes
                .add_service(auth::service(self.node.clone(), self.name.clone()))
                .add_service(HealthServer::new(health))
                .prepare()
        });
        // The router is reference-counted, and always ready.
        let mut routes = routes.clone();
        if admission == auth::Admission::Admitted {
            let to = session.attach_requester(node.admission(), &mut request);
            return Ok(Either::Left(to.charging(routes.call(request))));
        }
        let (name, session) = (self.name.clone(), session.clone());
        Ok(Either::Right(Box::pin(async move {
            let admitted = auth::admit_after_refresh(&*node, &name, &session, &mut request).await;
            let to = session.attach_requester(node.admission(), &mut request);
            drop(node);
            match admitted {
                Ok(()) => to.charging(routes.call(request)).await,
                Err(status) => Ok(status.into_http()),
            }
        })))
    }
}
