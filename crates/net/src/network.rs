//! The node's network interface: TCP in production, a simulated network in tests.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_runtime::connect_tcp;
use cribwork_security::Authenticator;
use cribwork_transport::{Connector, TcpConnector};
use cribwork_types::BoxFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// An accepted inbound connection.
pub struct Accepted {
    /// The byte stream.
    pub io: Box<dyn Io>,
    /// The remote address.
    pub peer: SocketAddr,
}

/// The future that [`Listener::accept`] returns.
pub type Accepting<'l> = Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + 'l>>;

/// A listening socket. Dropping it closes the socket.
pub trait Listener: Send + 'static {
    /// The bound address.
    fn address(&self) -> SocketAddr;

    /// Waits for the next connection.
    fn accept(&mut self) -> Accepting<'_>;
}

/// An outbound connection that is being opened, including its TLS handshake.
pub type Dialing = BoxFuture<Result<Box<dyn Io>, Box<dyn std::error::Error + Send + Sync>>>;

/// Wraps or refuses a connection to the node at an address.
pub type Interceptor = Arc<dyn Fn(&str, Dialing) -> Dialing + Send + Sync>;

/// Opens a node's listening sockets and outbound connections.
pub trait Network: Send + Sync + 'static {
    /// Listens on `address` (`host:port`).
    fn listen(&self, address: &str) -> BoxFuture<io::Result<Box<dyn Listener>>>;

    /// Returns the connector for outbound connections to other nodes.
    fn connector(&self) -> Arc<dyn Connector>;

    /// Opens a plain byte stream to `address`. Without it, the node carries no tunnels for its peers.
    #[doc(hidden)]
    fn connect_stream(&self, _address: &str) -> Option<Dialing> {
        None
    }

    /// For a network that itself knows who is at each address, as the simulator's does. Rights then need no TLS.
    fn authenticator(&self) -> Option<Authenticator> {
        None
    }

    /// For fault injection. The node then opens its connections to peers over TCP, with or without TLS, and passes
    /// each through the interceptor. The console's connections are exempt, so that it can inspect an isolated node.
    fn interceptor(&self) -> Option<Interceptor> {
        None
    }
}

/// Connections that may wait to be accepted. The kernel lowers it to `net.core.somaxconn`, and ignores further attempts
/// to connect, which clients repeat only after a second.
const LISTEN_BACKLOG: u32 = 4096;
/// The kernel probes a silent connection at this interval. That finds a dead machine, but spares a paused process.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// The operating system's TCP stack.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNetwork;

impl Network for TcpNetwork {
    fn listen(&self, address: &str) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let mut bound = Err(io::Error::other("the name has no address"));
            for address in tokio::net::lookup_host(address).await? {
                bound = bound.or_else(|_| bind(address));
            }
            let listener = bound?;
            let address = listener.local_addr()?;
            Ok(Box::new(TcpPort { listener, address }) as Box<dyn Listener>)
        })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(TcpConnector)
    }

    fn connect_stream(&self, address: &str) -> Option<Dialing> {
        let address = address.to_owned();
        Some(Box::pin(async move { Ok(Box::new(connect_tcp(&address).await?) as Box<dyn Io>) }))
    }
}

/// As `TcpListener::bind`, whose backlog of 128 a burst of clients overflows.
fn bind(address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4()?,
        SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

struct TcpPort {
    listener: tokio::net::TcpListener,
    address: SocketAddr,
}

impl Listener for TcpPort {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> Accepting<'_> {
        Box::pin(async move {
            let (io, peer) = self.listener.accept().await?;
            if let Err(error) = io.set_nodelay(true) {
                tracing::debug!(%peer, %error, "cannot set TCP_NODELAY");
            }
            let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
            if let Err(error) = SockRef::from(&io).set_tcp_keepalive(&keepalive) {
                tracing::debug!(%peer, %error, "cannot set SO_KEEPALIVE");
            }
            Ok(Accepted { io: Box::new(io), peer })
        })
    }
}
