//! The load driver. It runs closed-loop workers for a fixed time: each starts its next operation when the previous one
//! completes.
//!
//! - This file: the [`Worker`] trait and the loop.
//! - `gaps`: the longest intervals without a successful operation.
//! - `meter`: counts and latencies, and the [`Summary`] built from them.
//! - `progress`: the live display on stderr.
//! - `stop`: ends a load early.

pub(crate) mod gaps;
mod meter;
pub(crate) mod progress;
mod stop;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_types::Runtime;
use futures::future::{Either, select, try_join_all};
use tokio::sync::oneshot;

use self::gaps::{Gaps, Touched};
use self::meter::Meter;
pub use self::meter::Summary;
use self::progress::{Counters, PERIOD, Progress};
pub use self::stop::LoadStop;
use crate::{CommonOptions, WorkloadError};

/// Delay after a failed operation, so that immediate errors do not cause a busy loop.
const ERROR_DELAY: Duration = Duration::from_millis(100);

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It succeeded.
    Done,
    /// It failed with this message.
    Failed(String),
    /// The outcome is unknown. The worker counts these itself.
    Unknown,
}

/// A closed-loop worker. It keeps its own records, and [`drive`] returns it at the end.
pub(crate) trait Worker: Send + 'static {
    /// One operation.
    type Job: Send + 'static;

    /// Chooses the next operation, and returns the ranges that it touches.
    fn next(&mut self) -> (Self::Job, Touched);

    /// Runs an operation, including its retries.
    fn run(&mut self, job: Self::Job) -> impl Future<Output = Outcome> + Send;
}

/// Runs `workers` for the duration in `options`, on keys in `slots` ranges. Returns the workers, with their
/// records, and the summary.
///
/// # Errors
/// [`WorkloadError::WorkerLost`].
pub(crate) async fn drive<W: Worker>(
    name: &'static str,
    runtime: &Arc<dyn Runtime>,
    options: &CommonOptions,
    slots: usize,
    workers: Vec<W>,
) -> Result<(Vec<W>, Summary), WorkloadError> {
    let started = runtime.now();
    let until = started + options.duration;
    let gaps = Arc::new(Gaps::new(slots, started));
    let counters = Arc::new(Counters::default());
    let stop = LoadStop::begin_load();
    let period = stop.period(workers.len());
    let handles = workers.into_iter().map(|worker| {
        let (result_tx, handle) = oneshot::channel();
        let task = WorkerTask {
            runtime: runtime.clone(),
            gaps: gaps.clone(),
            counters: counters.clone(),
            stop: stop.clone(),
            period,
        };
        runtime.spawn(Box::pin(async move {
            // The send fails only if the run was cancelled.
            let _ = result_tx.send(task.run(worker, until).await);
        }));
        handle
    });
    let all = pin!(try_join_all(handles));
    let show = pin!(show_progress(name, runtime, options.duration, &counters));
    let finished = match select(all, show).await {
        Either::Left((finished, _)) => finished.map_err(|_| WorkloadError::WorkerLost)?,
        Either::Right((never, _)) => match never {},
    };
    stop.end_load();
    let ended = runtime.now();
    let (workers, meters): (Vec<_>, Vec<_>) = finished.into_iter().unzip();
    let summary = Summary::new(name, ended - started, &meters, gaps.finish(ended));
    Ok((workers, summary))
}

async fn show_progress(
    name: &'static str,
    runtime: &Arc<dyn Runtime>,
    total: Duration,
    counters: &Counters,
) -> std::convert::Infallible {
    let started = runtime.now();
    let mut progress = Progress::new(name);
    loop {
        runtime.sleep(PERIOD).await;
        progress.show(runtime.now() - started, total, counters);
    }
}

/// The task that runs one worker.
struct WorkerTask {
    runtime: Arc<dyn Runtime>,
    gaps: Arc<Gaps>,
    counters: Arc<Counters>,
    stop: LoadStop,
    /// The shortest time between the starts of two operations. Lost time is not made up for.
    period: Option<Duration>,
}

impl WorkerTask {
    async fn run<W: Worker>(self, mut worker: W, until: Duration) -> (W, Meter) {
        let mut meter = Meter::default();
        loop {
            let started = self.runtime.now();
            if started >= until || self.stop.has_ended() {
                return (worker, meter);
            }
            let (job, touched) = worker.next();
            self.gaps.begin(touched, started);
            let outcome = worker.run(job).await;
            let ended = self.runtime.now();
            self.gaps.end(touched, ended, outcome == Outcome::Done);
            match outcome {
                Outcome::Done => {
                    meter.succeeded(ended - started);
                    self.counters.ops.fetch_add(1, Ordering::Relaxed);
                }
                Outcome::Unknown => {}
                Outcome::Failed(why) => {
                    tracing::warn!(why, "an operation failed");
                    meter.errors += 1;
                    self.counters.errors.fetch_add(1, Ordering::Relaxed);
                    self.runtime.sleep(ERROR_DELAY).await;
                }
            }
            if let Some(period) = self.period {
                let next = until.min(started + period);
                self.runtime.sleep(next.saturating_sub(self.runtime.now())).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
