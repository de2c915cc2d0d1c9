//! The placement leader requests every store's report, at the address that the store advertises.
//!
//! Heartbeats travel the other way, so they cannot show that an address is wrong. The results go into the placement
//! driver's view (`unreachable` stores, under-replicated ranges) and into the cluster's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_health::{Contact, Prober, Survey, judge};
use cribwork_multiraft::scan_interval;
use cribwork_pd::{PollFindings, placement_view};
use cribwork_placement::StoreState;
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{RangeId, StoreId};

use super::report::scanned_report;
use crate::state::{ClusterFigures, NodeState, RunningStore};

/// Interval between polls. It is longer while a cluster with thousands of ranges is healthy.
const PERIOD: Duration = Duration::from_secs(1);
/// Timeout of the request to one store.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Polls in a row that a store must miss, while its heartbeats arrive, to be unreachable. A store that dies counts
/// as down before that.
const MISSES_MAX: u32 = 4;

/// Polls while this node is the placement leader.
pub(super) async fn run(node: &Weak<NodeState>) {
    let mut misses = BTreeMap::new();
    while let Some(node) = node.upgrade() {
        let mut pause = PERIOD;
        if let Ok(running) = node.running() {
            let figures = poll(&node, running, &mut misses).await.ok();
            match &figures {
                None => misses.clear(),
                Some(it) if it.health.problems.is_empty() => {
                    pause = scan_interval(PERIOD, it.status.ranges as usize);
                }
                Some(_) => {}
            }
            *node.monitor.cluster.lock() = figures;
        }
        node.runtime.sleep(pause).await;
    }
}

/// Polls all stores once. Fails if this node is not the placement leader.
async fn poll(
    node: &Arc<NodeState>,
    running: &RunningStore,
    misses: &mut BTreeMap<StoreId, u32>,
) -> Result<ClusterFigures, ServerError> {
    let pd = &running.pd;
    pd.await_heartbeats().await;
    let mut others = pd.store_infos()?;
    others.retain(|it| it.id != running.store() && it.state != StoreState::Decommissioned);
    let addresses: BTreeSet<String> = others.iter().map(|it| it.address.clone()).collect();
    let addresses = addresses.into_iter().filter(|address| *address != node.address).collect();
    let prober = Prober::over(node.peers.clone(), node.runtime.clone());
    let limit = running.multi.timeout_for(RESPONSE_TIMEOUT, 2);
    let mut contacts = prober.ask_all(addresses, false, limit).await;
    // Not over the network: behind a port mapping, a node may be unable to reach its own address.
    let own = Contact {
        address: node.address.clone(),
        is_endpoint: false,
        answer: Ok(scanned_report(node).await),
    };
    contacts.insert(0, own);
    let mut survey = Survey { contacts, placement: None };

    let lagging = survey.members().flat_map(|(_, report)| &report.lagging);
    let lagging = lagging.map(|it| (RangeId(it.range), StoreId(it.store))).collect();
    others.retain(|store| pd.store_is_live(store.id));
    let unreachable = count_misses(&survey, &others, misses);
    pd.set_findings(PollFindings { unreachable, lagging })?;

    let view = placement_view(pd)?;
    let status = view.status.clone();
    survey.placement = Some(view);
    let placement = survey.figures().unwrap_or_default();
    Ok(ClusterFigures { health: judge(&survey), status, placement })
}

/// Counts the consecutive polls that each of the `heartbeating` stores has missed, and returns those that missed too
/// many.
fn count_misses(
    survey: &Survey,
    heartbeating: &[StoreInfo],
    misses: &mut BTreeMap<StoreId, u32>,
) -> BTreeSet<StoreId> {
    let before = std::mem::take(misses);
    for StoreInfo { id, address, .. } in heartbeating {
        let missed = before.get(id).copied().unwrap_or(0);
        let answered = survey.store_at(address) == Some(id.get());
        if answered && missed >= MISSES_MAX {
            tracing::info!(address, "store {id} is reachable again");
        } else if !answered {
            misses.insert(*id, missed.saturating_add(1));
            if missed == MISSES_MAX - 1 {
                tracing::warn!(
                    address,
                    "store {id} sends heartbeats, but does not answer at its address: check its --advertise"
                );
            }
        }
    }
    misses.iter().filter(|(_, missed)| **missed >= MISSES_MAX).map(|(id, _)| *id).collect()
}
