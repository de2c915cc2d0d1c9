//! Changes the time that another [`Runtime`] reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use cribwork_types::{BoxFuture, Runtime};
use tokio::sync::broadcast;

/// Calls of [`ClockOverride::end_sleeps`] that a sleep remembers while it is not polled.
const WAKE_UPS_MAX: usize = 16;

/// Wraps a runtime, such as the production one, so that a test can shift its wall clock and end its sleeps early.
#[derive(Debug)]
pub struct ClockOverride<R> {
    inner: R,
    wall_offset_ms: AtomicI64,
    /// Carries the shortest duration of the sleeps that should end.
    wake_ups: broadcast::Sender<Duration>,
}

impl<R> ClockOverride<R> {
    /// Wraps `inner`, initially without changing its behaviour.
    pub fn new(inner: R) -> Arc<Self> {
        let wake_ups = broadcast::Sender::new(WAKE_UPS_MAX);
        Arc::new(Self { inner, wall_offset_ms: AtomicI64::new(0), wake_ups })
    }

    /// Sets how far the wall clock is ahead of the inner runtime's; negative for behind.
    pub fn set_wall_offset_ms(&self, offset_ms: i64) {
        self.wall_offset_ms.store(offset_ms, Ordering::SeqCst);
    }

    /// Completes every pending sleep that was started for `at_least` or longer, so that periodic jobs run now.
    pub fn end_sleeps(&self, at_least: Duration) {
        // Fails only if no sleep is pending.
        let _ = self.wake_ups.send(at_least);
    }
}

impl<R: Runtime> Runtime for ClockOverride<R> {
    fn now(&self) -> Duration {
        self.inner.now()
    }

    fn wall_ms(&self) -> u64 {
        self.inner.wall_ms().saturating_add_signed(self.wall_offset_ms.load(Ordering::SeqCst))
    }

    fn random_u64(&self) -> u64 {
        self.inner.random_u64()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.inner.spawn(task);
    }

    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>) {
        self.inner.spawn_worker(name, worker);
    }

    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        self.inner.run_blocking(job)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let (timer, mut wake_ups) = (self.inner.sleep(duration), self.wake_ups.subscribe());
        let ended_early = async move {
            loop {
                match wake_ups.recv().await {
                    Ok(at_least) if duration >= at_least => return,
                    Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
                    Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                }
            }
        };
        Box::pin(async move {
            tokio::select! {
                () = timer => {}
                () = ended_early => {}
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TestRuntime;

    fn runtime() -> Arc<ClockOverride<TestRuntime>> {
        ClockOverride::new(Arc::into_inner(TestRuntime::new()).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn the_offset_shifts_only_the_wall_clock() {
        let runtime = runtime();
        let before = runtime.wall_ms();
        runtime.set_wall_offset_ms(-500);
        assert_eq!((runtime.wall_ms(), runtime.now()), (before - 500, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn only_long_sleeps_end_early() {
        let (runtime, seconds) = (runtime(), Duration::from_secs);
        let (short, long) = (runtime.sleep(seconds(1)), runtime.sleep(seconds(60)));
        runtime.end_sleeps(seconds(10));
        long.await;
        assert_eq!(runtime.now(), Duration::ZERO);
        short.await;
        assert_eq!(runtime.now(), seconds(1));
    }
}
