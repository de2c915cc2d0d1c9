//! Group commit: the appends of all Raft groups of a node become one engine write and one fsync.
//!
//! ```text
//!  group 1 --append--+                                                   +--> done(1)
//!  group 2 --append--+--> bounded queue --> worker: drain, --> one task --+--> done(2)   in the order
//!  group 3 --append--+                      write, sync        calls back +--> done(3)   of the queue
//! ```
//!
//! What gathers while one fsync runs is the next batch. A worker that is idle is woken only after the node's tasks have had a
//! turn: groups append in crowds, and the first of one would have an fsync to itself.
//!
//! Callbacks wake tasks of the node. Each wake from another thread is a system call, and the first of a batch would
//! take the processor from the worker before it has told the others, who then miss the frame in which
//! the first one's news leaves. So a task on the node's runtime runs the callbacks, and is woken once a batch.
//!
//! Invariants:
//! - callbacks run in the order in which appends entered the queue, each exactly once;
//! - a callback hears `Ok` only after its bytes, and those of all before it, were written, and
//!   synced if its append asked for it;
//! - after the first failure nothing more is written: neither the failed batch nor a later one is
//!   ever tried again, because after a failed fsync the kernel may report the lost pages as clean.

mod sync_times;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{Runtime, WriteBatch};
use crossbeam::queue::ArrayQueue;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::{Engine, EngineError, LogWriterMetrics};
use sync_times::SyncTimes;

/// Name of the worker in thread lists.
const WORKER_NAME: &str = "log-writer";

/// How long a disk that the simulator makes slow takes.
const SLOW_LOG: Duration = Duration::from_millis(60);

/// Batches whose callbacks may wait for their turn before the worker does.
const BATCHES_DONE_MAX: usize = 64;

/// What hears how an append went.
pub type LogCallback = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

/// One append.
pub struct LogWrite {
    /// What to write. May be empty.
    pub batch: WriteBatch,
    /// Whether `done` is to wait for an fsync.
    pub sync: bool,
    /// Called exactly once, by a task of the node's runtime or, if the append is refused, on the caller's
    /// thread; never if the future of [`LogWriter::append`] is dropped before it completes, or if the runtime
    /// ends first. Must not block.
    pub done: LogCallback,
}

/// Bounds of a [`LogWriter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogWriterOptions {
    /// Appends that may wait; over it [`LogWriter::append`] waits.
    pub queue_max: usize,
    /// Bytes of keys and values that may wait; over it [`LogWriter::append`] waits. One append may
    /// pass it, so that none is too large.
    pub queue_bytes_max: usize,
    /// Bytes of keys and values after which a batch is closed. One append may pass it.
    pub batch_bytes_max: usize,
}

impl Default for LogWriterOptions {
    fn default() -> Self {
        Self { queue_max: 4096, queue_bytes_max: 64 << 20, batch_bytes_max: 4 << 20 }
    }
}

/// The handle to a node's log writer. Clones share one queue and one worker, which ends after
/// [`LogWriter::close`] or when the last handle is gone, in both cases once the queue is empty.
#[derive(Clone)]
pub struct LogWriter {
    handle: Arc<Handle>,
}

/// Closes the queue when the last [`LogWriter`] is dropped.
struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.begin_close();
    }
}

struct Shared {
    queue: ArrayQueue<LogWrite>,
    queue_bytes: AtomicUsize,
    options: LogWriterOptions,
    /// Appends are refused.
    closing: AtomicBool,
    /// The worker will not look at the queue again.
    ended: AtomicBool,
    failure: OnceLock<EngineError>,
    syncs: SyncTimes,
    /// Tells [`wake_worker`] of an append.
    appended: Notify,
    /// Tells the worker of work.
    work: Notify,
    /// Tells appenders that the queue was drained or closed, and closers that the worker ended.
    progress: Notify,
}

