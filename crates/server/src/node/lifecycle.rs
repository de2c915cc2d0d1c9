//! Starting and stopping a node: open the store, listen, become a member, shut down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cribwork_config::{Config, ExtraConfig, NodeSettings, SecurityConfig};
use cribwork_engine::{Engine, EngineError};
use cribwork_etcdport::Port;
use cribwork_kv::KvService;
use cribwork_multiraft::MultiRaft;
use cribwork_net::{
    Drain, InboundBytes, InboundQuota, Incoming, Network, Outbound, TcpNetwork, connection_limits,
};
use cribwork_pd::{InitHook, PlacementDriver};
use cribwork_proto::cribwork::admin::InitResponse;
use cribwork_rpc::admission::Admission;
use cribwork_rpc::process_metrics::ProcessMetrics;
use cribwork_rpc::records::NodeRecords;
use cribwork_rpc::{AddressBook, HybridClock, ServerError};
use cribwork_runtime::TokioRuntime;
use cribwork_security::Guard;
use cribwork_tls::Protocol;
use cribwork_types::namespace::Name;
use cribwork_types::{BoxFuture, ClusterId, Runtime, StoreId};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tonic_health::pb::health_server::{Health, HealthServer};

use super::bootstrap::Bootstrapper;
use super::supervisor::Supervisor;
use super::{join, master_keys, open_store};
use crate::api::coordinator::Clients;
use crate::api::grpc::{self, NodeServices};
use crate::api::http::{self, NodeHandle};
use crate::api::wrong_port;
use crate::inspect::saved;
use crate::monitor;
use crate::monitor::ConnectionMetrics;
use crate::state::{FatalHook, Gates, InspectState, NodeState};

/// Interval at which [`RunningNode::wait_ready`] checks readiness.
const READY_POLL: Duration = Duration::from_millis(20);
/// How long a stopping node tells clients the new leaders before it ends their streams.
const REDIRECT_PERIOD: Duration = Duration::from_millis(200);

/// Arguments of [`Node::start`].
pub struct NodeOptions {
    /// The node's settings.
    pub config: Config,
    /// Clock, randomness and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// Listening sockets and outbound connections.
    pub network: Arc<dyn Network>,
    /// The storage engine. `None` opens RocksDB in the configured data directory.
    pub engine: Option<Arc<dyn Engine>>,
    /// Called when the storage engine fails. `None` exits the process, because a store that has failed must not serve
    /// another request. Also called if a task of the node panics; the node then stops, and the process goes on.
    pub on_fatal: Option<FatalHook>,
}

impl NodeOptions {
    /// Options for a node that uses RocksDB, TCP and the caller's tokio runtime.
    pub fn new(config: Config) -> Self {
        let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        Self { config, runtime, network: Arc::new(TcpNetwork), engine: None, on_fatal: None }
    }
}

/// Starts nodes.
pub struct Node;

impl Node {
    /// Opens the store and both ports. A node that is already a member of a cluster is serving when this returns. A
    /// fresh node waits for `init`, or joins a cluster that it finds through its join list.
    ///
    /// # Errors
    /// [`ServerError::Config`] for invalid settings; [`ServerError::Engine`] if the data directory holds other files,
    /// is in use or has another format; [`ServerError::Listen`] if a port is in use.
    pub async fn start(options: NodeOptions) -> Result<RunningNode, ServerError> {
        Self::start_with(options, ExtraConfig::default()).await
    }

    /// As [`Node::start`], with the limits, TLS and etcd ports of `extra`. Connections over TLS to other nodes use TCP,
    /// whatever the network of `options`.
    ///
    /// # Errors
    /// As [`Node::start`]; [`ServerError::Remote`] with a `CW-TLS` code if the certificates are unusable.
    pub async fn start_with(
        options: NodeOptions,
        extra: ExtraConfig,
    ) -> Result<RunningNode, ServerError> {
        Self::start_as(options, extra, false).await
    }

    /// As [`Node::start_with`]. A new cluster of only this node has the replication factor 1 from its first moment, so
    /// its ranges never count as under-replicated.
    #[doc(hidden)]
    pub async fn start_standalone(
        options: NodeOptions,
        extra: ExtraConfig,
    ) -> Result<RunningNode, ServerError> {
        Self::start_as(options, extra, true).await
    }

