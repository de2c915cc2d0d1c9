//! Connections to a peer through a third node, while the direct link is cut (docs/decisions/0083).
//!
//! A tunnel carries a whole HTTP/2 connection as the bytes of one gRPC stream, so Raft and every other call between
//! nodes use it alike. Each of its two hops has its own TLS.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use cribwork_proto::cribwork::peer::Chunk;
use cribwork_proto::cribwork::peer::tunnels_client::TunnelsClient;
use cribwork_proto::cribwork::security::TlsLevel;
use cribwork_security::{NodeConnector, dial_tls, unreachable};
use cribwork_transport::{Connector, TransportError, tuned_endpoint};
use cribwork_types::{BoxFuture, ClusterId, StoreId};
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt, future};
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use tokio::io::AsyncRead;
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::transport::{Channel, Uri};
use tonic::{Request, Streaming};

use super::network::{Dialing, Io, Network};

/// The metadata that names the far end of a tunnel.
pub const CLUSTER_KEY: &str = "cribwork-cluster";
pub const STORE_KEY: &str = "cribwork-to";
const CHUNK_BYTES_MAX: usize = 64 * 1024;

/// The way to `peer`.
#[derive(Clone, PartialEq, Eq)]
pub struct Route {
    pub cluster: ClusterId,
    pub peer: StoreId,
    pub address: String,
    pub via: StoreId,
    pub via_address: String,
}

#[derive(Default)]
struct Routes {
    /// Each with the value of `changes` when it was set.
    by_peer: BTreeMap<StoreId, (Route, u64)>,
    changes: u64,
}

impl Routes {
    fn to(&self, address: &str) -> Option<&(Route, u64)> {
        self.by_peer.values().find(|(route, _)| route.address == address)
    }
}

/// A node's connector. It connects directly, unless the address has a route.
pub struct Tunnels {
    pub direct: NodeConnector,
    network: Arc<dyn Network>,
    routes: RwLock<Routes>,
}

impl Tunnels {
    pub(super) fn new(direct: NodeConnector, network: Arc<dyn Network>) -> Self {
        Self { direct, network, routes: RwLock::default() }
    }

    /// Each peer that is reached through a tunnel, and the store that carries it.
    pub fn routes(&self) -> Vec<(StoreId, StoreId)> {
        self.routes.read().by_peer.values().map(|(it, _)| (it.peer, it.via)).collect()
    }

    /// The address that the route to `peer` applies to, if there is a route.
    pub fn routed_address(&self, peer: StoreId) -> Option<String> {
        self.routes.read().by_peer.get(&peer).map(|(route, _)| route.address.clone())
    }

    pub fn has_route(&self, peer: StoreId) -> bool {
        self.routes.read().by_peer.contains_key(&peer)
    }

    /// Sets or removes the route to `peer`. Returns true if that is a change.
    pub fn set_route(&self, peer: StoreId, route: Option<Route>) -> bool {
        let Routes { by_peer, changes } = &mut *self.routes.write();
        if by_peer.get(&peer).map(|it| &it.0) == route.as_ref() {
            return false;
        }
        *changes += 1;
        match route {
            Some(route) => by_peer.insert(peer, (route, *changes)),
            None => by_peer.remove(&peer),
        };
        true
    }

    /// Opens the second hop of a peer's tunnel, as a node at TLS `level` does. `None` if the network cannot.
    pub fn dial(&self, address: &str, level: TlsLevel) -> Option<Dialing> {
        if self.network.interceptor().is_some() {
            return None;
        }
        if level < TlsLevel::Dial {
            return self.network.connect_stream(address);
        }
        let dialing =
            dial_tls(self.direct.guard.clone(), tuned_endpoint(address).ok()?.uri().clone());
        Some(Box::pin(dialing.map_ok(|(stream, _)| Box::new(stream) as Box<dyn Io>)))
    }

    /// One number for the TLS settings and a change of routes.
    fn generation_at(&self, change: u64) -> u64 {
        self.direct.generation() ^ (change << 32)
    }
}

impl Connector for Tunnels {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let Some((route, _)) = self.routes.read().to(address).cloned() else {
            return self.direct.connect(address);
        };
        Box::pin(self.direct.connect(&route.via_address).and_then(|via| connect(via, route)))
    }

    fn generation(&self) -> u64 {
        self.generation_at(self.routes.read().changes)
    }

    fn generation_of(&self, address: &str) -> u64 {
        self.generation_at(self.routes.read().to(address).map_or(0, |it| it.1))
    }
}

/// Connects along `route`. `via` is a connection to the store that carries the tunnel.
pub async fn connect(via: Channel, route: Route) -> Result<Channel, TransportError> {
    let Route { cluster, peer, address, .. } = route;
    let open = tower::service_fn(move |_: Uri| open(via.clone(), cluster, peer));
    let connected = tuned_endpoint(&address)?.connect_with_connector(open).await;
    connected.map_err(|error| unreachable(address, &error))
}

fn open(
    via: Channel,
    cluster: ClusterId,
    to: StoreId,
) -> BoxFuture<io::Result<TokioIo<Box<dyn Io>>>> {
    let (writer, written) = tokio::io::duplex(CHUNK_BYTES_MAX);
    let mut request = Request::new(chunks(written));
    request.metadata_mut().insert(CLUSTER_KEY, cluster.get().into());
    request.metadata_mut().insert(STORE_KEY, to.get().into());
    Box::pin(async move {
        let response = TunnelsClient::new(via).open(request).await.map_err(io::Error::other)?;
        let stream = tokio::io::join(reader(response.into_inner()), writer);
        Ok(TokioIo::new(Box::new(stream) as Box<dyn Io>))
    })
}

/// What `source` yields, until it ends or fails.
pub fn chunks(source: impl AsyncRead + Send + 'static) -> impl Stream<Item = Chunk> + Send {
    let reads = ReaderStream::with_capacity(source, CHUNK_BYTES_MAX);
    reads.filter_map(|read| future::ready(read.ok().map(|data| Chunk { data })))
}

/// The bytes of `chunks`.
pub fn reader(chunks: Streaming<Chunk>) -> impl AsyncRead + Send + Unpin {
    StreamReader::new(chunks.map_ok(|chunk| chunk.data).map_err(io::Error::other))
}
