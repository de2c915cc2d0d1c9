//! The clocks and tasks of one host: a monotonic clock that drifts, and a wall clock that jumps.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cribwork_types::{BoxFuture, Runtime};
use parking_lot::Mutex;

use crate::random::Random;

/// Unix time at which every simulation begins, milliseconds.
const EPOCH_MS: i64 = 1_800_000_000_000;

const MILLION: u64 = 1_000_000;

/// The reference clock: nanoseconds since the simulation began.
pub(crate) type SimTime = Arc<AtomicU64>;

/// The true wall time `since` after the simulation began, Unix milliseconds.
pub(crate) fn true_wall_ms(since: Duration) -> u64 {
    EPOCH_MS as u64 + since.as_millis() as u64
}

/// A part of a node that stops making progress, while the rest of it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    /// The log writer, as if a sync hung.
    Log,
    /// Flushes and compactions, and so the apply task.
    Compaction,
    /// The probe of the disk. Requests find their data in memory.
    Reads,
    /// One worker thread, whose task nothing depends on.
    Worker,
}

impl Stall {
    pub(crate) const ALL: [Self; 4] = [Self::Log, Self::Compaction, Self::Reads, Self::Worker];

    /// The stall that stops the worker of this name.
    fn of_worker(name: &str) -> Option<Self> {
        match name {
            "log-writer" => Some(Self::Log),
            "disk-probe" => Some(Self::Reads),
            _ => None,
        }
    }
}

/// One host's clock, which faults can skew and pause.
pub(crate) struct HostClock {
    /// Nanoseconds since the simulation began, as of the last step.
    stepped: SimTime,
    /// Permanent offset of the host's wall clock, milliseconds.
    wall_base_ms: i64,
    /// Additional temporary offset, milliseconds.
    wall_off_ms: AtomicI64,
    /// Clock rate in parts per million; one million is exact.
    rate: u64,
    paused: AtomicBool,
    stall: Mutex<Option<Stall>>,
    /// Tasks that were polled while the host was paused, or while they were stalled.
    stopped: Mutex<Vec<Waker>>,
    /// The number of tasks spawned during [`Self::count_spawns`]; `None` at other times.
    spawned: Mutex<Option<usize>>,
}

impl HostClock {
    /// `drift` is how fast (if negative, how slow) the clock runs, in parts per million. `wall_base_ms` is the
    /// permanent offset of the wall clock.
    pub(crate) fn new(stepped: SimTime, drift: i64, wall_base_ms: i64) -> Arc<Self> {
        Arc::new(Self {
            stepped,
            wall_base_ms,
            wall_off_ms: AtomicI64::new(0),
            rate: MILLION.saturating_add_signed(drift),
            paused: AtomicBool::new(false),
            stall: Mutex::default(),
            stopped: Mutex::default(),
            spawned: Mutex::default(),
        })
    }

    /// Offsets the wall clock by `off_ms`, on top of its permanent offset.
    pub(crate) fn set_wall(&self, off_ms: i64) {
        self.wall_off_ms.store(off_ms, Ordering::Relaxed);
    }

    /// Suspends all tasks of the host until [`Self::resume`].
    pub(crate) fn pause(&self) {
        self.paused.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Relaxed)
    }

    pub(crate) fn resume(&self) {
        self.paused.store(false, Ordering::Relaxed);
        self.wake_stopped();
    }

    /// Begins or ends a stall.
    pub(crate) fn set_stall(&self, stall: Option<Stall>) {
        *self.stall.lock() = stall;
        self.wake_stopped();
    }

    pub(crate) fn has_stall(&self, stall: Stall) -> bool {
        *self.stall.lock() == Some(stall)
    }

    fn wake_stopped(&self) {
        let stopped = std::mem::take(&mut *self.stopped.lock());
        stopped.into_iter().for_each(Waker::wake);
    }

    /// Runs `work` between steps, and counts the tasks that it spawns on this host. They are dropped, because no tokio
    /// runtime is entered then.
    pub(crate) fn count_spawns<T>(&self, work: impl FnOnce() -> T) -> (T, usize) {
        *self.spawned.lock() = Some(0);
        let output = work();
        (output, self.spawned.lock().take().unwrap_or(0))
    }

    /// The host's runtime time during its own step; otherwise the time at the end of the last step.
    fn sim_now(&self) -> Duration {
        let inside = turmoil::in_simulation().then(turmoil::sim_elapsed).flatten();
        inside.unwrap_or_else(|| Duration::from_nanos(self.stepped.load(Ordering::Relaxed)))
    }

    fn local(&self, duration: Duration) -> Duration {
        scaled(duration, self.rate, MILLION)
    }

    fn real(&self, duration: Duration) -> Duration {
        scaled(duration, MILLION, self.rate)
    }
}

