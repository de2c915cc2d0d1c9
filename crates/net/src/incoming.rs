//! Inbound connections that close when the node stops, whatever the remote side does.
//!
//! A graceful shutdown waits for every stream, but watches, feeds and peer streams never end by themselves. So
//! each connection watches the node's stop signal. Once it fires, reads fail, and everything built on the connection is
//! dropped. The connection limiter evicts a connection in the same way.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use cribwork_rpc::ServerError;
use cribwork_rpc::connection_limiter::{ConnectionLimiter, ConnectionLimits};
use cribwork_rpc::stream_windows::Windowed;
use cribwork_security::{Authenticator, Guard, PortCertificates, Session};
use cribwork_tls::Protocol;
use cribwork_transport::PeerAddress;
use cribwork_types::Runtime;
use futures::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use super::authority::AuthorityFilter;
use super::handshake::{Certificates, Negotiated};
use super::http1_limit::Http1Limit;
use super::inbound_quota::ConnectionInfo;
use super::network::{Io, Listener, Network};

/// Backoff after a failed `accept`. The usual cause is a lack of file descriptors, so an immediate retry would fail
/// too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A listening socket with a connection limit.
pub struct Incoming {
    listener: Box<dyn Listener>,
    stop: CancellationToken,
    runtime: Arc<dyn Runtime>,
    limiter: Arc<ConnectionLimiter>,
    /// Set if the port accepts TLS.
    tls: Option<(Arc<Guard>, Certificates)>,
    authenticator: Option<Authenticator>,
}

impl Incoming {
    /// Listens on `address` (`host:port`). Cancelling `stop` closes all accepted connections.
    pub async fn bind(
        network: &dyn Network,
        address: &str,
        limits: ConnectionLimits,
        stop: CancellationToken,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, ServerError> {
        let failed = |error: io::Error| ServerError::Listen {
            address: address.to_owned(),
            why: error.to_string(),
        };
        let listener = network.listen(address).await.map_err(failed)?;
        let limiter = ConnectionLimiter::new(limits, runtime.clone());
        let authenticator = network.authenticator();
        Ok(Self { listener, stop, runtime, limiter, tls: None, authenticator })
    }

    /// Accepts TLS too, if the node has certificates.
    pub fn with_tls(self, guard: &Arc<Guard>, protocol: Protocol) -> Self {
        Self {
            tls: guard.has_certificates().then(|| (guard.clone(), Certificates::Node(protocol))),
            ..self
        }
    }

    /// For an etcd port. With its `own` certificates it accepts only TLS.
    pub fn with_etcd_tls(self, guard: &Arc<Guard>, own: Option<Arc<PortCertificates>>) -> Self {
        let Some(own) = own else {
            let tls = guard.has_certificates().then(|| (guard.clone(), Certificates::NodeForEtcd));
            return Self { tls, ..self };
        };
        guard.port_certificates.lock().push(own.clone());
        let reloading = own.clone().run(self.runtime.clone());
        let reloading = self.stop.clone().run_until_cancelled_owned(reloading);
        self.runtime.spawn(Box::pin(async move { reloading.await.unwrap_or(()) }));
        Self { tls: Some((guard.clone(), Certificates::Own(own))), ..self }
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.listener.address()
    }

    /// The port's limiter, which counts its connections.
    pub fn limiter(&self) -> Weak<ConnectionLimiter> {
        Arc::downgrade(&self.limiter)
    }

    /// Waits for the next connection.
    pub async fn next(&mut self) -> (Connection, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => {
                    let permit = match self.tls {
                        None | Some((_, Certificates::Node(Protocol::Http))) => {
                            self.limiter.admit(&self.stop)
                        }
                        Some(_) => self.limiter.admit_unconfirmed(&self.stop),
                    };
                    let closing = Box::pin(permit.closing().clone().cancelled_owned());
                    let peer = accepted.peer;
                    let user = self.authenticator.as_ref().map(|user_at| user_at(peer));
                    let session = Session::new(permit, peer, user);
                    let io: Box<dyn Io> = match self.tls.clone() {
                        None => accepted.io,
                        Some((guard, tls)) => {
                            // Only a node with certificates sweeps its sessions.
                            if guard.has_certificates() {
                                guard.watch(&session);
                            }
                            let (session, runtime) = (session.clone(), self.runtime.clone());
                            Box::new(Negotiated::start(accepted, tls, guard, session, runtime))
                        }
                    };
                    let io = Windowed::new(io, session.windows.clone());
                    let (filter, http1_limit) = (AuthorityFilter::new(), None);
                    return (Connection { io, filter, peer, session, closing, http1_limit }, peer);
                }
                Err(error) => {
                    let address = self.address();
                    tracing::warn!(%address, %error, "cannot accept a connection");
                    self.runtime.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Converts the listener to the stream that the gRPC server accepts from. The listener closes at `end`.
    pub fn into_stream(
        self,
        end: CancellationToken,
    ) -> impl Stream<Item = io::Result<Connection>> + Send {
        futures::stream::unfold((self, end), |(mut incoming, end)| async move {
            let (mut connection, _) = end.run_until_cancelled(incoming.next()).await?;
            connection.http1_limit = Some(Http1Limit::default());
            Some((Ok(connection), (incoming, end)))
        })
    }
}

/// An accepted connection.
pub struct Connection {
    io: Windowed<Box<dyn Io>>,
    filter: AuthorityFilter,
    peer: SocketAddr,
    session: Arc<Session>,
    /// Completes when the node stops or the connection is evicted.
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
    http1_limit: Option<Http1Limit>,
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.io).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.session.permit.record_activity();
            if let Some(limit) = &mut self.http1_limit {
                limit.count(&buffer.filled()[before..])?;
            }
            self.filter.apply(&mut buffer.filled_mut()[before..]);
        }
        // The stop signal is polled only when there is nothing to read, which costs nothing under load and lets
        // requests sent before the stop be served. Eviction applies even to a client that keeps sending.
        let must_close = match read.is_pending() {
            true => self.closing.as_mut().poll(context).is_ready(),
            false => self.session.permit.is_evicted(),
        };
        if must_close {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        read
    }
}

impl Connection {
    pub fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Fails a blocked write if the connection has been evicted: the client may never read again.
    fn unless_closed<T>(
        &mut self,
        context: &mut Context<'_>,
        write: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match write.is_pending()
            && self.closing.as_mut().poll(context).is_ready()
            && self.session.permit.is_evicted()
        {
            true => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
            false => write,
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.io).poll_write(context, bytes);
        self.unless_closed(context, write)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.io).poll_flush(context);
        self.unless_closed(context, flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shutdown = Pin::new(&mut self.io).poll_shutdown(context);
        self.unless_closed(context, shutdown)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.io).poll_write_vectored(context, buffers);
        self.unless_closed(context, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo { address: PeerAddress(self.peer), session: self.session.clone() }
    }
}
