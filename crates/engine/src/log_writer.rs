//! Group commit: the appends of all Raft groups of a node become one engine write and one fsync.
//!
//! ```text
//!  group 1 --append--+                                                   +--> done(1)
//!  group 2 --append--+--> bounded queue --> worker: drain, --> one task --+--> done(2)   in queue
//!  group 3 --append--+                      write, sync        calls back +--> done(3)   order
//! ```
//!
//! The appends that queue up during one fsync form the next batch. An idle worker is woken only after the node's other
//! runnable tasks have run: groups append in bursts, and the first append would otherwise get an fsync of its own.
//!
//! Callbacks run in a task on the node's runtime, which the worker wakes once per batch. Running them on the worker
//! would cost a system call per wake-up. The first woken task would also preempt the worker, so the remaining groups
//! would miss the network frame that carries the first group's messages.
//!
//! While compaction is behind, the worker pauses between batches ([`throttle`]).
//!
//! Invariants:
//! - Callbacks run in queue order, each exactly once.
//! - A callback gets `Ok` only after its append and all earlier ones are written, and synced if the append requested
//!   it.
//! - After the first failure nothing more is written or retried, because after a failed fsync the kernel may report the
//!   lost pages as clean.

mod sync_times;
mod throttle;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::timing::PRESSURE_PERIOD;
use cribwork_types::{BoxFuture, Runtime, WriteBatch, mutant};
use crossbeam::queue::ArrayQueue;
use prometheus_client::registry::Registry;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::metrics::LogWriterTimes;
use crate::{Engine, EngineError, LogWriterMetrics, Progress, ProgressSample, mutants};
use sync_times::SyncTimes;
use throttle::{PressureGauge, Throttle};

/// Name of the worker in thread lists.
const WORKER_NAME: &str = "log-writer";

/// The delay injected by [`Quirk::SlowLog`].
const SLOW_LOG: Duration = Duration::from_millis(60);

/// Maximum completed batches waiting for their callbacks. Beyond that, the worker blocks.
const BATCHES_DONE_MAX: usize = 64;

/// Receives the result of an append.
pub type LogCallback = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

/// One append.
pub struct LogWrite {
    /// What to write. May be empty.
    pub batch: WriteBatch,
    /// Whether `done` waits for an fsync.
    pub sync: bool,
    /// Called exactly once: by a task on the node's runtime, or on the caller's thread if the append is rejected. Not
    /// called if the future of [`LogWriter::append`] is dropped early or the runtime ends first. Must not block.
    pub done: LogCallback,
}

/// Limits of a [`LogWriter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogWriterOptions {
    /// Maximum queued appends. Beyond that, [`LogWriter::append`] waits.
    pub queue_max: usize,
    /// Maximum queued bytes of keys and values. Beyond that, [`LogWriter::append`] waits. An empty queue accepts an
    /// append of any size.
    pub queue_bytes_max: usize,
    /// A batch is closed once it reaches this many bytes of keys and values.
    pub batch_bytes_max: usize,
}

impl Default for LogWriterOptions {
    fn default() -> Self {
        Self { queue_max: 4096, queue_bytes_max: 64 << 20, batch_bytes_max: 4 << 20 }
    }
}

/// A handle to a node's log writer. Clones share one queue and one worker. The worker drains the queue and exits after
/// [`LogWriter::close`], or when the last handle is dropped.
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
    /// New appends are rejected.
    closing: AtomicBool,
    /// The worker will not read the queue again.
    ended: AtomicBool,
    failure: OnceLock<EngineError>,
    syncs: SyncTimes,
    batches: Progress,
    runtime: Arc<dyn Runtime>,
    pressure: PressureGauge,
    times: LogWriterTimes,
    /// The number of the last batch that the worker has begun.
    begun: AtomicU64,
    /// The number of the last batch that was synced and has had its callbacks.
    synced: AtomicU64,
    /// Notifies [`LogWriter::next_sync`].
    sync_ended: Notify,
    /// Notifies [`wake_worker`] of an append.
    appended: Notify,
    /// Wakes the worker.
    work: Notify,
    /// Notifies appenders when the queue is drained or closed, and [`LogWriter::close`] when the worker has exited.
    progress: Notify,
}

