//! [`TokioRuntime`], and the tokio runtime that a node runs on.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cribwork_types::{BoxFuture, Runtime};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio::time::Instant;

/// Polling interval while waiting for worker threads to exit.
const JOIN_POLL: Duration = Duration::from_millis(2);
/// Blocking jobs that run at once, and so the reads that a node has in flight on its disk. tokio's pool is larger,
/// because DNS lookups use it too and must not wait for the disk.
const BLOCKING_JOBS_MAX: usize = 32;

/// The [`Runtime`] of a real node: clocks, timers, tasks, threads and random numbers.
#[derive(Clone, Debug)]
pub struct TokioRuntime {
    handle: Handle,
    start: Instant,
    workers: Arc<Mutex<Vec<JoinHandle<()>>>>,
    blocking_jobs: Arc<Semaphore>,
}

impl TokioRuntime {
    /// Creates a runtime that spawns its tasks on `handle`.
    pub fn new(handle: Handle) -> Self {
        let blocking_jobs = Arc::new(Semaphore::new(BLOCKING_JOBS_MAX));
        Self { handle, start: Instant::now(), workers: Arc::default(), blocking_jobs }
    }

    /// Waits for all worker threads, which exit once their node has stopped. Returns false if one is still running
    /// after `limit`. If the process exits earlier, the storage engine is torn down while they still use it.
    pub fn join_workers(&self, limit: Duration) -> bool {
        let until = self.now() + limit;
        loop {
            self.workers.lock().retain(|worker| !worker.is_finished());
            match self.workers.lock().is_empty() {
                true => return true,
                false if self.now() >= until => return false,
                false => std::thread::sleep(JOIN_POLL),
            }
        }
    }
}

/// The user and system time in the text of `/proc/PID/stat`. The process's name may contain spaces and parentheses.
fn cpu_time_in(stat: &str) -> Option<Duration> {
    /// The fields between the name and the user time.
    const SKIPPED_FIELDS: usize = 11;
    /// Linux reports these times in hundredths of a second, whatever its timer's frequency.
    const TICK_MS: u64 = 10;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(SKIPPED_FIELDS);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_millis((user + system) * TICK_MS))
}

impl Runtime for TokioRuntime {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        // A clock before 1970 is treated as unset.
        since.map_or(0, |since| since.as_millis() as u64)
    }

    fn random_u64(&self) -> u64 {
        rand::random()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.handle.spawn(task);
    }

    /// Runs the worker on its own thread with its own single-threaded runtime. It may then block without delaying any
    /// task, and its timers fire even when all of the node's threads are busy.
    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>) {
        let started = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            match Builder::new_current_thread().enable_time().build() {
                Ok(runtime) => runtime.block_on(worker),
                Err(error) => tracing::error!(%error, "cannot start a worker's timers"),
            }
        });
        match started {
            Ok(worker) => {
                let mut workers = self.workers.lock();
                workers.retain(|worker| !worker.is_finished());
                workers.push(worker);
            }
            // The worker's future is dropped, so a task that waits for it sees its channel close.
            Err(error) => tracing::error!(%error, name, "cannot start a thread"),
        }
    }

    /// tokio publishes a worker's counters when it parks or wakes, and after every few dozen polls.
    fn worker_steps(&self) -> Vec<Option<u64>> {
        let metrics = self.handle.metrics();
        let step = |worker| {
            let wake_ups = metrics.worker_park_unpark_count(worker);
            let busy_ns = metrics.worker_total_busy_duration(worker).as_nanos() as u64;
            wake_ups.is_multiple_of(2).then_some(wake_ups.wrapping_add(busy_ns))
        };
        (0..metrics.num_workers()).map(step).collect()
    }

    /// Only Linux has this file.
    fn cpu_time(&self) -> Option<Duration> {
        cpu_time_in(&std::fs::read_to_string("/proc/self/stat").ok()?)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        // The timer is created inside the block, so it belongs to the runtime that polls it, not the caller's.
        Box::pin(async move { tokio::time::sleep(duration).await })
    }

    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        let (handle, permit) = (self.handle.clone(), self.blocking_jobs.clone().acquire_owned());
        Box::pin(async move {
            let permit = permit.await;
            let done = handle.spawn_blocking(move || {
                job();
                drop(permit);
            });
            // Any other error means that the runtime is shutting down.
            if let Err(Ok(panic)) = done.await.map_err(JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        })
    }
}

