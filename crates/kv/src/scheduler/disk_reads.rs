//! Keeps reads from disk off the threads that serve requests.
//!
//! A command reads in *steps*: synchronous functions of a snapshot that may be repeated. Each step first runs against
//! the engine's memory alone. After a cache miss it runs again, on a thread of the runtime's blocking pool.
//!
//! A step borrows from its command, so it cannot move to another thread alone. [`DiskReads::host`] owns the command's
//! future, and moves all of it for the one poll that runs the step.
//!
//! Changing threads costs more than a miss that the kernel's page cache serves. So while recent misses have been that
//! fast, the step runs again in place. While they have been much faster, it runs only once, and may block. See
//! `docs/decisions/0046`.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use cribwork_engine::cache_only;
use cribwork_types::quirk::{Quirk, at_work, hold_up, strikes};
use cribwork_types::{BoxFuture, Runtime, RuntimeExt};
use prometheus_client::metrics::counter::Counter;

/// Misses that take longer than this on average move to the blocking pool, in microseconds. The page cache serves a
/// block in about a fifth of this time, and an SSD takes at least as long.
const SLOW_US: u64 = 100;
/// Below this average, a cache-only attempt would add too much to the cost of a miss.
const FAST_US: u64 = SLOW_US / 2;
/// The longest time that one miss adds to the average, so that a paused process recovers quickly.
const SAMPLE_MAX_US: u64 = 64 * SLOW_US;
/// A miss has a weight of one in this many in the average.
const AVERAGE_OVER: u64 = 64;

thread_local! {
    /// Set by a step to tell the host that is polling it to poll it next on the blocking pool.
    static NEEDS_POOL: Cell<bool> = const { Cell::new(false) };
}

/// What a step does. Each kind has its own average, because their sizes differ.
#[derive(Clone, Copy)]
pub(crate) enum StepKind {
    Get,
    Scan,
    /// The evaluation of a write.
    Write,
}

/// A moving average of the duration of steps that missed the cache. It starts out slow.
struct MissTime {
    /// The average in microseconds, times [`AVERAGE_OVER`].
    scaled_us: AtomicU64,
}

impl Default for MissTime {
    fn default() -> Self {
        Self { scaled_us: AtomicU64::new(2 * SLOW_US * AVERAGE_OVER) }
    }
}

impl MissTime {
    fn is_slow(&self) -> bool {
        self.scaled_us.load(Ordering::Relaxed) > SLOW_US * AVERAGE_OVER
    }

    fn is_fast(&self) -> bool {
        self.scaled_us.load(Ordering::Relaxed) < FAST_US * AVERAGE_OVER
    }

    /// Concurrent samples may overwrite each other, which an average tolerates.
    fn add(&self, took_us: u64) {
        let old = self.scaled_us.load(Ordering::Relaxed);
        let new = old - old / AVERAGE_OVER + took_us.min(SAMPLE_MAX_US);
        self.scaled_us.store(new, Ordering::Relaxed);
    }
}

/// Decides where the steps of a store's commands run.
pub(crate) struct DiskReads {
    runtime: Arc<dyn Runtime>,
    /// Indexed by [`StepKind`].
    miss_times: [MissTime; 3],
    offloaded: Counter,
}

impl DiskReads {
    /// `offloaded` counts the steps that move to the blocking pool.
    pub(crate) fn new(runtime: Arc<dyn Runtime>, offloaded: Counter) -> Self {
        Self { runtime, miss_times: Default::default(), offloaded }
    }

    /// Runs `step` on this thread, or returns `None` if it would wait for a slow disk.
    pub(crate) fn try_step<T>(&self, kind: StepKind, mut step: impl FnMut() -> T) -> Option<T> {
        let misses = &self.miss_times[kind as usize];
        if misses.is_fast() && !at_work(Quirk::SlowDisk) {
            // Only its duration shows that such a step has missed. Slow ones raise the average until this branch ends.
            return Some(self.timed(kind, SLOW_US, step));
        }
        cache_only(&mut step).or_else(|| {
            let is_slow = misses.is_slow() || strikes(Quirk::SlowDisk);
            (!is_slow).then(|| self.timed(kind, 0, step))
        })
    }

    /// Runs `step` without blocking this thread. After a read error, it must be safe to repeat.
    /// Outside a future that [`DiskReads::host`] polls, the step runs on this thread.
    pub(crate) async fn step<T>(&self, kind: StepKind, mut step: impl FnMut() -> T) -> T {
        if let Some(result) = self.try_step(kind, &mut step) {
            return result;
        }
        self.offloaded.inc();
        Box::pin(hold_up(Quirk::SlowDisk, &*self.runtime)).await;
        NEEDS_POOL.set(true);
        end_poll().await;
        let result = self.timed(kind, 0, step);
        end_poll().await;
        result
    }

