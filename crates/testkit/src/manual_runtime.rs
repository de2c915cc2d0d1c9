//! A [`Runtime`] whose clock moves only when the test sets it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::{BoxFuture, Runtime};

use crate::random::SharedRandom;

/// A runtime with a manual clock, which starts at zero. The wall clock shows the same time.
#[derive(Debug)]
pub struct ManualRuntime {
    now_ms: AtomicU64,
    random: SharedRandom,
    runs_tasks: bool,
}

impl ManualRuntime {
    /// Drops every task and never completes a sleep. Needs no tokio runtime.
    pub fn inert() -> Arc<Self> {
        Self::new(false)
    }

    /// Runs tasks on the caller's tokio runtime. A sleep yields once, and does not move the clock.
    pub fn cooperative() -> Arc<Self> {
        Self::new(true)
    }

    fn new(runs_tasks: bool) -> Arc<Self> {
        Arc::new(Self { now_ms: AtomicU64::new(0), random: SharedRandom::new(None), runs_tasks })
    }

    /// Sets the clock, in milliseconds.
    pub fn set_ms(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::SeqCst);
    }
}

impl Runtime for ManualRuntime {
    fn now(&self) -> Duration {
        Duration::from_millis(self.wall_ms())
    }

    fn wall_ms(&self) -> u64 {
        self.now_ms.load(Ordering::SeqCst)
    }

    fn random_u64(&self) -> u64 {
        self.random.next_u64()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        if self.runs_tasks {
            tokio::spawn(task);
        }
    }

    fn spawn_worker(&self, _name: &str, worker: BoxFuture<()>) {
        self.spawn(worker);
    }

    fn sleep(&self, _duration: Duration) -> BoxFuture<()> {
        match self.runs_tasks {
            true => Box::pin(tokio::task::yield_now()),
            false => Box::pin(std::future::pending()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn an_inert_runtime_runs_nothing() {
        let runtime = ManualRuntime::inert();
        let (ran, mut has_run) = oneshot::channel();
        runtime.spawn(Box::pin(async { ran.send(()).unwrap() }));
        assert_eq!(has_run.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        let mut timer = runtime.sleep(Duration::ZERO);
        runtime.set_ms(9);
        assert!(timer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(runtime.now(), Duration::from_millis(9));
    }

    #[tokio::test]
    async fn a_cooperative_runtime_runs_tasks_without_moving_the_clock() {
        let runtime = ManualRuntime::cooperative();
        let ((ran, has_run), timer) = (oneshot::channel(), runtime.sleep(Duration::MAX));
        runtime.spawn(Box::pin(async {
            timer.await;
            ran.send(()).unwrap();
        }));
        has_run.await.unwrap();
        assert_eq!(runtime.now(), Duration::ZERO);
    }
}
