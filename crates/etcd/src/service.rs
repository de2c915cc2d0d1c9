//! [`EtcdService`]: a node's part in all namespaces.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_engine::cache_only;
use cribwork_kv::trace::Tracer;
use cribwork_namespace::stored_state;
use cribwork_proto::cribwork::namespaces::Summary;
use cribwork_proto::cribwork::namespaces::namespaces_server::NamespacesServer;
use cribwork_proto::etcd::cribwork::relay::relay_server::RelayServer;
use cribwork_rpc::admission::Admission;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::namespace::Name;
use prometheus_client::registry::Registry;

use crate::api::{EtcdApi, NamespacesApi, RelayApi};
use crate::client::{Client, Users};
use crate::head::{Context, Heads};
use crate::log::Log;
use crate::parts::{EtcdParts, MemberSettings, Settings};
use crate::route::Router;
use crate::traffic::{LatencyCollector, Traffic};

/// Every node runs it, with or without an etcd port, because any store may lead a head or a segment. Cheap to clone.
#[derive(Clone)]
pub struct EtcdService(Arc<Heads>);

impl EtcdService {
    /// Starts the service. It is idle until a namespace is used.
    pub fn start(parts: EtcdParts) -> Self {
        Self::start_with(parts, MemberSettings::default())
    }

    /// As [`EtcdService::start`], with other settings than the defaults.
    #[doc(hidden)]
    pub fn start_with(parts: EtcdParts, member: MemberSettings) -> Self {
        let admission = Admission::new(Default::default(), parts.runtime.clone());
        Self::start_admitted(parts, member, admission)
    }

    /// As [`EtcdService::start_with`], under the admission control of the node's other services.
    #[doc(hidden)]
    pub fn start_admitted(
        parts: EtcdParts,
        member: MemberSettings,
        admission: Arc<Admission>,
    ) -> Self {
        let log = Log { router: Arc::new(Router::new(Arc::new(parts), admission)) };
        Self(Arc::new(Heads::start(Context::new(log, member))))
    }

    /// Passes slow and sampled requests to `tracer`, and registers the latencies of this node's ports.
    #[doc(hidden)]
    pub fn observe_with(&self, tracer: Arc<Tracer>, registry: &mut Registry) {
        self.0.tracer.get_or_init(|| tracer);
        let Context { parts, hubs, .. } = &*self.0.context;
        let ports = parts.ports.keys().map(|name| (name.clone(), hubs.of(name).traffic.clone()));
        registry.register_collector(Box::new(LatencyCollector(ports.collect())));
    }

    /// What the clients of a namespace have done on this node.
    #[doc(hidden)]
    pub fn traffic(&self, name: &Name) -> Traffic {
        self.0.context.hubs.find(name).map(|hub| hub.traffic.read()).unwrap_or_default()
    }

    /// True if this store's replica of the head shows that the namespace's own authentication is disabled. It does
    /// not wait for the disk, and returns false if it cannot tell.
    #[doc(hidden)]
    pub fn is_auth_disabled(&self, name: &Name) -> bool {
        let context = &self.0.context;
        let state = cache_only(|| stored_state(name, &*context.parts.engine.snapshot()));
        context.head(name).is_some() && matches!(state, Some(Ok(it)) if !it.auth_enabled)
    }

    /// The numbers of reads and of writes that this node has received.
    pub fn request_counts(&self) -> (u64, u64) {
        let metrics = &self.0.context.parts.metrics;
        (metrics.reads.get(), metrics.writes.get())
    }

    /// Sets the cluster's settings.
    pub fn configure(&self, settings: Settings) {
        *self.0.context.settings.lock() = Some(settings);
    }

    /// Sets whether this store's disk will soon be full, or another store's is. Chains of backups then lose their holds.
    #[doc(hidden)]
    pub fn set_disk_low(&self, is_low: bool) {
        self.0.context.is_disk_low.store(is_low, Ordering::Relaxed);
    }

    /// The used namespaces whose heads this node leads. It reads one local row for each, and wakes no replica.
    #[doc(hidden)]
    pub fn led_namespaces(&self) -> Vec<Summary> {
        NamespacesApi(self.0.clone()).led()
    }

    /// Sets the directory for the temporary files of snapshots. Only the first call counts.
    #[doc(hidden)]
    pub fn set_data_dir(&self, directory: PathBuf) {
        _ = self.0.context.saves.directory.set(directory);
    }

    /// The services for the port of one namespace.
    pub fn api(&self, name: &Name) -> EtcdApi {
        EtcdApi::new(Client::new(&self.0, name))
    }

    /// The users of one namespace, as the sender of a request with these extensions sees them.
    #[doc(hidden)]
    pub fn users(&self, name: &Name, extensions: &tonic::Extensions) -> Users {
        Users(Client::new(&self.0, name).with_sender(extensions))
    }

    /// The service for other nodes.
    pub fn relay(&self) -> RelayServer<RelayApi> {
        RelayServer::new(RelayApi(self.0.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// The service for backups and imports.
    pub fn namespaces(&self) -> NamespacesServer<NamespacesApi> {
        NamespacesServer::new(NamespacesApi(self.0.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}