    async fn start_as(
        options: NodeOptions,
        extra: ExtraConfig,
        is_standalone: bool,
    ) -> Result<RunningNode, ServerError> {
        let (unsupervised, failed) = (options.runtime.clone(), CancellationToken::new());
        let runtime = Supervisor::wrap(unsupervised.clone(), failed.clone());
        let on_fatal = options.on_fatal.clone();
        let options = NodeOptions { runtime, ..options };
        let node = Self::open(options, extra, is_standalone, (unsupervised, failed)).await?;
        node.stop_on_panic(on_fatal);
        if let Err(error) = node.enter_cluster().await {
            node.stop_serving().await;
            return Err(error);
        }
        Ok(node)
    }

    /// Opens the store and the ports.
    async fn open(
        options: NodeOptions,
        extra: ExtraConfig,
        is_standalone: bool,
        supervision: Supervision,
    ) -> Result<RunningNode, ServerError> {
        let NodeOptions { config, runtime, network, .. } = options;
        let config = checked_settings(config, extra, options.engine.is_some())?;
        let (limits, security, etcd) = (config.limits, security_of(&config), &config.etcd);
        let data_dir = options.engine.is_none().then_some(&*config.data_dir);
        let admission =
            Admission::new(limits.commands().admission(limits.messages()), runtime.clone());
        let trusts_network = network.authenticator().is_some();
        let guard = Guard::new(security, data_dir, trusts_network, &admission, runtime.clone())?;
        let Outbound { connector, tunnels, peers, direct_peers } =
            Outbound::new(&network, &guard, &runtime);
        let engine: Arc<dyn Engine> = match options.engine {
            Some(engine) => open_store::checked(engine, &config, &guard, &peers, &*runtime).await?,
            None => open_store::open(&config, &guard, &peers, &*runtime).await?,
        };
        let on_fatal =
            options.on_fatal.unwrap_or_else(|| open_store::exit_on_failure(&config, &runtime));
        let stop = CancellationToken::new();
        let engine = open_store::wrap(engine, &config, &on_fatal, &runtime, &stop);
        let bind = |address, limits| {
            Incoming::bind(&*network, address, limits, stop.clone(), runtime.clone())
        };
        let grpc = bind(&config.listen, connection_limits(limits.connections_max)).await?;
        let http = bind(&config.http, http::limits()).await?;
        let ports =
            Port::bind_all(limits.connections_max, etcd, &*network, &runtime, &stop).await?;
        let (health, health_service) = tonic_health::server::health_reporter();
        let address = config.advertise.clone().unwrap_or_else(|| grpc.address().to_string());
        let namespaces = ports.iter().map(|it| &it.name);
        let state = Arc::new(NodeState {
            records: Arc::new(NodeRecords::new(engine.clone())),
            engine: engine.clone(),
            registry: new_registry(&admission),
            admission,
            clock: Arc::new(HybridClock::new(runtime.clone())),
            addresses: Arc::new(AddressBook::new()),
            peers,
            direct_peers,
            connector,
            tunnels,
            guard,
            inbound_bytes: InboundBytes::new(limits.inbound(), &runtime),
            gates: Gates::default(),
            remote_reads: Default::default(),
            health,
            monitor: Arc::default(),
            inspect: InspectState::new(runtime.now(), grpc.limiter(), data_dir, namespaces),
            on_fatal,
            http: reachable_http(&address, http.address()),
            address,
            etcd_ports: ports.iter().map(|it| (it.name.clone(), it.advertised.clone())).collect(),
            instance: runtime.random_u64(),
            stop: stop.clone(),
            stopping: AtomicBool::new(false),
            joining: tokio::sync::Mutex::default(),
            initialising: tokio::sync::Mutex::default(),
            running: Default::default(),
            is_member: watch::Sender::new(false),
            runtime: runtime.clone(),
            config,
            is_standalone,
        });
        start_guard(&state)?;
        Ok(start_servers(&state, grpc, http, ports, health_service, supervision))
    }
}

/// The runtime that the caller has passed, and the token that a panic in one of the node's tasks cancels.
type Supervision = (Arc<dyn Runtime>, CancellationToken);

