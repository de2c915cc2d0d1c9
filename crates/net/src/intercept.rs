//! Connections to peers, through the network's [`Interceptor`] if it has one.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_proto::cribwork::security::TlsLevel;
use cribwork_rpc::PeerClients;
use cribwork_runtime::connect_tcp;
use cribwork_security::{Guard, NodeConnector, dial_tls, unreachable};
use cribwork_transport::{Connector, TransportError, tuned_endpoint};
use cribwork_types::{BoxFuture, Runtime};
use futures::TryFutureExt;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Uri};

use super::network::{Dialing, Interceptor, Io, Network};
use super::tunnel::Tunnels;

/// How a node reaches its peers.
pub struct Outbound {
    pub connector: Arc<dyn Connector>,
    pub tunnels: Arc<Tunnels>,
    pub peers: Arc<PeerClients>,
    /// Never intercepted.
    pub direct_peers: Arc<PeerClients>,
}

impl Outbound {
    pub fn new(network: &Arc<dyn Network>, guard: &Arc<Guard>, runtime: &Arc<dyn Runtime>) -> Self {
        let direct = NodeConnector { plaintext: network.connector(), guard: guard.clone() };
        let tunnels = Arc::new(Tunnels::new(direct, network.clone()));
        let connector: Arc<dyn Connector> = tunnels.clone();
        let direct_peers = Arc::new(PeerClients::new(connector.clone(), runtime.clone()));
        let Some(interceptor) = network.interceptor() else {
            return Self { connector, tunnels, peers: direct_peers.clone(), direct_peers };
        };
        let connector: Arc<dyn Connector> =
            Arc::new(Intercepted { guard: guard.clone(), interceptor });
        let peers = Arc::new(PeerClients::new(connector.clone(), runtime.clone()));
        Self { connector, tunnels, peers, direct_peers }
    }
}

#[derive(Clone)]
struct Intercepted {
    guard: Arc<Guard>,
    interceptor: Interceptor,
}

impl Connector for Intercepted {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let address = address.to_owned();
        let opener = Opener { connector: self.clone(), address: address.clone() };
        Box::pin(async move {
            let connected = tuned_endpoint(&address)?.connect_with_connector(opener).await;
            connected.map_err(|error| unreachable(address, &error))
        })
    }

    fn generation(&self) -> u64 {
        self.guard.generation()
    }
}

/// Opens the stream of one channel, again whenever the channel reconnects.
struct Opener {
    connector: Intercepted,
    address: String,
}

impl tower::Service<Uri> for Opener {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = io::Error;
    type Future = BoxFuture<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Intercepted { guard, interceptor } = &self.connector;
        let dialing = interceptor(&self.address, dial(guard.clone(), self.address.clone(), uri));
        Box::pin(dialing.map_ok(TokioIo::new).map_err(io::Error::other))
    }
}

fn dial(guard: Arc<Guard>, address: String, uri: Uri) -> Dialing {
    Box::pin(async move {
        if guard.level() >= TlsLevel::Dial {
            let (stream, _) = dial_tls(guard, uri).await?;
            return Ok(Box::new(stream) as Box<dyn Io>);
        }
        Ok(Box::new(connect_tcp(&address).await?) as Box<dyn Io>)
    })
}
