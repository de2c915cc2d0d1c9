//! The `Tunnels` service: carries a connection between two peers that cannot reach each other.

use std::sync::{Arc, Weak};

use cribwork_net::tunnel::{CLUSTER_KEY, STORE_KEY, chunks, reader};
use cribwork_proto::cribwork::peer::Chunk;
use cribwork_proto::cribwork::peer::tunnels_server::Tunnels;
use cribwork_proto::cribwork::security::TlsLevel;
use cribwork_rpc::ServerError;
use cribwork_security::Session;
use cribwork_security::policy::Credentials;
use cribwork_types::StoreId;
use futures::stream::BoxStream;
use futures::{StreamExt, future, stream};
use tonic::{Request, Response, Status, Streaming};

use crate::state::NodeState;

pub(super) struct TunnelService(pub(super) Weak<NodeState>);

fn number<T>(request: &Request<T>, key: &str) -> Result<u64, Status> {
    let number = request.metadata().get(key).and_then(|it| it.to_str().ok()?.parse().ok());
    number.ok_or_else(|| Status::invalid_argument(format!("the metadata {key} must be a number")))
}

#[tonic::async_trait]
impl Tunnels for TunnelService {
    type OpenStream = BoxStream<'static, Result<Chunk, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<Chunk>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let node = self.0.upgrade().ok_or(ServerError::Shutdown)?;
        node.check_cluster(number(&request, CLUSTER_KEY)?)?;
        let (to, guard) = (StoreId(number(&request, STORE_KEY)?), node.guard.clone());
        let (generation, level) = (guard.generation(), guard.level());
        // The far end sees this node's certificate, which a caller without one must not gain.
        let caller = request.extensions().get::<Arc<Session>>().map(|it| it.credentials());
        if level >= TlsLevel::Dial && caller != Some(Credentials::Node) {
            return Err(Status::permission_denied("a tunnel needs a node certificate"));
        }
        let is_direct =
            node.running()?.multi.round_trip_to(to).is_some() && !node.tunnels.has_route(to);
        let address = node.addresses.get(to).filter(|_| is_direct).map(|it| it.address);
        let dialing = address.and_then(|address| node.tunnels.dial(&address, level));
        let dialing =
            dialing.ok_or_else(|| Status::unavailable(format!("no link to store {to}")))?;
        let mut inbound = reader(request.into_inner());
        // The response begins at once, so that the caller's connect timeout covers only the first hop.
        let outbound = stream::once(async move {
            let (from_peer, mut to_peer) = tokio::io::split(dialing.await.ok()?);
            let forward = async move { tokio::io::copy(&mut inbound, &mut to_peer).await };
            Some(chunks(from_peer).take_until(forward))
        });
        let outbound = outbound.flat_map(stream::iter).flatten();
        // A change of TLS settings, such as a revocation, ends it like this node's own connections.
        let current = outbound.take_while(move |_| future::ready(guard.generation() == generation));
        Ok(Response::new(current.map(Ok).boxed()))
    }
}
