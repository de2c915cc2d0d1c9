//! How much work a lane lets run at once. Pure.
//!
//! Beyond what keeps a node busy, more running requests only wait for each other, in queues that are neither fair nor
//! bounded by delay. So the window shrinks while requests take much longer than at a light load, and otherwise grows
//! while it holds requests back. A slow disk or a long link raises the time at a light load too, and so gets a large
//! window.
//!
//! The caller holds the lane's lock, and makes these calls for each request:
//!
//! 1. Call [`Window::advance`] before each decision, and at least once in a [`PERIOD`] while requests wait. The window
//!    has no timer, so only this call frees the room of requests that hang.
//! 2. Ask [`Window::has_room`]. If the window is full, a sender that has little in progress may also ask
//!    [`Window::has_spare_room_for`]. Ask only for a request that wants to start, because a refusal makes the window
//!    grow.
//! 3. Call [`Window::take`] when the request starts, and keep its [`Share`].
//! 4. Call [`Window::release`] exactly once, when the request ends or begins to wait for something other than the node.
//! 5. If the request has succeeded, also call [`Window::observe`]. The time of a failure says nothing about the load.
//! 6. Start waiting requests after each `advance` and `release`, from step 2.

use std::time::Duration;

/// The sizes of a window, in units of cost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Sizes {
    /// A load that fits into this is light.
    pub(super) min: usize,
    pub(super) at_start: usize,
}

impl Sizes {
    /// For requests that mostly wait for a sync or a quorum.
    pub(super) const WAITING: Self = Self { min: 32, at_start: 1024 };
    /// For requests that mostly use the CPU. Each one that runs delays the tasks of Raft and the probes.
    pub(super) const COMPUTING: Self = Self { min: 4, at_start: 64 };
    /// One request runs at a time, for however long.
    pub(super) const EXCLUSIVE: Self = Self { min: 1, at_start: 1 };
}

const SIZE_MAX: usize = 1 << 16;
/// Requests may take this much longer than twice their time at a light load.
const SLACK: Duration = Duration::from_millis(15);
/// The shortest time between two changes of the size.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A request counts against the window in the period in which it starts, and in the next one. So requests that hang,
/// or that wait for others in the same lane, cannot close it.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The part of a window that one request uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) cost: usize,
    /// True if it started although the window was full.
    is_spare: bool,
    period: u64,
    started: Duration,
}

/// What has happened since the size was last reviewed.
#[derive(Default)]
struct Interval {
    end: Duration,
    finished: u32,
    service_time: Duration,
    peak: usize,
    was_full: bool,
}

pub(super) struct Window {
    size: usize,
    size_min: usize,
    is_exclusive: bool,
    period: u64,
    /// The cost of the running requests, by the parity of the period in which they started.
    used: [usize; 2],
    /// The part of that which started although the window was full.
    spare: [usize; 2],
    /// The average service time at a light load.
    light_time: Duration,
    interval: Interval,
}

