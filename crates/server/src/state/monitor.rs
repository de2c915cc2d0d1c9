//! A node watches itself and its peers, logs what changes, and reports it through the `Monitor` service and as
//! metrics. [`crate::health`] turns the reports of all nodes into a verdict.
//!
//! Invariant: nothing here wakes a cold replica, or writes anything.

mod lag;
mod metrics;
mod peers;
mod poll;
mod service;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_multiraft::Observer;
use cribwork_placement::StoreState;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, StoreId};
use parking_lot::Mutex;

pub(crate) use service::{MonitorService, announce_stop};

use crate::health::count;
use crate::member::RunningStore;
use crate::node_state::NodeState;
use lag::LagWatch;
use peers::{Change, PeerWatch};
use poll::ClusterFigures;

/// Interval between checks of the peers: half of the default liveness timeout.
const PEERS_PERIOD: Duration = Duration::from_millis(250);
/// Peer checks per check of the followers, and per log line about new leaderships.
const CHECKS_PER_SECOND: u32 = 4;

/// What a node has recently observed about its peers, its followers and the cluster.
#[derive(Default)]
pub(crate) struct Monitor {
    peers: Mutex<PeerWatch>,
    lag: Mutex<LagWatch>,
    /// Ranges that this store has begun to lead since the last log line about them.
    taken_over: AtomicU64,
    /// Why a cluster last refused to register this node.
    join_refusal: Mutex<String>,
    /// The last poll of all stores, while this node is the placement leader.
    cluster: Mutex<Option<ClusterFigures>>,
}

impl Monitor {
    /// Records why this node cannot join. Returns true if the reason is new.
    pub(crate) fn note_join_refusal(&self, why: &str) -> bool {
        std::mem::replace(&mut *self.join_refusal.lock(), why.to_owned()) != why
    }

    fn check_peers(&self, node: &NodeState, member: &RunningStore) {
        let changes = self.peers.lock().check(node.runtime.now(), &expected_peers(node, member));
        for (store, change) in changes {
            let address = node.addresses.get(store).map(|it| it.address).unwrap_or_default();
            match change {
                Change::Down => tracing::warn!(address, "store {store} is down"),
                Change::Stopped => tracing::info!(address, "store {store} is down: it was stopped"),
                Change::Back => tracing::info!(address, "store {store} is back"),
                Change::Restarted => tracing::info!(address, "store {store} is back: it restarted"),
            }
        }
    }

    fn check_ranges(&self, member: &RunningStore) {
        self.lag.lock().check(member.multi.replication());
        let ranges = self.taken_over.swap(0, Ordering::Relaxed);
        if ranges > 0 {
            tracing::info!("took over {}", count(ranges, "range"));
        }
    }
}

impl Observer for Monitor {
    fn leader_changed(&self, range: RangeId, _: Option<ReplicaDescriptor>, term: u64, own: bool) {
        // A range has a leader from its creation in term 1, which is not a takeover.
        if own && term > 1 && range != RangeId::PLACEMENT {
            self.taken_over.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn range_changed(&self, _: Arc<RangeDescriptor>) {}
}

/// The peers that should send liveness heartbeats, each with its process id, or `None` if it is silent.
fn expected_peers(node: &NodeState, member: &RunningStore) -> Vec<(StoreId, Option<u64>)> {
    let stays =
        |store| node.addresses.get(store).is_some_and(|it| it.state != StoreState::Decommissioned);
    let mut peers = member.multi.peers();
    // The peers of a decommissioned store stop sending to it when they restart.
    peers.retain(|(store, _)| stays(*store) && !member.heartbeat.is_decommissioned());
    peers
}

/// Starts the monitor's tasks and registers its metrics, once the node is a member.
pub(crate) fn start(node: &Arc<NodeState>) {
    let (weak, stop) = (Arc::downgrade(node), node.stop.clone());
    node.registry.lock().register_collector(Box::new(metrics::HealthMetrics(weak.clone())));
    node.runtime.spawn(Box::pin(async move {
        let work = futures::future::join(watch(&weak), poll::run(&weak));
        stop.run_until_cancelled(work).await;
    }));
}

async fn watch(node: &Weak<NodeState>) {
    for check in (0..CHECKS_PER_SECOND).cycle() {
        let Some(node) = node.upgrade() else { return };
        if let Ok(member) = node.member()
            && !node.stopping.load(Ordering::Acquire)
        {
            node.monitor.check_peers(&node, member);
            if check == 0 {
                node.monitor.check_ranges(member);
            }
        }
        node.runtime.sleep(PEERS_PERIOD).await;
    }
}