impl LogWriter {
    /// Starts the worker, and the tasks that wake it and call back.
    ///
    /// `on_fatal` is called once, and before any callback hears of it, with the first
    /// failure of the engine (or with [`EngineError::Stopped`] if a callback panicked). It should end
    /// the process: what the store holds is no longer known.
    pub fn start(
        engine: Arc<dyn Engine>,
        runtime: Arc<dyn Runtime>,
        options: LogWriterOptions,
        metrics: LogWriterMetrics,
        on_fatal: Arc<dyn Fn(EngineError) + Send + Sync>,
    ) -> LogWriter {
        let shared = Arc::new(Shared {
            queue: ArrayQueue::new(options.queue_max.max(1)),
            queue_bytes: AtomicUsize::new(0),
            options,
            closing: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            failure: OnceLock::new(),
            syncs: SyncTimes::default(),
            appended: Notify::new(),
            work: Notify::new(),
            progress: Notify::new(),
        });
        let ending = Arc::new(Ending { shared: Arc::clone(&shared), on_fatal });
        let (done, batches) = mpsc::channel(BATCHES_DONE_MAX);
        let caller = Half(Arc::clone(&ending));
        runtime.spawn(Box::pin(call_back(caller, batches)));
        runtime.spawn(Box::pin(wake_worker(Arc::clone(&shared))));
        let worker =
            Worker { engine, runtime: Arc::clone(&runtime), metrics, done, half: Half(ending) };
        runtime.spawn_worker(WORKER_NAME, Box::pin(worker.run()));
        LogWriter { handle: Arc::new(Handle { shared }) }
    }

    /// Puts `write` into the queue, waiting while it is full. `write.done` hears how it went.
    ///
    /// # Errors
    /// [`EngineError::Stopped`] after a failure, [`EngineError::Closed`] after [`Self::close`].
    /// `write.done` has been called with the same error.
    pub async fn append(&self, write: LogWrite) -> Result<(), EngineError> {
        self.handle.shared.append(write).await
    }

    /// Completes when everything appended before this call is durable.
    ///
    /// # Errors
    /// As [`Self::append`], and the engine's error if it fails meanwhile.
    pub async fn barrier(&self) -> Result<(), EngineError> {
        self.write_durable(WriteBatch::new()).await
    }

    /// Completes when `batch` is durable.
    ///
    /// # Errors
    /// As [`Self::barrier`].
    pub async fn write_durable(&self, batch: WriteBatch) -> Result<(), EngineError> {
        let (sender, receiver) = oneshot::channel();
        // Nobody listens any more if the caller gave up, which is the caller's right.
        let done = Box::new(move |result| drop(sender.send(result)));
        self.append(LogWrite { batch, sync: true, done }).await?;
        receiver.await.unwrap_or(Err(EngineError::Closed))
    }

    /// Whether appends are taken.
    ///
    /// # Errors
    /// As [`Self::append`]. After a failure the engine may show what is not durable.
    pub fn check_open(&self) -> Result<(), EngineError> {
        self.handle.shared.check_open()
    }

    /// How long a sync takes lately: in half of the last ten seconds there was one that took as long or longer, be it
    /// under way still. `None` if too few of them had any. `now` is by the clock of the writer's runtime.
    pub fn sync_time(&self, now: Duration) -> Option<Duration> {
        self.handle.shared.syncs.lately(now)
    }

    /// As [`Self::sync_time`], for three of the last five seconds. For health checks, which should notice a change soon.
    pub fn recent_sync_time(&self, now: Duration) -> Option<Duration> {
        self.handle.shared.syncs.just_now(now)
    }

    /// Refuses further appends and completes when all earlier ones are written and called back.
    pub async fn close(&self) {
        let shared = &self.handle.shared;
        shared.begin_close();
        shared.wait(|| shared.ended.load(Ordering::SeqCst).then_some(())).await;
    }
}

