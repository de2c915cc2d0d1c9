//! Staging: writing a snapshot as table files while it arrives. No reader sees them before they are ingested
//! ([`crate::snapshot::installation`]).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use cribwork_engine::{EngineError, Incoming};
use cribwork_types::{Cf, Runtime, RuntimeExt, WriteBatch};
use tokio::sync::{mpsc, oneshot};

use crate::context::StoreContext;
use crate::context::budget::{Budget, Charge};
use crate::options::SNAPSHOT_BODIES_QUEUED_MAX;

/// The complete and synced table files of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Files {
    /// Their set among the engine's incoming files.
    pub(crate) set: u64,
    /// How many there are of each column family that has rows.
    pub(crate) counts: Vec<(Cf, u32)>,
}

/// A job for the staging task. Staging has its own task, because the message handler must not wait for the disk.
enum Work {
    /// Puts to be written.
    Rows(WriteBatch, Charge),
    /// A barrier: completes once all earlier rows are written.
    Tell(oneshot::Sender<()>),
    /// The last job: completes once the files are complete and synced.
    Finish(oneshot::Sender<()>),
}

/// What the staging task shares with its [`Staging`].
#[derive(Default)]
struct Outcome {
    files: OnceLock<Files>,
    /// True once the installation has begun, so that the files are kept.
    is_taken: AtomicBool,
}

/// One snapshot that is being staged. Dropping it deletes the files, unless they were taken.
pub(crate) struct Staging {
    work: mpsc::Sender<Work>,
    queued: Budget,
    outcome: Arc<Outcome>,
}

impl Staging {
    /// `None` if the engine cannot ingest files.
    pub(crate) fn begin(context: &StoreContext) -> Option<Self> {
        let (incoming, set) = (context.engine.incoming()?, context.next_number());
        let (work, jobs) = mpsc::channel(SNAPSHOT_BODIES_QUEUED_MAX);
        let (runtime, outcome) = (context.runtime.clone(), Arc::<Outcome>::default());
        let writer = Writer { runtime, incoming, set, outcome: outcome.clone() };
        context.runtime.spawn(Box::pin(writer.run(jobs)));
        Some(Self { work, queued: context.staged_snapshots.clone(), outcome })
    }

    /// Queues puts, whose keys must ascend within each column family.
    ///
    /// # Errors
    /// The queue is full, or the engine has failed.
    pub(crate) fn push(&self, rows: WriteBatch) -> Result<(), &'static str> {
        let charge = self.queued.charge(rows.size_bytes());
        self.work
            .try_send(Work::Rows(rows, charge))
            .map_err(|_| "it arrives faster than the disk can write it")
    }

    /// True while something waits to be written.
    pub(crate) fn is_busy(&self) -> bool {
        self.work.capacity() < self.work.max_capacity()
    }

    /// Completes once everything that was pushed before is written; fails if it never will be.
    pub(crate) fn written(&self) -> oneshot::Receiver<()> {
        self.ask(Work::Tell)
    }

    /// Like [`Self::written`], but also completes and syncs the files. Nothing may be pushed afterwards.
    pub(crate) fn finish(&self) -> oneshot::Receiver<()> {
        self.ask(Work::Finish)
    }

    fn ask(&self, job: fn(oneshot::Sender<()>) -> Work) -> oneshot::Receiver<()> {
        let (tell, done) = oneshot::channel();
        // If the queue is full, the sender is dropped and the receiver fails at once.
        let _ = self.work.try_send(job(tell));
        done
    }

    /// Hands the files to the caller, who must delete them. `None` if they are not finished.
    pub(crate) fn take(self) -> Option<Files> {
        let files = self.outcome.files.get()?.clone();
        self.outcome.is_taken.store(true, Ordering::Release);
        Some(files)
    }
}

/// The staging task.
struct Writer {
    runtime: Arc<dyn Runtime>,
    incoming: Arc<dyn Incoming>,
    set: u64,
    outcome: Arc<Outcome>,
}

impl Writer {
    async fn run(self, jobs: mpsc::Receiver<Work>) {
        if let Err(error) = self.write(jobs).await {
            tracing::error!(%error, "cannot stage a snapshot");
        }
        let (incoming, set) = (self.incoming.clone(), self.set);
        if !self.outcome.is_taken.load(Ordering::Acquire)
            && let Err(error) = self.runtime.blocking(move || incoming.remove(set)).await
        {
            tracing::error!(%error, "cannot delete a staged snapshot");
        }
    }

    /// Returns once the [`Staging`] is dropped, or a write fails.
    async fn write(&self, mut jobs: mpsc::Receiver<Work>) -> Result<(), EngineError> {
        while let Some(work) = jobs.recv().await {
            let (incoming, set) = (self.incoming.clone(), self.set);
            let tell = match work {
                Work::Rows(rows, _charge) => {
                    self.runtime.blocking(move || incoming.append(set, &rows)).await?;
                    continue;
                }
                Work::Tell(tell) => tell,
                Work::Finish(tell) => {
                    let counts = self.runtime.blocking(move || incoming.finish(set)).await?;
                    self.outcome.files.get_or_init(|| Files { set, counts });
                    tell
                }
            };
            let _ = tell.send(());
        }
        Ok(())
    }
}
