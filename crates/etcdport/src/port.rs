//! The listener of one namespace. A connection speaks HTTP/2 or HTTP/1.1, with or without TLS.
//!
//! It uses hyper directly, because etcd's clients make one unary call per operation, and tonic's server adds several
//! boxed layers and a timer to each. Clients enforce their own deadlines, and reset the stream.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_config::EtcdConfig;
use cribwork_net::{
    CANCELLED_STREAMS_MAX, Connection, Drain, GRACE, HEADER_BYTES_MAX, Incoming, Network,
    StatusLimited, connection_limits, limit_status,
};
use cribwork_rpc::ServerError;
use cribwork_rpc::connection_limiter::ConnectionLimits;
use cribwork_rpc::process_metrics;
use cribwork_security::policy::refusal;
use cribwork_security::{PortCertificates, Session};
use cribwork_tls::TlsError;
use cribwork_types::namespace::Name;
use cribwork_types::{BoxFuture, CodedError, Runtime};
use futures::future::{Either, MapOk, OptionFuture, join};
use futures::{FutureExt, TryFutureExt};
use http::header::CONTENT_TYPE;
use http::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TrackedFuture;
use tonic::body::Body;

use super::call_metrics::Counted;
use super::gateway::{self, Purpose};
use super::services::{Responding, Services};
use crate::host::Host;

/// Concurrent streams per connection. A client has one connection, and holds a stream for each lock that it awaits.
const STREAMS_PER_CONNECTION_MAX: u32 = 4096;
/// The connections of all etcd ports may use the open-file limit divided by this.
const OPEN_FILES_DIVISOR: usize = 8;
/// Connections to a port of `metrics-listen`.
const MONITORS_MAX: usize = 32;
/// The window of a stream that has been widened. A message of maximum size then needs no further update.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 2 * STREAM_WINDOW_BYTES;
/// The node pings a silent HTTP/2 client as rarely as etcd does, so that a paused one keeps its watchers. TCP keepalive
/// finds a dead machine sooner.
const PING_INTERVAL: Duration = Duration::from_secs(2 * 3600);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Size limit of an HTTP/1.1 connection's buffers, and so of a request's headers.
const HTTP1_BUFFER_BYTES_MAX: usize = 32 * 1024;

/// A bound etcd port.
pub struct Port {
    pub name: Name,
    /// The `host:port` that clients are told.
    pub advertised: String,
    pub incoming: Incoming,
    certificates: Option<Arc<PortCertificates>>,
    /// The port of `metrics-listen`.
    metrics: Option<Incoming>,
}

impl Port {
    /// Binds the port of every namespace. They are returned in the order of their names, with `default` first.
    pub async fn bind_all(
        connections_max: usize,
        etcd: &EtcdConfig,
        network: &dyn Network,
        runtime: &Arc<dyn Runtime>,
        stop: &CancellationToken,
    ) -> Result<Vec<Self>, ServerError> {
        let namespaces = etcd.ports();
        let limits = limits(connections_max, namespaces.len());
        let mut ports = Vec::new();
        for namespace in namespaces {
            let listen = &namespace.listen;
            let mut bound =
                Incoming::bind(network, listen, limits, stop.clone(), runtime.clone()).await;
            if bound.is_err() && etcd.falls_back_to_free_port && namespace.is_default() {
                let any = format!("{}:0", listen.rsplit_once(':').unwrap_or_default().0);
                bound = Incoming::bind(network, &any, limits, stop.clone(), runtime.clone()).await;
            }
            let incoming = bound?;
            let advertised = namespace.advertise.unwrap_or_else(|| incoming.address().to_string());
            let (name, config) = (&namespace.name, etcd.port_of(&namespace.name));
            let certificates = PortCertificates::load(name, &config).map_err(unusable)?;
            let mut metrics = None;
            if let Some(address) = &config.metrics_listen {
                let limits = ConnectionLimits { connections_max: MONITORS_MAX, ..limits };
                let bound =
                    Incoming::bind(network, address, limits, stop.clone(), runtime.clone()).await?;
                tracing::info!("metrics of namespace {name} at http://{}/metrics", bound.address());
                metrics = Some(bound);
            }
            ports.push(Self { name: namespace.name, advertised, incoming, certificates, metrics });
        }
        ports.sort_by_key(|port| (port.name.as_str() != Name::DEFAULT, port.name.clone()));
        Ok(ports)
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.incoming.address()
    }

