//! A [`Runtime`] over the test's tokio runtime.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{BoxFuture, Runtime};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::random::SharedRandom;

/// Settings of a [`TestRuntime`].
#[derive(Clone, Debug)]
pub struct TestRuntimeOptions {
    /// The initial value of [`Runtime::now`].
    pub uptime: Duration,
    /// The initial value of [`Runtime::wall_ms`]. It advances with the monotonic clock.
    pub wall_ms: u64,
    /// The random seed. By default, the runtimes created on one thread get the seeds 1, 2, 3 and so on.
    pub seed: Option<u64>,
    /// Run each worker on its own thread, so that it may block. Do not combine with a paused clock, which would
    /// advance while a worker is busy.
    pub worker_threads: bool,
}

impl Default for TestRuntimeOptions {
    fn default() -> Self {
        Self {
            uptime: Duration::ZERO,
            wall_ms: 1_700_000_000_000,
            seed: None,
            worker_threads: false,
        }
    }
}

/// Runs tasks on the caller's tokio runtime and uses its clock: real time, or virtual time under
/// `#[tokio::test(start_paused = true)]`.
#[derive(Debug)]
pub struct TestRuntime {
    options: TestRuntimeOptions,
    start: Instant,
    random: SharedRandom,
    /// True once stopped. Each running task holds one receiver.
    stopped: watch::Sender<bool>,
}

impl TestRuntime {
    /// A runtime with the default options.
    pub fn new() -> Arc<Self> {
        Self::with_options(TestRuntimeOptions::default())
    }

    /// A runtime with `options`.
    pub fn with_options(options: TestRuntimeOptions) -> Arc<Self> {
        let random = SharedRandom::new(options.seed);
        Arc::new(Self {
            options,
            start: Instant::now(),
            random,
            stopped: watch::Sender::new(false),
        })
    }

    /// Cancels all tasks and workers, including later ones, as if the process had been killed. None is polled
    /// again. Dropping the runtime does not cancel them.
    pub fn stop(&self) {
        self.stopped.send_replace(true);
    }

    /// True after [`Self::stop`].
    pub fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Number of tasks and workers that have not ended.
    pub fn running_tasks(&self) -> usize {
        self.stopped.receiver_count()
    }

    fn until_stopped(&self, task: BoxFuture<()>) -> impl Future<Output = ()> + Send + 'static {
        let mut stopped = self.stopped.subscribe();
        async move {
            tokio::select! {
                biased;
                // An error means that the runtime was dropped, which disables this branch.
                true = async { stopped.wait_for(|stopped| *stopped).await.is_ok() } => {}
                () = task => {}
            }
        }
    }
}

impl Runtime for TestRuntime {
    fn now(&self) -> Duration {
        self.options.uptime + self.start.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        self.options.wall_ms + self.start.elapsed().as_millis() as u64
    }

    fn random_u64(&self) -> u64 {
        self.random.next_u64()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(self.until_stopped(task));
    }

    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>) {
        if !self.options.worker_threads {
            return self.spawn(worker);
        }
        let (handle, worker) = (Handle::current(), self.until_stopped(worker));
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || handle.block_on(worker)).expect("a worker thread starts");
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::wait_until;

    #[tokio::test(start_paused = true)]
    async fn both_clocks_follow_virtual_time() {
        let uptime = Duration::from_secs(1);
        let options = TestRuntimeOptions { uptime, wall_ms: 5, ..Default::default() };
        let runtime = TestRuntime::with_options(options);
        runtime.sleep(Duration::from_secs(60)).await;
        assert_eq!((runtime.now(), runtime.wall_ms()), (Duration::from_secs(61), 60_005));
    }

    #[tokio::test(start_paused = true)]
    async fn stop_cancels_current_and_later_tasks() {
        let runtime = TestRuntime::new();
        runtime.spawn(Box::pin(std::future::pending()));
        runtime.spawn_worker("worker", Box::pin(std::future::pending()));
        tokio::task::yield_now().await;
        assert_eq!(runtime.running_tasks(), 2);
        assert!(!runtime.is_stopped());
        runtime.stop();
        assert!(runtime.is_stopped());
        let (ran, has_run) = oneshot::channel();
        runtime.spawn(Box::pin(async { ran.send(()).unwrap() }));
        assert!(has_run.await.is_err());
        wait_until("all tasks have ended", || runtime.running_tasks() == 0).await;
    }

    #[tokio::test]
    async fn a_worker_has_its_own_thread_and_outlives_the_runtime() {
        let options = TestRuntimeOptions { worker_threads: true, ..Default::default() };
        let ((resume, resumed), (name, named)) = (oneshot::channel(), oneshot::channel());
        let worker = async {
            resumed.await.unwrap();
            name.send(std::thread::current().name().map(str::to_owned)).unwrap();
        };
        TestRuntime::with_options(options).spawn_worker("blocking", Box::pin(worker));
        resume.send(()).unwrap();
        assert_eq!(named.await.unwrap().as_deref(), Some("blocking"));
    }
}
