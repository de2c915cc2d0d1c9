//! How many elections a node has under way at once.
//!
//! An election is a chain of messages and syncs, most of which is waiting. With few at a time, processors and
//! disks idle in between, and ten thousand ranges take long; with too many, none ends before its candidate
//! tries again, and no range gets a leader at all. So there is room for more of them while they are quick, and
//! for as few as were always safe as soon as they are not. Ranges that somebody waits for have much more room at any
//! time, so that a few hundred clients need not wait for each other; but no number of clients begins thousands.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// An election that takes longer says that there are enough.
const QUICK: Duration = Duration::from_millis(50);
/// By how much the room may grow while all are quick.
const GROWTH_MAX: usize = 4;
/// How much more room there is for ranges that somebody waits for.
const URGENT_FACTOR: usize = 16;

/// Campaigns of a node that are not decided, and leaders that were elected and do not serve yet.
pub(crate) struct ElectionLimiter {
    in_flight: AtomicUsize,
    /// How many there may be now.
    limit: AtomicUsize,
    /// There is always room for so many.
    least: usize,
}

impl ElectionLimiter {
    pub(crate) fn new(least: usize) -> Self {
        Self { in_flight: AtomicUsize::new(0), limit: AtomicUsize::new(least), least }
    }

    /// How many more may begin.
    pub(crate) fn slots(&self) -> usize {
        let limit = self.limit.load(Ordering::Relaxed);
        limit.saturating_sub(self.in_flight.load(Ordering::Relaxed))
    }

    /// The same of ranges that somebody waits for: never less.
    pub(crate) fn urgent_slots(&self) -> usize {
        let limit = self.least * URGENT_FACTOR;
        limit.saturating_sub(self.in_flight.load(Ordering::Relaxed))
    }

    /// True while so many are under way that whatever nobody waits for had better wait.
    pub(crate) fn are_many(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > self.least / 2
    }

    pub(crate) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// One that was begun is decided, or given up.
    pub(crate) fn end(&self, took: Duration) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        let most = self.least * GROWTH_MAX;
        let next = |limit: usize| match took < QUICK {
            true => Some((limit + 1).min(most)),
            false => Some((limit / 2).max(self.least)),
        };
        // It cannot fail: there is always a next limit.
        let _ = self.limit.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next);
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
        assert_eq!(elections.urgent_slots(), 0, "it ends for everybody");
        (0..60).for_each(|_| elections.end(Duration::from_secs(1)));
        (0..6).for_each(|_| elections.end(Duration::from_secs(1)));
        assert_eq!((elections.slots(), elections.are_many()), (4, false));
    }
}
