//! x

pub(crate) mod consistency_check;
pub(crate) mod create;
pub(crate) mod destroy;
pub(crate) mod install;
pub(crate) mod merge;
mod mutants;
pub(crate) mod task;

use std::sync::Arc;

use cribwork_types::seeded::{Bug, has};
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
use crate::snapshot::staging::Installation;

/// One committed entry.
pub(crate) struct Committed {
    pub(crate) position: LogId,
    pub(crate) payload: Payload,
}

pub(crate) type Done = oneshot::Sender<Result<(), RaftError>>;

pub(crate) enum Job {
    Entries {
        replica: Arc<Replica>,
        /// Of the instance that hands them over.
        log: Arc<RangeLog>,
        entries: Vec<Committed>,
        done: Done,
    },
    Install {
        replica: Arc<Replica>,
        /// Of the instance that hands it over.
        log: Arc<RangeLog>,
        applied: AppliedRecord,
        snapshot: Box<RangeSnapshot>,
        done: Done,
    },
    /// The data of a large snapshot is in place.
    Installed { replica: Arc<Replica>, installation: Installation, done: Done },
    /// A range was introduced that this store should hold a replica of, named by its id.
    CreateUninitialised {
        host: Arc<dyn Host>,
        descriptor: RangeDescriptor,
        id: ReplicaId,
        /// Who introduced it.
        by: (StoreId, ReplicaId),
    },
    /// The replica is no member any more, and its instance is closed.
    Destroy { replica: Arc<Replica>, done: Done },
    /// The node stops: nothing comes after this.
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
}

impl Applier {
    pub(crate) async fn submit_apply(&self, job: Job) -> Result<(), RaftError> {
        self.jobs.send(job).await.map_err(|_| RaftError::Shutdown)
    }

    /// Queues a job that comes again if there is no room for it now.
    pub(crate) fn offer_apply(&self, job: Job) {
        let _ = self.jobs.try_send(job);
    }

    pub(crate) async fn apply_barrier(&self) -> Result<(), RaftError> {
        let (done, reached) = oneshot::channel();
        self.submit_apply(Job::Barrier { done }).await?;
        reached.await.map_err(|_| RaftError::Shutdown)?
    }
}

impl Applier {
    /// Hands committed entries of `log` to the node's apply task and waits until they are applied.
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

    /// Replaces this replica's data by a snapshot, which came to the instance with this `log`.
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
        // The leader is about to be told that this member has everything up to here.
        if !has(Bug::SnapshotUnsynced) {
            self.context.writer.barrier().await?;
        }
        if let Some(active) = replica.active() {
            active.log.note_snapshot(position);
        }
        Ok(())
    }
}
