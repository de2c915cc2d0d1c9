//! Finds the peers that this node reaches only through a third one, and routes its connections that way until the
//! direct link works again.

use std::sync::Weak;
use std::time::Duration;

use cribwork_net::tunnel::{self, Route};
use cribwork_proto::cribwork::admin::IdentifyRequest;
use cribwork_proto::cribwork::admin::node_client::NodeClient;
use cribwork_transport::Connector;
use cribwork_types::{RuntimeExt, StoreId, mutant};
use futures::future::join_all;
use tonic::transport::Channel;

use super::expected_peers;
use crate::state::{NodeState, RunningStore};

/// The pause between two checks.
const PERIOD: Duration = Duration::from_millis(500);
/// How long a near peer has to accept a connection and identify itself. It allows for one lost SYN.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1200);
/// The same through a tunnel. The distance of its second hop is not known here.
const TUNNEL_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The third nodes that one check asks for a tunnel to one peer.
const CANDIDATES_MAX: usize = 4;

pub(super) async fn run(node: &Weak<NodeState>) {
    let mut turn = 0;
    while let Some(node) = node.upgrade() {
        node.runtime.sleep(PERIOD).await;
        let Ok(running) = node.running() else { continue };
        // Timestamps, feeds and etcd calls also pass between stores that share no range, so every link is measured.
        if !running.heartbeat.is_decommissioned() {
            node.addresses.members().iter().for_each(|store| running.multi.add_peer(store.id));
        }
        let peers: Vec<StoreId> = expected_peers(&node, running).iter().map(|it| it.0).collect();
        for (left, _) in node.tunnels.routes().iter().filter(|it| !peers.contains(&it.0)) {
            node.tunnels.set_route(*left, None);
        }
        let check = Check { node: &node, running };
        let (mut direct, others): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|it| check.responds(*it) && !node.tunnels.has_route(*it));
        turn = (turn + CANDIDATES_MAX) % direct.len().max(1);
        direct.rotate_left(turn);
        direct.truncate(CANDIDATES_MAX);
        direct.sort_by_cached_key(|via| running.multi.round_trip_to(*via));
        join_all(others.into_iter().map(|peer| check.review(peer, &direct))).await;
    }
}

struct Check<'n> {
    node: &'n NodeState,
    running: &'n RunningStore,
}

impl Check<'_> {
    /// True if `peer` acknowledges Raft messages, by whichever route.
    fn responds(&self, peer: StoreId) -> bool {
        self.running.multi.round_trip_to(peer).is_some()
    }

    async fn review(&self, peer: StoreId, candidates: &[StoreId]) -> Option<()> {
        let (tunnels, address) = (&self.node.tunnels, self.node.addresses.get(peer)?.address);
        // The tunnel is tried first. In the other order, a peer that starts in between would seem to be cut off.
        let mut found = None;
        for via in candidates {
            if found.is_none() && !self.responds(peer) && !mutant!("no-tunnels") {
                found = self.try_tunnel(peer, &address, *via).await;
            }
        }
        if found.is_none() && !self.responds(peer) && !mutant!("route-outlives-store") {
            self.release_address(peer);
        }
        if found.is_none() && !tunnels.has_route(peer) {
            return None;
        }
        let direct = async { tunnels.direct.connect(&address).await.ok() };
        if self.reaches(peer, PROBE_TIMEOUT, direct).await {
            if tunnels.set_route(peer, None) {
                tracing::info!(address, "the link to store {peer} works again");
            }
        } else if let Some(route @ Route { via, .. }) = found.filter(|_| !self.responds(peer))
            && tunnels.set_route(peer, Some(route))
        {
            tracing::warn!(
                address,
                "the link to store {peer} is cut: reaching it through store {via}"
            );
        }
        Some(())
    }

    /// Removes the route to an unreachable peer if another store has its address. A route applies to every connection
    /// to that address, so it would cut the other store off. Otherwise the route stays, because the peer may only have
    /// paused.
    fn release_address(&self, peer: StoreId) {
        let Some(address) = self.node.tunnels.routed_address(peer) else { return };
        let mut stores = self.node.addresses.members().into_iter();
        if stores.any(|store| store.id != peer && store.address == address) {
            self.node.tunnels.set_route(peer, None);
            tracing::info!(address, "closed the tunnel to store {peer}: another has its address");
        }
    }

    async fn try_tunnel(&self, peer: StoreId, address: &str, via: StoreId) -> Option<Route> {
        let (cluster, via_address) =
            (self.running.cluster(), self.node.addresses.get(via)?.address);
        let route = Route { cluster, peer, address: address.to_owned(), via, via_address };
        let connecting = async {
            let first_hop = self.node.peers.channel(&route.via_address).await.ok()?;
            tunnel::connect(first_hop, route.clone()).await.ok()
        };
        self.reaches(peer, TUNNEL_PROBE_TIMEOUT, connecting).await.then_some(route)
    }

    /// True if `peer` itself responds on the new connection.
    async fn reaches(
        &self,
        peer: StoreId,
        limit: Duration,
        connecting: impl Future<Output = Option<Channel>> + Send,
    ) -> bool {
        let cluster_id = self.running.cluster().get();
        let identify = async {
            NodeClient::new(connecting.await?).identify(IdentifyRequest { cluster_id }).await.ok()
        };
        let limit = self.running.multi.timeout_for(limit, 2);
        let Ok(Some(found)) = self.node.runtime.timeout(limit, identify).await else {
            return false;
        };
        (found.get_ref().cluster_id, found.get_ref().store_id) == (cluster_id, peer.get())
    }
}
