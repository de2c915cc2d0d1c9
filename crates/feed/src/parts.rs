//! The dependencies of the change feed.

use std::sync::Arc;

use cribwork_kv::maintenance::Maintenance;
use cribwork_multiraft::MultiRaft;
use cribwork_pd::{CursorService, InternalKvClient};
use cribwork_rpc::{AddressBook, PeerClients, ServerError};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{ClusterId, Runtime, StoreId};
use tokio_util::sync::CancellationToken;

use crate::metrics::FeedMetrics;

/// The dependencies of a [`FeedService`](crate::FeedService).
pub struct FeedParts {
    /// This node's store.
    pub store: StoreId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The local replicas, and the journal.
    pub multi: MultiRaft,
    /// Orders a round with the commits in flight, and resolves locks.
    pub kv: Maintenance,
    /// Timestamps, routes and the status of transactions.
    pub client: InternalKvClient,
    /// Knows whether the cluster can serve a feed from a position.
    pub cursors: CursorService,
    /// The addresses of all stores.
    pub addresses: Arc<AddressBook>,
    /// Connections to them.
    pub peers: Arc<PeerClients>,
    /// Clock and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// Ends all feeds when the node stops.
    pub stop: CancellationToken,
    /// The metrics, registered by the caller.
    pub metrics: FeedMetrics,
}

impl FeedParts {
    /// Rejects a request that names another cluster. Zero names none.
    pub(crate) fn check_cluster(&self, cluster_id: u64) -> Result<(), ServerError> {
        match cluster_id == 0 || cluster_id == self.cluster.get() {
            true => Ok(()),
            false => {
                Err(ServerError::WrongCluster { ours: self.cluster, theirs: ClusterId(cluster_id) })
            }
        }
    }
}

/// The memory of a change besides its key and value.
pub(crate) const CHANGE_OVERHEAD: usize = 192;

/// A limit on the memory of changes. Under [`Quirk::SmallFeedWindow`], it is enough for only `few` of them.
pub(crate) fn bytes_limit(bytes: usize, few: usize) -> usize {
    if at_work(Quirk::SmallFeedWindow) { few * CHANGE_OVERHEAD } else { bytes }
}
