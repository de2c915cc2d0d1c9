//! [`Host`]: all that an etcd port needs from its node.

use std::sync::Arc;

use cribwork_config::EtcdConfig;
use cribwork_etcd::EtcdService;
use cribwork_net::InboundBytes;
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::Admission;
use cribwork_security::policy::TokenUser;
use cribwork_security::{Edit, Guard, Session};
use cribwork_types::{BoxFuture, Runtime};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tonic_health::server::HealthReporter;

/// The node that serves a port.
pub trait Host: Send + Sync {
    fn config(&self) -> &EtcdConfig;
    fn runtime(&self) -> &Arc<dyn Runtime>;
    fn guard(&self) -> &Arc<Guard>;
    fn admission(&self) -> &Arc<Admission>;
    fn inbound_bytes(&self) -> &InboundBytes;
    fn health(&self) -> HealthReporter;

    /// The node's metrics that have a name in etcd.
    fn registry(&self) -> &Mutex<Registry>;

    /// The namespaces, or [`ServerError::Uninitialised`] until the node is a member of a cluster.
    fn etcd(&self) -> Result<&EtcdService, ServerError>;

    /// `Ok` unless a restart might help.
    fn liveness(&self) -> Result<(), String>;
    fn is_stopping(&self) -> bool;
    fn is_decommissioned(&self) -> bool;

    /// Adds a change of a namespace's users to the node's events.
    fn record_change(&self, user: &str, text: &str);

    /// Changes the cluster's users. `login` takes the place of the session's certificate.
    fn edit_policy(
        self: Arc<Self>,
        session: Arc<Session>,
        login: Option<TokenUser>,
        edit: Edit,
    ) -> BoxFuture<Result<(), ServerError>>;
}
