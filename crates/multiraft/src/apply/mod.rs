//! The apply task: the one task of a store that changes applied state. [`Applier`] submits jobs to it.
//!
//! * [`task`]: applies the committed entries of all groups, in shared batches.
//! * [`install`]: installs snapshots.
//! * [`create`], [`destroy`]: create uninitialised replicas and destroy removed ones.
//! * [`merge`]: retires the source of a merge.
//! * [`consistency_check`]: computes checksums at a log index.
//! * [`mutants`]: deliberate bugs for the simulator.

pub(crate) mod consistency_check;
pub(crate) mod create;
pub(crate) mod destroy;
pub(crate) mod install;
pub(crate) mod merge;
mod mutants;
pub(crate) mod task;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use cribwork_types::mutant;
use cribwork_types::{RangeDescriptor, ReplicaId, StoreId};
use tokio::sync::{mpsc, oneshot};

use crate::apply::consistency_check::ConsistencyChecker;
use crate::context::StoreContext;
use crate::error::RaftError;
use crate::format::log_id::LogId;
use crate::format::records::{AppliedRecord, Payload};
use crate::log::RangeLog;
use crate::options::APPLY_QUEUE_MAX;
use crate::registry::Registry;
use crate::replica::Replica;
use crate::replica::instance::Host;
use crate::snapshot::RangeSnapshot;
use crate::snapshot::installation::Installation;

/// One committed entry.
pub(crate) struct Committed {
    pub(crate) position: LogId,
    pub(crate) payload: Payload,
}

pub(crate) type Done = oneshot::Sender<Result<(), RaftError>>;

pub(crate) enum Job {
    Entries {
        replica: Arc<Replica>,
        /// The log of the instance that submits the entries.
        log: Arc<RangeLog>,
        entries: Vec<Committed>,
        done: Done,
    },
    Install {
        replica: Arc<Replica>,
        /// The log of the instance that submits the snapshot.
        log: Arc<RangeLog>,
        applied: AppliedRecord,
        snapshot: Box<RangeSnapshot>,
        done: Done,
    },
    /// The data of a staged snapshot is in place.
    Installed { replica: Arc<Replica>, installation: Installation, done: Done },
    /// A peer has sent the descriptor of a range in which this store should hold replica `id`.
    CreateUninitialised {
        host: Arc<dyn Host>,
        descriptor: RangeDescriptor,
        id: ReplicaId,
        /// The sender of the descriptor.
        by: (StoreId, ReplicaId),
    },
    /// Destroys a removed replica whose instance is closed.
    Destroy { replica: Arc<Replica>, done: Done },
    /// Ends the apply task.
    Stop,
    /// Completes once all earlier jobs are done. Fails if a write of its apply batch fails.
    Barrier { done: Done },
}

/// The handle to a store's apply task.
pub(crate) struct Applier {
    context: Arc<StoreContext>,
    registry: Arc<Registry>,
    jobs: mpsc::Sender<Job>,
    checker: ConsistencyChecker,
}

impl Applier {
    /// Returns the handle and the job queue, which the caller passes to [`task::run`].
    pub(crate) fn new(
        context: Arc<StoreContext>,
        registry: Arc<Registry>,
    ) -> (Arc<Self>, mpsc::Receiver<Job>) {
        let (jobs, queue) = mpsc::channel(APPLY_QUEUE_MAX);
        (Arc::new(Self { context, registry, jobs, checker: ConsistencyChecker::default() }), queue)
    }

    pub(crate) async fn submit_apply(&self, job: Job) -> Result<(), RaftError> {
        self.jobs.send(job).await.map_err(|_| RaftError::Shutdown)
    }

    /// Queues a job, or drops it if the queue is full. Only for jobs that are requested again.
    pub(crate) fn offer_apply(&self, job: Job) {
        let _ = self.jobs.try_send(job);
    }

    pub(crate) async fn apply_barrier(&self) -> Result<(), RaftError> {
        let (done, reached) = oneshot::channel();
        self.submit_apply(Job::Barrier { done }).await?;
        reached.await.map_err(|_| RaftError::Shutdown)?
    }

    /// Submits committed entries of `log` and waits until they are applied.
    pub(crate) async fn apply(
        &self,
        replica: &Arc<Replica>,
        log: Arc<RangeLog>,
        entries: Vec<Committed>,
    ) -> Result<(), RaftError> {
        let (done, applied) = oneshot::channel();
        let job = Job::Entries { replica: replica.clone(), log, entries, done };
        self.submit_apply(job).await?;
        applied.await.map_err(|_| RaftError::Shutdown)?
    }

    /// Replaces the data of `replica` with a snapshot, received by the instance that owns `log`.
    pub(crate) async fn install(
        &self,
        replica: &Arc<Replica>,
        log: Arc<RangeLog>,
        applied: AppliedRecord,
        snapshot: RangeSnapshot,
    ) -> Result<(), RaftError> {
        let (done, installed) = oneshot::channel();
        let (snapshot, position) = (Box::new(snapshot), applied.position);
        let job = Job::Install { replica: replica.clone(), log, applied, snapshot, done };
        self.submit_apply(job).await?;
        installed.await.map_err(|_| RaftError::Shutdown)??;
        // The response tells the leader that this member has everything up to here, so it must be durable.
        if !mutant!("snapshot-unsynced") {
            self.context.writer.barrier().await?;
        }
        if let Some(active) = replica.active() {
            active.log.note_snapshot(position);
        }
        Ok(())
    }
}
