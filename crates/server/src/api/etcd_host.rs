//! The node, as its etcd ports see it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_config::EtcdConfig;
use cribwork_etcd::EtcdService;
use cribwork_etcdport::Host;
use cribwork_net::InboundBytes;
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::Admission;
use cribwork_security::policy::TokenUser;
use cribwork_security::{Edit, Guard, Session};
use cribwork_types::{BoxFuture, Runtime};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tonic_health::server::HealthReporter;

use super::policy_change::PolicyChange;
use crate::inspect::events::record_security;
use crate::state::NodeState;

impl Host for NodeState {
    fn config(&self) -> &EtcdConfig {
        &self.config.etcd
    }

    fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.runtime
    }

    fn guard(&self) -> &Arc<Guard> {
        &self.guard
    }

    fn admission(&self) -> &Arc<Admission> {
        &self.admission
    }

    fn inbound_bytes(&self) -> &InboundBytes {
        &self.inbound_bytes
    }

    fn health(&self) -> HealthReporter {
        self.health.clone()
    }

    fn registry(&self) -> &Mutex<Registry> {
        &self.monitor.etcd_registry
    }

    fn etcd(&self) -> Result<&EtcdService, ServerError> {
        Ok(&self.running()?.etcd)
    }

    fn liveness(&self) -> Result<(), String> {
        NodeState::liveness(self)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    fn is_decommissioned(&self) -> bool {
        self.running().is_ok_and(|it| it.heartbeat.is_decommissioned())
    }

    fn record_change(&self, user: &str, text: &str) {
        record_security(self, user, text);
    }

    fn edit_policy(
        self: Arc<Self>,
        session: Arc<Session>,
        login: Option<TokenUser>,
        edit: Edit,
    ) -> BoxFuture<Result<(), ServerError>> {
        let change = PolicyChange { node: self, session, login };
        Box::pin(async move { change.run_edit(edit).await.map(drop) })
    }
}
