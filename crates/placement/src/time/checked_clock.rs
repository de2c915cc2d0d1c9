//! A wall clock that is checked against the monotonic clock.
//!
//! Timestamps that follow a wrong clock into the future can never go back. So a wall clock that jumps far is not
//! trusted, and time continues by the monotonic clock, which cannot be set.

use std::time::Duration;

/// How far a wall clock may be from its expected value and still be trusted, in milliseconds.
const OFFSET_MAX_MS: u64 = 3_600_000;

/// A wall clock reading in Unix milliseconds, with the monotonic time at which it was taken.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time_ms: u64,
    at: Duration,
}

impl Reading {
    /// The expected wall time at `now`, assuming that the monotonic clock has kept running.
    const fn time_ms(self, now: Duration) -> u64 {
        self.time_ms.saturating_add(now.saturating_sub(self.at).as_millis() as u64)
    }
}

/// A wall clock that is only trusted while it is near its expected value.
#[derive(Clone, Copy, Debug)]
pub struct CheckedClock {
    /// The last trusted reading.
    trusted: Reading,
    /// The last time reported by the placement leader.
    reported: Option<Reading>,
    is_refused: bool,
}

impl CheckedClock {
    /// Starts by trusting the current wall clock, in Unix milliseconds, because the whole cluster may have been off for
    /// any length of time. `now` is the monotonic clock.
    pub const fn new(wall_ms: u64, now: Duration) -> Self {
        let trusted = Reading { time_ms: wall_ms, at: now };
        Self { trusted, reported: None, is_refused: false }
    }

    /// Records the placement leader's time, in Unix milliseconds.
    pub fn observe(&mut self, time_ms: u64, now: Duration) {
        self.reported = Some(Reading { time_ms, at: now });
    }

    /// Unix time in milliseconds: the wall clock, or its expected value if the two are more than an hour apart. A wall
    /// clock that agrees with the placement leader is always trusted: the monotonic clock stops while a machine is
    /// suspended, and a clock that was wrong at startup may have been corrected.
    pub fn read(&mut self, wall_ms: u64, now: Duration) -> u64 {
        let is_near = |reading: Reading| wall_ms.abs_diff(reading.time_ms(now)) <= OFFSET_MAX_MS;
        self.is_refused = !is_near(self.trusted) && !self.reported.is_some_and(is_near);
        if self.is_refused {
            return self.trusted.time_ms(now);
        }
        self.trusted = Reading { time_ms: wall_ms, at: now };
        wall_ms
    }

    /// True if the wall clock was not trusted at the last reading.
    pub const fn is_refused(&self) -> bool {
        self.is_refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// A clock that was read at [`NOW`], with the monotonic clock at 0.
    fn clock() -> CheckedClock {
        CheckedClock::new(NOW, Duration::ZERO)
    }

    fn after(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn time_goes_on_without_a_clock_that_jumped() {
        for off in [2 * HOUR as i64, -2 * HOUR as i64, 1 << 50, i64::MIN] {
            let mut clock = clock();
            // This holds for any number of readings over any time, even if the node is the placement leader and
            // observes itself.
            for ms in (0..4 * HOUR).step_by(997) {
                let wrong = (NOW + ms).saturating_add_signed(off);
                assert_eq!(clock.read(wrong, after(ms)), NOW + ms, "{off}");
                assert!(clock.is_refused());
                clock.observe(NOW + ms, after(ms));
            }
            let right = NOW + 4 * HOUR + 12;
            assert_eq!(clock.read(right, after(4 * HOUR)), right);
            assert!(!clock.is_refused());
        }
    }

    #[test]
    fn small_steps_are_followed() {
        let mut clock = clock();
        for (wall, ms) in [(NOW + HOUR, 0), (NOW + 5, 1), (NOW + 5 + HOUR, 1), (NOW + 90, 80)] {
            assert_eq!(clock.read(wall, after(ms)), wall);
        }
    }

    #[test]
    fn a_machine_that_was_suspended_learns_what_time_it_is() {
        let mut clock = clock();
        clock.observe(NOW, after(0));
        let wall = NOW + 9 * HOUR;
        assert_eq!(clock.read(wall, after(1_000)), NOW + 1_000);
        clock.observe(wall + 400, after(1_400));
        assert_eq!(clock.read(wall + 500, after(1_500)), wall + 500);
        assert!(!clock.is_refused());
    }

    /// A machine whose hardware clock keeps local time is hours ahead until a time server first responds.
    #[test]
    fn a_clock_that_was_wrong_at_the_start_may_be_set_right() {
        let mut clock = clock();
        let right = NOW - 8 * HOUR;
        assert_eq!(clock.read(NOW + 500, after(500)), NOW + 500, "nothing contradicts it yet");
        clock.observe(right + 600, after(600));
        // Still trusted hours later, without further reports.
        for ms in [1_000, 5 * HOUR] {
            assert_eq!(clock.read(right + ms, after(ms)), right + ms);
            assert!(!clock.is_refused());
        }
    }
}
