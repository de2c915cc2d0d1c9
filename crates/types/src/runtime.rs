//! The source of time, randomness and tasks. I/O crates take a [`Runtime`] instead of calling the system, so the same
//! code runs in production and in the deterministic simulator.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

/// A boxed future that may move between threads.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// Clock, randomness and tasks of one node.
pub trait Runtime: Send + Sync + 'static {
    /// Monotonic time since an arbitrary origin. Not comparable between nodes.
    fn now(&self) -> Duration;

    /// Unix time in milliseconds. May jump in either direction.
    fn wall_ms(&self) -> u64;

    /// A random number; seeded in the simulator.
    fn random_u64(&self) -> u64;

    /// Starts a task. It ends with the runtime. If a task that a node has started panics, the node stops.
    fn spawn(&self, task: BoxFuture<()>);

    /// Starts a task that serves one request or connection. A panic in it fails only that.
    #[doc(hidden)]
    fn spawn_request(&self, task: BoxFuture<()>) {
        self.spawn(task);
    }

    /// Reports the panic of a `task` that a library has started by itself.
    #[doc(hidden)]
    fn report_panic(&self, _task: &str) {}

    /// For each thread that runs tasks: `None` while it is idle, and otherwise a number that changes as it works. Empty
    /// if the runtime cannot tell.
    #[doc(hidden)]
    fn worker_steps(&self) -> Vec<Option<u64>> {
        Vec::new()
    }

    /// The CPU time that the process has used. `None` if the runtime cannot tell, or if its clock is not real.
    #[doc(hidden)]
    fn cpu_time(&self) -> Option<Duration> {
        None
    }

    /// Starts a long-lived worker that may block: its own OS thread in production, a task in a
    /// simulator. `name` shows up in thread lists (at most 15 bytes on Linux).
    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>);

    /// Completes after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<()>;

    /// Runs a short `job` that may wait for a disk, and completes when it has returned. In production it runs on a pool
    /// of threads that serve no tasks. By default it runs at once, on the calling thread.
    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        job();
        Box::pin(std::future::ready(()))
    }
}

/// Runs `task`, and calls `report` if it panics. The panic then goes on.
#[doc(hidden)]
pub async fn on_panic<F: Future>(task: F, report: impl Fn()) -> F::Output {
    struct Guard<R: Fn()>(R);

    impl<R: Fn()> Drop for Guard<R> {
        fn drop(&mut self) {
            if std::thread::panicking() {
                (self.0)();
            }
        }
    }

    let _guard = Guard(report);
    task.await
}

/// A future did not complete in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct TimedOut;

/// Conveniences over [`Runtime`].
pub trait RuntimeExt: Runtime {
    /// Runs `future` for at most `limit`.
    fn timeout<F: Future + Send>(
        &self,
        limit: Duration,
        future: F,
    ) -> impl Future<Output = Result<F::Output, TimedOut>> + Send {
        let mut deadline = self.sleep(limit);
        async move {
            let mut future = pin!(future);
            std::future::poll_fn(move |context| {
                if let Poll::Ready(output) = future.as_mut().poll(context) {
                    return Poll::Ready(Ok(output));
                }
                deadline.as_mut().poll(context).map(|()| Err(TimedOut))
            })
            .await
        }
    }

    /// As [`Runtime::run_blocking`], for a job with a result. Never completes if the runtime shuts down first.
    fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        // A channel would be compiled again for each type of result.
        let slot = Arc::new(Mutex::new(None));
        let filled = slot.clone();
        let done = self.run_blocking(Box::new(move || {
            let result = job();
            *filled.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
        }));
        async move {
            done.await;
            let result = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
            match result {
                Some(result) => result,
                None => std::future::pending().await,
            }
        }
    }
}

impl<R: Runtime + ?Sized> RuntimeExt for R {}
