//! A rate limiter for snapshots, which leaves disk and network capacity for client requests.

use std::time::Duration;

use parking_lot::Mutex;

/// Bytes may be sent this much early, because timers are no finer than a millisecond.
const SLACK: Duration = Duration::from_millis(10);

/// A byte rate limit that all senders share.
pub(crate) struct RateLimiter {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// When all bytes admitted so far will have been sent at that rate, by the runtime clock.
    left_at: Mutex<Duration>,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, left_at: Mutex::default() }
    }

    /// Admits `bytes`, and returns how long to wait before sending them.
    pub(crate) fn take(&self, now: Duration, bytes: usize) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let mut left_at = self.left_at.lock();
        let begins = (*left_at).max(now);
        *left_at = begins + takes;
        let wait = begins - now;
        if wait < SLACK { Duration::ZERO } else { wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_that_waits_keeps_the_rate() {
        let rate_limiter = RateLimiter::new(10 << 20);
        let mut now = Duration::from_secs(5);
        for _ in 0..1000 {
            now += rate_limiter.take(now, 100 << 10);
        }
        let took = (now - Duration::from_secs(5)).as_secs_f64();
        assert!((9.7..9.8).contains(&took), "100 000 KiB at 10 MiB/s took {took} s");
        now += Duration::from_secs(60);
        assert_eq!(rate_limiter.take(now, 1 << 20), Duration::ZERO, "a pause gives no credit");
        assert_eq!(rate_limiter.take(now, 1).as_millis(), 100);
        assert_eq!(RateLimiter::new(0).take(now, usize::MAX), Duration::ZERO);
    }
}
