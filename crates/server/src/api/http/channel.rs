//! [`LocalChannel`]: gRPC calls to a node in the same process.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_auth::Caller;
use cribwork_auth::rules::{self, Rule};
use cribwork_proto::cribwork::monitor::monitor_server::MonitorServer;
use cribwork_rpc::ServerError;
use cribwork_security::check_rule;
use cribwork_types::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;
use tower::Service;

use super::NodeHandle;
use crate::api::monitor_service::MonitorService;
use crate::api::privileged::PrivilegedCall;

type Call = BoxFuture<Result<Response<Body>, Infallible>>;

/// A transport for generated gRPC clients that calls a node's services directly. It has no timeout, and cannot change
/// the security policy. Cheap to clone.
#[derive(Clone)]
pub struct LocalChannel {
    pub(super) node: NodeHandle,
    /// `None` for the node itself.
    pub(super) caller: Option<Caller>,
}

fn unknown(path: &str) -> ServerError {
    ServerError::NotFound(format!("the method {path}"))
}

impl LocalChannel {
    fn admit(&self, mut request: Request<Body>) -> Result<Call, ServerError> {
        let guard = self.node.guard().clone();
        let Some(caller) = self.caller.clone().filter(|_| guard.is_active()) else {
            return self.dispatch(request);
        };
        let path = request.uri().path();
        let rule = rules::of_method(path).filter(|rule| *rule != Rule::Node);
        let rule = rule.ok_or_else(|| unknown(path))?;
        check_rule(&caller, rule, path)?;
        request.extensions_mut().insert(caller.clone());
        if !matches!(rule, Rule::Cluster(_) | Rule::Setting) {
            return self.dispatch(request);
        }
        Ok(Box::pin(PrivilegedCall { guard, caller, rule }.run(self.node.channel(), request)))
    }

    fn dispatch(&self, request: Request<Body>) -> Result<Call, ServerError> {
        let (state, uri) = (self.node.state()?, request.uri().clone());
        let mut gates = state.gates.clone();
        Ok(match uri.path().split('/').nth(1).unwrap_or_default() {
            "tikvpb.Tikv" => gates.tikv.call(request),
            "pdpb.PD" => gates.pd.call(request),
            "cribwork.txn.Txn" => gates.txn.call(request),
            "cribwork.admin.Admin" => gates.admin.call(request),
            "cribwork.feed.Feed" => gates.feed.call(request),
            "cribwork.backups.Backups" => gates.backups.call(request),
            "cribwork.feed.Cursors" => gates.cursors.call(request),
            "cribwork.namespaces.Namespaces" => gates.namespaces.call(request),
            "cribwork.monitor.Monitor" => {
                MonitorServer::new(MonitorService(Arc::downgrade(&state))).call(request)
            }
            _ => return Err(unknown(uri.path())),
        })
    }
}

impl Service<Request<Body>> for LocalChannel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Call;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Call {
        match self.admit(request) {
            Ok(call) => call,
            Err(error) => Box::pin(ready(Ok(error.status().into_http()))),
        }
    }
}
