//! The gRPC port, which carries all of the node's services. Most are behind a gate that opens when the node becomes a
//! member of a cluster, so the listener is never restarted.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_kv::gateway::Forwarder;
use cribwork_net::{
    CANCELLED_STREAMS_MAX, Drain, Draining, GRACE, HEADER_BYTES_MAX, InboundQuota, Incoming,
    limit_status,
};
use cribwork_proto::FILE_DESCRIPTOR_SET;
use cribwork_proto::cribwork::admin::admin_server::AdminServer;
use cribwork_proto::cribwork::admin::node_server::NodeServer;
use cribwork_proto::cribwork::console::console_server::ConsoleServer;
use cribwork_proto::cribwork::inspect::inspect_server::InspectServer;
use cribwork_proto::cribwork::monitor::monitor_server::MonitorServer;
use cribwork_proto::cribwork::peer::tunnels_server::TunnelsServer;
use cribwork_proto::cribwork::security::policies_server::PoliciesServer;
use cribwork_proto::cribwork::security::security_server::SecurityServer;
use cribwork_rpc::admission;
use cribwork_security::Guard;
use cribwork_transport::tune_server;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{Runtime, RuntimeExt};
use futures::FutureExt;
use futures::future::{Either, select};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic_health::pb::health_server::{Health, HealthServer};
use tower::layer::layer_fn;
use tower::util::MapResponseLayer;

use super::BootstrapHook;
use super::admission::Admission;
use super::coordinator::{Clients, CoordinatorService};
use super::http::{LinkService, NodeHandle};
use super::init_service::InitService;
use super::inspect_service::InspectService;
use super::monitor_service::MonitorService;
use super::node_service::NodeService;
use super::pd_http::PdHttp;
use super::relaying::Relaying;
use super::security_service::SecurityService;
use super::tunnel_service::TunnelService;
use crate::state::{Gates, NodeState};

/// Concurrent streams per connection; TiKV's default. A client that does not batch commands uses one per request in
/// flight, and queues the excess itself.
const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
/// How long the node waits for the response to a ping. The ping queues behind the responses in the socket's buffer, which
/// a slow link needs long to carry.
const PING_TIMEOUT: Duration = Duration::from_secs(60);

/// Dependencies of the services that respond before the node is a member.
pub(crate) struct NodeServices {
    pub(crate) node: Weak<NodeState>,
    pub(crate) bootstrap: Arc<dyn BootstrapHook>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) admission: Arc<admission::Admission>,
    pub(crate) handle: NodeHandle,
    pub(crate) clients: Arc<Clients>,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) drain: Drain,
    pub(crate) wrong_port: cribwork_pd::WrongPort,
}

/// Serves until `stop` is cancelled, then waits up to [`GRACE`] for requests in flight.
pub(crate) async fn serve<H: Health>(
    incoming: Incoming,
    gates: Gates,
    quota: InboundQuota,
    services: NodeServices,
    health: HealthServer<H>,
    runtime: Arc<dyn Runtime>,
    stop: CancellationToken,
) {
    let NodeServices { node, bootstrap, guard, admission, handle, clients, drain, .. } = services;
    let (address, connections) = (incoming.address(), incoming.into_stream(drain.begun.clone()));
    let security = SecurityService(node.clone());
    let (quota, addressee, relay) = (Arc::new(quota), handle.clone(), handle.clone());
    let init = AdminServer::new(InitService::new(node.clone(), bootstrap.clone()));
    let coordinator =
        CoordinatorService::server(handle.clone(), clients, admission.clone(), drain.clone());
    let router = builder()
        .layer(MapResponseLayer::new(limit_status::<Body>))
        .layer(layer_fn(PdHttp))
        .layer(layer_fn(move |inner| Draining { inner, drain: drain.clone() }))
        .layer(layer_fn(move |inner| Admission {
            inner,
            node: addressee.clone(),
            guard: guard.clone(),
            admission: admission.clone(),
            quota: quota.clone(),
            wrong_port: services.wrong_port.clone(),
        }))
        .layer(layer_fn(move |inner| Relaying {
            inner,
            node: relay.clone(),
            forwarder: services.forwarder.clone(),
        }))
        .add_service(gates.tikv)
        .add_service(gates.txn)
        .add_service(coordinator)
        .add_service(gates.feed)
        .add_service(gates.changes)
        .add_service(gates.cursors)
        .add_service(gates.backups)
        .add_service(gates.relay)
        .add_service(gates.namespaces)
        .add_service(gates.peer)
        .add_service(TunnelsServer::new(TunnelService(node.clone())))
        .add_service(gates.lineage)
        .add_service(gates.pd)
        .add_service(gates.pd_keyspace)
        .add_service(gates.keyspaces)
        .add_service(gates.etcd_kv)
        .add_service(gates.etcd_cluster)
        .add_service(gates.admin.with_fallback(init))
        .add_service(ConsoleServer::new(LinkService(handle)))
        .add_service(SecurityServer::new(security.clone()))
        .add_service(PoliciesServer::new(security))
        .add_service(MonitorServer::new(MonitorService(node.clone())))
        .add_service(InspectServer::new(InspectService::new(node.clone())))
        .add_service(member_server(NodeService::new(node, bootstrap)))
        .add_service(health);
    // When `connections` ends, tonic sends GOAWAY on all of them.
    let serving =
        with_reflection(router).serve_with_incoming_shutdown(connections, std::future::pending());
    let limit = stop.cancelled().then(|()| runtime.sleep(GRACE));
    if let Either::Left((Err(error), _)) = select(pin!(serving), pin!(limit)).await {
        tracing::error!(%address, %error, "the gRPC server failed");
        runtime.report_panic("grpc");
    }
}

fn builder() -> Server {
    tune_server(Server::builder())
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_STREAMS_MAX))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .accept_http1(true)
}

fn member_server(service: NodeService) -> NodeServer<NodeService> {
    NodeServer::new(service)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn with_reflection<L>(router: Router<L>) -> Router<L> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
    };
    match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => router.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "cannot set up gRPC reflection");
            router
        }
    }
}

/// Waits for a server's `task` to finish, for at most twice [`GRACE`].
pub(crate) async fn wait_briefly(runtime: &dyn Runtime, task: impl Future<Output = ()> + Send) {
    if runtime.timeout(GRACE * 2, task).await.is_err() {
        tracing::debug!("timed out waiting for a server to stop");
    }
}