/// `has_engine` says that the caller passes an engine of its own.
fn checked_settings(
    config: Config,
    extra: ExtraConfig,
    has_engine: bool,
) -> Result<NodeSettings, ServerError> {
    let settings = NodeSettings::from_parts(config, extra);
    settings.check()?;
    master_keys::check_engine(&settings, has_engine)?;
    Ok(settings)
}

/// A node that encrypts its store redacts keys by default, because its logs are files too.
fn security_of(config: &NodeSettings) -> SecurityConfig {
    let mut security = config.security.clone();
    if config.encryption.is_on() {
        security.redact.get_or_insert(true);
    }
    security
}

fn new_registry(admission: &Arc<Admission>) -> Arc<Mutex<Registry>> {
    let mut registry = Registry::default();
    admission.register(&mut registry);
    registry.register_collector(Box::new(ProcessMetrics));
    crate::process_log::register(&mut registry);
    Arc::new(Mutex::new(registry))
}

/// Checks the certificates against the advertised host, and starts reloading them.
fn start_guard(state: &NodeState) -> Result<(), ServerError> {
    let host = state.address.rsplit_once(':').map_or(&*state.address, |(host, _)| host);
    state.guard.open(&state.records, host, &mut state.registry.lock())?;
    if state.guard.has_certificates() || state.guard.config.audit_log.is_some() {
        let run =
            state.stop.clone().run_until_cancelled_owned(state.guard.clone().run(host.to_owned()));
        let guard = state.guard.clone();
        state.runtime.spawn(Box::pin(async move {
            run.await;
            guard.authorizer.flush_audit(true);
        }));
    }
    Ok(())
}

/// Starts serving all ports.
fn start_servers(
    state: &Arc<NodeState>,
    grpc: Incoming,
    http: Incoming,
    etcd: Vec<Port>,
    health: HealthServer<impl Health>,
    (unsupervised, failed): Supervision,
) -> RunningNode {
    let (grpc_address, http_address) = (grpc.address(), http.address());
    let etcd_addresses = etcd.iter().map(|port| (port.name.clone(), port.address())).collect();
    let mut ports = vec![("grpc".to_owned(), grpc.limiter()), ("http".to_owned(), http.limiter())];
    ports.extend(
        etcd.iter().map(|it| (format!("etcd/{}", it.name.as_str()), it.incoming.limiter())),
    );
    state.registry.lock().register_collector(Box::new(ConnectionMetrics(ports)));
    let (node, runtime, stop) = (Arc::downgrade(state), &state.runtime, &state.stop);
    let handle = NodeHandle::new(state);
    let grpc_drain = Drain::new(stop, [grpc.limiter()]);
    let etcd_drain = Drain::new(stop, etcd.iter().map(|port| port.incoming.limiter()));
    let clients = Arc::new(Clients::new(handle.clone()));
    state.remote_reads.get_or_init(|| clients.clone());
    let services = NodeServices {
        clients,
        forwarder: Arc::new(state.forwarder()),
        drain: grpc_drain.clone(),
        wrong_port: wrong_port::message(state),
        handle: handle.clone(),
        node: node.clone(),
        bootstrap: Arc::new(Bootstrapper(node.clone())),
        guard: state.guard.clone(),
        admission: state.admission.clone(),
    };
    let grpc = grpc.with_tls(&state.guard, Protocol::Any);
    let http = http.with_tls(&state.guard, Protocol::Http);
    let quota = InboundQuota::new(&state.inbound_bytes);
    let gates = state.gates.clone();
    let serving = grpc::serve(grpc, gates, quota, services, health, runtime.clone(), stop.clone());
    let http = http::serve(http, handle.clone(), grpc_drain.requests.clone(), stop.clone());
    let serving = once_resumed(state, Box::pin(serving));
    let mut servers = vec![spawn_server(&**runtime, serving), spawn_server(&**runtime, http)];
    for port in etcd {
        let serving = once_resumed(state, port.serve(state.clone(), etcd_drain.clone()));
        servers.push(spawn_server(&**runtime, serving));
    }
    RunningNode {
        state: state.clone(),
        handle,
        grpc_address,
        http_address,
        etcd_addresses,
        grpc_drain,
        etcd_drain,
        servers,
        unsupervised,
        failed,
    }
}

