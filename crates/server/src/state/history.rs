//! A node's time series: an hour in steps of two seconds, and a day in steps of one minute.

use std::time::Duration;

use cribwork_kv::{LATENCY_BUCKETS, LatencyCounts};
use cribwork_proto::cribwork::inspect::{Figure, SeriesResponse, TimeSeries};
use cribwork_types::ring::Ring;

/// The series, in the order of a point's values.
const NAMES: [&str; 12] = [
    "reads",
    "writes",
    "commits",
    "conflicts",
    "latency_p50_ms",
    "latency_p99_ms",
    "sync_ms",
    "cpu_cores",
    "memory_bytes",
    "disk_used_bytes",
    "leaders",
    "replicas",
];

/// One value of each series; NaN for none.
type Values = [f32; NAMES.len()];

/// The node's counters and gauges at one instant.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    /// By the runtime clock.
    pub(crate) at: Duration,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) commits: u64,
    pub(crate) conflicts: u64,
    pub(crate) latencies: [u64; LATENCY_BUCKETS],
    pub(crate) sync_time: Option<Duration>,
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) disk_used_bytes: u64,
    pub(crate) leaders: u64,
    pub(crate) replicas: u64,
}

impl Reading {
    fn since(&self, before: &Self) -> Values {
        let seconds = self.at.saturating_sub(before.at).as_secs_f32().max(1e-3);
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f32 / seconds;
        let latencies =
            std::array::from_fn(|at| self.latencies[at].saturating_sub(before.latencies[at]));
        let cpu = self.cpu_seconds.zip(before.cpu_seconds);
        [
            rate(self.reads, before.reads),
            rate(self.writes, before.writes),
            rate(self.commits, before.commits),
            rate(self.conflicts, before.conflicts),
            quantile_ms(&latencies, 0.5),
            quantile_ms(&latencies, 0.99),
            self.sync_time.map_or(f32::NAN, milliseconds),
            cpu.map_or(f32::NAN, |(now, before)| (now - before) as f32 / seconds),
            self.memory_bytes.map_or(f32::NAN, |bytes| bytes as f32),
            self.disk_used_bytes as f32,
            self.leaders as f32,
            self.replicas as f32,
        ]
    }
}

fn milliseconds(duration: Duration) -> f32 {
    duration.as_micros() as f32 / 1e3
}

/// Interpolates within a bucket, as Prometheus's `histogram_quantile` does.
fn quantile_ms(buckets: &[u64; LATENCY_BUCKETS], quantile: f32) -> f32 {
    let (mut rank, mut lower) = (buckets.iter().sum::<u64>() as f32 * quantile, 0.0_f32);
    for (bucket, count) in buckets.iter().map(|count| *count as f32).enumerate() {
        let upper = LatencyCounts::upper_bound(bucket).map_or(lower, milliseconds);
        if count > 0.0 && rank <= count {
            return lower + (upper - lower) * rank / count;
        }
        rank -= count;
        lower = upper;
    }
    f32::NAN
}

/// The points of one resolution. Their times are multiples of the step, so that those of all nodes line up.
#[derive(Default)]
struct Resolution<const STEP_MS: u64, const POINTS_MAX: usize> {
    /// The number of the current step, and the reading at its start.
    current: Option<(u64, Reading)>,
    slowest_sync: Option<Duration>,
    points: Ring<(u64, Values), POINTS_MAX>,
}

impl<const STEP_MS: u64, const POINTS_MAX: usize> Resolution<STEP_MS, POINTS_MAX> {
    fn is_due(&self, wall_ms: u64) -> bool {
        self.current.as_ref().is_none_or(|(step, _)| *step != wall_ms / STEP_MS)
    }

    fn add(&mut self, wall_ms: u64, reading: &Reading) {
        self.slowest_sync = self.slowest_sync.max(reading.sync_time);
        if !self.is_due(wall_ms) {
            return;
        }
        let step = wall_ms / STEP_MS;
        let reading = Reading { sync_time: self.slowest_sync.take(), ..*reading };
        let Some((last_step, before)) = self.current.replace((step, reading)) else { return };
        if step < last_step {
            // The wall clock was set back, and times must ascend.
            self.points.retain(|(time_ms, _)| *time_ms < step * STEP_MS);
        }
        self.points.push((step * STEP_MS, reading.since(&before)));
    }

