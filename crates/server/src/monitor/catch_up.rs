//! The check behind `/ready?caught-up`.
//!
//! A follower cannot tell what it has missed, so the node asks its peers. Each lists the ranges that it leads and in
//! which this store has not acknowledged everything applied. Under load that is true of most ranges at any moment, so
//! the node then has a short time to reach the listed indexes.
//!
//! A node that has lost its data returns as a new store without voters, so no peer lists anything for it. It is behind
//! until the store that it replaces has no replica left.

use std::time::Duration;

use cribwork_health::count;
use cribwork_multiraft::Replication;
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_proto::cribwork::monitor::{BacklogRequest, RangeBacklog};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{RangeId, RuntimeExt, StoreId, mutant};
use futures::future::join_all;
use tonic::Code;

use crate::state::{NodeState, RunningStore};

/// Timeout of the request to one peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the replicas have to apply the listed entries. A healthy follower learns of a commit within 100 ms.
const APPLY_TIMEOUT: Duration = Duration::from_millis(400);
/// Round trips that are added to the two timeouts. A request may first need a name lookup, TCP and TLS.
const RESPONSE_ROUND_TRIPS: u32 = 4;
const APPLY_ROUND_TRIPS: u32 = 2;
const APPLY_POLL: Duration = Duration::from_millis(20);
/// How long a result is reused. The route needs no credentials, so it must not multiply requests to the peers.
const RESULT_LIFETIME: Duration = Duration::from_millis(250);
/// Maximum number of ranges in one response.
const BACKLOG_RANGES_MAX: usize = 16 * 1024;

/// `Ok` if the node is ready and its voters have caught up with their leaders; otherwise the reason.
pub(crate) async fn caught_up(node: &NodeState) -> Result<(), String> {
    node.readiness()?;
    let running = node.running().map_err(|error| error.to_string())?;
    let mut last = node.monitor.catch_up.lock().await;
    if let Some((at, result)) = &*last
        && node.runtime.now() < *at + RESULT_LIFETIME
    {
        return result.clone();
    }
    let result = check(node, running).await;
    *last = Some((node.runtime.now(), result.clone()));
    result
}

/// The ranges in which the voter on `store` has not acknowledged all that the leader has applied.
pub(crate) fn backlog(led: &[Replication], store: StoreId) -> Vec<RangeBacklog> {
    led.iter()
        .filter(|it| it.voters.iter().any(|(voter, index)| *voter == store && *index < it.applied))
        .map(|it| RangeBacklog { range: it.range.get(), applied_index: it.applied })
        .take(BACKLOG_RANGES_MAX)
        .collect()
}

/// An earlier store at the address of store `own` that still has replicas.
fn predecessor(stores: &[StoreInfo], own: StoreId, address: &str) -> Option<StoreId> {
    let mut leaving = stores.iter().filter(|it| it.state == StoreState::Decommissioning);
    let found = leaving.find(|it| it.id < own && it.address == address);
    found.map(|it| it.id).filter(|_| !mutant!("ready-before-rebuilt"))
}

async fn check(node: &NodeState, running: &RunningStore) -> Result<(), String> {
    if let Some(old) = predecessor(&node.addresses.all(), running.store(), &node.address) {
        return Err(format!(
            "the replicas of store {old}, whose data was lost, are not rebuilt yet; \
             `cribwork health` says if a range has no quorum for that"
        ));
    }
    let mut requests = Vec::new();
    for (store, process) in running.multi.peers() {
        if process.is_some() {
            requests.push(backlog_at(node, running, store));
        }
    }
    let mut behind: Vec<RangeBacklog> = Vec::new();
    for response in join_all(requests).await {
        behind.extend(response?);
    }
    let deadline =
        node.runtime.now() + APPLY_TIMEOUT + APPLY_ROUND_TRIPS * running.multi.round_trip();
    loop {
        behind.retain(|it| {
            let replica = running.multi.replica(RangeId(it.range));
            replica.is_none_or(|replica| replica.applied_index() < it.applied_index)
        });
        let Some(first) = behind.first() else { return Ok(()) };
        if node.runtime.now() >= deadline {
            let ranges = count(behind.len() as u64, "range");
            return Err(format!("catching up in {ranges}, the first is range {}", first.range));
        }
        node.runtime.sleep(APPLY_POLL).await;
    }
}

/// This store's backlog at `peer`. A peer that does not respond matters only if it leads a range of this store.
async fn backlog_at(
    node: &NodeState,
    running: &RunningStore,
    peer: StoreId,
) -> Result<Vec<RangeBacklog>, String> {
    let address = node.addresses.get(peer).map(|it| it.address).unwrap_or_default();
    let request =
        BacklogRequest { cluster_id: running.cluster().get(), store: running.store().get() };
    let limit = RESPONSE_TIMEOUT + RESPONSE_ROUND_TRIPS * running.multi.round_trip();
    let error = match node.runtime.timeout(limit, ask(node, &address, request)).await {
        Ok(Ok(ranges)) => return Ok(ranges),
        Ok(Err(error)) => error,
        Err(_) => ServerError::Timeout { what: "the response" },
    };
    node.peers.forget(&address);
    let replicas = running.multi.replicas();
    match replicas.iter().any(|it| it.leader().leader.is_some_and(|leader| leader.store == peer)) {
        true => Err(format!("cannot compare with the leaders on store {peer}: {error}")),
        false => Ok(Vec::new()),
    }
}

async fn ask(
    node: &NodeState,
    address: &str,
    request: BacklogRequest,
) -> Result<Vec<RangeBacklog>, ServerError> {
    match MonitorClient::new(node.peers.channel(address).await?).backlog(request).await {
        // An older build cannot tell. Failing here would stop the rollout that replaces it.
        Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
        response => Ok(response?.into_inner().ranges),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_lost_its_data_waits_for_its_old_store() {
        let found = |id, address: &str, state| {
            let (id, address) = (StoreId(id), address.to_owned());
            predecessor(
                &[StoreInfo { id, address, state, ..Default::default() }],
                StoreId(4),
                "a:1",
            )
        };
        let leaving = StoreState::Decommissioning;
        assert_eq!(
            found(3, "a:1", leaving),
            Some(StoreId(3)),
            "an empty node counted as caught up"
        );
        assert_eq!(found(3, "a:1", StoreState::Decommissioned), None);
        assert_eq!(found(3, "b:1", leaving), None);
        assert_eq!(found(4, "a:1", leaving), None);
    }

    #[test]
    fn a_backlog_lists_only_the_ranges_in_which_that_store_is_behind() {
        let led = [(5, 9), (6, 10), (7, 11)].map(|(range, acknowledged)| Replication {
            range: RangeId(range),
            term: 1,
            applied: 10,
            voters: vec![(StoreId(2), acknowledged), (StoreId(3), 0)],
        });
        assert_eq!(backlog(&led, StoreId(2)), [RangeBacklog { range: 5, applied_index: 10 }]);
        assert_eq!(backlog(&led, StoreId(3)).len(), 3);
        assert!(backlog(&led, StoreId(4)).is_empty());
    }
}
