//! The load driver. It runs closed-loop workers for a fixed time: each starts its next operation when the previous one
//! completes.
//!
//! - This file: the [`Worker`] trait and the loop.
//! - `gaps`: the longest intervals without a successful operation.
//! - `meter`: counts and latencies, and the [`Summary`] built from them.
//! - `progress`: the live display on stderr.

pub(crate) mod gaps;
mod meter;
pub(crate) mod progress;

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
use self::progress::{Live, PERIOD, Progress};
use crate::{CommonOptions, WorkloadError};

/// Delay after a failed operation, so that immediate errors do not cause a busy loop.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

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

/// Runs `workers` for the duration in `options`, on a key space of `slots` ranges. Returns the workers, with their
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
    let begun = runtime.now();
    let until = begun + options.duration;
    let gaps = Arc::new(Gaps::new(slots, begun));
    let live = Arc::new(Live::default());
    let handles = workers.into_iter().map(|worker| {
        let (answer, handle) = oneshot::channel();
        let lane = Lane { runtime: runtime.clone(), gaps: gaps.clone(), live: live.clone() };
        runtime.spawn(Box::pin(async move {
            // The send fails only if the run was cancelled.
            let _ = answer.send(lane.run(worker, until).await);
        }));
        handle
    });
    let all = pin!(try_join_all(handles));
    let show = pin!(show_progress(name, runtime, options.duration, &live));
    let finished = match select(all, show).await {
        Either::Left((finished, _)) => finished.map_err(|_| WorkloadError::WorkerLost)?,
        Either::Right((never, _)) => match never {},
    };
    let ended = runtime.now();
    let (workers, meters): (Vec<_>, Vec<_>) = finished.into_iter().unzip();
    let summary = Summary::new(name, ended - begun, &meters, gaps.finish(ended));
    Ok((workers, summary))
}

async fn show_progress(
    name: &'static str,
    runtime: &Arc<dyn Runtime>,
    total: Duration,
    live: &Live,
) -> std::convert::Infallible {
    let begun = runtime.now();
    let mut progress = Progress::new(name);
    loop {
        runtime.sleep(PERIOD).await;
        progress.show(runtime.now() - begun, total, live);
    }
}

/// The task that runs one worker.
struct Lane {
    runtime: Arc<dyn Runtime>,
    gaps: Arc<Gaps>,
    live: Arc<Live>,
}

impl Lane {
    async fn run<W: Worker>(self, mut worker: W, until: Duration) -> (W, Meter) {
        let mut meter = Meter::default();
        loop {
            let begun = self.runtime.now();
            if begun >= until {
                return (worker, meter);
            }
            let (job, touched) = worker.next();
            self.gaps.begin(touched, begun);
            let outcome = worker.run(job).await;
            let ended = self.runtime.now();
            self.gaps.end(touched, ended, outcome == Outcome::Done);
            match outcome {
                Outcome::Done => {
                    meter.succeeded(ended - begun);
                    self.live.ops.fetch_add(1, Ordering::Relaxed);
                }
                Outcome::Unknown => {}
                Outcome::Failed(why) => {
                    tracing::warn!(why, "an operation failed");
                    meter.errors += 1;
                    self.live.errors.fetch_add(1, Ordering::Relaxed);
                    self.runtime.sleep(PAUSE_AFTER_ERROR).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