    /// Runs `command`, and moves it to the blocking pool for each step that needs that.
    pub(crate) async fn host<T: Send + 'static>(&self, mut command: BoxFuture<T>) -> T {
        loop {
            let here = poll_fn(|context| {
                NEEDS_POOL.set(false);
                match command.as_mut().poll(context) {
                    Poll::Pending if !NEEDS_POOL.take() => Poll::Pending,
                    polled => Poll::Ready(polled),
                }
            });
            if let Poll::Ready(output) = here.await {
                return output;
            }
            // The command needs no waker there, because the loop polls it again at once.
            let there = move || {
                let polled = command.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                (command, polled)
            };
            command = match self.runtime.blocking(there).await {
                (_, Poll::Ready(output)) => return output,
                (command, Poll::Pending) => command,
            };
        }
    }

    /// Runs `step`, and counts it as a miss if it takes `miss_us` or longer.
    fn timed<T>(&self, kind: StepKind, miss_us: u64, step: impl FnOnce() -> T) -> T {
        let started = self.runtime.now();
        let result = step();
        let took = self.runtime.now().saturating_sub(started);
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if took_us >= miss_us {
            self.miss_times[kind as usize].add(took_us);
        }
        result
    }
}

/// Ends the current poll, and completes in the next.
async fn end_poll() {
    let mut ended = false;
    poll_fn(|context| {
        if std::mem::replace(&mut ended, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::thread;

    use cribwork_engine::check_disk_read;
    use cribwork_runtime::TokioRuntime;

    use super::*;

    fn disk_reads() -> Arc<DiskReads> {
        let runtime = Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        Arc::new(DiskReads::new(runtime, Counter::default()))
    }

    #[test]
    fn the_average_follows_the_disk() {
        let time = MissTime::default();
        assert!(time.is_slow(), "nothing is known about the disk");
        (0..64).for_each(|_| time.add(20));
        assert!(!time.is_slow(), "the page cache");
        time.add(u64::MAX);
        assert!(time.is_slow(), "one long wait");
        (0..64).for_each(|_| time.add(20));
        assert!(!time.is_slow());
        (0..64).for_each(|_| time.add(200));
        assert!(time.is_slow(), "an SSD");
        for miss in 0..1000 {
            time.add(if miss % 32 == 0 { 10_000 } else { 20 });
            assert!(time.is_slow(), "a few long waits among fast misses");
        }
    }

    #[tokio::test]
    async fn only_a_step_that_misses_changes_threads() {
        let (reads, home) = (disk_reads(), thread::current().id());
        let inner = reads.clone();
        let command = async move {
            let cached = inner.step(StepKind::Get, || thread::current().id()).await;
            let miss = || check_disk_read().map(|()| thread::current().id());
            let missed = inner.step(StepKind::Get, miss).await.unwrap();
            (cached, missed, thread::current().id())
        };
        let (cached, missed, after) = reads.host(Box::pin(command)).await;
        assert_eq!((cached, after, reads.offloaded.get()), (home, home, 1));
        assert_ne!(missed, home);
    }

    #[tokio::test]
    async fn fast_misses_stay_on_the_thread() {
        let reads = disk_reads();
        assert_eq!(reads.try_step(StepKind::Get, check_disk_read), None);
        (0..64).for_each(|_| reads.miss_times[StepKind::Get as usize].add(20));
        assert_eq!(reads.try_step(StepKind::Get, check_disk_read), Some(Ok(())));
        assert_eq!(reads.try_step(StepKind::Scan, check_disk_read), None);
    }

    #[test]
    fn very_fast_misses_run_once_until_one_is_slow() {
        let runtime = cribwork_testkit::ManualRuntime::inert();
        let reads = DiskReads::new(runtime.clone(), Counter::default());
        let runs_of_miss = |ends_at_ms| {
            let mut runs = 0;
            let step = || {
                runs += 1;
                check_disk_read().map(|()| runtime.set_ms(ends_at_ms))
            };
            reads.try_step(StepKind::Get, step).map(|_| runs)
        };
        runtime.set_ms(0);
        (0..64).for_each(|_| reads.miss_times[StepKind::Get as usize].add(20));
        assert_eq!(runs_of_miss(0), Some(2));
        (0..100).for_each(|_| assert!(runs_of_miss(0).is_some()));
        assert_eq!(runs_of_miss(0), Some(1));
        assert_eq!(runs_of_miss(10), Some(1), "a wait of 10 ms");
        assert_eq!(runs_of_miss(10), None);
    }

    #[tokio::test]
    async fn a_step_without_a_host_completes() {
        assert_eq!(disk_reads().step(StepKind::Write, check_disk_read).await, Ok(()));
    }
}
