//! Graceful shutdown: transfer leaderships, close all Raft instances, release the store.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::StoreId;

use crate::apply::Job;
use crate::replica::{Replica, deferred_follower};
use crate::store::MultiRaft;

/// Leaderships that a stopping node hands over at once.
const TRANSFERS_AT_ONCE: usize = 16;

/// From when on a stopping node hands over nothing more that is cold.
const QUIESCED_TRANSFERS_MAX: Duration = Duration::from_secs(2);

/// Moves one leadership away, to the first member that takes it. The order in which members are tried differs
/// from range to range, so that one node's ranges spread.
async fn transfer_away(replica: &Arc<Replica>) {
    let descriptor = replica.descriptor();
    let mut targets: Vec<StoreId> = descriptor
        .voters()
        .map(|voter| voter.store)
        .filter(|store| *store != replica.context().options.store)
        .filter(|store| replica.context().liveness.is_live(*store))
        .collect();
    let others = targets.clone();
    targets.sort_by_key(|store| {
        deferred_follower::place(descriptor.id, *store, others.iter().copied())
    });
    for store in targets {
        if replica.transfer_leader(store).await.is_ok() {
            return;
        }
    }
}

impl MultiRaft {
    /// Hands leaderships to live members, closes all instances and forgets the replicas.
    pub async fn shutdown(&self) {
        let mut leading = self.replicas().to_vec();
        leading.retain(|replica| replica.leader().is_self);
        leading.iter().for_each(Replica::flush_proposals);
        // For all at once, so that not each transfer waits for the beat of its spare member.
        leading.iter().for_each(|replica| replica.flush_followers());
        // Those in use first. Of a cold one nobody wants anything now, and whoever does later finds that
        // this store is gone, so that thousands of them are not worth the wait.
        leading.sort_by_key(|replica| replica.active().is_none());
        let runtime = &self.node.context.runtime;
        let time_left = runtime.now() + QUIESCED_TRANSFERS_MAX;
        for chunk in leading.chunks(TRANSFERS_AT_ONCE) {
            if chunk.iter().all(|replica| replica.active().is_none()) && runtime.now() > time_left {
                break;
            }
            futures::future::join_all(chunk.iter().map(transfer_away)).await;
        }
        self.node.context.stop();
        for replica in self.replicas().iter() {
            if let Err(error) = replica.close().await {
                tracing::warn!(range = %replica.range_id(), %error, "cannot close cleanly");
            }
        }
        // Replicas and tasks hold the node, and the node holds them: let go, or the store would
        // stay open for as long as the process lives. An error means that it is stopped already.
        let _ = self.node.applier.submit_apply(Job::Stop).await;
        self.node.snapshots.clear();
        self.node.registry.clear();
    }
}