    /// Takes requests until the `drain` begins. Connections end at most [`GRACE`] after the node stops.
    pub fn serve(self, node: Arc<dyn Host>, drain: Drain) -> BoxFuture<()> {
        let incoming = self.incoming.with_etcd_tls(node.guard(), self.certificates);
        let services = Arc::new(Services::new(&node, self.name, &self.advertised));
        let probes =
            self.metrics.map(|it| listen(it, Purpose::Monitoring, services.clone(), drain.clone()));
        let clients = listen(incoming, Purpose::Clients, services, drain);
        Box::pin(join(clients, OptionFuture::from(probes)).map(drop))
    }
}

fn unusable(error: TlsError) -> ServerError {
    let hint = "check the port's cert-file, key-file and trusted-ca-file, and their permissions";
    refusal(tonic::Code::FailedPrecondition, error.code(), error.to_string(), hint)
}

async fn listen(mut incoming: Incoming, purpose: Purpose, services: Arc<Services>, drain: Drain) {
    let connections = TaskTracker::new();
    while let Some((connection, _)) = drain.begun.run_until_cancelled(incoming.next()).await {
        let serving = serve_connection(services.clone(), purpose, connection, drain.clone());
        services.runtime.spawn_request(Box::pin(connections.track_future(serving)));
    }
    drop(incoming);
    connections.close();
    connections.wait().await;
}

/// The limits of one of `ports` ports: those of the gRPC port, or fewer connections if the open-file limit is low.
fn limits(configured: usize, ports: usize) -> ConnectionLimits {
    let files = process_metrics::open_files_max().unwrap_or(usize::MAX);
    let connections_max = configured.min(files / OPEN_FILES_DIVISOR / ports.max(1)).max(1);
    ConnectionLimits { connections_max, ..connection_limits(configured) }
}

fn server() -> Builder<TokioExecutor> {
    let mut server = Builder::new(TokioExecutor::new());
    // The timeout would also close idle keep-alive connections. The connection limit bounds those.
    server.http1().header_read_timeout(None).max_buf_size(HTTP1_BUFFER_BYTES_MAX);
    server
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .max_pending_accept_reset_streams(CANCELLED_STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX);
    server
}

async fn serve_connection(
    services: Arc<Services>,
    purpose: Purpose,
    connection: Connection,
    drain: Drain,
) {
    let (session, runtime) = (connection.session().clone(), services.runtime.clone());
    let closing = session.permit.closing().clone();
    let (io, server) = (TokioIo::new(connection), server());
    let dispatcher = Dispatcher { services, purpose, session, requests: drain.requests };
    let mut serving = pin!(server.serve_connection_with_upgrades(io, dispatcher));
    tokio::select! {
        biased;
        served = serving.as_mut() => {
            if let Err(error) = served {
                tracing::debug!(%error, "an etcd connection failed");
            }
            return;
        }
        () = closing.cancelled() => {}
        () = drain.begun.child_token().cancelled_owned() => {}
    }
    serving.as_mut().graceful_shutdown();
    tokio::select! {
        biased;
        _ = serving => {}
        () = closing.cancelled().then(|()| runtime.sleep(GRACE)) => {}
    }
}

/// Passes each request of one connection to the gRPC services or to the gateway.
struct Dispatcher {
    services: Arc<Services>,
    purpose: Purpose,
    session: Arc<Session>,
    requests: TaskTracker,
}

impl hyper::service::Service<Request<hyper::body::Incoming>> for Dispatcher {
    type Response = Response<StatusLimited<Counted<Body>>>;
    type Error = Infallible;
    type Future = TrackedFuture<MapOk<Responding, fn(Response<Counted<Body>>) -> Self::Response>>;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Self::Future {
        self.requests.track_future(self.dispatch(request).map_ok(limit_status as _))
    }
}

impl Dispatcher {
    fn dispatch(&self, request: Request<hyper::body::Incoming>) -> Responding {
        let Self { services, purpose, session, .. } = self;
        if *purpose == Purpose::Monitoring || !is_grpc(&request) {
            let response = gateway::respond(
                services.clone(),
                *purpose,
                session.clone(),
                request.map(Body::new),
            );
            return Counted { inner: Either::Right(Box::pin(response.map(Ok))), call: None };
        }
        let request = request.map(|body| Body::new(services.calls.receive(body)));
        services.respond(session, services.quota.meter_client(session, request))
    }
}

/// Requires HTTP/2, which browsers do not speak in plaintext. So a web page cannot avoid the gateway's check.
fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}
