//! The dependencies of the etcd API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::Engine;
use cribwork_multiraft::MultiRaft;
use cribwork_namespace::RequestLimits;
use cribwork_pd::InternalKvClient;
use cribwork_rpc::{AddressBook, HybridClock, PeerClients, ServerError};
use cribwork_types::namespace::Name;
use cribwork_types::{ClusterId, FeatureLevel, RangeId, Runtime, StoreId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::metrics::EtcdMetrics;

/// The cluster settings that concern namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Older revisions are compacted. Zero keeps all.
    pub history: Duration,
    /// Puts and grants are refused while a namespace's index is larger.
    pub index_bytes_max: u64,
    /// A head's part of the log is split off at this size.
    pub segment_bytes: u64,
}

/// The node's settings that etcd has as flags of a member.
#[derive(Clone, Debug, Default)]
pub struct MemberSettings {
    /// Its name in the member list; empty for `store-ID`.
    pub name: String,
    /// The limits of the requests that its ports accept.
    pub limits: RequestLimits,
}

/// Splits the ranges of namespaces.
#[tonic::async_trait]
pub trait Splitter: Send + Sync + 'static {
    /// Splits `range`, which this store leads, at `bound`.
    async fn split(&self, range: RangeId, bound: Bytes) -> Result<(), ServerError>;
}

/// The ranges that this store has begun to lead. Leases must expire even if no request reaches a head's new leader.
#[derive(Default)]
pub struct Elections {
    won: Mutex<BTreeSet<RangeId>>,
    changed: Notify,
    /// The namespaces whose metrics have been read.
    leaders: Mutex<BTreeMap<Name, LeadersSeen>>,
}

/// The terms in which this node knows a head to have had a leader.
#[derive(Default)]
struct LeadersSeen {
    head: RangeId,
    last_term: u64,
    count: u64,
}

impl LeadersSeen {
    fn note(&mut self, term: u64) {
        self.count += u64::from(term > self.last_term);
        self.last_term = self.last_term.max(term);
    }
}

impl Elections {
    /// Records that `range` has a leader in `term`.
    #[doc(hidden)]
    pub fn saw_leader(&self, range: RangeId, term: u64) {
        self.leaders.lock().values_mut().filter(|it| it.head == range).for_each(|it| it.note(term));
    }

    /// The leaders of a namespace since the first call. `current` is its head and term, if it has a leader now.
    pub(crate) fn leaders_seen(&self, name: &Name, current: Option<(RangeId, u64)>) -> u64 {
        let mut leaders = self.leaders.lock();
        let Some((head, term)) = current else { return leaders.get(name).map_or(0, |it| it.count) };
        let seen = leaders.entry(name.clone()).or_default();
        if seen.head != head {
            (seen.head, seen.last_term) = (head, 0);
        }
        seen.note(term);
        seen.count
    }

    /// Records that this store now serves `range`.
    pub fn won(&self, range: RangeId) {
        self.won.lock().insert(range);
        self.changed.notify_one();
    }

    /// Waits for ranges, and takes them.
    pub(crate) async fn take(&self) -> BTreeSet<RangeId> {
        self.changed.notified().await;
        std::mem::take(&mut self.won.lock())
    }
}

/// The dependencies of an [`EtcdService`](crate::EtcdService).
pub struct EtcdParts {
    /// This node's store.
    pub store: StoreId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The local replicas.
    pub multi: MultiRaft,
    /// Their data.
    pub engine: Arc<dyn Engine>,
    /// Tells which of them become leaders.
    pub elections: Arc<Elections>,
    /// Splits them.
    pub splitter: Arc<dyn Splitter>,
    /// Looks up other ranges.
    pub directory: InternalKvClient,
    /// The addresses of all stores.
    pub addresses: Arc<AddressBook>,
    /// Connections to them.
    pub peers: Arc<PeerClients>,
    /// The generation of their connector. It changes when open connections must be replaced.
    pub generation: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The advertised addresses of this node's etcd ports.
    pub ports: BTreeMap<Name, String>,
    /// The period of progress notifications.
    pub progress_interval: Duration,
    /// Maximum size of a response.
    pub response_bytes_max: usize,
    /// The cluster's time.
    pub clock: Arc<HybridClock>,
    /// Monotonic time and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// Ends all tasks when the node stops.
    pub stop: CancellationToken,
    /// The metrics, registered by the caller.
    pub metrics: EtcdMetrics,
}

impl EtcdParts {
    /// True if all nodes know alarms, defragmentation and packed deletions.
    pub(crate) fn has_maintenance(&self) -> bool {
        self.multi.features().is_some_and(|level| level >= FeatureLevel::MIGRATION)
    }

    /// Starts a task that ends when the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.stop.clone().run_until_cancelled_owned(task);
        self.runtime.spawn(Box::pin(async move { task.await.unwrap_or(()) }));
    }

    /// As [`Self::spawn`], for a task that evaluates requests. A panic in it does not stop the node.
    pub(crate) fn spawn_request(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.stop.clone().run_until_cancelled_owned(task);
        self.runtime.spawn_request(Box::pin(async move { task.await.unwrap_or(()) }));
    }
}
