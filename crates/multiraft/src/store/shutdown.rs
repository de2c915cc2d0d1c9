//! Graceful shutdown: transfer leaderships, close all Raft instances, release the store.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{RuntimeExt, StoreId};

use crate::apply::Job;
use crate::replica::{Replica, deferred_follower};
use crate::store::MultiRaft;

/// The number of leaderships that a stopping node transfers concurrently.
const TRANSFERS_AT_ONCE: usize = 16;
/// For each multiple of this in the round trip it transfers as many more, because they mostly wait for the network.
const ROUND_TRIP_STEP: Duration = Duration::from_millis(10);

/// How long a stopping node waits for all its leadership transfers.
const TRANSFERS_TIMEOUT: Duration = Duration::from_secs(10);

/// After this long, a stopping node transfers no more leaderships of quiesced ranges.
const QUIESCED_TRANSFERS_MAX: Duration = Duration::from_secs(2);

/// Transfers one leadership to the first voter that accepts it. The order of the targets varies by range, to spread
/// this node's leaderships. Stores that have just restarted come last, because clients may not reach them yet.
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
        let place = deferred_follower::place(descriptor.id, *store, others.iter().copied());
        (replica.context().liveness.is_restarting(*store), place)
    });
    for store in targets {
        if replica.transfer_leader(store).await.is_ok() {
            return;
        }
    }
}

impl MultiRaft {
    /// Transfers leaderships to live members for up to 10 s, closes all Raft instances and drops the replicas.
    pub async fn shutdown(&self) {
        self.resign().await;
        self.halt().await;
    }

    /// Records that `store` is about to stop, so that no leadership is transferred to it.
    #[doc(hidden)]
    pub fn note_stopping(&self, store: StoreId) {
        self.node.context.liveness.note_stopping(store);
    }

    /// Transfers leaderships to live members for up to 10 s. The replicas continue as followers.
    #[doc(hidden)]
    pub async fn resign(&self) {
        self.note_stopping(self.node.context.options.store);
        let runtime = &self.node.context.runtime;
        if runtime.timeout(TRANSFERS_TIMEOUT, self.transfer_leaderships(|| true)).await.is_err() {
            tracing::warn!("stopping although some leadership transfers have not finished");
        }
    }

    /// Transfers the leaderships of active ranges, the placement group's first, and of some quiesced ones. It
    /// stops early once `is_wanted` returns false.
    pub(super) async fn transfer_leaderships(&self, is_wanted: impl Fn() -> bool) {
        let mut leading = self.replicas().to_vec();
        leading.retain(|replica| replica.leader().is_self);
        leading.iter().for_each(Replica::flush_proposals);
        // Flush all ranges now, so that the transfers do not each wait for a deferred follower.
        leading.iter().for_each(|replica| replica.flush_followers());
        // Active ranges go first. Thousands of quiesced ones are not worth the wait: no request needs them now, and a
        // later one finds this store gone and causes an election.
        let is_idle = |it: &Replica| it.active().is_none() || it.lifecycle().is_resting();
        leading.sort_by_cached_key(|replica| is_idle(replica));
        let runtime = &self.node.context.runtime;
        let deadline = runtime.now() + QUIESCED_TRANSFERS_MAX;
        let steps = self.round_trip().div_duration_f64(ROUND_TRIP_STEP) as usize;
        for chunk in leading.chunks(TRANSFERS_AT_ONCE * (1 + steps)) {
            let is_late = chunk.iter().all(|replica| is_idle(replica)) && runtime.now() > deadline;
            if is_late || !is_wanted() {
                break;
            }
            futures::future::join_all(chunk.iter().map(transfer_away)).await;
        }
    }

    /// As [`MultiRaft::shutdown`], but transfers no leadership.
    pub async fn halt(&self) {
        self.node.context.stop();
        for replica in self.replicas().iter() {
            if let Err(error) = replica.close().await {
                tracing::warn!(range = %replica.range_id(), %error, "cannot close cleanly");
            }
        }
        // Replicas and tasks refer to the node, and the node to them. Break the cycles, or the engine stays open until
        // the process exits. An error means that the apply task has already stopped.
        let _ = self.node.applier.submit_apply(Job::Stop).await;
        self.node.snapshots.clear();
        self.node.registry.clear();
    }
}
