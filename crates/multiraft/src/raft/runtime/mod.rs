//! openraft's async runtime: tokio's timers, with smaller channels and tasks (docs/decisions/0044).
//!
//! tokio's channels are built for contention. A `watch` has eight wait lists, and an `mpsc` cycles through blocks of 32
//! slots. An instance has over a dozen uncontended channels, and with many ranges each round finds them out of the CPU
//! cache. These channels keep their state behind one lock, and touch few cache lines.
//!
//! openraft starts its tasks without a handle, so a task-local value says which instance they belong to.

mod mpsc;
mod tasks;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{BoxFuture, Runtime, on_panic};
use futures::FutureExt;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime as Tokio;
use tokio::sync::oneshot;

use self::tasks::Tasks;

/// The instance that a task belongs to.
#[derive(Clone, Default)]
pub(super) struct Owner {
    tasks: Tasks,
    /// The runtime of its node, which is told of a panic.
    node: Option<Arc<dyn Runtime>>,
}

tokio::task_local! {
    static OWNER: Owner;
}

impl Owner {
    pub(super) fn new(node: Arc<dyn Runtime>) -> Self {
        Self { tasks: Tasks::default(), node: Some(node) }
    }

    /// Runs `work`, which builds the instance. The tasks that openraft starts during it join this instance, as do all
    /// that those start.
    pub(super) async fn scope<F: Future>(&self, work: F) -> F::Output {
        OWNER.scope(self.clone(), work).await
    }

    /// Adds a task to the instance. If it panics, all others end too, and the node is told.
    pub(super) fn spawn(&self, task: BoxFuture<()>) {
        let Some(driver) = self.tasks.add(task) else { return };
        let node = self.node.clone();
        let report = move || node.iter().for_each(|node| node.report_panic("raft"));
        drop(Tokio::spawn(OWNER.scope(self.clone(), on_panic(driver, report))));
    }
}

/// tokio, with the channels and tasks of this module.
#[derive(Debug)]
pub(crate) struct RaftRuntime(Tokio);

impl AsyncRuntime for RaftRuntime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = oneshot::Receiver<T>;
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
        let (result, handle) = oneshot::channel();
        let owner = OWNER.try_with(Clone::clone).unwrap_or_default();
        owner.spawn(Box::pin(future.map(|output| drop(result.send(output)))));
        handle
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

    /// A task is otherwise dropped only with the whole runtime, and then no caller is left.
    fn is_panic(_: &Self::JoinError) -> bool {
        true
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

    use super::*;

    /// Counts the panics that it is told of.
    #[derive(Default)]
    struct Node(AtomicUsize);

    impl Runtime for Node {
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
    async fn a_panic_in_a_task_of_a_task_ends_the_instance_and_its_node_hears_of_it() {
        let node = Arc::new(Node::default());
        let core = async {
            drop(RaftRuntime::spawn(async { panic!("on purpose") }));
            std::future::pending::<()>().await
        };
        let owner = Owner::new(node.clone());
        assert!(owner.scope(async { RaftRuntime::spawn(core).await }).await.is_err());
        assert_eq!(node.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn passes_the_runtime_suite_of_openraft() {
        openraft::testing::runtime::Suite::<RaftRuntime>::test_all();
    }
}
