//! Recent fsync latency, which distinguishes a slow disk from a brief spike.

use std::time::Duration;

use parking_lot::Mutex;

/// Length of the window, in seconds.
const SECONDS: usize = 10;

/// The longest sync of each of the last seconds.
#[derive(Debug, Default)]
pub(super) struct SyncTimes {
    window: Mutex<Window>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Window {
    /// A ring indexed by second: the second's number and its longest sync.
    seconds: [Option<(u64, Duration)>; SECONDS],
    /// Start of the sync in progress.
    started: Option<Duration>,
}

impl Window {
    /// Records a finished sync in every second that it spanned, so that a hung sync counts in all of them.
    fn end(&mut self, now: Duration) {
        let Some(started) = self.started.take() else { return };
        let (took, last) = (now.saturating_sub(started), now.as_secs());
        let first = started.as_secs().max((last + 1).saturating_sub(SECONDS as u64));
        for second in first..=last {
            let kept = &mut self.seconds[(second % SECONDS as u64) as usize];
            let before = kept.filter(|(number, _)| *number == second);
            *kept = Some((second, before.map_or(took, |(_, longest)| longest.max(took))));
        }
    }
}

impl SyncTimes {
    pub(super) fn begin(&self, now: Duration) {
        self.window.lock().started = Some(now);
    }

    pub(super) fn end(&self, now: Duration) {
        self.window.lock().end(now);
    }

    /// The duration that the longest sync of a second reached in half of the window; `None` if fewer seconds had a
    /// sync.
    pub(super) fn sustained(&self, now: Duration) -> Option<Duration> {
        self.reached(now, SECONDS, SECONDS / 2)
    }

    /// The same for three of the last five seconds, which reacts faster.
    pub(super) fn recent(&self, now: Duration) -> Option<Duration> {
        self.reached(now, 5, 3)
    }

    /// The duration that the longest sync of a second reached in `times` of the last `seconds`.
    fn reached(&self, now: Duration, seconds: usize, times: usize) -> Option<Duration> {
        let mut window = *self.window.lock();
        window.end(now);
        let recent = window.seconds.into_iter().flatten();
        let recent = recent.filter(|(second, _)| second + seconds as u64 > now.as_secs());
        let mut longest: Vec<Duration> = recent.map(|(_, longest)| longest).collect();
        longest.sort_unstable();
        longest.len().checked_sub(times).map(|at| longest[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Records syncs given as (start, duration), in milliseconds.
    fn window(syncs: &[(u64, u64)]) -> SyncTimes {
        let times = SyncTimes::default();
        for (started, took) in syncs {
            times.begin(ms(*started));
            times.end(ms(started + took));
        }
        times
    }

    #[test]
    fn only_sustained_slow_syncs_count() {
        let syncs = |slow: u64| -> Vec<(u64, u64)> {
            let took = |second| if second < slow { 300 } else { 2 };
            (0..10).flat_map(|at| [(at * 1000, took(at)), (at * 1000 + 500, 2)]).collect()
        };
        assert_eq!(window(&syncs(4)).sustained(ms(9_900)), Some(ms(2)), "for a moment");
        let slow = window(&syncs(5));
        assert_eq!(slow.sustained(ms(9_900)), Some(ms(300)));
        assert_eq!(slow.sustained(ms(10_000)), Some(ms(2)), "the first second is too long ago");
        assert_eq!(slow.sustained(ms(15_000)), None, "too few to tell");
        assert_eq!(window(&[(9_000, 300)]).sustained(ms(9_900)), None);
    }

    #[test]
    fn three_slow_seconds_show_in_the_short_window_only() {
        let times = window(&[(0, 2), (1_000, 2), (2_000, 300), (3_000, 300), (4_000, 300)]);
        assert_eq!(times.recent(ms(4_500)), Some(ms(300)));
        assert_eq!(times.sustained(ms(4_500)), Some(ms(2)));
        assert_eq!(times.recent(ms(7_000)), None);
    }

    #[test]
    fn a_sync_that_hangs_counts_while_it_does() {
        let times = window(&[(95_000, 2), (96_000, 2)]);
        times.begin(ms(97_500));
        assert_eq!(times.sustained(ms(98_000)), None);
        assert_eq!(times.sustained(ms(101_500)), Some(ms(4_000)));
        times.end(ms(197_500));
        assert_eq!(times.sustained(ms(197_600)), Some(ms(100_000)));
    }
}