impl LogWriter {
    /// Starts the worker, the task that wakes it, and the callback task.
    ///
    /// `on_fatal` is called once with the engine's first failure, before any callback sees it, or with
    /// [`EngineError::Stopped`] if a callback panics. It should end the process, because the store's contents are no
    /// longer known.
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
            batches: Progress::default(),
            runtime: Arc::clone(&runtime),
            pressure: PressureGauge::new(&engine),
            times: LogWriterTimes::default(),
            begun: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            sync_ended: Notify::new(),
            appended: Notify::new(),
            work: Notify::new(),
            progress: Notify::new(),
        });
        let lifecycle = Arc::new(Lifecycle { shared: Arc::clone(&shared), on_fatal });
        let (done, batches) = mpsc::channel(BATCHES_DONE_MAX);
        let callback_guard = CloseGuard(Arc::clone(&lifecycle));
        runtime.spawn(Box::pin(run_callbacks(callback_guard, batches)));
        runtime.spawn(Box::pin(wake_worker(Arc::clone(&shared))));
        let worker = Worker {
            engine,
            runtime: Arc::clone(&runtime),
            metrics,
            done,
            guard: CloseGuard(lifecycle),
        };
        runtime.spawn_worker(WORKER_NAME, Box::pin(worker.run()));
        LogWriter { handle: Arc::new(Handle { shared }) }
    }

    /// Queues `write`, waiting while the queue is full. `write.done` receives the result.
    ///
    /// # Errors
    /// [`EngineError::Stopped`] after a failure, [`EngineError::Closed`] after [`Self::close`]. `write.done` has been
    /// called with the same error.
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
        // The receiver is gone if the caller was cancelled, which is fine.
        let done = Box::new(move |result| drop(sender.send(result)));
        self.append(LogWrite { batch, sync: true, done }).await?;
        receiver.await.unwrap_or(Err(EngineError::Closed))
    }

    /// Completes when a batch that begins after this call has been synced. Unlike [`Self::barrier`] it causes no sync,
    /// so it may never complete.
    pub fn next_sync(&self) -> BoxFuture<()> {
        let shared = Arc::clone(&self.handle.shared);
        let before = shared.begun.load(Ordering::SeqCst);
        Box::pin(async move {
            loop {
                let ended = shared.sync_ended.notified();
                if shared.synced.load(Ordering::SeqCst) > before {
                    return;
                }
                ended.await;
            }
        })
    }

    /// Waits while a write to the engine might block, because its flushes or compactions are far behind. For tasks
    /// that write to the engine directly. Returns at once after a failure or a close.
    pub async fn wait_for_compaction(&self) {
        let shared = &self.handle.shared;
        while shared.pressure.read(&*shared.runtime) >= 1.0 && shared.check_open().is_ok() {
            shared.runtime.sleep(PRESSURE_PERIOD / 4).await;
        }
    }

    /// Adds the counters of the time spent writing and throttled to `registry`.
    pub fn register_times(&self, registry: &mut Registry) {
        self.handle.shared.times.register(registry);
    }

    /// Checks that the writer accepts appends.
    ///
    /// # Errors
    /// As [`Self::append`]. After a failure, reads may return writes that are not durable.
    pub fn check_open(&self) -> Result<(), EngineError> {
        self.handle.shared.check_open()
    }

    /// The recent fsync latency: the duration that the slowest fsync of a second reached in five of the last ten
    /// seconds, including an fsync in progress. `None` if fewer seconds had an fsync. `now` is from the writer's
    /// runtime.
    pub fn sync_time(&self, now: Duration) -> Option<Duration> {
        self.handle.shared.syncs.sustained(now)
    }

    /// Like [`Self::sync_time`], for three of the last five seconds. For health checks, which must react quickly.
    pub fn recent_sync_time(&self, now: Duration) -> Option<Duration> {
        self.handle.shared.syncs.recent(now)
    }

    /// The bytes of keys and values in the queue.
    #[doc(hidden)]
    pub fn queued_bytes(&self) -> usize {
        self.handle.shared.queue_bytes.load(Ordering::Relaxed)
    }

    /// Samples the writer's batches. A queued append counts as unfinished work.
    #[doc(hidden)]
    pub fn progress(&self) -> ProgressSample {
        let shared = &self.handle.shared;
        let sample = shared.batches.sample();
        ProgressSample { is_busy: sample.is_busy || !shared.queue.is_empty(), ..sample }
    }

    /// Makes the worker sync, even if the node's tasks do not run. Does not wait.
    #[doc(hidden)]
    pub fn probe(&self) {
        let shared = &self.handle.shared;
        if shared.queue.is_empty() {
            let done: LogCallback = Box::new(|_| ());
            // It fails only if the writer is closed, or has other work by now.
            let _ = shared.try_append(&mut Some(LogWrite {
                batch: WriteBatch::new(),
                sync: true,
                done,
            }));
        }
        shared.work.notify_one();
    }

    /// Rejects further appends, and completes when all earlier ones are written and their callbacks have run.
    pub async fn close(&self) {
        let shared = &self.handle.shared;
        shared.begin_close();
        shared.wait(|| shared.ended.load(Ordering::SeqCst).then_some(())).await;
    }
}

