//! Building, waking, closing and restarting the Raft instance of a replica.

use std::sync::Arc;

use cribwork_transport::Message;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeDescriptor, StoreId};

use crate::context::StoreContext;
use crate::error::RaftError;
use crate::log::RangeLog;
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::lifecycle::Routed;

impl Replica {
    /// The instance, built from disk if the replica is cold.
    pub(crate) async fn instance(self: &Arc<Self>) -> Result<Arc<ActiveInstance>, RaftError> {
        if let Some(active) = self.active() {
            return Ok(active);
        }
        Box::pin(self.build(has(Bug::SameTermRestore))).await
    }

    /// Builds the instance unless there is one. `restore` lets a leader resume its term: only for
    /// the first start of a replica whose seeds this process has just written. A leader that went cold
    /// in this process resumes in any case.
    pub(crate) async fn build(
        self: &Arc<Self>,
        restore: bool,
    ) -> Result<Arc<ActiveInstance>, RaftError> {
        let lock = self.lifecycle.lock().await;
        if let Some(active) = self.active() {
            return Ok(active);
        }
        if self.context.is_stopping() {
            return Err(RaftError::Shutdown);
        }
        if self.lifecycle.is_retired() || self.context.installations.contains(self.range) {
            return Err(self.gone());
        }
        let log = self.open_log()?;
        let restore = restore || self.lifecycle.resumes_term();
        let raft = self.host.factory().build(self.clone(), log.clone(), restore).await?;
        let active = ActiveInstance::new(raft, log);
        self.activity.note_build();
        self.lifecycle.activate(&lock, active.clone(), self.now_ms());
        self.context.note_active(self.range);
        self.leadership.notify();
        Ok(active)
    }

    /// For who holds `building` and has found no instance: there is one open log at a time.
    pub(crate) fn open_log(&self) -> Result<Arc<RangeLog>, RaftError> {
        let StoreContext { engine, writer, caches, .. } = &*self.context;
        // A log takes what it finds for durable. A vote whose sync has failed would be given without another.
        writer.check_open()?;
        RangeLog::open(self.range, engine.clone(), writer.clone(), caches.clone())
            .map_err(|error| RaftError::Engine(error.to_string()))
    }

    /// Builds the instance in the background.
    pub(crate) fn wake(self: &Arc<Self>) {
        if self.lifecycle.hold_messages(|| true) {
            self.build_and_deliver();
        }
    }

    /// Delivers a message to the Raft instance, in arrival order. Wakes the replica if it is quiesced.
    pub(crate) fn deliver(self: &Arc<Self>, from: StoreId, message: Message) {
        match self.lifecycle.route(from, message, &self.activity, &self.context) {
            Routed::Deliver(active, message) => active.raft.deliver(from, message),
            Routed::Build => self.build_and_deliver(),
            Routed::Handled => {}
        }
    }

    /// Builds the instance in the background, and hands it the messages that wait.
    pub(crate) fn build_and_deliver(self: &Arc<Self>) {
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let built = replica.instance().await;
            // That a snapshot of it is not in place yet was said once.
            if let Err(error) = &built
                && !replica.context.installations.contains(replica.range)
            {
                error.log(replica.range, "cannot start the replica");
            }
            while let Some((from, message)) = replica.lifecycle.next_waiting() {
                match &built {
                    Ok(active) => active.raft.deliver(from, message),
                    Err(_) => replica.context.refuse(from, &message),
                }
            }
        }));
    }

    /// Closes the instance: refuse work, let the log writer and the apply task finish what they
    /// have, forget. The replica is cold then.
    pub(crate) async fn close(self: &Arc<Self>) -> Result<(), RaftError> {
        self.close_if(|_| true).await
    }

    /// As [`Replica::close`], if the instance is still the one that `which` means.
    pub(crate) async fn close_if(
        self: &Arc<Self>,
        which: impl FnOnce(&Arc<ActiveInstance>) -> bool,
    ) -> Result<(), RaftError> {
        let lock = self.lifecycle.lock().await;
        let Some(active) = self.active().filter(which) else {
            return Ok(());
        };
        self.leadership.stop_serving();
        if has(Bug::GenerationsOverlap) {
            std::mem::forget(active);
            self.context.metrics.live_replicas.dec();
        } else {
            self.finish_instance(&active).await?;
        }
        self.lifecycle.deactivate(&lock);
        self.leadership.step_down(self.context());
        self.leadership.notify();
        Ok(())
    }

    /// Stops an instance, and lets the log writer and the apply task finish what they have of it.
    pub(crate) async fn finish_instance(&self, active: &ActiveInstance) -> Result<(), RaftError> {
        active.raft.shutdown().await;
        if !self.proposals.pending().is_empty() {
            // What the apply task has been handed is committed, and refused once the log is closed. This waits for
            // nothing that the barrier below would not wait for, which meets the same errors.
            let _ = self.host.apply_barrier().await;
        }
        active.log.close();
        self.context.writer.barrier().await?;
        self.host.apply_barrier().await?;
        if self.installed().await {
            // Whoever is built next tells its leader that it has all of that.
            self.context.writer.barrier().await?;
        }
        self.context.note_inactive(self.range);
        Ok(())
    }
}

impl Replica {
    /// Builds the instance anew, unless somebody has done so since `dead` was found to be of no use.
    pub(crate) async fn restart(self: &Arc<Self>, dead: &Arc<ActiveInstance>) {
        let restarted = match self.close_if(|active| Arc::ptr_eq(active, dead)).await {
            Ok(()) => self.build(false).await.map(drop),
            Err(error) => Err(error),
        };
        if let Err(error) = restarted {
            tracing::error!(range = %self.range_id(), %error, "cannot restart the replica");
        }
    }
}

impl Replica {
    /// Nobody but this replica may take the keys of `descriptor` until its installation has ended.
    pub(crate) fn installation_began(&self, descriptor: &RangeDescriptor) {
        self.context.installations.begin(self.range, descriptor);
    }

    pub(crate) fn installation_ended(&self, is_whole: bool) {
        if is_whole {
            self.context.installations.finish(self.range);
        } else {
            // It is neither what it was nor what it shall be, and its keys are still taken.
            self.context.installations.stall(self.range);
            self.lifecycle.retire();
        }
        self.leadership.notify();
    }

    /// Waits until no snapshot is being brought into place, be it that one stays half. True if one was.
    pub(crate) async fn installed(&self) -> bool {
        let mut waited = false;
        loop {
            let changed = self.leadership.changed();
            let range = self.range_id();
            if !self.context.installations.contains(range)
                || self.context.installations.is_stalled(range)
            {
                return waited;
            }
            waited = true;
            changed.await;
        }
    }
}
