//! Outbound TCP connections, which share the process's [`Resolver`].

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;

use cribwork_types::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tower::util::ServiceFn;
use tower::{ServiceExt, service_fn};

use crate::resolver::Resolver;

type Resolving = BoxFuture<io::Result<std::vec::IntoIter<SocketAddr>>>;
type Resolve = ServiceFn<fn(Name) -> Resolving>;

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

/// The connector for a gRPC channel without TLS.
#[doc(hidden)]
pub fn tcp_connector() -> HttpConnector<Resolve> {
    let mut connector = HttpConnector::new_with_resolver(service_fn(resolve as fn(_) -> _));
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector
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
