//! [`LocalChannel`]: gRPC calls to a node in the same process.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_auth::Caller;
use cribwork_auth::rules::{self, Rule};
use cribwork_client::{ChannelError, Command, CommandResponse, Dial, OwnNode};
use cribwork_net::{NodeDial, limit_status};
use cribwork_proto::cribwork::monitor::monitor_server::MonitorServer;
use cribwork_rpc::ServerError;
use cribwork_security::check_rule;
use cribwork_types::BoxFuture;
use cribwork_types::{RangeId, Timestamp};
use futures::TryFutureExt;
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::DuplexStream;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::{Service, service_fn};

use super::NodeHandle;
use crate::api::monitor_service::MonitorService;
use crate::api::privileged::PrivilegedCall;

/// The buffer of a pipe in each direction, the HTTP/2 window of each of its calls, and the most calls.
const PIPE_BYTES: usize = 256 << 10;
const PIPE_WINDOW_BYTES: u32 = 1 << 20;
const PIPE_STREAMS_MAX: u32 = 1024;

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
            "keyspacepb.Keyspace" => gates.pd_keyspace.call(request),
            "cribwork.keyspaces.Keyspaces" => gates.keyspaces.call(request),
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

/// Opens the SDK's connections. The one to the node's own address is a pipe to its [`LocalChannel`], so the node needs
/// no route to the address that it advertises.
pub(super) struct OwnDial {
    node: NodeHandle,
    /// The same node, for commands and timestamps, which need no pipe.
    direct: Arc<dyn OwnNode>,
    others: NodeDial,
}

impl OwnDial {
    pub(super) fn new(node: NodeHandle, others: NodeDial) -> Self {
        Self { direct: Arc::new(Direct(node.clone())), node, others }
    }
}

struct Direct(NodeHandle);

#[tonic::async_trait]
impl OwnNode for Direct {
    fn address(&self) -> &str {
        self.0.address()
    }

    async fn execute(&self, command: Command) -> Result<CommandResponse, ChannelError> {
        let running = || {
            let state = self.0.state()?;
            Ok((state.running()?.kv.clone(), state.stop.clone()))
        };
        let (kv, stop) =
            running().map_err(|error: ServerError| ChannelError::Unsent(error.to_string()))?;
        let response = stop.run_until_cancelled(kv.execute(command)).await;
        response.ok_or_else(|| ChannelError::Unknown("the node has stopped".to_owned()))
    }

    async fn tso(&self, count: u32) -> Option<Timestamp> {
        let placement = {
            let state = self.0.state().ok()?;
            let running = state.running().ok()?;
            let leads = running.multi.replica(RangeId::PLACEMENT)?.leader().is_self;
            leads.then(|| running.pd.clone())?
        };
        placement.tso(count).await.ok()
    }
}

impl Dial for OwnDial {
    fn own_node(&self) -> Option<&Arc<dyn OwnNode>> {
        Some(&self.direct)
    }

    fn may_relay(&self) -> bool {
        false
    }

    fn follows_members(&self) -> bool {
        false
    }

    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        if endpoint.uri().authority().is_none_or(|it| it.as_str() != self.node.address()) {
            return self.others.dial(endpoint);
        }
        let node = self.node.clone();
        let connector = service_fn(move |_: Uri| ready(open_pipe(&node)));
        Box::pin(async move { endpoint.connect_with_connector(connector).await })
    }
}

/// Serves one connection until it is closed, or the node stops.
fn open_pipe(node: &NodeHandle) -> Result<TokioIo<DuplexStream>, ServerError> {
    let (stop, channel) = (node.state()?.stop.clone(), node.channel());
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    let service = hyper::service::service_fn(move |it: Request<Incoming>| {
        channel.clone().call(it.map(Body::new)).map_ok(limit_status)
    });
    let serving = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(PIPE_WINDOW_BYTES)
        .initial_connection_window_size(4 * PIPE_WINDOW_BYTES)
        .max_concurrent_streams(PIPE_STREAMS_MAX)
        .serve_connection(TokioIo::new(far), service);
    let serving: BoxFuture<hyper::Result<()>> = Box::pin(serving);
    node.runtime().spawn(Box::pin(async move { drop(stop.run_until_cancelled(serving).await) }));
    Ok(TokioIo::new(near))
}
