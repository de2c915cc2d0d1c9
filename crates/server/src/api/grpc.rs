//! The gRPC port, which carries all of the node's services. Most are behind a gate that opens when the node becomes a
//! member of a cluster, so the listener is never restarted.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use cribwork_proto::FILE_DESCRIPTOR_SET;
use cribwork_proto::cribwork::admin::admin_server::AdminServer;
use cribwork_proto::cribwork::admin::node_server::NodeServer;
use cribwork_proto::cribwork::lineage::lineage_server::LineageServer;
use cribwork_proto::cribwork::monitor::monitor_server::MonitorServer;
use cribwork_proto::cribwork::peer::peer_server::PeerServer;
use cribwork_proto::cribwork::txn::txn_server::TxnServer;
use cribwork_proto::etcdserverpb::cluster_server::ClusterServer;
use cribwork_proto::etcdserverpb::kv_server::KvServer;
use cribwork_proto::pdpb::pd_server::PdServer;
use cribwork_transport::{PeerService, tune_server};
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{Runtime, RuntimeExt};
use futures::future::ready;
use http::{Request, Response};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic_health::pb::health_server::{Health, HealthServer};
use tower::Service;
use tower::util::MapRequestLayer;

use crate::bootstrap::InitOnly;
use crate::incoming::Incoming;
use crate::intake::InboundQuota;
use crate::lineage::LineageService;
use crate::monitor::MonitorService;
use crate::node_service::NodeService;
use crate::node_state::NodeState;
use crate::process_metrics;
use cribwork_kv::KvService;
use cribwork_kv::gateway::{Forwarder, Gateway};
use cribwork_pd::admin::AdminService;
use cribwork_pd::pd::PdService;
use cribwork_rpc::ServerError;
use cribwork_rpc::guests::GuestLimits;

/// Concurrent streams per connection; TiKV's default. A client that does not batch commands uses one per request in
/// flight, and queues the excess itself.
const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
/// Connections may use the open-file limit divided by this. The storage engine needs the rest.
const OPEN_FILES_DIVISOR: usize = 4;
/// Requests with an unfinished body, per allowed connection; each costs about 7 KiB. A client keeps a `BatchCommands`
/// or timestamp stream open. A unary request that awaits its response does not count.
const OPEN_REQUESTS_PER_CONNECTION: usize = 2;
/// Size limit of a request's headers. Typical requests have a few hundred bytes.
const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// Streams that a client may reset before the server has accepted them. Exceeding the limit closes the connection, and
/// clients that cancel at a deadline quickly exceed the small default.
const CANCELLED_STREAMS_MAX: usize = 1024;
/// How long requests in flight may take to finish after the stop signal.
const GRACE: Duration = Duration::from_millis(500);

/// The port's limits: `configured` connections, or fewer if the open-file limit is low.
pub(crate) fn limits(configured: usize) -> GuestLimits {
    let files = process_metrics::open_files_max().unwrap_or(usize::MAX);
    let connections_max = configured.min(files / OPEN_FILES_DIVISOR).max(1);
    let open_requests_max = configured.saturating_mul(OPEN_REQUESTS_PER_CONNECTION);
    GuestLimits { connections_max, open_requests_max }
}

type GrpcFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// A service that is mounted from the start but only filled in when the node becomes a member.
pub(crate) struct Gate<S, B = Refuse> {
    slot: Arc<OnceLock<S>>,
    before: B,
}

impl<S: Clone, B: Clone> Clone for Gate<S, B> {
    fn clone(&self) -> Self {
        Self { slot: self.slot.clone(), before: self.before.clone() }
    }
}

impl<S, B> Gate<S, B> {
    /// Creates a closed gate, at which `before` handles all requests.
    pub(crate) fn new(before: B) -> Self {
        Self { slot: Arc::new(OnceLock::new()), before }
    }

    /// Routes all further requests to `service`. Called once.
    pub(crate) fn open(&self, service: S) {
        if self.slot.set(service).is_err() {
            tracing::error!("a service was started twice");
        }
    }
}

impl<S: NamedService, B> NamedService for Gate<S, B> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<Request<Body>> for Gate<S, B>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = GrpcFuture>
        + Clone,
    B: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = GrpcFuture>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = GrpcFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> GrpcFuture {
        match self.slot.get() {
            Some(service) => service.clone().call(request),
            None => self.before.call(request),
        }
    }
}

