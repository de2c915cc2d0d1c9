//! Connections in memory. A paused clock would advance while bytes are in a TCP socket.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cribwork_net::{Accepted, Accepting, Dialing, Io, Listener, Network};
use cribwork_transport::{Connector, TransportError, tuned_endpoint};
use cribwork_types::BoxFuture;
use futures::TryFutureExt;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tonic::transport::Channel;

/// One node's view of the network. For port 0 it chooses a port, counting from 1.
#[derive(Clone, Default)]
pub(super) struct Loopback {
    listeners: Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>,
    /// Attempts of this node to connect to this address get no response.
    pub(super) blocked: Arc<Mutex<String>>,
}

impl Loopback {
    /// The view of another node.
    pub(super) fn neighbour(&self) -> Self {
        Self { blocked: Arc::default(), ..self.clone() }
    }

    fn open(&self, address: &str) -> Dialing {
        if *self.blocked.lock() == address {
            return Box::pin(std::future::pending());
        }
        let (port, (ours, theirs)) =
            (self.listeners.lock().get(address).cloned(), duplex(64 << 10));
        Box::pin(async move {
            port.ok_or(io::Error::from(io::ErrorKind::ConnectionRefused))?.send(theirs).await?;
            Ok(Box::new(ours) as Box<dyn Io>)
        })
    }
}

impl Network for Loopback {
    fn listen(&self, wanted: &str) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let (mut ports, (sender, incoming)) = (self.listeners.lock(), mpsc::channel(1));
        let next = SocketAddr::from(([127, 0, 0, 1], ports.len() as u16 + 1));
        let address = wanted.parse().ok().filter(|it: &SocketAddr| it.port() != 0).unwrap_or(next);
        ports.insert(address.to_string(), sender);
        Box::pin(async move { Ok(Box::new(Port { address, incoming }) as Box<dyn Listener>) })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(self.clone())
    }

    fn connect_stream(&self, address: &str) -> Option<Dialing> {
        Some(self.open(address))
    }
}

impl Connector for Loopback {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let (network, to, address) = (self.clone(), address.to_owned(), address.to_owned());
        let open = tower::service_fn(move |_| network.open(&to).map_ok(TokioIo::new));
        let endpoint = tuned_endpoint(&address).unwrap();
        Box::pin(async move {
            let opened: futures::future::BoxFuture<'_, _> =
                Box::pin(endpoint.connect_with_connector(open));
            opened
                .await
                .map_err(|error| TransportError::Unreachable { address, why: error.to_string() })
        })
    }
}

struct Port {
    address: SocketAddr,
    incoming: mpsc::Receiver<DuplexStream>,
}

impl Listener for Port {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            let io = self.incoming.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok(Accepted { io: Box::new(io), peer: self.address })
        })
    }
}