    fn series(&self, since_ms: u64) -> SeriesResponse {
        let first = self.points.partition_point(|(time_ms, _)| *time_ms <= since_ms);
        let series = NAMES.into_iter().enumerate().map(|(at, name)| TimeSeries {
            name: name.to_owned(),
            values: self.points.range(first..).map(|(_, values)| values[at]).collect(),
        });
        SeriesResponse {
            step_ms: STEP_MS,
            times_ms: self.points.range(first..).map(|(time_ms, _)| *time_ms).collect(),
            series: series.collect(),
            ..SeriesResponse::default()
        }
    }
}

#[derive(Default)]
pub(crate) struct History {
    hour: Resolution<2000, 1800>,
    day: Resolution<60_000, 1440>,
}

impl History {
    /// True if a step has ended, so that a reading is needed.
    pub(crate) fn is_due(&self, wall_ms: u64) -> bool {
        self.hour.is_due(wall_ms)
    }

    pub(crate) fn add(&mut self, wall_ms: u64, reading: &Reading) {
        self.hour.add(wall_ms, reading);
        self.day.add(wall_ms, reading);
    }

    /// The points after `since_ms`, without the store's id.
    pub(crate) fn series(&self, day: bool, since_ms: u64) -> SeriesResponse {
        if day { self.day.series(since_ms) } else { self.hour.series(since_ms) }
    }

    /// The values of the newest point.
    pub(crate) fn newest(&self) -> Vec<Figure> {
        let Some((_, values)) = self.hour.points.back() else { return Vec::new() };
        let known = NAMES.into_iter().zip(*values).filter(|(_, value)| !value.is_nan());
        known.map(|(name, value)| Figure { name: name.to_owned(), value }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that serves ten reads a second, and has one slow sync.
    fn after(seconds: u64) -> History {
        let mut history = History::default();
        for second in (0..=seconds).step_by(2) {
            let at = Duration::from_secs(second);
            let sync_time = Some(Duration::from_millis(if second == 30 { 80 } else { 1 }));
            let reading = Reading { at, sync_time, reads: second * 10, ..Reading::default() };
            history.add(second * 1000 + 130, &reading);
        }
        history
    }

    fn values<'a>(response: &'a SeriesResponse, name: &str) -> &'a [f32] {
        &response.series.iter().find(|it| it.name == name).unwrap().values
    }

    #[test]
    fn counters_become_rates_at_aligned_times() {
        let history = after(120);
        let (hour, day) = (history.series(false, 116_000), history.series(true, 0));
        assert_eq!(hour.times_ms, [118_000, 120_000]);
        assert_eq!(day.times_ms, [60_000, 120_000]);
        assert_eq!(values(&hour, "reads"), [10.0, 10.0]);
        assert_eq!(values(&day, "reads"), [10.0, 10.0]);
        assert_eq!(values(&day, "sync_ms"), [80.0, 1.0]);
        assert!(history.newest().iter().all(|it| it.name != "latency_p50_ms"));
    }

    #[test]
    fn an_hour_and_a_day_are_kept() {
        let history = after(90_000);
        assert_eq!([false, true].map(|day| history.series(day, 0).times_ms.len()), [1800, 1440]);
    }

    #[test]
    fn times_ascend_after_the_clock_is_set_back() {
        let mut history = after(10);
        history.add(4500, &Reading::default());
        assert_eq!(history.series(false, 0).times_ms, [2000, 4000]);
    }

    #[test]
    fn quantiles_are_interpolated() {
        let mut buckets = [0; LATENCY_BUCKETS];
        assert!(quantile_ms(&buckets, 0.5).is_nan());
        buckets[7] = 80;
        buckets[LATENCY_BUCKETS - 1] = 20;
        assert!((quantile_ms(&buckets, 0.5) - 1.04).abs() < 1e-3, "5/8 from 0.64 to 1.28 ms");
        assert!((quantile_ms(&buckets, 0.99) - 5242.88).abs() < 0.1, "the highest finite bound");
    }
}
