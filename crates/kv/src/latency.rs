//! Latency histograms that the node can read back, which those of `prometheus-client` do not allow.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::histogram::exponential_buckets;
use prometheus_client::metrics::{MetricType, TypedMetric};

/// The number of buckets. Their bounds double from 10 us (an inline read) to 5 s (a proposal that timed out), and the
/// last has none.
pub const LATENCY_BUCKETS: usize = 21;
const LAST_BUCKET: usize = LATENCY_BUCKETS - 1;
const FIRST_BOUND_NS: u64 = 10_000;
/// The unit of the sum. In nanoseconds, it could overflow within weeks on a saturated node.
const SUM_UNIT_NS: u32 = 100;

/// The latencies of a store's requests since the process started. Each request is in one of the three classes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// Requests that only read.
    pub reads: LatencyCounts,
    /// Requests that may write, other than prewrites and commits.
    pub writes: LatencyCounts,
    /// Prewrites and commits.
    pub commits: LatencyCounts,
    /// The number of prewrites and commits that wrote commit records.
    pub committed: u64,
}

/// A reading of a latency histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LatencyCounts {
    /// The requests in each bucket, without those of lower buckets.
    pub buckets: [u64; LATENCY_BUCKETS],
    /// The sum of their latencies.
    pub sum: Duration,
}

impl LatencyCounts {
    /// The number of requests.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The longest latency that `bucket` counts; `None` for the last.
    pub fn upper_bound(bucket: usize) -> Option<Duration> {
        (bucket < LAST_BUCKET).then(|| Duration::from_nanos(FIRST_BOUND_NS << bucket))
    }
}

/// A histogram without a lock. Clones update the same values.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct LatencyHistogram(Arc<Cells>);

#[derive(Debug, Default)]
struct Cells {
    sum: AtomicU64,
    buckets: [AtomicU64; LATENCY_BUCKETS],
}

impl LatencyHistogram {
    /// Counts one request.
    pub fn observe(&self, took: Duration) {
        let (nanos, unit) = (took.as_nanos() as u64, u64::from(SUM_UNIT_NS));
        let bucket = u64::BITS - (nanos.saturating_sub(1) / FIRST_BOUND_NS).leading_zeros();
        self.0.buckets[LAST_BUCKET.min(bucket as usize)].fetch_add(1, Ordering::Relaxed);
        self.0.sum.fetch_add((nanos + unit / 2) / unit, Ordering::Relaxed);
    }

    /// Adds the current reading to `counts`.
    pub fn add_to(&self, counts: &mut LatencyCounts) {
        for (total, bucket) in counts.buckets.iter_mut().zip(&self.0.buckets) {
            *total += bucket.load(Ordering::Relaxed);
        }
        counts.sum += Duration::from_nanos(self.0.sum.load(Ordering::Relaxed)) * SUM_UNIT_NS;
    }
}

impl TypedMetric for LatencyHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let mut counts = LatencyCounts::default();
        self.add_to(&mut counts);
        let bounds = exponential_buckets(FIRST_BOUND_NS as f64 / 1e9, 2.0, LAST_BUCKET as u16);
        let buckets: Vec<_> = bounds.chain([f64::INFINITY]).zip(counts.buckets).collect();
        let sum = counts.sum.as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(sum, counts.count(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::metrics::histogram::Histogram;
    use prometheus_client::registry::{Metric, Registry};

    use super::*;

    /// The exposition without the sum, whose last digits depend on the order of rounding.
    fn exposed(metric: impl Metric) -> Vec<String> {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("seconds", "Latency", metric);
        encode(&mut text, &registry).unwrap();
        text.lines().filter(|line| !line.contains("_sum")).map(str::to_owned).collect()
    }

    #[test]
    fn it_is_exposed_like_the_histogram_of_the_library() {
        let ours = LatencyHistogram::default();
        let theirs = Histogram::new(exponential_buckets(10e-6, 2.0, 20));
        let latencies = [0, 10, 11, 20, 21, 5_242_879, 5_242_881, 60_000_000];
        for took in latencies.map(Duration::from_micros) {
            ours.observe(took);
            theirs.observe(took.as_secs_f64());
        }
        let mut counts = LatencyCounts::default();
        ours.add_to(&mut counts);
        assert_eq!(counts.sum, Duration::from_micros(latencies.iter().sum()));
        assert_eq!(exposed(ours), exposed(theirs));
        let last = [19, 20].map(LatencyCounts::upper_bound);
        assert_eq!(last, [Some(Duration::from_micros(5_242_880)), None]);
    }
}
