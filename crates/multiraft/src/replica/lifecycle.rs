//! Building, waking, closing and restarting the Raft instance of a replica.

use std::sync::Arc;

use cribwork_transport::Message;
use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, StoreId};

use crate::context::StoreContext;
use crate::error::RaftError;
use crate::log::RangeLog;
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::lifecycle::Routed;

impl Replica {
    /// Returns the Raft instance, and builds it from disk if the replica is quiesced.
    pub(crate) async fn instance(self: &Arc<Self>) -> Result<Arc<ActiveInstance>, RaftError> {
        if let Some(active) = self.active() {
            self.end_rest();
            return Ok(active);
        }
        Box::pin(self.build(mutant!("same-term-restore"))).await
    }

    /// Builds the Raft instance unless one exists. `restore` lets a leader resume its term, which is safe only for the
    /// first start of a replica whose initial state this process has just written. A leader that quiesced in this
    /// process always resumes.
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

    /// Opens the log. The caller holds the build lock and has found no instance, so at most one log is open.
    pub(crate) fn open_log(&self) -> Result<Arc<RangeLog>, RaftError> {
        let StoreContext { engine, writer, caches, .. } = &*self.context;
        // An opened log treats what it finds as durable. A vote whose sync has failed would be granted without another
        // sync.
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
            Routed::Deliver(active, message) => {
                self.end_rest();
                active.raft.deliver(from, message);
            }
            Routed::Build => self.build_and_deliver(),
            Routed::Handled => {}
        }
    }

    /// Builds the instance in the background, and delivers the queued messages to it.
    pub(crate) fn build_and_deliver(self: &Arc<Self>) {
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let built = replica.instance().await;
            // An unfinished snapshot installation has been logged already.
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

    /// Closes the Raft instance: refuses new work, drains the log writer and the apply task, and drops the instance.
    /// The replica is then quiesced.
    pub(crate) async fn close(self: &Arc<Self>) -> Result<(), RaftError> {
        self.close_if(|_| true).await
    }

    /// Like [`Replica::close`], but only if `which` accepts the current instance.
    pub(crate) async fn close_if(
        self: &Arc<Self>,
        which: impl FnOnce(&Arc<ActiveInstance>) -> bool,
    ) -> Result<(), RaftError> {
        let lock = self.lifecycle.lock().await;
        let Some(active) = self.active().filter(which) else {
            return Ok(());
        };
        self.leadership.stop_serving();
        let finished = if mutant!("generations-overlap") {
            std::mem::forget(active);
            self.context.metrics.live_replicas.dec();
            Ok(())
        } else {
            self.finish_instance(&active).await
        };
        // Also after a storage error: the instance refers to this replica, and would keep the engine open.
        self.lifecycle.deactivate(&lock);
        if mutant!("promise-ends-with-instance") {
            self.leadership.forget_promises();
        }
        self.leadership.step_down(self.context());
        self.leadership.notify();
        finished
    }

    /// Stops an instance, and waits until the log writer and the apply task have finished its work.
    pub(crate) async fn finish_instance(&self, active: &ActiveInstance) -> Result<(), RaftError> {
        active.raft.shutdown().await;
        if !self.proposals.pending().is_empty() {
            // Entries queued for the apply task are committed, but would be refused once the log is closed. A write
            // error reaches their submitter.
            let _ = self.host.apply_barrier().await;
        }
        active.log.close();
        let drained = self.drain().await;
        self.lifecycle.end_rest();
        self.context.note_inactive(self.range);
        drained
    }

    /// Waits for the queued log writes, applies and snapshot installation of a stopped instance.
    async fn drain(&self) -> Result<(), RaftError> {
        self.context.writer.barrier().await?;
        let applied = self.host.apply_barrier().await;
        if self.installed().await {
            // The next instance acknowledges the snapshot to its leader, so the snapshot must be durable.
            self.context.writer.barrier().await?;
        }
        applied
    }

    /// Takes the replica out of service until the node restarts, because it has violated an invariant.
    pub(crate) fn stop_after_violation(self: &Arc<Self>, why: &str) {
        tracing::error!(range = %self.range, why, "an invariant is violated: stopping the replica");
        self.context.metrics.invariant_violations.inc();
        self.lifecycle.retire();
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            if let Err(error) = replica.close().await {
                error.log(replica.range, "cannot stop the replica");
            }
        }));
    }

    /// Rebuilds the instance, unless another task has already replaced `dead`.
    pub(crate) async fn restart(self: &Arc<Self>, dead: &Arc<ActiveInstance>) {
        let restarted = match self.close_if(|active| Arc::ptr_eq(active, dead)).await {
            Ok(()) => self.build(false).await.map(drop),
            Err(error) => Err(error),
        };
        if let Err(error) = restarted {
            error.log(self.range_id(), "cannot restart the replica");
        }
    }

    /// Reserves the keys of `descriptor` for this replica until its installation ends.
    pub(crate) fn installation_began(&self, descriptor: &RangeDescriptor) {
        self.context.installations.begin(self.range, descriptor);
    }

    pub(crate) fn installation_ended(&self, is_whole: bool) {
        if is_whole {
            self.context.installations.finish(self.range);
        } else {
            // The replica has neither its old data nor its new data, and its keys stay reserved.
            self.context.installations.stall(self.range);
            self.lifecycle.retire();
        }
        self.leadership.notify();
    }

    /// Waits until the replica's snapshot installation has finished or stalled. Returns true if it had to wait.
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
