//! Self-monitoring: a node watches its peers and followers, logs what changes, and publishes the results as a report
//! and as metrics. `cribwork-health` turns the reports of all nodes into a verdict.
//!
//! - `report`: builds the node's report, which the `Monitor` service returns.
//! - `poll`: the placement leader's poll of all stores.
//! - `routes`: finds cut links, and the tunnels around them.
//! - `metrics`: the report and the poll as gauges.
//! - `engine_metrics`, `connection_metrics`: the metrics of RocksDB and of the ports.
//! - `memory_metrics`: what each part of the node holds in memory.
//! - `catch_up`: whether the local replicas have caught up with their leaders.
//!
//! Invariant: nothing here wakes a quiesced replica, or writes to the store.

mod catch_up;
mod connection_metrics;
mod engine_metrics;
mod memory_metrics;
mod metrics;
mod poll;
mod report;
mod routes;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_health::count;
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::monitor::AnnounceStopRequest;
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_types::{RuntimeExt, StoreId};
use futures::future::{join_all, join4};

use crate::inspect::{events, figures, load, saved};
use crate::state::{NodeState, PeerChange, RunningStore};
pub(crate) use catch_up::{backlog, caught_up};
pub(crate) use connection_metrics::ConnectionMetrics;
pub(crate) use report::{encryption, report, scanned_report, settings, stop_check};

/// Interval between checks of the peers: half of the default liveness timeout.
const PEERS_PERIOD: Duration = Duration::from_millis(250);
/// Peer checks per check of the followers, and per log line about new leaderships.
const CHECKS_PER_SECOND: u32 = 4;
/// How long a stopping node waits for its peers to acknowledge the announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// The peers that should send liveness heartbeats, each with its process id, or `None` if it is silent.
fn expected_peers(node: &NodeState, running: &RunningStore) -> Vec<(StoreId, Option<u64>)> {
    let stays =
        |store| node.addresses.get(store).is_some_and(|it| it.state != StoreState::Decommissioned);
    let mut peers = running.multi.peers();
    // The Raft groups take a moment to forget a former peer.
    peers.retain(|(store, _)| stays(*store) && !running.heartbeat.is_decommissioned());
    peers
}

/// Starts the monitor's tasks and registers its metrics, once the node is a member.
pub(crate) fn start(node: &Arc<NodeState>) {
    let (weak, stop) = (Arc::downgrade(node), node.stop.clone());
    node.registry.lock().register_collector(Box::new(metrics::HealthMetrics(weak.clone())));
    node.registry.lock().register_collector(Box::new(load::LoadMetrics(weak.clone())));
    node.registry.lock().register_collector(Box::new(engine_metrics::EngineMetrics(weak.clone())));
    node.registry.lock().register_collector(Box::new(memory_metrics::MemoryMetrics(weak.clone())));
    node.runtime.spawn(Box::pin(async move {
        saved::load(&weak).await;
        let work = join4(watch(&weak), poll::run(&weak), routes::run(&weak), saved::run(&weak));
        stop.run_until_cancelled(work).await;
    }));
}

async fn watch(node: &Weak<NodeState>) {
    for check in (0..CHECKS_PER_SECOND).cycle() {
        let Some(node) = node.upgrade() else { return };
        if let Ok(running) = node.running()
            && !node.stopping.load(Ordering::Acquire)
        {
            check_peers(&node, running);
            figures::sample(&node, running);
            if check == 0 {
                check_ranges(&node, running);
            }
        }
        node.runtime.sleep(PEERS_PERIOD).await;
    }
}

fn check_peers(node: &NodeState, running: &RunningStore) {
    let changes =
        node.monitor.peers.lock().check(node.runtime.now(), &expected_peers(node, running));
    for (store, change) in changes {
        events::record_peer(node, running.store(), store, &change);
        let address = node.addresses.get(store).map(|it| it.address).unwrap_or_default();
        match change {
            PeerChange::Down => match running.multi.stall_of(store) {
                Some(stall) => tracing::warn!(address, "store {store} is {stall}"),
                None => tracing::warn!(address, "store {store} is down"),
            },
            PeerChange::Stopped => tracing::info!(address, "store {store} is down: it was stopped"),
            PeerChange::Back => tracing::info!(address, "store {store} is back"),
            PeerChange::Restarted => tracing::info!(address, "store {store} is back: it restarted"),
        }
    }
}

fn check_ranges(node: &NodeState, running: &RunningStore) {
    node.monitor.lag.lock().check(running.multi.replication());
    let ranges = node.monitor.taken_over.swap(0, Ordering::Relaxed);
    if ranges > 0 {
        tracing::info!("took over {}", count(ranges, "range"));
    }
}

/// Notifies the live peers that this node is about to stop.
pub(crate) async fn announce_stop(node: &NodeState, running: &RunningStore) {
    let request =
        AnnounceStopRequest { cluster_id: running.cluster().get(), store: running.store().get() };
    let announce = |store| async move {
        let channel = node.peers.channel(&node.addresses.get(store)?.address).await.ok()?;
        MonitorClient::new(channel).announce_stop(request).await.ok()
    };
    let live = running.multi.peers().into_iter().filter(|(_, process)| process.is_some());
    let all = join_all(live.map(|(store, _)| announce(store)));
    // A peer that misses it, or runs an older build, logs a warning and may still transfer leaderships here.
    let _ = node.runtime.timeout(running.multi.timeout_for(ANNOUNCE_TIMEOUT, 2), all).await;
}
