//! Finding the cluster after a start. A fresh node registers with an existing cluster; a member learns the current
//! addresses of the other stores, and whether its cluster has been replaced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::StoreIdentity;
use cribwork_health::Prober;
use cribwork_pd::AWAITS_INIT;
use cribwork_placement::{BootstrapPlan, IdAllocator, PlannedStore, StoreState};
use cribwork_proto::cribwork::admin::{IdentifyResponse, RegisterRequest, RegisterResponse};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{
    ClusterId, CodedError, FeatureLevel, RangeDescriptor, RuntimeExt, StoreId, mutant,
};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::bootstrap::is_other_cluster;
use super::start_store;
use crate::lineage::replacement;
use crate::state::{NodeState, RunningStore};

/// Interval between rounds over the join list.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// Interval at which a member asks who runs at the addresses of its missing peers.
const SUCCESSOR_PAUSE: Duration = Duration::from_secs(1);
/// Timeout of the `Register` call.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a peer's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A waiting node logs its reason once per this many rounds.
const ROUNDS_PER_LINE: u64 = 60;

/// Polls the join list until one of its nodes is a member of a cluster, then registers as a new store there. Returns
/// once this node is a member, whether by registering or through `init`.
pub(crate) async fn find_cluster(node: Arc<NodeState>) {
    let mut rounds = 0u64;
    while node.running.get().is_none() && !node.stop.is_cancelled() {
        for address in node.config.join.iter().filter(|address| **address != node.address) {
            let Err(error) = try_join(&node, address).await else { continue };
            if is_refusal(&error) {
                if node.monitor.note_join_refusal(&error.to_string()) {
                    tracing::warn!(address, %error, "the cluster refuses to register this node");
                }
            } else if rounds % ROUNDS_PER_LINE == 1 {
                tracing::info!(address, %error, "not a member of a cluster yet");
            }
        }
        rounds += 1;
        node.runtime.sleep(ROUND_PAUSE).await;
    }
}

/// True if the request itself is at fault, so that a retry is unlikely to help.
fn is_refusal(error: &ServerError) -> bool {
    // During `init`, a planned node may try to register before it has received the plan.
    let awaits_init = error.to_string().contains(AWAITS_INIT);
    let is_final = matches!(error, ServerError::Remote { .. }) && !error.is_retryable();
    (is_final && !awaits_init) || matches!(error, ServerError::Config(_))
}

async fn try_join(node: &Arc<NodeState>, address: &str) -> Result<(), ServerError> {
    let response = node.identify(address, 0).await?;
    if response.cluster_id == 0 || response.instance == node.instance {
        return Err(ServerError::Uninitialised);
    }
    if node.config.encryption.is_on() {
        check_level_for_encryption(response.cluster_level)?;
    }
    // Held across the call: a concurrent `init` that reaches this node waits, and then finds it already a member.
    let _joining = node.joining.lock().await;
    if node.records.identity()?.is_some() || node.records.plan()?.is_some() {
        return Ok(());
    }
    let request = RegisterRequest {
        cluster_id: 0,
        address: node.address.clone(),
        http: node.http.clone(),
        zone: node.config.zone.clone(),
        store_id: 0,
        instance: node.instance,
        feature_level: FeatureLevel::OWN.0,
    };
    let call = async {
        let mut client = node.peers.node_client(address).await?;
        Ok(client.register(request).await?.into_inner())
    };
    let registered = node.runtime.timeout(REGISTER_TIMEOUT, call).await;
    let registered = registered.unwrap_or(Err(ServerError::Timeout { what: "registering" }));
    let response = registered.inspect_err(|_| node.peers.forget(address))?;
    let identity = StoreIdentity {
        cluster: ClusterId(response.cluster_id),
        store: StoreId(response.store_id),
        boot_count: 1,
    };
    if identity.cluster.get() == 0 || identity.store.get() == 0 {
        return Err(ServerError::Invalid("the placement driver assigned no store id".to_owned()));
    }
    tracing::info!(cluster = %identity.cluster, store = %identity.store, "registered");
    if let Some(policy) = response.policy.clone() {
        node.guard.install(&node.records, policy)?;
    }
    node.become_member(identity, plan_for_new_store(response)).await
}

/// An encrypted store joins only a cluster that can no longer return to an older build.
fn check_level_for_encryption(cluster_level: Option<u32>) -> Result<(), ServerError> {
    match cluster_level.map(FeatureLevel) {
        Some(FeatureLevel(0)) => Err(ServerError::Uninitialised),
        Some(level) if level >= FeatureLevel::ENCRYPTION => Ok(()),
        _ => Err(ServerError::Config(format!(
            "an encrypted store joins only a cluster at feature level {}: upgrade all nodes, and do not hold the level",
            FeatureLevel::ENCRYPTION
        ))),
    }
}

/// The bootstrap plan of a store that joins later: the existing stores, and no initial ranges.
fn plan_for_new_store(response: RegisterResponse) -> BootstrapPlan {
    let stores = response.stores.into_iter().map(StoreInfo::from);
    let stores = stores.filter(|store| !store.is_decommissioned()).map(|store| PlannedStore {
        id: store.id,
        address: store.address,
        http: store.http,
    });
    BootstrapPlan {
        cluster: ClusterId(response.cluster_id),
        stores: stores.collect(),
        placement_members: response.placement_members.into_iter().map(StoreId).collect(),
        placement: RangeDescriptor::default(),
        ranges: Vec::new(),
        ids: IdAllocator::new(),
    }
}