/// Responds to every request that the node is not initialised.
#[derive(Clone, Copy)]
pub(crate) struct Refuse;

impl Service<Request<Body>> for Refuse {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = GrpcFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> GrpcFuture {
        Box::pin(ready(Ok(ServerError::Uninitialised.status().into_http())))
    }
}

/// The services that only a member provides. Clones share the gates.
#[derive(Clone)]
pub(crate) struct Gates {
    pub(crate) peer: Gate<PeerServer<PeerService>>,
    pub(crate) lineage: Gate<LineageServer<LineageService>>,
    pub(crate) tikv: Gate<Gateway>,
    pub(crate) txn: Gate<TxnServer<KvService>>,
    pub(crate) pd: Gate<PdServer<PdService>>,
    etcd_kv: Gate<KvServer<PdService>>,
    etcd_cluster: Gate<ClusterServer<PdService>>,
    pub(crate) admin: Gate<AdminServer<AdminService>, AdminServer<InitOnly>>,
    /// Has no gate: a node reports on itself before it is a member.
    monitor: MonitorServer<MonitorService>,
}

impl Gates {
    /// Creates the gates, all closed.
    pub(crate) fn new(node: &Weak<NodeState>) -> Self {
        Self {
            peer: Gate::new(Refuse),
            lineage: Gate::new(Refuse),
            tikv: Gate::new(Refuse),
            txn: Gate::new(Refuse),
            pd: Gate::new(Refuse),
            etcd_kv: Gate::new(Refuse),
            etcd_cluster: Gate::new(Refuse),
            admin: Gate::new(AdminServer::new(InitOnly::new(node.clone()))),
            monitor: MonitorServer::new(MonitorService(node.clone())),
        }
    }

    /// Opens the gates of the client-facing services.
    pub(crate) fn open(
        &self,
        kv: KvService,
        forwarder: Forwarder,
        pd: PdService,
        admin: AdminService,
    ) {
        let max = MESSAGE_BYTES_MAX;
        self.tikv.open(Gateway::new(kv.clone(), forwarder));
        let txn = TxnServer::new(kv);
        self.txn.open(txn.max_decoding_message_size(max).max_encoding_message_size(max));
        self.etcd_kv.open(KvServer::new(pd.clone()));
        self.etcd_cluster.open(ClusterServer::new(pd.clone()));
        let pd = PdServer::new(pd);
        self.pd.open(pd.max_decoding_message_size(max).max_encoding_message_size(max));
        let admin = AdminServer::new(admin);
        self.admin.open(admin.max_decoding_message_size(max).max_encoding_message_size(max));
    }
}

/// Serves until `stop` is cancelled, then waits up to [`GRACE`] for requests in flight.
pub(crate) async fn serve<H: Health>(
    incoming: Incoming,
    gates: Gates,
    quota: InboundQuota,
    node: NodeService,
    health: HealthServer<H>,
    runtime: Arc<dyn Runtime>,
    stop: CancellationToken,
) {
    let node = NodeServer::new(node)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let quota = Arc::new(quota);
    let mut router = tune_server(Server::builder())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_STREAMS_MAX))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .layer(MapRequestLayer::new(move |request| quota.meter(request)))
        .add_service(gates.tikv)
        .add_service(gates.txn)
        .add_service(gates.peer)
        .add_service(gates.lineage)
        .add_service(gates.pd)
        .add_service(gates.etcd_kv)
        .add_service(gates.etcd_cluster)
        .add_service(gates.admin)
        .add_service(gates.monitor)
        .add_service(node)
        .add_service(health);
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
    };
    match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => router = router.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => tracing::error!(%error, "cannot set up gRPC reflection"),
    }
    let address = incoming.address();
    let serving =
        router.serve_with_incoming_shutdown(incoming.into_stream(), stop.clone().cancelled_owned());
    let limit = async {
        stop.cancelled().await;
        runtime.sleep(GRACE).await;
    };
    tokio::select! {
        served = serving => if let Err(error) = served {
            tracing::error!(%address, %error, "the gRPC server failed");
        },
        () = limit => {}
    }
}

/// Waits for a server's `task` to finish, for at most twice [`GRACE`].
pub(crate) async fn wait_briefly(runtime: &dyn Runtime, task: impl Future<Output = ()> + Send) {
    if runtime.timeout(GRACE * 2, task).await.is_err() {
        tracing::debug!("timed out waiting for a server to stop");
    }
}
