//! Ends a load before its duration is over, and limits its rate.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

tokio::task_local! {
    /// A task-local value, because the released options and functions of the workloads have no place for it.
    static CURRENT: LoadStop;
}

/// Ends the load of one workload, which then checks and reports as it does at the end of its duration.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct LoadStop {
    is_running: Arc<AtomicBool>,
    rate: Option<NonZeroU32>,
}

impl LoadStop {
    /// A value whose load begins at most `rate` operations per second.
    pub fn paced(rate: Option<NonZeroU32>) -> Self {
        Self { rate, ..Self::default() }
    }

    /// The shortest time between the starts of two operations of one of `workers`.
    pub(super) fn period(&self, workers: usize) -> Option<Duration> {
        self.rate.map(|rate| Duration::from_secs(workers as u64) / rate.get())
    }

    /// Runs `workload`, whose load this value can end.
    pub fn control<F: Future>(self, workload: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, workload)
    }

    /// Lets the workers finish their operations and begin no more. Returns false before and after the load.
    pub fn end_load(&self) -> bool {
        self.is_running.swap(false, Ordering::Relaxed)
    }

    /// Marks the load of this task as running.
    pub(super) fn begin_load() -> Self {
        let stop = CURRENT.try_with(Self::clone).unwrap_or_default();
        stop.is_running.store(true, Ordering::Relaxed);
        stop
    }

    pub(super) fn has_ended(&self) -> bool {
        !self.is_running.load(Ordering::Relaxed)
    }
}