impl Shared {
    /// Waits until `check` returns a value, calling it again whenever the worker makes progress.
    async fn wait<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            let mut progress = pin!(self.progress.notified());
            // Register before the check, so that no notification is missed.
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

    /// Moves `write` into the queue. Leaves it in place if the queue is full (`None`) or closed (an error).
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
        // Pairs with the fence in `Lifecycle::drop`: either its final drain finds this append, or this thread sees
        // `ended`.
        fence(Ordering::SeqCst);
        if self.ended.load(Ordering::SeqCst) {
            self.reject_queued();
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

    fn reject_queued(&self) {
        while let Some(write) = self.pop() {
            let error = self.failure.get().map_or(EngineError::Closed, EngineError::stopped);
            (write.done)(Err(error));
        }
    }
}

/// Marks the writer as ended when both the worker and the callback task have exited.
struct Lifecycle {
    shared: Arc<Shared>,
    on_fatal: Arc<dyn Fn(EngineError) + Send + Sync>,
}

impl Lifecycle {
    /// Stops all further writes and reports the failure. Call it before any callback sees the error.
    fn fail(&self, error: &EngineError) {
        self.shared.failure.get_or_init(|| error.clone());
        (self.on_fatal)(error.clone());
    }
}

impl Drop for Lifecycle {
    fn drop(&mut self) {
        let shared = &self.shared;
        shared.ended.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        shared.reject_queued();
        shared.progress.notify_waiters();
    }
}

/// Held by the worker and by the callback task, and closes the writer when either exits: after a close, when its
/// runtime is dropped, or when a callback panics.
struct CloseGuard(Arc<Lifecycle>);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.shared.begin_close();
    }
}

/// Fails the writer on a panic during a write or a callback, because the store's state is then unknown.
struct PanicGuard<'e>(&'e Lifecycle);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&EngineError::Stopped { first: "the log writer panicked".to_owned() });
        }
    }
}

/// The result of a batch, and the callbacks that wait for it.
struct Batch {
    outcome: Result<(), EngineError>,
    callbacks: Vec<LogCallback>,
    /// The batch's number, if it was synced.
    synced: Option<u64>,
    bytes: usize,
}

impl Batch {
    fn run_callbacks(self, lifecycle: &Lifecycle) {
        let _panic_guard = PanicGuard(lifecycle);
        let Self { outcome, callbacks, synced, .. } = self;
        callbacks.into_iter().for_each(|done| done(outcome.clone()));
        if let Some(number) = synced {
            lifecycle.shared.synced.store(number, Ordering::SeqCst);
            lifecycle.shared.sync_ended.notify_waiters();
        }
    }
}

