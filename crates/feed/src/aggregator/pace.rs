//! When a feed's next round starts.
//!
//! Rounds draw on a budget of time, as in a token bucket. An occasional commit gets its few rounds at once, and a busy
//! cluster gets fewer and larger ones.

use std::time::Duration;

/// What a round costs at least: the average interval between rounds is not shorter.
const COST_MIN: Duration = Duration::from_millis(5);
/// A round costs this many times its duration, so that rounds yield to a busy cluster.
const COST_FACTOR: u32 = 5;
/// While locks allow no progress, a round costs at least the duration of the stall divided by this.
const STALL_DIVISOR: u32 = 8;
/// What a round costs at most.
const COST_MAX: Duration = Duration::from_millis(250);
/// The cost that rounds may run up before they are delayed.
const BURST: Duration = Duration::from_millis(20);
/// The interval while there are no commits. These rounds only produce checkpoints.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The same for each range, if that is longer. A feed over many idle ranges gets slower, not more expensive.
const IDLE_INTERVAL_PER_RANGE: Duration = Duration::from_micros(500);

/// A finished round. Times are those of the runtime clock.
pub(super) struct Finished {
    pub(super) begun: Duration,
    /// How long the stores took to respond.
    pub(super) took: Duration,
    pub(super) ranges: u64,
    /// True if a lock kept the ranges from being resolved up to the round's timestamp.
    pub(super) is_blocked: bool,
    pub(super) has_advanced: bool,
}

/// When the next round starts: at the first commit after `earliest`, and at `latest` without one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Next {
    pub(super) earliest: Duration,
    pub(super) latest: Duration,
}

#[derive(Default)]
pub(super) struct Pace {
    /// When the cost of all rounds so far is paid off.
    paid_at: Duration,
    stalled_since: Option<Duration>,
}

impl Pace {
    pub(super) fn after(&mut self, round: &Finished) -> Next {
        self.stalled_since =
            self.stalled_since.or(Some(round.begun)).filter(|_| !round.has_advanced);
        let stalled = self.stalled_since.map_or(Duration::ZERO, |since| round.begun - since);
        let cost =
            (round.took * COST_FACTOR).max(stalled / STALL_DIVISOR).clamp(COST_MIN, COST_MAX);
        self.paid_at = self.paid_at.max(round.begun) + cost;
        let idle = IDLE_INTERVAL_PER_RANGE * u32::try_from(round.ranges).unwrap_or(u32::MAX);
        let interval = if round.is_blocked { cost } else { idle.max(IDLE_INTERVAL) };
        Next { earliest: self.paid_at.saturating_sub(BURST), latest: round.begun + interval }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The starts of `count` rounds that each start as early as allowed, in milliseconds after the first.
    fn starts(count: usize, took_ms: u64, has_advanced: bool) -> Vec<u128> {
        let (mut pace, first) = (Pace::default(), Duration::from_secs(60));
        let (mut begun, took) = (first, Duration::from_millis(took_ms));
        let next = |_| {
            let (start, is_blocked) = ((begun - first).as_millis(), !has_advanced);
            let next = pace.after(&Finished { begun, took, ranges: 1, is_blocked, has_advanced });
            begun = next.earliest.max(begun + took);
            start
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn after_a_burst_rounds_take_a_fifth_of_the_time_and_slow_down_in_a_stall() {
        assert_eq!(starts(8, 1, true), [0, 1, 2, 3, 4, 5, 10, 15]);
        assert_eq!(starts(4, 10, true), [0, 30, 80, 130]);
        let stalled = starts(100, 1, false);
        assert_eq!((stalled[1], stalled[99] - stalled[98]), (1, 250));
    }

    #[test]
    fn an_idle_feed_over_many_ranges_has_fewer_rounds() {
        let interval = |ranges, is_blocked| {
            let (begun, took) = (Duration::ZERO, Duration::ZERO);
            let round = Finished { begun, took, ranges, is_blocked, has_advanced: true };
            Pace::default().after(&round).latest.as_millis()
        };
        assert_eq!(
            [interval(10, false), interval(10_000, false), interval(10, true)],
            [1000, 5000, 5]
        );
    }
}
