//! Slows writers down while the engine's flushes and compactions are behind (docs/decisions/0045).
//!
//! Every log entry passes through the log writer, as leader or follower. Pausing it in proportion to the bytes written
//! therefore slows all clients, without blocking a thread that serves requests.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::Runtime;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::timing::{LOG_PAUSE_MAX, PRESSURE_PERIOD};
use parking_lot::Mutex;

use crate::Engine;

/// The write rate at a pressure of one half, in bytes per second.
const HALF_PRESSURE_RATE: f64 = (64 << 20) as f64;
/// The rate at full pressure. Votes and log compactions must still get through.
const RATE_MIN: f64 = (1 << 20) as f64;
/// Shorter pauses are added up, because timers cannot measure them.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The engine's write pressure, read at most once per [`PRESSURE_PERIOD`].
pub(super) struct PressureGauge {
    /// Weak, so that the engine closes when the worker exits.
    engine: std::sync::Weak<dyn Engine>,
    /// The last reading, and when it expires.
    last: Mutex<(f64, Duration)>,
}

impl PressureGauge {
    pub(super) fn new(engine: &Arc<dyn Engine>) -> Self {
        Self { engine: Arc::downgrade(engine), last: Mutex::default() }
    }

    pub(super) fn read(&self, clock: &dyn Runtime) -> f64 {
        let (now, mut last) = (clock.now(), self.last.lock());
        if now >= last.1 {
            let real = self.engine.upgrade().map_or(0.0, |engine| engine.write_pressure());
            let pressure = if strikes(Quirk::CompactionBehind) { 1.0 } else { real };
            *last = (pressure, now + PRESSURE_PERIOD);
        }
        last.0
    }
}

/// The time that the log writer owes for its recent batches.
#[derive(Default)]
pub(super) struct Throttle {
    owed: Duration,
}

impl Throttle {
    /// How long to pause after `bytes` were written under `pressure`, if at all. A pause is limited, so large batches
    /// are slowed less than the rates say.
    pub(super) fn pause(&mut self, bytes: usize, pressure: f64) -> Option<Duration> {
        if pressure <= 0.0 {
            return None;
        }
        let rate = (HALF_PRESSURE_RATE * (1.0 - pressure) / pressure).max(RATE_MIN);
        self.owed += Duration::from_secs_f64(bytes as f64 / rate);
        (self.owed >= PAUSE_MIN).then(|| std::mem::take(&mut self.owed).min(LOG_PAUSE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses for 64 MiB in batches of 16 KiB, in seconds.
    fn paused(pressure: f64) -> f64 {
        let mut throttle = Throttle::default();
        let pauses = (0..4096).filter_map(|_| throttle.pause(16 << 10, pressure));
        (pauses.sum::<Duration>().as_secs_f64() * 10.0).round() / 10.0
    }

    #[test]
    fn the_pauses_grow_gradually_with_the_pressure() {
        assert_eq!([0.0, 0.1, 0.5, 0.9, 1.0, 3.0].map(paused), [0.0, 0.1, 1.0, 9.0, 64.0, 64.0]);
    }

    #[test]
    fn a_large_batch_causes_no_long_pause() {
        assert_eq!(Throttle::default().pause(64 << 20, 1.0), Some(LOG_PAUSE_MAX));
    }
}