/// Runs the callbacks of each batch until the worker exits. `batches` is dropped before `guard`, so the worker cannot
/// send another batch after it has seen the close.
async fn run_callbacks(guard: CloseGuard, mut batches: mpsc::Receiver<Batch>) {
    while let Some(batch) = batches.recv().await {
        batch.run_callbacks(&guard.0);
    }
}

/// Wakes the worker after an append, yielding first so that other runnable tasks can append too. After a close the
/// worker needs no wake-up: it exits when the queue is empty.
async fn wake_worker(shared: Arc<Shared>) {
    while !shared.closing.load(Ordering::SeqCst) {
        shared.appended.notified().await;
        tokio::task::yield_now().await;
        shared.work.notify_one();
    }
}

struct Worker {
    // Declared before `guard`, so that the engine is released by the time the writer counts as ended.
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    metrics: LogWriterMetrics,
    done: mpsc::Sender<Batch>,
    guard: CloseGuard,
}

impl Worker {
    async fn run(self) {
        let shared = Arc::clone(&self.guard.0.shared);
        let mut throttle = Throttle::default();
        while shared.failure.get().is_none() {
            let closing = shared.closing.load(Ordering::SeqCst);
            if shared.queue.is_empty() {
                if closing {
                    return;
                }
                shared.work.notified().await;
                continue;
            }
            // Sleep before popping, so that queued appends still get their callbacks if the worker is dropped here.
            if strikes(Quirk::SlowLog) {
                self.runtime.sleep(SLOW_LOG).await;
            }
            let Some(first) = shared.pop() else { continue };
            let begun = self.runtime.now();
            shared.batches.begin();
            let batch = self.commit(first);
            shared.batches.end(self.runtime.now().saturating_sub(begun));
            let bytes = batch.bytes;
            if let Err(unsent) = self.done.send(batch).await {
                // The node's runtime is gone, or a callback has panicked.
                return unsent.0.run_callbacks(&self.guard.0);
            }
            if let Some(pause) = throttle.pause(bytes, shared.pressure.read(&*self.runtime)) {
                shared.times.throttled.inc_by(pause.as_secs_f64());
                self.runtime.sleep(pause).await;
            }
        }
    }

    /// Writes `first` and the appends queued after it as one batch, and syncs if any of them requested it.
    fn commit(&self, first: LogWrite) -> Batch {
        let _panic_guard = PanicGuard(&self.guard.0);
        let shared = &self.guard.0.shared;
        let number = shared.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let others = shared.queue.len();
        self.metrics.queue_depth.set(others as i64 + 1);
        let LogWrite { mut batch, mut sync, done } = first;
        let mut bytes = batch.size_bytes();
        // Reserve up front to avoid repeated reallocation.
        batch.mutations.reserve(others);
        let mut callbacks = Vec::with_capacity(others + 1);
        callbacks.push(done);
        // Limit the count too: empty appends could arrive as fast as they are popped.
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
                tracing::error!(%error, "cannot write the Raft log");
                self.guard.0.fail(error);
            }
        }
        let synced = (sync && outcome.is_ok()).then_some(number);
        Batch { outcome, callbacks, synced, bytes }
    }

    fn write(&self, batch: &WriteBatch, sync: bool) -> Result<(), EngineError> {
        mutants::sync_previous_batch(&*self.engine)?;
        if !batch.is_empty() {
            let start = self.runtime.now();
            self.engine.write(batch)?;
            let elapsed = self.runtime.now().saturating_sub(start);
            self.guard.0.shared.times.writing.inc_by(elapsed.as_secs_f64());
            self.metrics.batches.inc();
        }
        if sync && !mutant!("ack-before-fsync") {
            let (start, syncs) = (self.runtime.now(), &self.guard.0.shared.syncs);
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
