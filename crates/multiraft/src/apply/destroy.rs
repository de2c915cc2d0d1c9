//! Replicas that are members no longer.
//!
//! A removed replica learns of it by the entry that removes it, from the leader that removed it, from
//! any member that it asks for a vote, or from placement. What it is shown is the range's descriptor: it
//! is gone if that is of a later membership than its own and does not name it. Descriptors come from
//! applied state, so the removal is committed.
//!
//! Then its store forgets it, in ONE batch: data, log, vote, records. What stays, for ever, is the
//! *tombstone*: the highest replica id of the range that this store was rid of. No replica with such an
//! id is made again, so no id ever votes with its memory lost.

use std::sync::Arc;

use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeDescriptor, ReplicaDescriptor, WriteBatch};
use tokio::sync::oneshot;

use crate::apply::{Applier, Job};
use crate::error::RaftError;
use crate::format::keys::data_spans;
use crate::format::tombstone::write_tombstone;
use crate::replica::Replica;

/// True if `now`, an applied state of the replica's range, says that the replica is no member any more.
fn is_removed(replica: &Replica, now: &RangeDescriptor) -> bool {
    let mine = replica.descriptor();
    now.id == mine.id
        && (now.epoch.conf_ver > mine.epoch.conf_ver || has(Bug::GoneByAny))
        && now.replica(replica.replica_id()).is_none()
}

/// Forgets a replica, in one batch. Called by the apply task only.
pub(crate) fn destroy(applier: &Arc<Applier>, replica: &Arc<Replica>) -> Result<(), RaftError> {
    let range = replica.range_id();
    if !applier.registry.contains(replica) {
        return Ok(());
    }
    if applier.context.installations.contains(range) {
        // The next start of the process would go on with that, and bring the replica back.
        let why = "a snapshot of it is not in place yet".to_owned();
        return Err(RaftError::Refused { range, why });
    }
    let descriptor = replica.descriptor();
    let mut batch = WriteBatch::new();
    if replica.is_initialised() && !has(Bug::RemovalLeavesData) {
        for (cf, span) in data_spans(&descriptor) {
            batch.delete_range(cf, span);
        }
    }
    write_tombstone(&mut batch, range, replica.replica_id());
    applier.context.engine.write(&batch)?;
    applier.registry.forget(replica);
    replica.proposals().pending().lose(u64::MAX, "the replica was removed");
    applier.context.metrics.destroyed.inc();
    tracing::info!(%range, replica = %replica.replica_id(), "removed: forgotten here");
    Ok(())
}

impl Applier {
    /// Stops this replica and has its store forget it, in the background.
    pub(crate) fn remove(self: &Arc<Self>, replica: &Arc<Replica>) {
        if has(Bug::RemovedStays) || !replica.lifecycle().begin_removal() {
            return;
        }
        let (applier, replica) = (self.clone(), replica.clone());
        self.context.runtime.spawn(Box::pin(async move {
            if let Err(error) = applier.close_and_destroy(&replica).await {
                error.log(replica.range_id(), "cannot forget a replica");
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

    /// Entries were applied that changed the range from what it was `before`. A member that they
    /// removed goes; a leader tells those that are sent nothing any more.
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
}

impl Applier {
    /// A replica of this store may be no member any more: `now` is an applied state of its range.
    /// True if so; it is on its way out then.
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
