//! A thread that runs tasks all the time, as that of a node does.

use std::future::{Future, pending};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::Duration;

use cribwork_runtime::{TokioRuntime, tokio_runtime};
use cribwork_types::Runtime;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Time limit for the worker threads to exit.
const WORKER_EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// One thread with the tokio runtime of a node. It runs between measurements too, so
/// that no lease or connection dies of the benchmark's own pauses. Ends when dropped, so drop what runs on it first.
pub struct Host {
    handle: Handle,
    runtime: Arc<TokioRuntime>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Default for Host {
    fn default() -> Self {
        Self::start()
    }
}

impl Host {
    /// Starts the thread.
    pub fn start() -> Self {
        Self::with_workers(1)
    }

    /// With more than one worker, the tasks run on a pool of that size.
    pub(crate) fn with_workers(workers: usize) -> Self {
        let tokio = tokio_runtime(workers).unwrap();
        let handle = tokio.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            // Either way, sent or dropped, it is the end.
            let _ = tokio.block_on(stopped);
        });
        let runtime = Arc::new(TokioRuntime::new(handle.clone()));
        Self { handle, runtime, stop: Some(stop), thread: Some(thread) }
    }

    /// Where to spawn tasks.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// How often its threads have polled a task.
    #[cfg(tokio_unstable)]
    pub(crate) fn polls(&self) -> u64 {
        let metrics = self.handle.metrics();
        (0..metrics.num_workers()).map(|worker| metrics.worker_poll_count(worker)).sum()
    }

    /// Without that flag, tokio counts no polls.
    #[cfg(not(tokio_unstable))]
    pub(crate) fn polls(&self) -> u64 {
        0
    }

    /// What components of a node are given.
    pub fn runtime(&self) -> Arc<dyn Runtime> {
        self.runtime.clone()
    }

    /// Runs `future` on the thread and waits for it.
    pub fn run<F>(&self, future: F) -> F::Output
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (sender, receiver) = sync_channel(1);
        self.handle.spawn(async move {
            if sender.send(future.await).is_err() {
                // The benchmark's thread is gone: so is the reason to go on.
                pending::<()>().await;
            }
        });
        receiver.recv().expect("the future panicked; its message is above")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // It ended by a panic whose message is above.
            let _ = thread.join();
        }
        // The log writer's thread may be the one that closes RocksDB, which aborts the process if that is exiting.
        if !self.runtime.join_workers(WORKER_EXIT_TIMEOUT) {
            eprintln!("a worker thread outlives its host");
        }
    }
}