/// Delays the `server` of a restarting member until its store runs. New connections wait in the meantime, and their
/// clients use other nodes. A refusal would fail their writes instead, because clients repeat none that a server has
/// responded to.
fn once_resumed(state: &NodeState, server: BoxFuture<()>) -> BoxFuture<()> {
    if !state.has_joined() {
        return server;
    }
    let stop = state.stop.clone();
    let mut is_member = state.is_member.subscribe();
    Box::pin(async move {
        let resumed = async { is_member.wait_for(|is_member| *is_member).await.is_ok() };
        if stop.run_until_cancelled(resumed).await == Some(true) {
            server.await;
        }
    })
}

fn spawn_server(
    runtime: &dyn Runtime,
    server: impl Future<Output = ()> + Send + 'static,
) -> oneshot::Receiver<()> {
    let (ended, has_ended) = oneshot::channel();
    runtime.spawn(Box::pin(async move {
        server.await;
        drop(ended);
    }));
    has_ended
}

/// The HTTP address to advertise. If the port is bound to all interfaces, uses the host of the advertised gRPC
/// `address`.
fn reachable_http(address: &str, http: SocketAddr) -> String {
    match (http.ip().is_unspecified(), address.rsplit_once(':')) {
        (true, Some((host, _))) => format!("{host}:{}", http.port()),
        _ => http.to_string(),
    }
}

/// A running node. If it is dropped, it keeps running until its tokio runtime ends; only [`RunningNode::shutdown`]
/// transfers its leaderships.
pub struct RunningNode {
    state: Arc<NodeState>,
    handle: NodeHandle,
    grpc_address: SocketAddr,
    http_address: SocketAddr,
    etcd_addresses: Vec<(Name, SocketAddr)>,
    grpc_drain: Drain,
    etcd_drain: Drain,
    /// Each channel closes when its server has exited.
    servers: Vec<oneshot::Receiver<()>>,
    unsupervised: Arc<dyn Runtime>,
    failed: CancellationToken,
}

impl RunningNode {
    /// Stops the node as [`Self::halt`] does, once one of its tasks has panicked, and calls `on_fatal`.
    fn stop_on_panic(&self, on_fatal: Option<FatalHook>) {
        let (state, stop, failed) =
            (Arc::downgrade(&self.state), self.state.stop.clone(), self.failed());
        self.unsupervised.spawn(Box::pin(async move {
            let Some(state) = stop.run_until_cancelled(failed).await.and(state.upgrade()) else {
                return;
            };
            state.stopping.store(true, Ordering::Release);
            stop.cancel();
            if let Some(on_fatal) = on_fatal {
                on_fatal(EngineError::Stopped {
                    first: "a task of the node has panicked".to_owned(),
                });
            }
            if let Some(running) = state.running.get() {
                running.disconnect();
                running.multi.halt().await;
                running.writer.close().await;
            }
        }));
    }

