//! The simulated network, for nodes and for clients.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cribwork_client::Dial;
use cribwork_runtime::Resolver;
use cribwork_server::{Accepted, Accepting, Authenticator, Dialing, Io, Listener, Network};
use cribwork_transport::{Connector, TransportError, tune_endpoint};
use cribwork_types::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};
use turmoil::net::{TcpListener, TcpStream};

use super::links::Links;
use super::shaped::ShapedStream;

/// Port of the gRPC services on every host.
pub(crate) const PORT: u16 = 20160;
/// Port of the etcd namespace on every host, in runs that have one.
pub(crate) const ETCD_PORT: u16 = 2379;
/// The name and the port of the namespace that has only leases, in runs that have one.
pub(crate) const QUIET_NAMESPACE: (&str, u16) = ("quiet", 2579);
/// The name and the port of the namespace that has users, in runs that have one.
pub(crate) const PROTECTED_NAMESPACE: (&str, u16) = ("protected", 2381);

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

/// HTTP/2 over simulated TCP. The default has only turmoil's latency and partitions.
#[derive(Clone, Default)]
pub(crate) struct SimNetwork(Option<Arc<Process>>);

/// A process in a network scenario.
struct Process {
    host: String,
    links: Arc<Links>,
    resolver: Resolver,
}

impl SimNetwork {
    /// The network of a new process on `host`, which has resolved no name yet.
    pub(crate) fn new(host: &str, links: Option<Arc<Links>>) -> Self {
        Self(links.map(|links| {
            Arc::new(Process { host: host.to_owned(), resolver: resolver(links.clone()), links })
        }))
    }

    async fn stream(self, uri: Uri) -> io::Result<Box<dyn Io>> {
        let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or_default());
        let Some(process) = self.0 else {
            return Ok(Box::new(TcpStream::connect((host, port)).await?));
        };
        let ip = process.resolver.resolve(host).await?.pop().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(ShapedStream::connect(&process.links, &process.host, (ip, port).into()).await?))
    }
}

fn resolver(links: Arc<Links>) -> Resolver {
    Resolver::new(move |host: String| -> BoxFuture<io::Result<Vec<IpAddr>>> {
        let answered = tokio::time::sleep(*links.lookup_delay.lock());
        Box::pin(answered.map(move |()| Ok(vec![turmoil::lookup(host)])))
    })
}

impl Dial for SimNetwork {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let network = self.clone();
        let open = move |uri: Uri| -> BoxFuture<io::Result<TokioIo<Box<dyn Io>>>> {
            Box::pin(network.clone().stream(uri).map_ok(TokioIo::new))
        };
        connect(endpoint, open)
    }
}

fn connect<T: Io>(
    endpoint: Endpoint,
    open: impl Fn(Uri) -> BoxFuture<io::Result<TokioIo<T>>> + Send + 'static,
) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
    Box::pin(async move { endpoint.connect_with_connector(tower::service_fn(open)).await })
}

impl Connector for SimNetwork {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let (network, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
                TransportError::InvalidAddress { address: address.clone(), why: error.to_string() }
            })?;
            network
                .dial(tune_endpoint(endpoint))
                .await
                .map_err(|error| TransportError::Unreachable { address, why: format!("{error:?}") })
        })
    }
}

/// The network as a node sees it.
pub(crate) struct NodeNetwork {
    /// Whether the source address of a connection determines its user, in place of a certificate.
    pub(crate) authenticates: bool,
    pub(crate) network: SimNetwork,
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
        let process = self.network.0.clone();
        Box::pin(async move {
            let address = address.map_err(io::Error::other)?;
            let listener = TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            Ok(Box::new(Port { listener, address, process }) as Box<dyn Listener>)
        })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(self.network.clone())
    }

    fn connect_stream(&self, address: &str) -> Option<Dialing> {
        let (network, uri) = (self.network.clone(), address.parse::<Uri>());
        Some(Box::pin(async move { Ok(network.stream(uri?).await?) }))
    }

    fn authenticator(&self) -> Option<Authenticator> {
        self.authenticates.then(|| Arc::new(user_at) as Authenticator)
    }
}

struct Port {
    listener: TcpListener,
    address: SocketAddr,
    process: Option<Arc<Process>>,
}

impl Listener for Port {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            let (io, peer) = self.listener.accept().await?;
            let io: Box<dyn Io> = match &self.process {
                Some(it) => Box::new(ShapedStream::accepted(&it.links, &it.host, peer, io)),
                None => Box::new(io),
            };
            Ok(Accepted { io, peer })
        })
    }
}