impl Window {
    pub(super) fn new(sizes: Sizes) -> Self {
        Self {
            size: sizes.at_start,
            size_min: sizes.min,
            is_exclusive: sizes == Sizes::EXCLUSIVE,
            period: 0,
            used: [0; 2],
            spare: [0; 2],
            light_time: Duration::ZERO,
            interval: Interval::default(),
        }
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn used(&self) -> usize {
        self.used[0] + self.used[1]
    }

    /// Stops counting the requests that started before the previous period.
    pub(super) fn advance(&mut self, now: Duration) {
        let period = if self.is_exclusive { 0 } else { now.as_secs() / PERIOD.as_secs() };
        let parity = (period % 2) as usize;
        match period.saturating_sub(self.period) {
            0 => return,
            1 => (self.used[parity], self.spare[parity]) = (0, 0),
            _ => (self.used, self.spare) = ([0; 2], [0; 2]),
        }
        self.period = period;
    }

    /// True if another request may start. Its own cost is ignored, or small requests would starve large ones.
    pub(super) fn has_room(&mut self) -> bool {
        let is_full = self.used() >= self.size;
        self.interval.was_full |= is_full;
        !is_full
    }

    /// True if a sender with requests of cost `running` may start one more although the window is full. Such starts have
    /// a limit of their own, because a window that has just shrunk may still hold many times its size.
    pub(super) fn has_spare_room_for(&self, running: usize) -> bool {
        let spare = self.spare[0] + self.spare[1];
        !self.is_exclusive && running < self.size.div_ceil(8) && spare < self.size
    }

    /// Starts a request. It takes at most half of the window, so that others pass a large one.
    pub(super) fn take(&mut self, cost: usize, now: Duration) -> Share {
        let cost = cost.min(self.size / 2).max(1);
        let is_spare = self.used() >= self.size;
        self.used[(self.period % 2) as usize] += cost;
        self.spare[(self.period % 2) as usize] += if is_spare { cost } else { 0 };
        self.interval.peak = self.interval.peak.max(self.used());
        Share { cost, is_spare, period: self.period, started: now }
    }

    pub(super) fn release(&mut self, share: Share) {
        if share.period + 1 >= self.period {
            self.used[(share.period % 2) as usize] -= share.cost;
            self.spare[(share.period % 2) as usize] -= if share.is_spare { share.cost } else { 0 };
        }
    }

    /// Records that a request has succeeded at `now`, and reviews the size if that is due.
    pub(super) fn observe(&mut self, share: Share, now: Duration) {
        self.interval.finished += 1;
        self.interval.service_time += now.saturating_sub(share.started);
        if self.is_exclusive || now < self.interval.end {
            return;
        }
        let Interval { finished, service_time, peak, was_full, .. } = self.interval;
        let mean = service_time / finished;
        let target = 2 * self.light_time + SLACK;
        let is_light = peak <= self.size_min || self.size == self.size_min;
        if is_light || mean < self.light_time {
            // The cap keeps a single stall from opening the window wide.
            self.light_time = (self.light_time + mean.min(target)) / 2;
        }
        if mean > target && !is_light {
            // Reviews are rare while requests are slow, so the size falls faster then.
            let quarters = (8 * target.as_micros() / mean.as_micros()).clamp(1, 3) as usize;
            self.size = (self.size.min(peak) * quarters / 4).max(self.size_min);
        } else if mean <= target && was_full {
            self.size = (self.size + self.size / 4).min(SIZE_MAX);
        }
        // The next review must see requests that started under the new size.
        let end = now + mean.clamp(INTERVAL_MIN, PERIOD);
        self.interval = Interval { end, peak: self.used(), ..Interval::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the window full for a minute, on a node that takes `fixed_ms` for a round of requests and 0.1 ms for each.
    /// Returns the requests per second and the longest round of the second half.
    fn saturate(window: &mut Window, now: &mut Duration, fixed_ms: u64) -> (usize, Duration) {
        let (half, mut served, mut longest) = (Duration::from_secs(30), 0, Duration::ZERO);
        let start = *now;
        while *now < start + 2 * half {
            window.advance(*now);
            let shares: Vec<_> =
                std::iter::from_fn(|| window.has_room().then(|| window.take(1, *now))).collect();
            let took = Duration::from_micros(1000 * fixed_ms + 100 * shares.len() as u64);
            *now += took;
            if *now > start + half {
                (served, longest) = (served + shares.len(), longest.max(took));
            }
            for share in shares {
                window.release(share);
                window.observe(share, *now);
            }
        }
        (served / half.as_secs() as usize, longest)
    }

    #[test]
    fn the_window_keeps_a_node_busy_and_follows_its_service_time() {
        let (mut window, mut now) = (Window::new(Sizes::WAITING), Duration::ZERO);
        let (rate, longest) = saturate(&mut window, &mut now, 1);
        assert!(rate > 9000 && longest < Duration::from_millis(40), "{rate} {longest:?}");
        // The smallest window would serve 310 a second.
        let (rate, longest) = saturate(&mut window, &mut now, 100);
        assert!(rate > 4000 && longest < Duration::from_millis(400), "{rate} {longest:?}");
    }

    #[test]
    fn a_window_that_is_far_too_large_shrinks_within_three_reviews() {
        for sizes in [Sizes::WAITING, Sizes::COMPUTING] {
            let (mut window, mut now) = (Window::new(sizes), Duration::ZERO);
            let shares: Vec<_> = (0..sizes.at_start).map(|_| window.take(1, now)).collect();
            for share in &shares[..3] {
                now += PERIOD;
                window.observe(*share, now);
            }
            assert_eq!(window.size(), sizes.min);
            assert!(!window.has_room() && !window.has_spare_room_for(sizes.min));
            let spare = || window.has_spare_room_for(0).then(|| window.take(1, now));
            let spare: Vec<_> = std::iter::from_fn(spare).collect();
            assert_eq!(spare.len(), sizes.min, "the requests from before keep other senders out");
            window.release(spare[0]);
            assert!(window.has_spare_room_for(0));
        }
    }

    #[test]
    fn a_request_that_hangs_stops_counting_unless_the_window_is_exclusive() {
        for (sizes, is_exclusive) in [(Sizes::WAITING, false), (Sizes::EXCLUSIVE, true)] {
            let mut window = Window::new(sizes);
            let hung = window.take(5, Duration::ZERO);
            window.advance(PERIOD);
            assert_eq!(window.used(), hung.cost);
            window.advance(2 * PERIOD);
            assert_eq!(window.used(), usize::from(is_exclusive));
            window.take(1, 2 * PERIOD);
            window.release(hung);
            assert_eq!(window.used(), 1);
        }
    }
}
