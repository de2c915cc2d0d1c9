//! Sizes a stream's window to its link. No I/O.
//!
//! Bytes beyond what the link carries in one round trip wait in socket buffers and routers, where a heartbeat cannot
//! overtake them. So the window is the measured rate times a little more than the round trip of an empty link, as in
//! FAST TCP (docs/decisions/0081).

use std::time::Duration;

/// The smallest window, and that of a new stream.
pub(crate) const WINDOW_BYTES_MIN: usize = 64 * 1024;
/// How long data may queue on the link, in addition to half a round trip.
const QUEUE_DELAY: Duration = Duration::from_millis(100);
/// The period of the empty link's [`RecentMinimum`].
const BASE_PERIOD: Duration = Duration::from_secs(3);
/// A link with a longer round trip leaves the data centre.
const DISTANT: Duration = Duration::from_millis(10);

/// The shortest of the round trips in the last two periods that had any.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct RecentMinimum {
    previous: Option<Duration>,
    current: Option<Duration>,
    period_end: Duration,
}

impl RecentMinimum {
    /// Records a round trip that has ended at `now`.
    pub fn record(&mut self, took: Duration, now: Duration, period: Duration) {
        if now >= self.period_end {
            (self.previous, self.period_end) = (self.current.take(), now + period);
        }
        self.current = Some(self.current.map_or(took, |least| least.min(took)));
    }

    /// Zero before the first measurement.
    pub fn get(&self) -> Duration {
        self.current.into_iter().chain(self.previous).min().unwrap_or_default()
    }

    /// True once the measurements span more than one period.
    pub fn is_settled(&self) -> bool {
        self.previous.is_some()
    }
}

/// The byte limit of one stream.
pub(crate) struct CongestionWindow {
    bytes: usize,
    /// The round trip of small frames that had little data ahead of them.
    base: RecentMinimum,
}

impl CongestionWindow {
    pub(crate) fn new() -> Self {
        Self { bytes: WINDOW_BYTES_MIN, base: RecentMinimum::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_distant(&self) -> bool {
        self.base.get() > DISTANT
    }

    /// Handles the ack of a frame of `bytes`, which was sent `took` ago with `ahead` bytes in flight.
    pub(crate) fn acked(&mut self, bytes: usize, ahead: usize, took: Duration, now: Duration) {
        if ahead.max(bytes) < WINDOW_BYTES_MIN {
            self.base.record(took, now, BASE_PERIOD);
        }
        let (delivered, target) = (ahead + bytes, self.base.get() * 3 / 2 + QUEUE_DELAY);
        // The window at most doubles in a round trip, and only while it is used.
        let fitting = (delivered as f64 * target.div_duration_f64(took).min(2.0)) as usize;
        if took <= target {
            self.bytes = self.bytes.max(fitting);
        } else if delivered >= WINDOW_BYTES_MIN {
            self.bytes = self.bytes.min(fitting).max(WINDOW_BYTES_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Keeps a link of `mbit` Mbit/s busy for 20 s from `start`. Returns the share of the bandwidth used, and the
    /// longest queueing delay, both over the last 5 s.
    fn saturate(window: &mut CongestionWindow, start: f64, mbit: f64, rtt: f64) -> (f64, f64) {
        let (rate, seconds) = (mbit * 125_000.0, Duration::from_secs_f64);
        let (mut now, mut link_free, mut in_flight) = (start, start, 0);
        let (mut frames, mut delivered, mut queued) = (VecDeque::new(), 0, 0.0_f64);
        while now < start + 20.0 {
            while in_flight < window.bytes() {
                let bytes = window.bytes() / 4;
                link_free = link_free.max(now) + bytes as f64 / rate;
                frames.push_back((bytes, in_flight, now, link_free + rtt));
                in_flight += bytes;
            }
            let (bytes, ahead, sent, acked) = frames.pop_front().unwrap();
            (now, in_flight) = (acked, in_flight - bytes);
            window.acked(bytes, ahead, seconds(now - sent), seconds(now));
            if now > start + 15.0 {
                (delivered, queued) = (delivered + bytes, queued.max(now - sent - rtt));
            }
        }
        (delivered as f64 / rate / 5.0, queued)
    }

    #[test]
    fn the_window_fills_a_changing_link_and_keeps_its_queue_short() {
        let mut window = CongestionWindow::new();
        let links = [(1000.0, 0.001), (10.0, 0.001), (100.0, 0.3), (10.0, 0.3)];
        for (turn, (mbit, rtt)) in links.into_iter().enumerate() {
            let (used, queued) = saturate(&mut window, turn as f64 * 100.0, mbit, rtt);
            assert!(used > 0.9, "{mbit} Mbit/s, {rtt} s: {used} of the bandwidth");
            assert!(queued < 0.2 + rtt, "{mbit} Mbit/s, {rtt} s: queued for {queued} s");
        }
    }

    #[test]
    fn a_minimum_ignores_one_slow_period_and_follows_two() {
        let (mut least, ms) = (RecentMinimum::default(), Duration::from_millis);
        for (at, took, expected) in [(0, 5, 5), (10, 2, 2), (1000, 90, 2), (2000, 95, 90)] {
            least.record(ms(took), ms(at), ms(1000));
            assert_eq!((least.get(), least.is_settled()), (ms(expected), at >= 1000));
        }
    }
}