    /// Completes if one of the node's tasks panics. The node then stops by itself, as after [`Self::halt`].
    pub fn failed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.failed.clone().cancelled_owned()
    }

    async fn enter_cluster(&self) -> Result<(), ServerError> {
        let state = self.state.clone();
        join::resume(&state).await?;
        self.state.runtime.spawn(Box::pin(async move {
            join::find_cluster(state.clone()).await;
            let watching = futures::future::join3(
                join::find_peers(state.clone()),
                join::find_new_stores(&state),
                join::watch_for_successor(&state),
            );
            state.stop.run_until_cancelled(watching).await;
        }));
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn state(&self) -> &Arc<NodeState> {
        &self.state
    }

    /// A reference to the node, through which a site is mounted on its HTTP port.
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// The bound address of the gRPC port.
    pub fn grpc_addr(&self) -> SocketAddr {
        self.grpc_address
    }

    /// The bound address of the HTTP port.
    pub fn http_addr(&self) -> SocketAddr {
        self.http_address
    }

    /// The bound address of each etcd namespace's port: `default` first, then the others by name.
    pub fn etcd_addrs(&self) -> &[(Name, SocketAddr)] {
        &self.etcd_addresses
    }

    /// The gRPC address advertised to other nodes and to clients.
    pub fn advertised(&self) -> &str {
        &self.state.address
    }

    /// The runtime that the node was started with.
    pub fn runtime(&self) -> Arc<dyn Runtime> {
        self.unsupervised.clone()
    }

    /// The cluster id and store id, once the node is a member.
    pub fn identity(&self) -> Option<(ClusterId, StoreId)> {
        self.state.running.get().map(|running| (running.cluster(), running.store()))
    }

    /// The store's Raft groups, once the node is a member.
    pub fn multi(&self) -> Option<MultiRaft> {
        self.state.running.get().map(|running| running.multi.clone())
    }

    /// The key-value service, for clients in this process, once the node is a member.
    pub fn kv(&self) -> Option<KvService> {
        self.state.running.get().map(|running| running.kv.clone())
    }

    /// The placement driver, for clients in this process, once the node is a member.
    pub fn place(&self) -> Option<PlacementDriver> {
        self.state.running.get().map(|running| running.pd.clone())
    }

    /// Makes the node reread its certificates now, as it does every ten seconds. It logs the result.
    pub fn reload_certificates(&self) {
        self.state.guard.request_reload();
    }

    /// The node's metrics registry.
    pub fn registry(&self) -> Arc<Mutex<Registry>> {
        self.state.registry.clone()
    }

    /// Initialises a cluster from this node and its join list, like `cribwork init`.
    ///
    /// # Errors
    /// [`ServerError::AlreadyInitialised`], [`ServerError::InitRefused`] (nothing was written),
    /// [`ServerError::InitUnfinished`] (call again to resume).
    pub async fn init(&self, ranges: u32) -> Result<InitResponse, ServerError> {
        Bootstrapper(Arc::downgrade(&self.state)).init(ranges).await
    }

    /// Completes when the node is a member of a cluster.
    pub async fn wait_member(&self) {
        let mut is_member = self.state.is_member.subscribe();
        // The sender lives in the state, so the wait never fails.
        let _ = is_member.wait_for(|is_member| *is_member).await;
    }

    /// Checks readiness, like `/ready`.
    ///
    /// # Errors
    /// A human-readable reason why the node is not ready.
    pub fn readiness(&self) -> Result<(), String> {
        self.state.readiness()
    }

    /// Completes when [`Self::readiness`] succeeds.
    pub async fn wait_ready(&self) {
        while self.readiness().is_err() {
            self.state.runtime.sleep(READY_POLL).await;
        }
    }

    /// Transfers all leaderships to other nodes, finishes the requests in flight, closes all connections and flushes
    /// the store.
    ///
    /// # Errors
    /// [`ServerError::Engine`] if the final flush fails.
    pub async fn shutdown(self) -> Result<(), ServerError> {
        let state = &self.state;
        state.set_stopping().await;
        if let Some(running) = state.running.get() {
            monitor::announce_stop(state, running).await;
            // etcd's requests go first, because they may need the gRPC port.
            futures::join!(running.multi.resign(), self.etcd_drain.run(&*state.runtime));
            if self.grpc_drain.has_clients() {
                state.runtime.sleep(running.multi.timeout_for(REDIRECT_PERIOD, 1)).await;
            }
            self.grpc_drain.run(&*state.runtime).await;
            running.multi.shutdown().await;
            saved::flush(state).await;
        }
        let engine: Arc<dyn Engine> = state.engine.clone();
        let writer = state.running.get().map(|running| running.writer.clone());
        self.stop_serving().await;
        if let Some(writer) = writer {
            writer.close().await;
        }
        Ok(engine.flush()?)
    }

    /// Stops the node as a crash would: its connections close without notice, it transfers no leadership, and the store
    /// is not flushed.
    pub async fn halt(self) {
        let state = self.state.clone();
        self.stop_serving().await;
        if let Some(running) = state.running.get() {
            running.multi.halt().await;
            running.writer.close().await;
        }
    }

    async fn stop_serving(self) {
        self.state.stop.cancel();
        if let Some(running) = self.state.running.get() {
            running.disconnect();
        }
        for server in self.servers {
            grpc::wait_briefly(&*self.state.runtime, async {
                // The sender is dropped when the server exits, so the error is the expected result.
                let _ = server.await;
            })
            .await;
        }
    }
}
