//! [`MultiRaft`]: the public face of a store, which connects all other folders.
//!
//! * [`start`], [`shutdown`], [`settings`]: opening, stopping and configuring the store.
//! * [`inbound`], [`leader_discovery`]: messages from peers.
//! * [`inspection`]: the state of a replica and recent events, for the console.
//! * [`journal`]: recent commits, for change feeds.
//! * [`memory`], [`log_budget`]: the limits on memory, and on the disk space of the logs.
//! * [`ticker`], [`campaign_queue`]: periodic work for all replicas.
//! * [`watchdog`]: notices when the store is slow or stuck.
//! * [`removal`], [`consistency_check`], [`replication`]: stale replicas, checksums and replication progress.

pub(crate) mod campaign_queue;
pub(crate) mod consistency_check;
pub(crate) mod inbound;
pub(crate) mod inspection;
pub(crate) mod journal;
pub(crate) mod leader_discovery;
pub(crate) mod log_budget;
pub(crate) mod memory;
pub(crate) mod removal;
pub(crate) mod replication;
pub(crate) mod settings;
pub(crate) mod shutdown;
pub(crate) mod start;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod ticker;
mod watchdog;

use std::sync::Arc;
use std::time::Duration;

use cribwork_transport::MessageHandler;
use cribwork_types::{BoxFuture, RangeDescriptor, RangeId, StoreId};

use crate::apply::Applier;
use crate::context::StoreContext;
use crate::error::RaftError;
use crate::registry::Registry;
use crate::replica::Replica;
use crate::replica::instance::{Host, InstanceFactory};
use crate::snapshot::SnapshotManager;
use crate::store::inbound::Inbound;

/// The components of a running store.
pub(crate) struct Node {
    pub(crate) context: Arc<StoreContext>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) snapshots: Arc<SnapshotManager>,
    pub(crate) applier: Arc<Applier>,
    factory: Box<dyn InstanceFactory>,
}

impl Node {
    fn as_host(self: &Arc<Self>) -> Arc<dyn Host> {
        self.clone()
    }
}

impl Host for Node {
    fn factory(&self) -> &dyn InstanceFactory {
        &*self.factory
    }

    fn apply_barrier(&self) -> BoxFuture<Result<(), RaftError>> {
        let applier = self.applier.clone();
        Box::pin(async move { applier.apply_barrier().await })
    }

    fn descriptor(&self, range: RangeId) -> Option<Arc<RangeDescriptor>> {
        Some(self.registry.replica(range)?.descriptor())
    }
}

/// All Raft groups of one node. Cheap to clone.
#[derive(Clone)]
pub struct MultiRaft {
    pub(crate) node: Arc<Node>,
}

impl MultiRaft {
    /// The handler for messages from the transport.
    pub fn handler(&self) -> Arc<dyn MessageHandler> {
        Arc::new(Inbound { node: self.node.clone() })
    }

    /// The replica of a range on this store.
    pub fn replica(&self, range: RangeId) -> Option<Arc<Replica>> {
        self.node.registry.replica(range)
    }

    /// The replica whose range holds an encoded key.
    pub fn replica_for_key(&self, encoded_key: &[u8]) -> Option<Arc<Replica>> {
        self.node.registry.replica_for_key(encoded_key)
    }

    /// All replicas, by range id.
    pub fn replicas(&self) -> Arc<[Arc<Replica>]> {
        self.node.registry.replicas()
    }

    /// True while so many elections are in flight that background work should wait, as after a cluster restart or a
    /// node failure.
    pub fn has_election_backlog(&self) -> bool {
        self.node.context.elections.are_many()
    }

    /// Snapshots that this process has installed.
    pub fn snapshots_installed(&self) -> u64 {
        self.node.context.metrics.snapshots_installed.get()
    }

    /// True if a liveness heartbeat from `store` arrived recently, and did not say that the store is stuck.
    pub fn store_is_live(&self, store: StoreId) -> bool {
        self.node.context.liveness.is_live(store)
    }

    /// True if the connection of `store` was reset, and no heartbeat has arrived since. Clients must not be sent there:
    /// TiKV's Rust and Python clients never drop a route to a store that refuses their first connection.
    #[doc(hidden)]
    pub fn store_has_crashed(&self, store: StoreId) -> bool {
        self.node.context.liveness.has_crashed(store)
    }

    /// True if `store` has stopped or restarted so recently that its clients may not have reconnected. Leaders
    /// should not move there yet: after a failed send, client-go reports even a write conflict as undetermined.
    pub fn store_is_restarting(&self, store: StoreId) -> bool {
        self.node.context.liveness.is_restarting(store)
    }

    /// True if `store` is live, and has not announced that it is about to stop.
    #[doc(hidden)]
    pub fn store_is_staying(&self, store: StoreId) -> bool {
        let liveness = &self.node.context.liveness;
        liveness.is_live(store) && !liveness.is_stopping(store)
    }

    /// The measured round trip to `store`, if it has acknowledged a message in the last two seconds.
    #[doc(hidden)]
    pub fn round_trip_to(&self, store: StoreId) -> Option<Duration> {
        let context = &self.node.context;
        context.round_trips.to(store, context.runtime.now()).map(|estimate| estimate.get())
    }

    /// The longest round trip to a peer that responds, up to half a second.
    #[doc(hidden)]
    pub fn round_trip(&self) -> Duration {
        self.node.context.round_trip()
    }

    /// The timeout of a step that takes at most `local` among near nodes, and needs `round_trips` in sequence.
    #[doc(hidden)]
    pub fn timeout_for(&self, local: Duration, round_trips: u32) -> Duration {
        self.node.context.timeout_for(local, round_trips)
    }

    /// Exchanges liveness heartbeats with `store` from now on, even if it shares no range with this one.
    #[doc(hidden)]
    pub fn add_peer(&self, store: StoreId) {
        self.node.context.note_peer(store);
    }

    /// The stores that exchange liveness heartbeats with this one, sorted by id. Each comes with its incarnation, or
    /// `None` if it is not live.
    pub fn peers(&self) -> Vec<(StoreId, Option<u64>)> {
        let process = |store| (store, self.node.context.liveness.incarnation(store));
        self.node.context.peers().into_iter().map(process).collect()
    }

    /// Closes the Raft instance of a range. The replica is then quiesced, and wakes on demand.
    ///
    /// # Errors
    /// [`RaftError::RangeNotFound`], or an error from closing.
    pub async fn close_instance(&self, range: RangeId) -> Result<(), RaftError> {
        let store = self.node.context.options.store;
        let replica =
            self.node.registry.replica(range).ok_or(RaftError::RangeNotFound { range, store })?;
        replica.close().await
    }
}
