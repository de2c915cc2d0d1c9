//! Tells TLS from plaintext by a connection's first byte, and runs the handshake.
//!
//! The handshake advances when the connection's own task reads or writes, so a slow client never delays the listener.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use cribwork_security::{Guard, Handshake, PortCertificates, Session};
use cribwork_tls::{Protocol, TlsError};
use cribwork_types::{BoxFuture, Runtime, RuntimeExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::network::{Accepted, Io};
use super::preface::EarlyPreface;

/// Time limit for the first byte and the handshake together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The type of a TLS handshake record. No HTTP request starts with this byte.
const TLS_HANDSHAKE: u8 = 0x16;

/// The certificates with which a port accepts TLS.
#[derive(Clone)]
pub(super) enum Certificates {
    /// The node's. The port accepts plaintext too.
    Node(Protocol),
    /// As `Node`, and clients may have the kinds of certificates that etcd accepts.
    NodeForEtcd,
    Own(Arc<PortCertificates>),
}

/// A stream that may not be ready yet, or may start with a byte that was already read.
pub(super) enum Negotiated {
    Pending(BoxFuture<io::Result<Box<dyn Io>>>),
    Ready { io: Box<dyn Io>, first: Option<u8> },
    Failed,
}

impl Negotiated {
    pub(super) fn start(
        Accepted { io, peer }: Accepted,
        certificates: Certificates,
        guard: Arc<Guard>,
        session: Arc<Session>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        Self::Pending(Box::pin(async move {
            let negotiating = negotiate(io, peer, certificates, &guard, &session);
            runtime.timeout(HANDSHAKE_TIMEOUT, negotiating).await.unwrap_or_else(|_| {
                let why = format!("the client did not finish it within {HANDSHAKE_TIMEOUT:?}");
                guard.handshake_failed(peer, &TlsError::Invalid(why));
                Err(io::ErrorKind::TimedOut.into())
            })
        }))
    }

    fn poll_io(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Io>>> {
        if let Self::Pending(negotiating) = self {
            let negotiated = ready!(negotiating.as_mut().poll(context));
            *self = negotiated.map_or(Self::Failed, |io| Self::Ready { io, first: None });
        }
        Poll::Ready(match self {
            Self::Ready { io, .. } => Ok(Pin::new(&mut **io)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

async fn negotiate(
    mut io: Box<dyn Io>,
    peer: SocketAddr,
    certificates: Certificates,
    guard: &Guard,
    session: &Arc<Session>,
) -> io::Result<Box<dyn Io>> {
    let first = io.read_u8().await?;
    let stream = Negotiated::Ready { io, first: Some(first) };
    let report = |error: &io::Error| {
        let explained = match TlsError::of_handshake("the client's certificate", error) {
            // The connection broke, which says nothing about the certificates.
            None => return,
            Some(TlsError::Plaintext) => TlsError::Invalid(error.to_string()),
            Some(explained) => explained,
        };
        guard.handshake_failed(peer, &explained);
    };
    let protocol = match certificates {
        Certificates::Node(protocol) => Some(protocol),
        Certificates::NodeForEtcd => None,
        Certificates::Own(own) if first == TLS_HANDSHAKE => {
            let stream = own.accept(stream, session).await.inspect_err(report)?;
            // Otherwise the first admitted call confirms the connection.
            if !guard.is_active() {
                session.confirm();
            }
            return Ok(Box::new(EarlyPreface::new(stream, session.has_agreed_on_http2())));
        }
        Certificates::Own(_) => {
            let why = "the client sent plaintext to an etcd port that serves only TLS: use https";
            guard.handshake_failed(peer, &TlsError::Invalid(why.to_owned()));
            return Err(io::ErrorKind::InvalidData.into());
        }
    };
    let Some(tls) = guard.certificates().filter(|_| first == TLS_HANDSHAKE) else {
        return Ok(Box::new(stream));
    };
    let accepted = match protocol {
        Some(protocol) => tls.accept(protocol, stream).await,
        None => tls.accept_etcd(stream).await,
    };
    let (stream, certificate) = accepted.inspect_err(report)?;
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    session.complete(Handshake { certificate, is_http2, port_client: None });
    // A revocation during the handshake has found no certificate in the session.
    if session.certificate().is_some_and(|certificate| guard.is_revoked(&certificate.info)) {
        return Err(io::ErrorKind::ConnectionAborted.into());
    }
    Ok(Box::new(EarlyPreface::new(stream, is_http2)))
}

impl AsyncRead for Negotiated {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Self::Ready { first, .. } = &mut *self
            && let Some(byte) = first.take_if(|_| buffer.remaining() > 0)
        {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_io(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Negotiated {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_io(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_io(context))?.poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_io(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_io(context))?.poll_shutdown(context)
    }
}
