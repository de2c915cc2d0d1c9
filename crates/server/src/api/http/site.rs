//! [`Site`]: the hook through which a higher crate serves routes on the HTTP port.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use cribwork_net::{Incoming, TcpNetwork};
use cribwork_proto::cribwork::console::console_server::Console;
use cribwork_proto::cribwork::console::{LinkRequest, LinkResponse};
use cribwork_rpc::ServerError;
use cribwork_security::policy::refusal;
use cribwork_security::session_of;
use cribwork_types::BoxFuture;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Status};

use super::port::{self, Respond};
use super::{NodeHandle, Visitor};

/// Serves every path of the HTTP port that the node does not serve itself.
pub trait Site: Send + Sync + 'static {
    /// Responds to a request. The site must check the visitor's rights, and bound the body.
    fn respond(&self, visitor: Visitor, request: Request) -> BoxFuture<Response>;

    /// The path to which this visitor's browser is redirected from `/`, if any.
    fn home(&self, visitor: &Visitor) -> Option<&'static str>;

    /// A link to the site, for an admitted caller of the gRPC port; `None` if the site is turned off.
    ///
    /// # Errors
    /// If no token can be created.
    fn link(&self, visitor: &Visitor) -> Result<Option<LinkResponse>, ServerError>;

    /// Its settings, which the node reports with its own.
    fn settings(&self) -> Vec<(&'static str, String)>;
}

/// A plaintext port on the loopback interface that serves a site, and belongs to no node. Dropping it closes the port.
pub struct SitePort {
    address: SocketAddr,
    _stop: DropGuard,
}

impl SitePort {
    /// Listens on `address`. `pick` chooses the node of each request, and the port uses the first node's runtime.
    ///
    /// # Errors
    /// [`ServerError::Listen`] if the address is in use, or is not a loopback address.
    pub async fn open(
        address: &str,
        site: Arc<dyn Site>,
        pick: Arc<dyn Fn() -> NodeHandle + Send + Sync>,
    ) -> Result<Self, ServerError> {
        let (runtime, stop) = (pick().runtime().clone(), CancellationToken::new());
        let incoming =
            Incoming::bind(&TcpNetwork, address, port::limits(), stop.clone(), runtime.clone())
                .await?;
        let address = incoming.address();
        if !address.ip().is_loopback() {
            let why = "this port has no TLS, so it needs a loopback address".to_owned();
            return Err(ServerError::Listen { address: address.to_string(), why });
        }
        let respond: Respond = Arc::new(move |session, request| {
            site.respond(Visitor { node: pick(), session, is_on_site_port: true }, request)
        });
        runtime.spawn(Box::pin(port::serve(incoming, respond, runtime.clone(), stop.clone())));
        Ok(Self { address, _stop: stop.drop_guard() })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Implements the gRPC service `Console` with the node's site.
pub(crate) struct LinkService(pub(crate) NodeHandle);

#[tonic::async_trait]
impl Console for LinkService {
    async fn link(
        &self,
        request: tonic::Request<LinkRequest>,
    ) -> Result<tonic::Response<LinkResponse>, Status> {
        let visitor = Visitor::new(self.0.clone(), session_of(request.extensions())?);
        let link = self.0.site().map_or(Ok(None), |site| site.link(&visitor))?;
        let off = || {
            let hint = "use another node, or restart this one without --console off";
            refusal(Code::FailedPrecondition, "CW-CONSOLE-OFF", "this node serves no console", hint)
        };
        Ok(tonic::Response::new(link.ok_or_else(off)?))
    }
}
