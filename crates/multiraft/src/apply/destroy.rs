//! Destroying replicas that are no longer members.
//!
//! A removed replica finds out from the entry that removes it, from the leader that removed it, from any member that it
//! asks for a vote, or from the placement driver. Each shows it a range descriptor. The replica is removed if that
//! descriptor has a later `conf_ver` and does not list it. Descriptors come from applied state, so the removal is
//! committed.
//!
//! The store then deletes the replica's data, log, vote and records in one batch, and leaves a tombstone
//! ([`crate::format::tombstone`]).

use std::sync::Arc;

use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, ReplicaDescriptor, WriteBatch};
use tokio::sync::oneshot;

use crate::apply::{Applier, Job};
use crate::error::RaftError;
use crate::format::keys::data_spans;
use crate::format::tombstone::write_tombstone;
use crate::replica::Replica;

/// True if `now`, an applied descriptor of the replica's range, shows that the replica was removed.
fn is_removed(replica: &Replica, now: &RangeDescriptor) -> bool {
    let mine = replica.descriptor();
    now.id == mine.id
        && (now.epoch.conf_ver > mine.epoch.conf_ver || mutant!("gone-by-any"))
        && now.replica(replica.replica_id()).is_none()
}

/// Destroys a replica in one batch. Only the apply task calls this.
pub(crate) fn destroy(applier: &Arc<Applier>, replica: &Arc<Replica>) -> Result<(), RaftError> {
    let range = replica.range_id();
    if !applier.registry.contains(replica) {
        return Ok(());
    }
    if applier.context.installations.contains(range) {
        // The next process start would resume the installation and bring the replica back.
        let why = "it is still installing a snapshot".to_owned();
        return Err(RaftError::Refused { range, why });
    }
    let descriptor = replica.descriptor();
    let mut batch = WriteBatch::new();
    if replica.is_initialised() && !mutant!("removal-leaves-data") {
        for (cf, span) in data_spans(&descriptor) {
            batch.delete_range(cf, span);
        }
    }
    write_tombstone(&mut batch, range, replica.replica_id());
    applier.context.journal.invalidate();
    applier.context.engine.write(&batch)?;
    applier.registry.forget(replica);
    replica.proposals().pending().lose(u64::MAX, "the replica was removed");
    applier.context.metrics.destroyed.inc();
    tracing::info!(%range, replica = %replica.replica_id(), "destroyed a removed replica");
    Ok(())
}

impl Applier {
    /// Closes and destroys `replica` in the background.
    pub(crate) fn remove(self: &Arc<Self>, replica: &Arc<Replica>) {
        if mutant!("removed-stays") || !replica.lifecycle().begin_removal() {
            return;
        }
        let (applier, replica) = (self.clone(), replica.clone());
        self.context.runtime.spawn(Box::pin(async move {
            if let Err(error) = applier.close_and_destroy(&replica).await {
                error.log(replica.range_id(), "cannot destroy a removed replica");
                let stays_so = replica.applied().absorbed_by().is_some()
                    || replica.context().installations.is_stalled(replica.range_id());
                replica.lifecycle().abort_removal(stays_so);
            }
        }));
    }

    async fn close_and_destroy(&self, replica: &Arc<Replica>) -> Result<(), RaftError> {
        replica.close().await?;
        let (done, forgotten) = oneshot::channel();
        self.submit_apply(Job::Destroy { replica: replica.clone(), done }).await?;
        forgotten.await.map_err(|_| RaftError::Shutdown)?
    }

    /// Reacts to applied entries that changed the descriptor from `before`. A removed replica destroys itself. A leader
    /// notifies the removed members, because it no longer replicates to them.
    pub(crate) fn members_changed(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        before: &RangeDescriptor,
    ) {
        let now = replica.descriptor();
        if now.replica(replica.replica_id()).is_none() {
            return self.remove(replica);
        }
        if !replica.leader().is_self {
            return;
        }
        let removed = before.replicas.iter().filter(|member| now.replica(member.id).is_none());
        for ReplicaDescriptor { id, store, .. } in removed {
            replica.send_removed(*store, *id, &now);
        }
    }

    /// Starts removing the local replica if `now`, an applied descriptor of its range, shows that it was removed.
    /// Returns true in that case.
    pub(crate) fn remove_if_stale(self: &Arc<Self>, now: &RangeDescriptor) -> bool {
        let Some(replica) = self.registry.replica(now.id) else {
            return false;
        };
        let gone = is_removed(&replica, now) && !self.registry.is_awaited(&replica);
        if gone {
            self.remove(&replica);
        }
        gone
    }
}
