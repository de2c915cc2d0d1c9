//! Leadership transfer: catch the target up, revoke the lease, transfer, and restart the instance if that fails.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::mutant;
use cribwork_types::{ReplicaId, ReplicaRole, RuntimeExt, StoreId};
use tokio::sync::oneshot;

use crate::error::RaftError;
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;

impl Replica {
    /// Transfers leadership to the replica on `store`. Once the transfer starts, this replica neither reads nor
    /// evaluates. If no new leader appears in time, the instance is rebuilt, because openraft never resumes a leader
    /// that has attempted a transfer. A transfer that has started runs to its end even if the caller is cancelled.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`], or [`RaftError::TransferFailed`] with the reason.
    pub async fn transfer_leader(self: &Arc<Self>, store: StoreId) -> Result<(), RaftError> {
        let range = self.range_id();
        let failed = |why| RaftError::TransferFailed { range, target: store, why };
        let view = self.leader();
        if !view.is_self {
            return Err(self.not_leader());
        }
        if store == self.context.options.store {
            return Ok(());
        }
        let target = self.descriptor().replica_on(store).ok_or(failed("it has no replica"))?;
        if !matches!(target.role, ReplicaRole::Voter | ReplicaRole::Incoming) {
            return Err(failed("its replica is not a voter, or is being removed"));
        }
        if self.context.liveness.condition(store).is_some_and(|it| it.is_resigned) {
            return Err(failed("it is slow or stuck, or has been lately"));
        }
        if !self.context.liveness.is_live(store) {
            return Err(failed("it is not reachable"));
        }
        if self.context.liveness.is_stopping(store) {
            return Err(failed("it is stopping"));
        }
        let active = self.instance().await?;
        // Flush deferred writes first: the next leader would refuse them.
        self.flush_proposals();
        if !self.proposals.batcher().is_empty() {
            // They are proposed with the next group.
            self.context.group_commit.join().await;
        }
        self.catch_up(&active, target.id, store).await?;
        if !self.leadership.begin_transfer(store) {
            return Err(failed("another transfer is in progress"));
        }
        let (replica, (result, moved)) = (self.clone(), oneshot::channel());
        let finish = Box::pin(async move {
            // An error means that the caller was cancelled.
            let _ = result.send(replica.finish_transfer(active, target.id, view.term).await);
        });
        match mutant!("transfer-cancelled") {
            true => finish.await,
            false => self.context.runtime.spawn(finish),
        }
        match moved.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(failed("timed out waiting for a new leader")),
            Err(_) => Err(RaftError::Shutdown),
        }
    }

    /// True from the start of a leadership transfer until the term ends. For observers.
    pub fn is_transferring(&self) -> bool {
        self.leadership.is_transferring()
    }

    /// Hands the leadership of `term` to `target`, or else ends the term. Returns true if another replica leads.
    async fn finish_transfer(
        self: &Arc<Self>,
        active: Arc<ActiveInstance>,
        target: ReplicaId,
        term: u64,
    ) -> bool {
        active.raft.transfer(target).await;
        let limit = self.context.timeout_for(self.context.options.transfer_timeout, 2);
        if self.leader_moved(term, limit).await {
            return true;
        }
        if mutant!("transfer-resumed") {
            self.leadership.end_transfer();
        } else if !mutant!("transfer-stuck") {
            self.recover_from_transfer(term).await;
        }
        false
    }

    /// Waits until heartbeat responses show that the target has caught up.
    async fn catch_up(
        self: &Arc<Self>,
        active: &ActiveInstance,
        target: ReplicaId,
        store: StoreId,
    ) -> Result<(), RaftError> {
        let limit = self.context.options.transfer_timeout;
        let deadline = self.context.runtime.now() + self.context.timeout_for(limit, 2);
        self.flush_followers();
        let _ = self.read_index(active, limit).await;
        let raft = &active.raft;
        while !raft.caught_up(target) {
            if !self.leads() {
                // Usually because the same transfer was requested twice.
                return Err(self.not_leader());
            }
            if self.context.runtime.now() >= deadline {
                let (range, why) = (self.range_id(), "its log is behind");
                return Err(RaftError::TransferFailed { range, target: store, why });
            }
            raft.heartbeat().await;
            self.context.runtime.sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn leader_moved(self: &Arc<Self>, term: u64, limit: Duration) -> bool {
        let deadline = self.context.runtime.now() + limit;
        loop {
            let changed = self.leadership.changed();
            let known = self.leadership.known();
            if known.term > term && known.leader.is_some_and(|leader| leader != self.replica_id()) {
                return true;
            }
            let left = deadline.saturating_sub(self.context.runtime.now());
            if self.context.runtime.timeout(left, changed).await.is_err() {
                return false;
            }
        }
    }

    async fn recover_from_transfer(self: &Arc<Self>, term: u64) {
        // Routine when the target stops at the same time.
        tracing::info!(range = %self.range_id(), "leadership transfer failed, restarting the replica");
        self.context.metrics.transfers_failed.inc();
        let restarted = match self.close().await {
            Ok(()) => self.build(false).await,
            Err(error) => Err(error),
        };
        if self.leadership.abort_transfer(term) {
            self.context.note_leader_change();
        }
        match restarted {
            Ok(active) => active.raft.campaign().await,
            Err(error) => error.log(self.range_id(), "cannot restart"),
        }
    }
}
