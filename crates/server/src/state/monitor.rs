//! A node's observations of its peers, its followers and the cluster. The `monitor` folder updates and reports them.

mod lag;
mod peers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_health::Health;
use cribwork_multiraft::Observer;
use cribwork_proto::cribwork::admin::StatusResponse;
use cribwork_proto::cribwork::monitor::PlacementFigures;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor};
use lag::LagWatch;
use parking_lot::Mutex;
pub(crate) use peers::PeerChange;
use peers::PeerWatch;
use prometheus_client::registry::Registry;

/// The result of the placement leader's poll of all stores.
#[derive(Clone)]
pub(crate) struct ClusterFigures {
    pub(crate) health: Health,
    pub(crate) status: StatusResponse,
    pub(crate) placement: PlacementFigures,
}

/// What a node has recently observed about its peers, its followers and the cluster.
#[derive(Default)]
pub(crate) struct MonitorState {
    pub(crate) peers: Mutex<PeerWatch>,
    pub(crate) lag: Mutex<LagWatch>,
    /// Ranges that this store has begun to lead since the last log line about them.
    pub(crate) taken_over: AtomicU64,
    /// The settings of the site on the HTTP port, for the node's report.
    pub(crate) site_settings: Mutex<Vec<(&'static str, String)>>,
    /// The metrics of the store's disk and peers, under etcd's names. Every etcd port exports them.
    pub(crate) etcd_registry: Mutex<Registry>,
    /// Why a cluster last refused to register this node.
    pub(crate) join_refusal: Mutex<String>,
    /// The last poll of all stores, while this node is the placement leader.
    pub(crate) cluster: Mutex<Option<ClusterFigures>>,
    /// When `cribwork can-stop --announce` last said that this node is waiting to stop.
    pub(crate) stop_wanted_at: Mutex<Option<Duration>>,
    /// When the last check for `/ready?caught-up` ended, and its result. Locked during a check.
    pub(crate) catch_up: tokio::sync::Mutex<Option<(Duration, Result<(), String>)>>,
}

impl MonitorState {
    /// Records why this node cannot join. Returns true if the reason is new.
    pub(crate) fn note_join_refusal(&self, why: &str) -> bool {
        std::mem::replace(&mut *self.join_refusal.lock(), why.to_owned()) != why
    }
}

impl Observer for MonitorState {
    fn leader_changed(&self, range: RangeId, _: Option<ReplicaDescriptor>, term: u64, own: bool) {
        // A range has a leader from its creation in term 1, which is not a takeover.
        if own && term > 1 && range != RangeId::PLACEMENT {
            self.taken_over.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn range_changed(&self, _: Arc<RangeDescriptor>) {}
}
