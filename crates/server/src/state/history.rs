//! The time series of a node or a namespace: an hour in steps of two seconds, and a day in steps of one minute.

use std::ops::Range;
use std::time::Duration;

use cribwork_kv::{LATENCY_BUCKETS, LatencyCounts};
use cribwork_proto::cribwork::inspect::{Figure, SeriesResponse, TimeSeries};
use cribwork_types::ring::Ring;

/// The series, in the order of a point's values.
const NAMES: [&str; 15] = [
    "failures",
    "watchers",
    "reads",
    "writes",
    "latency_p50_ms",
    "latency_p99_ms",
    "commits",
    "conflicts",
    "sync_ms",
    "cpu_cores",
    "memory_bytes",
    "disk_used_bytes",
    "disk_free_bytes",
    "leaders",
    "replicas",
];
/// Which of them a namespace has, and which a node.
const OF_NAMESPACE: Range<usize> = 0..6;
const OF_NODE: Range<usize> = 2..NAMES.len();

/// One value of each series; NaN for none.
type Values = [f32; NAMES.len()];

/// The node's counters and gauges at one instant.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    /// By the runtime clock.
    pub(crate) at: Duration,
    pub(crate) failures: u64,
    pub(crate) watchers: u64,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) commits: u64,
    pub(crate) conflicts: u64,
    pub(crate) latencies: [u64; LATENCY_BUCKETS],
    pub(crate) sync_time: Option<Duration>,
    pub(crate) cpu_seconds: Option<f64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) disk_used_bytes: u64,
    pub(crate) disk_free_bytes: Option<u64>,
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
            rate(self.failures, before.failures),
            self.watchers as f32,
            rate(self.reads, before.reads),
            rate(self.writes, before.writes),
            quantile_ms(&latencies, 0.5),
            quantile_ms(&latencies, 0.99),
            rate(self.commits, before.commits),
            rate(self.conflicts, before.conflicts),
            self.sync_time.map_or(f32::NAN, milliseconds),
            cpu.map_or(f32::NAN, |(now, before)| (now - before) as f32 / seconds),
            self.memory_bytes.map_or(f32::NAN, |bytes| bytes as f32),
            self.disk_used_bytes as f32,
            self.disk_free_bytes.map_or(f32::NAN, |bytes| bytes as f32),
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
    /// The newest point since the start.
    newest: Option<Values>,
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
        let Some((_, before)) = self.current.replace((step, reading)) else { return };
        let values = *self.newest.insert(reading.since(&before));
        self.push(step * STEP_MS, values);
    }

    /// The times of the points that may precede one at `time_ms`.
    fn period_before(time_ms: u64) -> Range<u64> {
        time_ms.saturating_sub(STEP_MS * POINTS_MAX as u64)..time_ms
    }

    /// Adds a point. Times must ascend although the wall clock was set back, and expire although the node was down.
    fn push(&mut self, time_ms: u64, values: Values) {
        let stays = |(at, _): &(u64, Values)| Self::period_before(time_ms).contains(at);
        if !self.points.front().into_iter().chain(self.points.back()).all(stays) {
            self.points.retain(stays);
        }
        self.points.push((time_ms, values));
    }

    /// Adds saved points, if they have this resolution. Another build may have saved other series.
    fn restore(&mut self, saved: &SeriesResponse, now_ms: u64) {
        let columns = NAMES.map(|name| saved.series.iter().find(|it| it.name == name));
        for (at, time_ms) in saved.times_ms.iter().enumerate() {
            if saved.step_ms == STEP_MS && Self::period_before(now_ms).contains(time_ms) {
                let value = |column: Option<&TimeSeries>| column?.values.get(at).copied();
                self.push(*time_ms, columns.map(|it| value(it).unwrap_or(f32::NAN)));
            }
        }
    }

    fn series(&self, columns: Range<usize>, since_ms: u64) -> SeriesResponse {
        let first = self.points.partition_point(|(time_ms, _)| *time_ms <= since_ms);
        let series = columns.map(|at| TimeSeries {
            name: NAMES[at].to_owned(),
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

const HOUR_STEP_MS: u64 = 2000;
const DAY_STEP_MS: u64 = 60_000;

#[derive(Default)]
pub(crate) struct History {
    is_of_namespace: bool,
    hour: Resolution<HOUR_STEP_MS, 1800>,
    day: Resolution<DAY_STEP_MS, 1440>,
}

impl History {
    pub(crate) fn of_namespace() -> Self {
        Self { is_of_namespace: true, ..Self::default() }
    }

    fn columns(&self) -> Range<usize> {
        if self.is_of_namespace { OF_NAMESPACE } else { OF_NODE }
    }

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
        let columns = self.columns();
        if day { self.day.series(columns, since_ms) } else { self.hour.series(columns, since_ms) }
    }

    /// At least the points that were added since `wall_ms`. A point is added up to one step after its time.
    pub(crate) fn added_since(&self, wall_ms: u64) -> [SeriesResponse; 2] {
        [(false, HOUR_STEP_MS), (true, DAY_STEP_MS)]
            .map(|(day, step_ms)| self.series(day, wall_ms.saturating_sub(step_ms)))
    }

    /// Adds points from [`Self::added_since`] that have not expired.
    pub(crate) fn restore(&mut self, saved: &SeriesResponse, now_ms: u64) {
        self.hour.restore(saved, now_ms);
        self.day.restore(saved, now_ms);
    }

    /// The values of the newest point.
    pub(crate) fn newest(&self) -> Vec<Figure> {
        let Some(values) = self.hour.newest else { return Vec::new() };
        let known = self.columns().filter(|at| !values[*at].is_nan());
        known.map(|at| Figure { name: NAMES[at].to_owned(), value: values[at] }).collect()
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
    fn saved_points_return_once_unless_they_have_expired() {
        let saves = [after(100).added_since(0), after(120).added_since(100_050)].concat();
        let restored = |now_ms| {
            let mut history = History::default();
            saves.iter().for_each(|saved| history.restore(saved, now_ms));
            history
        };
        for day in [false, true] {
            let (again, before) = (restored(130_000).series(day, 0), after(120).series(day, 0));
            assert_eq!(again.times_ms, before.times_ms);
            assert_eq!(values(&again, "sync_ms"), values(&before, "sync_ms"));
        }
        let mut later = restored(3_717_000);
        assert_eq!(later.series(false, 0).times_ms, [118_000, 120_000]);
        assert!(later.newest().is_empty(), "old values are not current");
        later.add(3_718_000, &Reading::default());
        later.add(3_720_000, &Reading::default());
        assert_eq!(later.series(false, 0).times_ms, [120_000, 3_720_000]);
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
