//! [`Pacer`]: keeps concurrent senders to a common number of bytes per second. It reads no clock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Bytes may be sent this much early, because timers are no finer than a millisecond.
const SLACK: Duration = Duration::from_millis(10);

pub struct Pacer {
    /// 0 for no limit.
    bytes_per_second: u64,
    credit_max: Duration,
    /// When all bytes so far will have been sent at that rate.
    due_ns: AtomicU64,
}

impl Pacer {
    /// Senders may make up for `credit_max` of the time that they leave unused after `now`.
    pub fn new(bytes_per_second: u64, credit_max: Duration, now: Duration) -> Self {
        Self { bytes_per_second, credit_max, due_ns: AtomicU64::new(now.as_nanos() as u64) }
    }

    /// Counts `bytes`, and returns how long it takes until all bytes before them are within the limit.
    pub fn take(&self, now: Duration, bytes: u64) -> Duration {
        if self.bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let takes_ns = (bytes as f64 * 1e9 / self.bytes_per_second as f64).round() as u64;
        self.due_ns.fetch_max(now.saturating_sub(self.credit_max).as_nanos() as u64, Relaxed);
        let wait =
            Duration::from_nanos(self.due_ns.fetch_add(takes_ns, Relaxed)).saturating_sub(now);
        if wait < SLACK { Duration::ZERO } else { wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_that_waits_keeps_the_rate() {
        let pacer = Pacer::new(10 << 20, Duration::ZERO, Duration::ZERO);
        let mut now = Duration::from_secs(5);
        for _ in 0..1000 {
            now += pacer.take(now, 100 << 10);
        }
        let took = (now - Duration::from_secs(5)).as_secs_f64();
        assert!((9.7..9.8).contains(&took), "100 000 KiB at 10 MiB/s took {took} s");
        now += Duration::from_secs(60);
        assert_eq!(pacer.take(now, 1 << 20), Duration::ZERO, "a pause gives no credit");
        assert_eq!(pacer.take(now, 1).as_millis(), 100);
        assert_eq!(Pacer::new(0, Duration::ZERO, now).take(now, u64::MAX), Duration::ZERO);
    }

    #[test]
    fn a_pause_gives_limited_credit() {
        let (pacer, now) =
            (Pacer::new(1000, Duration::from_secs(2), Duration::ZERO), Duration::from_secs(60));
        assert_eq!([(); 4].map(|()| pacer.take(now, 1000).as_secs()), [0, 0, 0, 1]);
    }
}
