//! [`Console`]: the pages and the API as one site, on a node's port or on a port of its own.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use cribwork_proto::cribwork::console::LinkResponse;
use cribwork_rpc::ServerError;
use cribwork_server::{ConsoleConfig, ConsoleMode, NodeHandle, Site, SitePort, Visitor};
use cribwork_types::BoxFuture;

use crate::access::{Gate, LINK_LIFETIME};
use crate::api;
use crate::assets::{self, HOME};
use crate::viewer::Profile;

type Pick = Arc<dyn Fn() -> NodeHandle + Send + Sync>;

/// The web console. Clones share their sessions and caches.
#[derive(Clone)]
pub struct Console(Arc<Gate>);

fn url_at(address: &str, has_tls: bool) -> String {
    format!("{}://{address}{HOME}", if has_tls { "https" } else { "http" })
}

fn own_routes() -> Router {
    assets::routes().merge(api::routes())
}

impl Console {
    /// The console of a node.
    pub fn new(config: ConsoleConfig) -> Self {
        Self(Arc::new(Gate::new(config, own_routes(), Profile::Node)))
    }

    /// The console of `cribwork dev`. It shows keys to clients on the loopback interface even while `auth` is off.
    #[doc(hidden)]
    pub fn dev(config: ConsoleConfig) -> Self {
        Self(Arc::new(Gate::new(config, own_routes(), Profile::Dev)))
    }

    /// The demo's console, with its further `routes`. It shows keys and makes changes even while `auth` is off.
    pub fn demo(routes: Router) -> Self {
        Self(Arc::new(Gate::new(
            ConsoleConfig::default(),
            own_routes().merge(routes),
            Profile::Demo,
        )))
    }

    /// Serves the console on the HTTP port of `node`.
    pub fn mount(&self, node: &NodeHandle) {
        node.mount(Arc::new(self.clone()));
    }

    /// The console's address on `node`; `None` if it is turned off.
    pub fn url(&self, node: &NodeHandle) -> Option<String> {
        self.is_on().then(|| url_at(node.http_address(), node.needs_tls()))
    }

    fn is_on(&self) -> bool {
        self.0.config.mode != ConsoleMode::Off
    }

    /// Serves the console in plaintext on a loopback `address`. `pick` chooses the node of each request.
    ///
    /// # Errors
    /// As [`SitePort::open`].
    pub async fn listen(
        &self,
        address: &str,
        pick: impl Fn() -> NodeHandle + Send + Sync + 'static,
    ) -> Result<ConsoleListener, ServerError> {
        let pick: Pick = Arc::new(pick);
        let port = SitePort::open(address, Arc::new(self.clone()), pick.clone()).await?;
        Ok(ConsoleListener { gate: self.0.clone(), port, pick })
    }
}

impl Site for Console {
    fn respond(&self, visitor: Visitor, request: Request) -> BoxFuture<Response> {
        Box::pin(self.0.clone().respond(visitor, request))
    }

    /// A browser that may not use the console is led there too, because the refusal says how to get in.
    fn home(&self, _: &Visitor) -> Option<&'static str> {
        self.is_on().then_some(HOME)
    }

    fn link(&self, visitor: &Visitor) -> Result<Option<LinkResponse>, ServerError> {
        if !self.is_on() {
            return Ok(None);
        }
        let node = visitor.node();
        let mut link = LinkResponse {
            url: url_at(node.http_address(), visitor.has_tls()),
            user: visitor.user().to_owned(),
            expires_in_seconds: None,
            loopback_only: self.0.check_reach(node.auth_mode(), false).is_err(),
        };
        if let Some(login) = visitor.certificate_login() {
            link.url = self.0.sessions.link(&link.url, node, &login)?;
            link.expires_in_seconds = Some(LINK_LIFETIME.as_secs());
        }
        Ok(Some(link))
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        self.0.config.settings()
    }
}

/// A console on a port of its own. Dropping it closes the port.
pub struct ConsoleListener {
    gate: Arc<Gate>,
    port: SitePort,
    pick: Pick,
}

impl ConsoleListener {
    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// The console's address.
    pub fn url(&self) -> String {
        url_at(&self.address().to_string(), false)
    }

    /// A short-lived link that logs `user` in, once.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn login_url(&self, user: &str) -> Result<String, ServerError> {
        let node = (self.pick)();
        self.gate.sessions.link(&self.url(), &node, &node.trusted_login(user))
    }
}
