//! [`Supervisor`]: the runtime of a node's components. It stops the node when one of their tasks panics.
//!
//! A node that has lost a task would otherwise pass its probes and keep its leaderships. A task that serves one request
//! is exempt, or a client that retries that request would stop every node in turn.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{BoxFuture, Runtime, mutant, on_panic};
use tokio_util::sync::CancellationToken;

/// Reports the first panic. It runs while a thread unwinds, and also if the program that embeds the node panics and
/// drops its runtime. So it calls no hook, and leaves all else to the task that waits for `failed`.
struct Alarm {
    failed: CancellationToken,
}

impl Alarm {
    fn raise(&self, task: &str) {
        if self.failed.is_cancelled() || mutant!("task-dies-unnoticed") {
            return;
        }
        let hint = "start the node again, and report the error above as a bug";
        tracing::error!(task, hint, "stopping: a task of the node has failed");
        self.failed.cancel();
    }
}

pub(super) struct Supervisor {
    runtime: Arc<dyn Runtime>,
    alarm: Arc<Alarm>,
}

impl Supervisor {
    /// Wraps `runtime`. A panic cancels `failed`.
    pub(super) fn wrap(runtime: Arc<dyn Runtime>, failed: CancellationToken) -> Arc<dyn Runtime> {
        Arc::new(Self { runtime, alarm: Arc::new(Alarm { failed }) })
    }
}

impl Runtime for Supervisor {
    fn now(&self) -> Duration {
        self.runtime.now()
    }

    fn wall_ms(&self) -> u64 {
        self.runtime.wall_ms()
    }

    fn random_u64(&self) -> u64 {
        self.runtime.random_u64()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        let alarm = self.alarm.clone();
        self.runtime.spawn(Box::pin(on_panic(task, move || alarm.raise("background"))));
    }

    fn spawn_request(&self, task: BoxFuture<()>) {
        self.runtime.spawn(task);
    }

    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>) {
        let (alarm, task) = (self.alarm.clone(), name.to_owned());
        self.runtime.spawn_worker(name, Box::pin(on_panic(worker, move || alarm.raise(&task))));
    }

    fn report_panic(&self, task: &str) {
        self.alarm.raise(task);
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.runtime.sleep(duration)
    }

    fn run_blocking(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        self.runtime.run_blocking(job)
    }

    fn worker_steps(&self) -> Vec<Option<u64>> {
        self.runtime.worker_steps()
    }

    fn cpu_time(&self) -> Option<Duration> {
        self.runtime.cpu_time()
    }
}