impl Shared {
    /// Completes with what `check` returns, asking again after each progress of the worker.
    async fn wait<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            let mut progress = pin!(self.progress.notified());
            // Enlisted before the check: progress in between is not missed.
            progress.as_mut().enable();
            if let Some(value) = check() {
                return value;
            }
            progress.await;
        }
    }

    fn check_open(&self) -> Result<(), EngineError> {
        if let Some(first) = self.failure.get() {
            return Err(first.stopped());
        }
        match self.closing.load(Ordering::SeqCst) {
            true => Err(EngineError::Closed),
            false => Ok(()),
        }
    }

    async fn append(&self, write: LogWrite) -> Result<(), EngineError> {
        let mut waiting = Some(write);
        let refused = match self.try_append(&mut waiting) {
            Some(result) => result,
            None => self.wait(|| self.try_append(&mut waiting)).await,
        };
        match (refused, waiting) {
            (Err(error), Some(write)) => {
                (write.done)(Err(error.clone()));
                Err(error)
            }
            (result, _) => result,
        }
    }

    /// Moves `write` into the queue, or leaves it if there is no room (`None`) or no worker.
    fn try_append(&self, write: &mut Option<LogWrite>) -> Option<Result<(), EngineError>> {
        if let Err(error) = self.check_open() {
            return Some(Err(error));
        }
        let bytes = write.as_ref().map_or(0, |write| write.batch.size_bytes());
        let before = self.queue_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before != 0 && before + bytes > self.options.queue_bytes_max {
            self.queue_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return None;
        }
        if let Err(back) = self.queue.push(write.take()?) {
            self.queue_bytes.fetch_sub(bytes, Ordering::Relaxed);
            *write = Some(back);
            return None;
        }
        self.appended.notify_one();
        // Pairs with the fence in `Ending`: either its last look at the queue finds this append, or
        // we see that it has ended.
        fence(Ordering::SeqCst);
        if self.ended.load(Ordering::SeqCst) {
            self.refuse_queued();
        }
        Some(Ok(()))
    }

    fn pop(&self) -> Option<LogWrite> {
        let write = self.queue.pop()?;
        self.queue_bytes.fetch_sub(write.batch.size_bytes(), Ordering::Relaxed);
        Some(write)
    }

    fn begin_close(&self) {
        self.closing.store(true, Ordering::SeqCst);
        self.appended.notify_one();
        self.work.notify_one();
        self.progress.notify_waiters();
    }

    fn refuse_queued(&self) {
        while let Some(write) = self.pop() {
            let error = self.failure.get().map_or(EngineError::Closed, EngineError::stopped);
            (write.done)(Err(error));
        }
    }
}

/// Marks the end, when both halves are gone.
struct Ending {
    shared: Arc<Shared>,
    on_fatal: Arc<dyn Fn(EngineError) + Send + Sync>,
}

impl Ending {
    /// Nothing more is written. Before anybody else hears of it.
    fn fail(&self, error: &EngineError) {
        self.shared.failure.get_or_init(|| error.clone());
        (self.on_fatal)(error.clone());
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        let shared = &self.shared;
        shared.ended.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        shared.refuse_queued();
        shared.progress.notify_waiters();
    }
}

/// Held by the worker and by the task that calls back: neither is of use without the other. One may end because
/// the writer was closed, its runtime is gone, or a callback panicked.
struct Half(Arc<Ending>);

impl Drop for Half {
    fn drop(&mut self) {
        self.0.shared.begin_close();
    }
}

/// While one of them is at work: what panics then leaves the store in an unknown state.
struct AtWork<'e>(&'e Ending);

impl Drop for AtWork<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&EngineError::Stopped { first: "the log writer panicked".to_owned() });
        }
    }
}

/// A batch that is written, or has failed, and who must hear of it.
struct Batch {
    outcome: Result<(), EngineError>,
    callbacks: Vec<LogCallback>,
}

impl Batch {
    fn call_back(self, ending: &Ending) {
        let _at_work = AtWork(ending);
        let Self { outcome, callbacks } = self;
        callbacks.into_iter().for_each(|done| done(outcome.clone()));
    }
}

