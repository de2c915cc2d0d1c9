//! openraft's async runtime: tokio's tasks and timers, with smaller channels (docs/decisions/0044).
//!
//! tokio's channels are built for contention. A `watch` has eight wait lists, and an `mpsc` cycles through blocks of 32
//! slots. An instance has over a dozen uncontended channels, and with many ranges each round finds them out of the CPU
//! cache. These channels keep their state behind one lock, and touch few cache lines.
//!
//! openraft starts its tasks without a handle, so a task-local value says which node hears of their panics.

mod mpsc;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{Runtime, on_panic};
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime as Tokio;

tokio::task_local! {
    /// The runtime of the node that the current task belongs to.
    static OWNER: Option<Arc<dyn Runtime>>;
}

/// Runs `work`. If a task that openraft starts during it panics, or a task started by that one, `owner` is told.
pub(crate) async fn supervised<F: Future>(owner: Arc<dyn Runtime>, work: F) -> F::Output {
    OWNER.scope(Some(owner), work).await
}

/// tokio, with the channels of this module.
#[derive(Debug)]
pub(crate) struct RaftRuntime(Tokio);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = mpsc::Channel;
    type Watch = watch::Channel;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let owner = OWNER.try_with(Clone::clone).ok().flatten();
        let told = owner.clone();
        let report = move || told.iter().for_each(|owner| owner.report_panic("raft"));
        // Unboxed, the wrapper would hold the future twice.
        Tokio::spawn(OWNER.scope(owner, on_panic(Box::pin(future), report)))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Tokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use cribwork_types::BoxFuture;

    use super::*;

    /// Counts the panics that it is told of.
    #[derive(Default)]
    struct Owner(AtomicUsize);

    impl Runtime for Owner {
        fn now(&self) -> Duration {
            Duration::ZERO
        }

        fn wall_ms(&self) -> u64 {
            0
        }

        fn random_u64(&self) -> u64 {
            0
        }

        fn spawn(&self, _: BoxFuture<()>) {}

        fn spawn_worker(&self, _: &str, _: BoxFuture<()>) {}

        fn sleep(&self, _: Duration) -> BoxFuture<()> {
            Box::pin(std::future::pending())
        }

        fn report_panic(&self, _: &str) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn the_owner_hears_of_a_panic_in_a_task_of_a_task() {
        let owner = Arc::new(Owner::default());
        let core = async { RaftRuntime::spawn(async { panic!("on purpose") }).await.is_err() };
        let has_panicked =
            supervised(owner.clone(), async { RaftRuntime::spawn(core).await }).await;
        assert!(has_panicked.unwrap());
        assert_eq!(owner.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn passes_the_runtime_suite_of_openraft() {
        openraft::testing::runtime::Suite::<RaftRuntime>::test_all();
    }
}
