//! [`NodeHandle`]: what a site may use of a node.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cribwork_auth::{AuthMode, Caller, Table};
use cribwork_client::Dial;
use cribwork_health::Prober;
use cribwork_net::NodeDial;
use cribwork_proto::cribwork::monitor::NodeReport;
use cribwork_proto::cribwork::security::{Policy, TlsLevel};
use cribwork_rpc::{AddressBook, PeerClients, ServerError};
use cribwork_security::policy::without_secrets;
use cribwork_security::{Guard, Login, Proof};
use cribwork_transport::Connector;
use cribwork_types::{ClusterId, FeatureLevel, Runtime, StoreId};

use super::{LocalChannel, OwnDial, Site};
use crate::monitor;
use crate::state::NodeState;

struct Shared {
    state: Weak<NodeState>,
    runtime: Arc<dyn Runtime>,
    guard: Arc<Guard>,
    addresses: Arc<AddressBook>,
    address: String,
    http: String,
    site: OnceLock<Arc<dyn Site>>,
}

/// A reference to a node that does not keep its store open. Cheap to clone.
///
/// Once the node has stopped, the methods that can fail return [`ServerError::Shutdown`], and the others its last state.
#[derive(Clone)]
pub struct NodeHandle(Arc<Shared>);

impl NodeHandle {
    pub(crate) fn new(state: &Arc<NodeState>) -> Self {
        Self(Arc::new(Shared {
            state: Arc::downgrade(state),
            runtime: state.runtime.clone(),
            guard: state.guard.clone(),
            addresses: state.addresses.clone(),
            address: state.address.clone(),
            http: state.http.clone(),
            site: OnceLock::new(),
        }))
    }

    pub(super) fn state(&self) -> Result<Arc<NodeState>, ServerError> {
        self.0.state.upgrade().filter(|it| !it.stop.is_cancelled()).ok_or(ServerError::Shutdown)
    }

    pub(super) fn guard(&self) -> &Arc<Guard> {
        &self.0.guard
    }

    pub(super) fn site(&self) -> Option<&Arc<dyn Site>> {
        self.0.site.get()
    }

    /// Serves `site` on the node's HTTP port from now on. A node keeps its first site.
    pub fn mount(&self, site: Arc<dyn Site>) {
        let site = self.0.site.get_or_init(|| site);
        if let Ok(state) = self.state() {
            *state.monitor.site_settings.lock() = site.settings();
        }
    }

    /// The node's runtime.
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.0.runtime
    }

    /// The advertised gRPC address.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// The advertised HTTP address.
    pub fn http_address(&self) -> &str {
        &self.0.http
    }

    /// The stores that the node knows.
    pub fn addresses(&self) -> &Arc<AddressBook> {
        &self.0.addresses
    }

    /// The cluster id and store id.
    ///
    /// # Errors
    /// [`ServerError::Uninitialised`] until the node is a member.
    pub fn identity(&self) -> Result<(ClusterId, StoreId), ServerError> {
        self.state()?.running().map(|running| (running.cluster(), running.store()))
    }

    /// The node's connections to other nodes. Calls on them have all rights.
    pub fn peers(&self) -> Result<Arc<PeerClients>, ServerError> {
        Ok(self.state()?.direct_peers.clone())
    }

    /// Opens further connections as the node.
    pub fn connector(&self) -> Result<Arc<dyn Connector>, ServerError> {
        Ok(self.state()?.connector.clone())
    }

    /// The cluster's feature level, once the node has learned it.
    pub(crate) fn feature_level(&self) -> Result<Option<FeatureLevel>, ServerError> {
        Ok(self.state()?.running()?.multi.features())
    }

    /// The node's placement driver.
    pub(crate) fn placement(&self) -> Result<cribwork_pd::PlacementDriver, ServerError> {
        Ok(self.state()?.running()?.pd.clone())
    }

    /// Lets the SDK connect as the node. Its calls then have all rights, and reach this node in process.
    #[doc(hidden)]
    pub fn dial(&self) -> Result<Arc<dyn Dial>, ServerError> {
        Ok(Arc::new(OwnDial::new(self.clone(), NodeDial(self.connector()?))))
    }

    /// The longest round trip to a live peer; zero if there is none.
    #[doc(hidden)]
    pub fn round_trip(&self) -> Duration {
        self.state().and_then(|node| Ok(node.running()?.multi.round_trip())).unwrap_or_default()
    }

    /// A prober that uses [`Self::peers`].
    pub fn prober(&self) -> Result<Prober, ServerError> {
        Ok(Prober::over(self.peers()?, self.0.runtime.clone()))
    }

    /// The node's report about itself, from memory.
    pub fn report(&self) -> Result<NodeReport, ServerError> {
        self.state().map(|state| monitor::report(&state))
    }

    /// A channel to the node's services. Its calls are neither checked nor audited.
    pub fn channel(&self) -> LocalChannel {
        LocalChannel { node: self.clone(), caller: None }
    }

    /// A channel whose calls are checked and audited like those that `caller` makes on the gRPC port.
    pub fn channel_as(&self, caller: &Caller) -> LocalChannel {
        LocalChannel { node: self.clone(), caller: Some(caller.clone()) }
    }

    /// The cluster setting `auth`, as this node enforces it.
    pub fn auth_mode(&self) -> AuthMode {
        self.0.guard.authorizer.mode()
    }

    /// True if a client without TLS is refused, or has only the rights of `anonymous`.
    pub fn needs_tls(&self) -> bool {
        self.0.guard.level() >= TlsLevel::Required || self.auth_mode() == AuthMode::On
    }

    /// The node's copy of the security policy, without the passwords.
    pub fn policy(&self) -> Policy {
        without_secrets(Policy::clone(&self.0.guard.policy()))
    }

    /// The users of that policy, with their rights.
    pub fn users(&self) -> Arc<Table> {
        self.0.guard.authorizer.authority.table()
    }

    /// A login of `user` without credentials. The name must never come from a request.
    pub fn trusted_login(&self, user: &str) -> Login {
        self.0.guard.open_login(user, Proof::Process)
    }
}
