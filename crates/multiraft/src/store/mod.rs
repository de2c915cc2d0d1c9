//! A node's replicas: the registry, start-up, creation, shutdown.

pub(crate) mod campaign_queue;
pub(crate) mod consistency_check;
pub(crate) mod inbound;
pub(crate) mod leader_discovery;
pub(crate) mod removal;
pub(crate) mod replication;
pub(crate) mod settings;
pub(crate) mod shutdown;
pub(crate) mod start;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod ticker;

use std::sync::Arc;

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
    /// Takes messages from the transport.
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

    /// True while this node elects so many leaders that work which nobody waits for had better wait: after a
    /// start of all nodes, or the death of one.
    pub fn has_election_backlog(&self) -> bool {
        self.node.context.elections.are_many()
    }

    /// Snapshots that this process has installed.
    pub fn snapshots_installed(&self) -> u64 {
        self.node.context.metrics.snapshots_installed.get()
    }

    /// True if the store was heard from lately.
    pub fn store_is_live(&self, store: StoreId) -> bool {
        self.node.context.liveness.is_live(store)
    }

    /// The stores that this one exchanges liveness messages with, by id. Each comes with the random number of its
    /// process, or with `None` if it was not heard from lately.
    pub fn peers(&self) -> Vec<(StoreId, Option<u64>)> {
        let process = |store| (store, self.node.context.liveness.incarnation(store));
        self.node.context.peers().into_iter().map(process).collect()
    }

    /// Closes a range's instance; the replica is cold then and comes back on demand.
    ///
    /// # Errors
    /// [`RaftError::RangeNotFound`], or what closing meets.
    pub async fn close_instance(&self, range: RangeId) -> Result<(), RaftError> {
        let store = self.node.context.options.store;
        let replica =
            self.node.registry.replica(range).ok_or(RaftError::RangeNotFound { range, store })?;
        replica.close().await
    }
}