/// Restarts the store, if the node is already a member.
pub(crate) async fn resume(node: &Arc<NodeState>) -> Result<(), ServerError> {
    let _joining = node.joining.lock().await;
    // The ports are open, so an `init` may have started the store. Two sets of Raft groups must not share one log.
    if node.running.get().is_some() && !mutant!("store-started-twice") {
        return Ok(());
    }
    let Some(mut identity) = node.records.identity()? else { return Ok(()) };
    let missing = || ServerError::NotFound("the plan of this store's cluster".to_owned());
    let plan = node.records.plan()?.ok_or_else(missing)?;
    node.records.increment_boot_count(&mut identity)?;
    start_store::start(node, identity, plan).await
}

/// Asks the nodes of the join list for their addresses whenever the placement leader does not respond, and then until
/// it has those addresses. Any store may have restarted under a new one, including the placement leader.
pub(crate) async fn find_peers(node: Arc<NodeState>) {
    let mut logged_other_cluster = false;
    while let Ok(running) = node.running() {
        let mut answered = Vec::new();
        if running.heartbeat.placement_leader().is_none() || !node.addresses.placement_agrees() {
            let (node, cluster) = (&node, running.cluster().get());
            let others = node.config.join.iter().filter(|address| **address != node.address);
            // Concurrently, because an old address may only time out.
            let mut calls = FuturesUnordered::new();
            for address in others {
                calls.push(async move { (address, node.identify(address, cluster).await) });
            }
            let is_peer = |store| store != 0 && store != running.store().get();
            while let Some((address, response)) = calls.next().await {
                match response {
                    Ok(peer) if peer.cluster_id == cluster && is_peer(peer.store_id) => {
                        answered.push(learn(node, peer));
                    }
                    Err(error) if !logged_other_cluster && is_other_cluster(&error) => {
                        logged_other_cluster = true;
                        tracing::error!(address, %error, "a node of the join list is not of our cluster");
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
        node.addresses.keep_confirmed(&answered);
        node.runtime.sleep(ROUND_PAUSE).await;
    }
}

/// Learns of the stores that have joined while this one was down. One of them may be the placement leader, and only its
/// responses would list them.
///
/// Asks one node at a time, because all nodes do this while the placement group has no leader.
pub(crate) async fn find_new_stores(node: &NodeState) {
    let prober = Prober::over(node.peers.clone(), node.runtime.clone());
    for round in 0.. {
        node.runtime.sleep(ROUND_PAUSE).await;
        let Ok(running) = node.running() else { return };
        if running.heartbeat.placement_leader().is_some() || mutant!("new-stores-stay-unknown") {
            continue;
        }
        let known = node.addresses.members().into_iter().map(|store| store.address);
        let mut others: BTreeSet<String> = known.chain(node.config.join.iter().cloned()).collect();
        others.remove(&node.address);
        let address = others.iter().nth(round % others.len().max(1)).cloned();
        let contacts = prober.ask_all(Vec::from_iter(address), false, REPORT_TIMEOUT).await;
        let reports = contacts.into_iter().filter_map(|contact| contact.answer.ok());
        let ours = reports.filter(|report| report.cluster_id == running.cluster().get());
        for store in ours.flat_map(|report| report.stores).map(StoreInfo::from) {
            let is_new =
                node.addresses.get(store.id).is_none() && !node.addresses.is_removed(store.id);
            if is_new && !store.is_decommissioned() {
                tracing::info!(store = %store.id, "learned of a new store from a peer");
                node.addresses.set(store);
            }
        }
    }
}

/// Stops the node if a missing peer has been recovered into a new cluster. The remaining members may have a quorum, but
/// every write that they acknowledged would be lost.
pub(crate) async fn watch_for_successor(node: &NodeState) {
    while let Ok(running) = node.running() {
        let addresses = addresses_of_missing(node, running);
        let ask = |address| async move { (address, node.identify(address, 0).await) };
        let mut calls: FuturesUnordered<_> =
            addresses.iter().map(String::as_str).map(ask).collect();
        while let Some((address, response)) = calls.next().await {
            if let Ok(peer) = response
                && let Some(reason) =
                    replacement(running.cluster(), ClusterId(peer.cluster_id), address)
            {
                return running.ledger.refuse_own(&reason);
            }
        }
        node.runtime.sleep(SUCCESSOR_PAUSE).await;
    }
}

/// Where the members that are down or silent may be: at their last addresses, or at those of the join list.
fn addresses_of_missing(node: &NodeState, running: &RunningStore) -> BTreeSet<String> {
    let peers = running.multi.peers();
    let members = node.addresses.members();
    let (missing, present): (Vec<_>, Vec<_>) = members
        .into_iter()
        .partition(|store| store.state == StoreState::Down || peers.contains(&(store.id, None)));
    if missing.is_empty() {
        return BTreeSet::new();
    }
    let is_unaccounted = |address: &String| present.iter().all(|store| store.address != *address);
    let listed = node.config.join.iter().filter(|&it| is_unaccounted(it)).cloned();
    missing.into_iter().map(|store| store.address).chain(listed).collect()
}

/// Records a peer's addresses, and returns its store.
fn learn(node: &NodeState, peer: IdentifyResponse) -> StoreId {
    let id = StoreId(peer.store_id);
    let (address, http, zone) = (peer.address, peer.http, peer.zone);
    if node.addresses.confirm(StoreInfo { id, address, http, zone, ..StoreInfo::default() }) {
        tracing::info!(store = %id, "learned a store's new address");
        if let Err(error) = node.records.save_stores(&node.addresses.all()) {
            tracing::warn!(%error, "cannot persist the addresses of other stores");
        }
    }
    id
}
