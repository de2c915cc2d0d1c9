//! The gRPC services.
//!
//! * On a namespace's port: `kv`, `lease`, `watch`, `snapshot`, `cluster` (with maintenance), and `lock` (with elections).
//! * For the port's metrics and health checks: `figures`.
//! * On the node's gRPC port: `namespaces` for backups and imports, and `relay` for other nodes.

mod cluster;
mod figures;
mod kv;
mod lease;
mod lock;
mod namespaces;
mod relay;
mod snapshot;
mod watch;

use std::time::Duration;

use cribwork_proto::etcd::etcdserverpb::cluster_server::ClusterServer;
use cribwork_proto::etcd::etcdserverpb::kv_server::KvServer;
use cribwork_proto::etcd::etcdserverpb::lease_server::LeaseServer;
use cribwork_proto::etcd::etcdserverpb::maintenance_server::MaintenanceServer;
use cribwork_proto::etcd::etcdserverpb::watch_server::WatchServer;
use cribwork_proto::etcd::etcdserverpb::{AlarmType, ResponseHeader};
use cribwork_proto::etcd::v3electionpb::election_server::ElectionServer;
use cribwork_proto::etcd::v3lockpb::lock_server::LockServer;
use cribwork_types::RuntimeExt;
use tonic::service::Routes;

pub use self::namespaces::NamespacesApi;
pub use self::relay::RelayApi;
use crate::client::{Client, alarms};

/// The version of etcd that clients are told. Kubernetes asks for progress only from version 3.5.13 on.
pub const VERSION: &str = "3.6.0";
/// The version of the cluster that clients are told.
pub const CLUSTER_VERSION: &str = "3.6.0";
/// The default limit on the size of a message from a client, as in etcd.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// How long a health check waits for the leader.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The services of one namespace. Cheap to clone.
#[derive(Clone)]
pub struct EtcdApi {
    client: Client,
}

impl EtcdApi {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// The `KV` service alone, for a caller that routes it itself.
    pub fn kv(&self) -> KvServer<Self> {
        KvServer::new(self.clone())
            .max_decoding_message_size(self.client.context().limits.message_bytes())
    }

    /// All services but `Auth`.
    pub fn routes(&self) -> Routes {
        let max = self.client.context().limits.message_bytes();
        snapshot::routes(self.client.clone())
            .add_service(self.kv())
            .add_service(WatchServer::new(self.clone()).max_decoding_message_size(max))
            .add_service(LeaseServer::new(self.clone()).max_decoding_message_size(max))
            .add_service(ClusterServer::new(self.clone()).max_decoding_message_size(max))
            .add_service(MaintenanceServer::new(self.clone()).max_decoding_message_size(max))
            .add_service(LockServer::new(self.clone()).max_decoding_message_size(max))
            .add_service(ElectionServer::new(self.clone()).max_decoding_message_size(max))
    }

    /// Makes a linearizable read.
    ///
    /// # Errors
    /// Why the namespace does not serve.
    pub async fn health(&self) -> Result<(), String> {
        self.is_full().await.map(drop)
    }

    /// Makes a linearizable read, and returns true if the alarm `NOSPACE` is raised.
    ///
    /// # Errors
    /// Why the namespace does not serve.
    #[doc(hidden)]
    pub async fn is_full(&self) -> Result<bool, String> {
        match self.client.parts().runtime.timeout(HEALTH_TIMEOUT, self.client.open_status()).await {
            Ok(Ok((state, head))) => {
                Ok(alarms(&state, &head).iter().any(|it| it.alarm() == AlarmType::Nospace))
            }
            Ok(Err(failure)) => Err(failure.text()),
            Err(_) => Err("etcdserver: no leader".to_owned()),
        }
    }

    /// A header with the newest revision and term that this node knows.
    pub fn header(&self) -> ResponseHeader {
        self.client.header(self.client.hub.revision()).unwrap_or_default()
    }
}
