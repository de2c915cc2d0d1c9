//! The simulated network, for nodes and for clients.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cribwork_client::Dial;
use cribwork_server::{Accepted, Accepting, Authenticator, Listener, Network};
use cribwork_transport::{Connector, TransportError, tune_endpoint};
use cribwork_types::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};
use turmoil::net::{TcpListener, TcpStream};

/// Port of the gRPC services on every host.
pub(crate) const PORT: u16 = 20160;
/// Port of the etcd namespace on every host, in runs that have one.
pub(crate) const ETCD_PORT: u16 = 2379;

/// The names of the client hosts that every run has.
pub(crate) const CLIENTS: [&str; 2] = ["client1", "client2"];
/// The names of the tenants' hosts, which are also their user names.
pub(crate) const TENANT_HOSTS: [&str; 2] = ["alice", "bob"];

/// The names of all client hosts of a run.
pub(crate) fn clients(has_tenants: bool) -> &'static [&'static str] {
    const WITH_TENANTS: [&str; 4] = [CLIENTS[0], CLIENTS[1], TENANT_HOSTS[0], TENANT_HOSTS[1]];
    if has_tenants { &WITH_TENANTS } else { &CLIENTS }
}

/// The name of node `number`, counted from 1.
pub(crate) fn name(number: usize) -> String {
    format!("node{number}")
}

/// The gRPC address of node `number`.
pub(crate) fn address(number: usize) -> String {
    format!("{}:{PORT}", name(number))
}

/// The address of the etcd port of node `number`.
pub(crate) fn etcd_address(number: usize) -> String {
    format!("{}:{ETCD_PORT}", name(number))
}

/// HTTP/2 over simulated TCP.
#[derive(Clone, Copy)]
pub(crate) struct SimNetwork;

/// A connection to `endpoint`.
async fn dial(endpoint: Endpoint) -> Result<Channel, tonic::transport::Error> {
    let dial = |uri: Uri| async move {
        let host = uri.host().unwrap_or_default().to_owned();
        let port = uri.port_u16().unwrap_or_default();
        Ok::<_, io::Error>(TokioIo::new(TcpStream::connect((host, port)).await?))
    };
    endpoint.connect_with_connector(tower::service_fn(dial)).await
}

impl Dial for SimNetwork {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        Box::pin(dial(endpoint))
    }
}

impl Connector for SimNetwork {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let address = address.to_owned();
        Box::pin(async move {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
                TransportError::InvalidAddress { address: address.clone(), why: error.to_string() }
            })?;
            dial(tune_endpoint(endpoint))
                .await
                .map_err(|error| TransportError::Unreachable { address, why: format!("{error:?}") })
        })
    }
}

/// The network as a node sees it.
pub(crate) struct NodeNetwork {
    /// Whether the source address of a connection determines its user, in place of a certificate.
    pub(crate) authenticates: bool,
}

/// The user of the host at `peer`.
fn user_at(peer: SocketAddr) -> String {
    let host = turmoil::reverse_lookup(peer.ip()).unwrap_or_default();
    let user = match host.as_str() {
        tenant if TENANT_HOSTS.contains(&tenant) => tenant,
        client if CLIENTS.contains(&client) => "root",
        _ => "node",
    };
    user.to_owned()
}

impl Network for NodeNetwork {
    fn listen(&self, address: &str) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let address: Result<SocketAddr, _> = address.parse();
        Box::pin(async move {
            let address = address.map_err(io::Error::other)?;
            let listener = TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            Ok(Box::new(Port { listener, address }) as Box<dyn Listener>)
        })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(SimNetwork)
    }

    fn authenticator(&self) -> Option<Authenticator> {
        self.authenticates.then(|| Arc::new(user_at) as Authenticator)
    }
}

struct Port {
    listener: TcpListener,
    address: SocketAddr,
}

impl Listener for Port {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            let (io, peer) = self.listener.accept().await?;
            Ok(Accepted { io: Box::new(io), peer })
        })
    }
}