/// Builds a tokio runtime for a node. With one worker, everything runs on the calling thread, which is cheapest because
/// no task changes threads. With more, tasks run on a pool of that size.
///
/// # Errors
/// The operating system's error if it cannot create the threads or the event queue.
pub fn tokio_runtime(workers: usize) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = match workers {
        0 | 1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    if workers > 1 {
        builder.worker_threads(workers);
    }
    builder.thread_name("cribwork").enable_all().build()
}

#[cfg(test)]
mod tests {
    use cribwork_types::RuntimeExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn the_cpu_time_is_the_sum_of_the_user_and_system_time() {
        let stat = "71 (a) b) S 1 71 71 0 -1 4194304 90 0 0 0 250 31 7 7 20 0 9 0 5";
        assert_eq!(cpu_time_in(stat), Some(Duration::from_millis(2810)));
        assert_eq!(cpu_time_in("71 (a) S 1"), None);
    }

    #[test]
    fn a_blocking_job_does_not_stop_the_tasks() {
        let tokio = tokio_runtime(1).unwrap();
        let runtime = TokioRuntime::new(tokio.handle().clone());
        let (sender, receiver) = oneshot::channel();
        runtime.spawn(Box::pin(async move { sender.send(7).unwrap() }));
        let job = async { runtime.blocking(move || receiver.blocking_recv()).await };
        assert_eq!(tokio.block_on(job), Ok(7));
    }

    #[test]
    fn a_blocked_worker_stays_at_one_step_while_the_others_are_idle() {
        let tokio = tokio_runtime(3).unwrap();
        let runtime = TokioRuntime::new(tokio.handle().clone());
        let busy = || runtime.worker_steps().into_iter().flatten().collect::<Vec<_>>();
        let wait_for = |count| {
            (0..10_000).any(|_| {
                std::thread::sleep(JOIN_POLL);
                busy().len() == count
            })
        };
        let ((release, released), (block, blocked)) =
            (std::sync::mpsc::channel(), oneshot::channel());
        runtime.spawn(Box::pin(async move {
            block.send(()).unwrap();
            released.recv().unwrap()
        }));
        blocked.blocking_recv().unwrap();
        assert!(wait_for(1), "{:?}", runtime.worker_steps());
        let step = busy()[0];
        tokio.block_on(tokio.spawn(async {})).unwrap();
        assert!(busy().contains(&step));
        release.send(()).unwrap();
        assert!(wait_for(0), "{:?}", runtime.worker_steps());
    }

    #[test]
    fn workers_have_threads_and_timers_of_their_own() {
        let tokio = tokio_runtime(1).unwrap();
        let runtime = Arc::new(TokioRuntime::new(tokio.handle().clone()));
        let (sender, receiver) = oneshot::channel();
        let inner = runtime.clone();
        runtime.spawn_worker(
            "test-worker",
            Box::pin(async move {
                inner.sleep(Duration::from_millis(1)).await;
                let name = std::thread::current().name().map(str::to_owned);
                let _ = sender.send(name);
            }),
        );
        // The node's own thread is blocked here, so the worker must not depend on it.
        let name = receiver.blocking_recv().unwrap();
        assert_eq!(name.as_deref(), Some("test-worker"));
        assert!(runtime.join_workers(Duration::from_secs(10)));
        runtime.spawn_worker("test-worker", Box::pin(std::future::pending()));
        assert!(!runtime.join_workers(Duration::from_millis(1)));
        let late =
            tokio.block_on(runtime.timeout(Duration::from_millis(1), std::future::pending::<()>()));
        assert!(late.is_err());
    }
}
