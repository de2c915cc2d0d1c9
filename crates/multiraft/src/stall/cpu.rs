//! [`CpuShare`]: the CPU time per second that a store is known to get.
//!
//! An idle store never waits for a CPU, however low its limit is. It is therefore in better shape than a store that
//! waits only if it gets much more CPU time. To find that out, it *probes*: it keeps a few threads busy for a second.

use std::time::Duration;

/// A better store gets this many times as much CPU time as a slow one.
const TIMES_MORE: u32 = 2;
/// A probe asks for this many times the CPU time of the store that waits, so that noise does not hide a success.
const TIMES_PROBED: u32 = 3;
/// The most threads of one probe.
const PROBE_THREADS_MAX: u64 = 64;
/// The shortest time over which the use is measured.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals that count.
const INTERVALS: usize = 5;
/// How long the threads of a probe run: one interval, and the watchdog's longest pause.
pub(crate) const PROBE_LENGTH: Duration = Duration::from_millis(1200);
/// How long the result of a probe counts. There is no other probe meanwhile.
const PROBE_PERIOD: Duration = Duration::from_secs(120);

/// True if a store with the share `own` would serve much better than one with the share `other`.
pub(super) fn is_much_more(own: Duration, other: Duration) -> bool {
    own >= other.saturating_mul(TIMES_MORE)
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    begun: Duration,
    /// The use in its interval, once that has ended.
    share: Option<Duration>,
}

/// The start of an interval.
#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Duration,
    cpu_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct CpuShare {
    /// `None` until the runtime has reported a CPU time.
    mark: Option<Mark>,
    /// The last CPU time.
    cpu_time: Duration,
    /// The use in each of the last intervals, the newest first.
    used: [Duration; INTERVALS],
    probe: Option<Probe>,
}

impl CpuShare {
    /// Records the CPU time of the process.
    pub(super) fn record(&mut self, cpu_time: Duration, now: Duration) {
        self.cpu_time = cpu_time;
        self.probe.take_if(|probe| now >= probe.begun + PROBE_PERIOD);
        let mark = *self.mark.get_or_insert(Mark { at: now, cpu_time });
        let length = now.saturating_sub(mark.at);
        if length < INTERVAL {
            return;
        }
        let share = cpu_time.saturating_sub(mark.cpu_time).div_f64(length.as_secs_f64());
        self.used.rotate_right(1);
        self.used[0] = share;
        self.mark = Some(Mark { at: now, cpu_time });
        if let Some(probe) = &mut self.probe {
            probe.share.get_or_insert(share);
        }
    }

    /// The highest recent use. A store that waits for a CPU gets no more than this.
    pub(super) fn used(&self) -> Option<Duration> {
        self.mark.and(self.used.into_iter().max())
    }

    /// The highest recent use, or the result of the last probe if that is more.
    pub(super) fn proven(&self) -> Option<Duration> {
        self.used().max(self.probe.and_then(|probe| probe.share))
    }

    /// Begins a probe, unless it is known how this store compares with one that gets only `other`. Returns the number
    /// of threads that the caller must keep busy for [`PROBE_LENGTH`].
    pub(super) fn begin_probe(&mut self, other: Duration, now: Duration) -> Option<u64> {
        if self.probe.is_some() || is_much_more(self.proven()?, other) {
            return None;
        }
        self.probe = Some(Probe { begun: now, share: None });
        self.mark = Some(Mark { at: now, cpu_time: self.cpu_time });
        let threads = other.saturating_mul(TIMES_PROBED).as_secs().saturating_add(1);
        Some(threads.min(PROBE_THREADS_MAX))
    }
}