/// Calls back for one batch after the other, until the worker has ended. The queue goes before the half, so
/// that the worker puts nothing more into it once it has heard of the end.
async fn call_back(half: Half, mut batches: mpsc::Receiver<Batch>) {
    while let Some(batch) = batches.recv().await {
        batch.call_back(&half.0);
    }
}

/// Passes appends on to the worker, once all tasks that are about to append have done so. After the close the worker
/// needs no waking: it ends when the queue is empty.
async fn wake_worker(shared: Arc<Shared>) {
    while !shared.closing.load(Ordering::SeqCst) {
        shared.appended.notified().await;
        tokio::task::yield_now().await;
        shared.work.notify_one();
    }
}

struct Worker {
    // Before its half, so that the writer has let go of the engine once it has ended.
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    metrics: LogWriterMetrics,
    done: mpsc::Sender<Batch>,
    half: Half,
}

impl Worker {
    async fn run(self) {
        let shared = Arc::clone(&self.half.0.shared);
        while shared.failure.get().is_none() {
            let closing = shared.closing.load(Ordering::SeqCst);
            if shared.queue.is_empty() {
                if closing {
                    return;
                }
                shared.work.notified().await;
                continue;
            }
            // Before anything is taken out: what the queue holds is answered even if this never wakes.
            if strikes(Quirk::SlowLog) {
                self.runtime.sleep(SLOW_LOG).await;
            }
            let Some(first) = shared.pop() else { continue };
            let batch = self.commit(first);
            if let Err(unheard) = self.done.send(batch).await {
                // The node's runtime is gone, or a callback has panicked.
                return unheard.0.call_back(&self.half.0);
            }
        }
    }

    /// Writes `first` and what waits behind it, and syncs.
    fn commit(&self, first: LogWrite) -> Batch {
        let _at_work = AtWork(&self.half.0);
        let shared = &self.half.0.shared;
        let others = shared.queue.len();
        self.metrics.queue_depth.set(others as i64 + 1);
        let LogWrite { mut batch, mut sync, done } = first;
        let mut bytes = batch.size_bytes();
        // Lists that grow step by step are moved each time.
        batch.mutations.reserve(others);
        let mut callbacks = Vec::with_capacity(others + 1);
        callbacks.push(done);
        // The count is bounded too: appends without bytes could come as fast as they are taken.
        while bytes < shared.options.batch_bytes_max
            && callbacks.len() <= shared.queue.capacity()
            && !strikes(Quirk::SmallLogBatch)
        {
            let Some(next) = shared.pop() else { break };
            bytes += next.batch.size_bytes();
            sync |= next.sync;
            batch.append(next.batch);
            callbacks.push(next.done);
        }
        shared.progress.notify_waiters();
        let outcome = self.write(&batch, sync);
        match &outcome {
            Ok(()) => {
                self.metrics.appends.inc_by(callbacks.len() as u64);
                self.metrics.bytes.inc_by(bytes as u64);
            }
            Err(error) => {
                tracing::error!(%error, "the log cannot be written");
                self.half.0.fail(error);
            }
        }
        Batch { outcome, callbacks }
    }

    fn write(&self, batch: &WriteBatch, sync: bool) -> Result<(), EngineError> {
        // With the bug, what was called back is synced with the next batch.
        if has(Bug::AckBeforeFsync) {
            self.engine.sync()?;
        }
        if !batch.is_empty() {
            self.engine.write(batch)?;
            self.metrics.batches.inc();
        }
        if sync && !has(Bug::AckBeforeFsync) {
            let (start, syncs) = (self.runtime.now(), &self.half.0.shared.syncs);
            syncs.begin(start);
            self.engine.sync()?;
            let now = self.runtime.now();
            syncs.end(now);
            let took = now.saturating_sub(start);
            self.metrics.fsync_seconds.observe(took.as_secs_f64());
            self.metrics.fsyncs.inc();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