fn scaled(duration: Duration, by: u64, of: u64) -> Duration {
    let nanos = duration.as_nanos().saturating_mul(u128::from(by)) / u128::from(of);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// The runtime of one incarnation of a host. Everything runs on the host's only thread.
pub(crate) struct SimRuntime {
    clock: Arc<HostClock>,
    random: Mutex<Random>,
}

impl SimRuntime {
    /// `seed` determines every random choice of this incarnation.
    pub(crate) fn new(clock: Arc<HostClock>, seed: Random) -> Arc<Self> {
        Arc::new(Self { clock, random: Mutex::new(seed) })
    }

    fn start(&self, task: BoxFuture<()>, stalled_by: Option<Stall>) {
        if let Some(count) = &mut *self.clock.spawned.lock() {
            *count += 1;
            return;
        }
        tokio::spawn(Pausable { task, clock: self.clock.clone(), stalled_by });
    }
}

impl Runtime for SimRuntime {
    fn now(&self) -> Duration {
        self.clock.local(self.clock.sim_now())
    }

    fn wall_ms(&self) -> u64 {
        let since = self.clock.sim_now().as_millis() as i64;
        let off = self.clock.wall_base_ms + self.clock.wall_off_ms.load(Ordering::Relaxed);
        let wall = EPOCH_MS + since + off;
        wall.max(0) as u64
    }

    fn random_u64(&self) -> u64 {
        self.random.lock().next()
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.start(task, None);
    }

    fn spawn_worker(&self, name: &str, worker: BoxFuture<()>) {
        self.start(worker, Stall::of_worker(name));
    }

    fn worker_steps(&self) -> Vec<Option<u64>> {
        vec![self.clock.has_stall(Stall::Worker).then_some(0)]
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let real = self.clock.real(duration);
        Box::pin(async move { tokio::time::sleep(real).await })
    }
}

/// A task that makes no progress while its host is paused.
struct Pausable {
    task: BoxFuture<()>,
    clock: Arc<HostClock>,
    stalled_by: Option<Stall>,
}

impl Future for Pausable {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.clock.is_paused() || self.stalled_by.is_some_and(|it| self.clock.has_stall(it)) {
            self.clock.stopped.lock().push(context.waker().clone());
            return Poll::Pending;
        }
        self.task.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_spawned_between_steps_are_counted() {
        let clock = HostClock::new(SimTime::default(), 0, 0);
        let runtime = SimRuntime::new(clock.clone(), Random::new(1, 1));
        assert_eq!(clock.count_spawns(|| runtime.spawn(Box::pin(async {}))).1, 1);
        assert_eq!(clock.count_spawns(|| 7), (7, 0));
    }

    #[test]
    fn a_fast_clock_runs_ahead_and_shortens_sleeps() {
        let stepped = SimTime::default();
        stepped.store(10 * 1_000_000_000, Ordering::Relaxed);
        let clock = HostClock::new(stepped, 100_000, 0);
        let runtime = SimRuntime::new(clock.clone(), Random::new(1, 1));
        assert_eq!(runtime.now(), Duration::from_secs(11));
        assert_eq!(clock.real(Duration::from_millis(1100)), Duration::from_secs(1));
        clock.set_wall(-5_000);
        assert_eq!(runtime.wall_ms(), EPOCH_MS as u64 + 5_000);
    }
}
