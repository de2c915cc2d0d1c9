//! The safe-to-rebuild check, made before a damaged store is discarded. The store may hold the last copy of a range, or
//! a replica that the range needs for its quorum.

use std::time::Duration;

use cribwork_config::NodeSettings;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::{NodeInfo, NodesRequest, StatusRequest, StatusResponse};
use cribwork_rpc::{PeerClients, ServerError};
use cribwork_types::{Runtime, RuntimeExt};

/// How long to wait for the check to pass. It exceeds the time that the placement driver takes to mark a store down.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of the requests to one node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between rounds of requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until a node of the join list reports that every range is available without this node's store.
///
/// # Errors
/// [`ServerError::StillNeeded`], with the last reason reported.
pub(crate) async fn wait_until_safe(
    config: &NodeSettings,
    peers: &PeerClients,
    runtime: &dyn Runtime,
) -> Result<(), ServerError> {
    let own = config.advertise.as_ref().unwrap_or(&config.listen);
    let deadline = runtime.now() + TOTAL_TIMEOUT;
    loop {
        let mut why = "the join list names no other node".to_owned();
        for address in config.join.iter().filter(|address| *address != own) {
            let asked = runtime.timeout(RESPONSE_TIMEOUT, fetch_status(peers, address)).await;
            let response = asked.unwrap_or(Err(ServerError::Timeout { what: "the response" }));
            match response.map(|(nodes, status)| needed(own, &nodes, &status)) {
                Ok(None) => return Ok(()),
                Ok(Some(needed)) => {
                    why = needed;
                    break;
                }
                Err(error) => {
                    peers.forget(address);
                    why = format!("{address}: {error}");
                }
            }
        }
        if runtime.now() >= deadline {
            return Err(ServerError::StillNeeded { why });
        }
        runtime.sleep(POLL_INTERVAL).await;
    }
}

async fn fetch_status(
    peers: &PeerClients,
    address: &str,
) -> Result<(Vec<NodeInfo>, StatusResponse), ServerError> {
    let mut client = AdminClient::new(peers.channel(address).await?);
    let nodes = client.nodes(NodesRequest {}).await?.into_inner().nodes;
    Ok((nodes, client.status(StatusRequest {}).await?.into_inner()))
}

/// Why the cluster still needs the store at address `own`, if it does. All other stores must be up, so that every range
/// with a leader has a quorum among them.
fn needed(own: &str, nodes: &[NodeInfo], status: &StatusResponse) -> Option<String> {
    let ours = nodes.iter().filter(|node| node.address == own && node.state != "decommissioned");
    let ours: Vec<&str> = ours.map(|node| node.state.as_str()).collect();
    match ours[..] {
        [] | ["down"] => {}
        ["up" | "draining"] => return Some("this node sent a heartbeat a moment ago".to_owned()),
        _ => return Some("this node's earlier store is still being re-replicated".to_owned()),
    }
    let others_down = (status.nodes_down as usize).saturating_sub(ours.len());
    match (others_down, status.leaderless) {
        (0, 0) => None,
        (0, leaderless) => Some(format!("{leaderless} ranges have no leader without it")),
        (down, _) => {
            Some(format!("{down} other nodes are down, or are leaving and not yet replaced"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(nodes: &[(&str, &str)], nodes_down: u32, leaderless: u64) -> Option<String> {
        let node = |(address, state): &(&str, &str)| NodeInfo {
            address: (*address).to_owned(),
            state: (*state).to_owned(),
            ..NodeInfo::default()
        };
        let nodes: Vec<NodeInfo> = nodes.iter().map(node).collect();
        needed("a:1", &nodes, &StatusResponse { nodes_down, leaderless, ..Default::default() })
    }

    #[test]
    fn a_rebuild_is_safe_only_if_all_other_stores_are_up() {
        let others = [("b:1", "up"), ("c:1", "up")];
        let with = |state| [&[("a:1", state)], &others[..]].concat();
        assert_eq!(reason(&with("down"), 1, 0), None);
        assert_eq!(reason(&others, 0, 0), None, "it has already left");
        assert_eq!(reason(&with("decommissioned"), 0, 0), None);
        assert!(reason(&with("up"), 0, 0).unwrap().contains("a moment ago"));
        assert!(reason(&with("down"), 1, 3).unwrap().contains("3 ranges"));
        assert!(reason(&with("down"), 2, 0).unwrap().contains("1 other nodes are down"));
        // An earlier store at this address was moved aside, and is not re-replicated yet.
        let again = [("a:1", "decommissioning"), ("a:1", "down"), ("b:1", "up")];
        assert!(reason(&again, 2, 0).unwrap().contains("earlier store"));
        let begun = [("a:1", "decommissioning"), ("b:1", "up")];
        assert!(reason(&begun, 1, 0).unwrap().contains("earlier store"));
    }
}
