//! [`Progress`]: how a thread that works in steps shows another thread whether it advances.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The steps of one stage of work. It takes no lock, so a blocked stage cannot block its observer.
#[derive(Debug, Default)]
pub struct Progress {
    /// Twice the number of finished steps, plus one during a step.
    steps: AtomicU64,
    longest_us: AtomicU64,
}

/// One reading of a [`Progress`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProgressSample {
    /// The number of finished steps.
    pub finished: u64,
    /// True while work is unfinished.
    pub is_busy: bool,
    /// The longest step that has ended since the last reading.
    pub longest: Duration,
}

impl Progress {
    /// Begins a step, unless one has begun.
    pub fn begin(&self) {
        self.steps.fetch_or(1, Ordering::Relaxed);
    }

    /// Ends a step that `took` this long.
    pub fn end(&self, took: Duration) {
        self.longest_us.fetch_max(took.as_micros() as u64, Ordering::Relaxed);
        self.steps.store((self.steps.load(Ordering::Relaxed) | 1) + 1, Ordering::Relaxed);
    }

    /// Takes a reading. There must be only one observer.
    pub fn sample(&self) -> ProgressSample {
        let steps = self.steps.load(Ordering::Relaxed);
        let longest = Duration::from_micros(self.longest_us.swap(0, Ordering::Relaxed));
        ProgressSample { finished: steps / 2, is_busy: steps % 2 == 1, longest }
    }
}
