//! Connections in memory. A paused clock would advance while bytes are in a TCP socket.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cribwork_transport::{Connector, TransportError, tuned_endpoint};
use cribwork_types::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tonic::transport::Channel;

use crate::net::{Accepted, Accepting, Listener, Network};

/// The listeners by address. It chooses their ports itself.
#[derive(Clone, Default)]
pub(super) struct Loopback(Arc<Mutex<BTreeMap<String, mpsc::Sender<DuplexStream>>>>);

impl Network for Loopback {
    fn listen(&self, _: &str) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let (mut ports, (sender, incoming)) = (self.0.lock(), mpsc::channel(1));
        let address = SocketAddr::from(([127, 0, 0, 1], ports.len() as u16 + 1));
        ports.insert(address.to_string(), sender);
        Box::pin(async move { Ok(Box::new(Port { address, incoming }) as Box<dyn Listener>) })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(self.clone())
    }
}

impl Connector for Loopback {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let (port, address) = (self.0.lock().get(address).cloned(), address.to_owned());
        let open = tower::service_fn(move |_| {
            let (port, (ours, theirs)) = (port.clone(), duplex(64 << 10));
            async move {
                let port = port.ok_or(io::ErrorKind::ConnectionRefused)?;
                port.send(theirs).await.map(|()| TokioIo::new(ours)).map_err(io::Error::other)
            }
        });
        Box::pin(async move {
            let opened = tuned_endpoint(&address)?.connect_with_connector(open).await;
            opened.map_err(|error| TransportError::Unreachable { address, why: error.to_string() })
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
