//! Outbound TCP connections, which share the process's [`Resolver`].
//!
//! A name may stand for several nodes. A frozen one still accepts connections, so an address counts as reached only once
//! its server has sent something.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;
use std::time::Duration;

use cribwork_types::BoxFuture;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tower::util::ServiceFn;
use tower::{ServiceExt, service_fn};

use crate::resolver::Resolver;

type Resolving = BoxFuture<io::Result<std::vec::IntoIter<SocketAddr>>>;
type Resolve = ServiceFn<fn(Name) -> Resolving>;

/// How long an address has to respond before the next one is tried as well.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// The first bytes of an HTTP/2 client, with an empty `SETTINGS` frame. Every server responds to them.
const HTTP2_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const DEFAULT_PORT: u16 = 80;

static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| Resolver::new(look_up));

/// Uses a thread of its own, because a tokio runtime waits for its blocking tasks when it ends.
fn look_up(host: String) -> BoxFuture<io::Result<Vec<IpAddr>>> {
    let (sender, result) = oneshot::channel();
    let spawned = std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        let found = (host, 0).to_socket_addrs();
        let _ = sender.send(found.map(|all| all.map(|it| it.ip()).collect()));
    });
    Box::pin(async move {
        spawned?;
        result.await.map_err(io::Error::other)?
    })
}

fn resolve(name: Name) -> Resolving {
    Box::pin(async move {
        // An IPv6 address with a zone needs no name server, and is more than an `IpAddr`.
        if name.as_str().contains('%') {
            return (name.as_str(), 0).to_socket_addrs();
        }
        let found = RESOLVER.resolve(name.as_str()).await?;
        Ok(Vec::from_iter(found.into_iter().map(|ip| SocketAddr::new(ip, 0))).into_iter())
    })
}

fn connector_with<R>(resolver: R) -> HttpConnector<R> {
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector
}

/// The connector for a gRPC channel without TLS, to an address that stands for one node.
#[doc(hidden)]
pub fn tcp_connector() -> HttpConnector<Resolve> {
    connector_with(service_fn(resolve as fn(_) -> _))
}

/// As [`tcp_connector`], for an endpoint. If the host of `uri` has several addresses, it uses the first that responds.
#[doc(hidden)]
pub fn http2_connector(
    uri: &Uri,
) -> HttpConnector<ServiceFn<impl Fn(Name) -> Resolving + Clone + Send + Sync + use<>>> {
    let port = uri.port_u16().unwrap_or(DEFAULT_PORT);
    connector_with(service_fn(move |name| -> Resolving {
        Box::pin(async move {
            let addresses = addresses_of(name, port).await?;
            Ok(responding_alone(addresses).await.into_iter())
        })
    }))
}

async fn addresses_of(name: Name, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<_> = resolve(name).await?.collect();
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

/// The first of several `addresses` at which an HTTP/2 server responds. All of them if each attempt fails.
async fn responding_alone(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    if addresses.len() < 2 {
        return addresses;
    }
    let greet = |mut stream: TcpStream| async move {
        stream.write_all(HTTP2_GREETING).await?;
        stream.read_u8().await?;
        stream.peer_addr()
    };
    let responding = first_to_respond(&addresses, greet).await;
    responding.map_or(addresses, |address| vec![address])
}

/// Connects to the host of `uri`, and runs `handshake`. If the host has several addresses, it returns the first
/// handshake that succeeds.
///
/// # Errors
/// That of a handshake, or else as [`connect_tcp`].
#[doc(hidden)]
pub async fn connect_with_handshake<T, E: From<io::Error>, F: Future<Output = Result<T, E>>>(
    uri: &Uri,
    handshake: impl Fn(TcpStream) -> F,
) -> Result<T, E> {
    let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    let port = uri.port_u16().unwrap_or(DEFAULT_PORT);
    let addresses = match host.parse() {
        Ok(ip) => vec![SocketAddr::new(ip, port)],
        Err(_) => addresses_of(host.parse().map_err(io::Error::other)?, port).await?,
    };
    first_to_respond(&addresses, handshake).await
}

/// Tries `addresses` in their order. Each attempt starts when the one before has failed or is late, and none is given up.
async fn first_to_respond<T, E: From<io::Error>, F: Future<Output = Result<T, E>>>(
    addresses: &[SocketAddr],
    handshake: impl Fn(TcpStream) -> F,
) -> Result<T, E> {
    let handshake = &handshake;
    let attempt = |address: SocketAddr| async move {
        let connected = TcpStream::connect(address).await;
        match connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream)) {
            Ok(stream) => handshake(stream).await.map_err(Failed::Handshake),
            Err(error) => Err(Failed::Connection(error)),
        }
    };
    let mut untried = addresses.iter().copied();
    let mut attempts = FuturesUnordered::new();
    let mut unreachable = io::Error::other("the name has no address");
    let mut refusal = None;
    loop {
        attempts.extend(untried.next().map(attempt));
        match tokio::time::timeout(NEXT_ADDRESS_AFTER, attempts.next()).await {
            Ok(Some(Ok(reached))) => return Ok(reached),
            Ok(Some(Err(Failed::Handshake(error)))) => refusal = Some(error),
            Ok(Some(Err(Failed::Connection(error)))) => unreachable = error,
            Ok(None) => return Err(refusal.unwrap_or_else(|| unreachable.into())),
            Err(_) => {}
        }
    }
}

/// Why an attempt at one address has failed.
enum Failed<E> {
    Connection(io::Error),
    Handshake(E),
}

/// Connects to `address` (`host:port`).
///
/// # Errors
/// If the name does not resolve, or none of its addresses accepts the connection.
#[doc(hidden)]
pub async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let uri: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
    let connecting: BoxFuture<_> = Box::pin(tcp_connector().oneshot(uri));
    match connecting.await {
        Ok(stream) => Ok(stream.into_inner()),
        Err(error) => Err(match error.source().and_then(|it| it.downcast_ref::<io::Error>()) {
            Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
            None => io::Error::other(error),
        }),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const LOOPBACK: &str = "127.0.0.1:0";

    #[tokio::test]
    async fn an_address_that_accepts_and_stays_silent_is_passed_over() {
        let frozen = TcpListener::bind(LOOPBACK).await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(LOOPBACK.parse().unwrap()).unwrap();
        let live = TcpListener::bind(LOOPBACK).await.unwrap();
        let addresses =
            [frozen.local_addr(), closed.local_addr(), live.local_addr()].map(Result::unwrap);
        let serve = async {
            let (mut stream, _) = live.accept().await.unwrap();
            let mut greeting = [0; HTTP2_GREETING.len()];
            stream.read_exact(&mut greeting).await.unwrap();
            stream.write_all(b"settings").await.unwrap();
            stream
        };
        let both = async { tokio::join!(responding_alone(addresses.to_vec()), serve) };
        let (chosen, _stream) = tokio::time::timeout(Duration::from_secs(30), both).await.unwrap();
        assert_eq!(chosen, addresses[2..]);
    }

    #[tokio::test]
    async fn a_failed_handshake_says_more_than_a_closed_port() {
        let open = TcpListener::bind(LOOPBACK).await.unwrap();
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(LOOPBACK.parse().unwrap()).unwrap();
        let addresses = [open.local_addr(), closed.local_addr()].map(Result::unwrap);
        let refuse = |_| async { Err::<(), _>(io::Error::other("untrusted")) };
        let error = first_to_respond(&addresses, refuse).await.unwrap_err();
        assert_eq!(error.to_string(), "untrusted");
        let error = first_to_respond(&addresses[1..], refuse).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
