//! The election limiter: how many elections a store runs concurrently.
//!
//! An election mostly waits for messages and syncs. With too few at a time, CPUs and disks idle, and ten thousand
//! ranges take long. With too many, none ends before its candidate retries, and no range gets a leader. So the limit
//! grows while elections are quick, and falls back to a safe minimum when they are not. Ranges with waiting requests
//! have a much higher, fixed limit: a few hundred clients need not wait for each other, but no number of clients starts
//! thousands of elections.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// An election that takes longer than this lowers the limit.
const QUICK: Duration = Duration::from_millis(50);
/// The factor by which the limit may grow.
const GROWTH_MAX: usize = 4;
/// The limit for ranges with waiting requests, as a multiple of the minimum.
const URGENT_FACTOR: usize = 16;

/// Counts a store's undecided campaigns, and its elected leaders that do not serve yet.
pub(crate) struct ElectionLimiter {
    in_flight: AtomicUsize,
    /// The current limit.
    limit: AtomicUsize,
    /// The minimum limit.
    least: usize,
}

impl ElectionLimiter {
    pub(crate) fn new(least: usize) -> Self {
        Self { in_flight: AtomicUsize::new(0), limit: AtomicUsize::new(least), least }
    }

    /// How many more elections may start.
    pub(crate) fn slots(&self) -> usize {
        let limit = self.limit.load(Ordering::Relaxed);
        limit.saturating_sub(self.in_flight.load(Ordering::Relaxed))
    }

    /// How many more may start for ranges with waiting requests. This is never fewer.
    pub(crate) fn urgent_slots(&self) -> usize {
        let limit = self.least * URGENT_FACTOR;
        limit.saturating_sub(self.in_flight.load(Ordering::Relaxed))
    }

    /// True while so many elections are in flight that background work should wait.
    pub(crate) fn are_many(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > self.least / 2
    }

    pub(crate) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that an election was decided or abandoned, and adapts the limit.
    pub(crate) fn end(&self, took: Duration) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        let most = self.least * GROWTH_MAX;
        let next = |limit: usize| match took < QUICK {
            true => Some((limit + 1).min(most)),
            false => Some((limit / 2).max(self.least)),
        };
        // This cannot fail, because `next` always returns a value.
        let _ = self.limit.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(elections: &ElectionLimiter, count: usize, took: Duration) {
        for _ in 0..count {
            elections.begin();
            elections.end(took);
        }
    }

    #[test]
    fn the_limit_grows_while_elections_are_quick() {
        let elections = ElectionLimiter::new(16);
        assert_eq!(elections.slots(), 16);
        run(&elections, 8, Duration::from_millis(5));
        assert_eq!(elections.slots(), 24);
        run(&elections, 1000, Duration::from_millis(5));
        assert_eq!(elections.slots(), 64, "up to a bound");
        run(&elections, 1, Duration::from_millis(150));
        assert_eq!(elections.slots(), 32);
        run(&elections, 1000, Duration::from_millis(150));
        assert_eq!(elections.slots(), 16, "never for fewer than that");
    }

    #[test]
    fn elections_in_flight_use_slots() {
        let elections = ElectionLimiter::new(4);
        (0..3).for_each(|_| elections.begin());
        assert_eq!((elections.slots(), elections.are_many()), (1, true));
        (0..3).for_each(|_| elections.begin());
        assert_eq!((elections.slots(), elections.urgent_slots()), (0, 58));
        (0..60).for_each(|_| elections.begin());
        assert_eq!(elections.urgent_slots(), 0, "urgent slots are limited too");
        (0..60).for_each(|_| elections.end(Duration::from_secs(1)));
        (0..6).for_each(|_| elections.end(Duration::from_secs(1)));
        assert_eq!((elections.slots(), elections.are_many()), (4, false));
    }
}
