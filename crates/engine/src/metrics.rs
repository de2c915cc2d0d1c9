//! Log writer metrics. With the request counts they give a node's cost model: appends per fsync and fsyncs per
//! transaction.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The log writer's metrics. Clones share the same values.
#[derive(Clone, Debug)]
pub struct LogWriterMetrics {
    /// Appends completed, including barriers (`cribwork_log_appends_total`).
    pub appends: Counter,
    /// Engine writes, each of one or more appends (`cribwork_log_batches_total`).
    pub batches: Counter,
    /// Completed syncs (`cribwork_log_fsyncs_total`).
    pub fsyncs: Counter,
    /// Bytes of keys and values written (`cribwork_log_bytes_total`).
    pub bytes: Counter,
    /// Seconds that each sync took (`cribwork_log_fsync_seconds`).
    pub fsync_seconds: Histogram,
    /// Queue length at the start of the last batch (`cribwork_log_queue_depth`).
    pub queue_depth: Gauge,
}

impl LogWriterMetrics {
    /// Creates the metrics and adds them to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = LogWriterMetrics {
            appends: Counter::default(),
            batches: Counter::default(),
            fsyncs: Counter::default(),
            bytes: Counter::default(),
            // From 50 us (a disk with a non-volatile write cache) to 1.6 s (a failing disk).
            fsync_seconds: Histogram::new(exponential_buckets(50e-6, 2.0, 16)),
            queue_depth: Gauge::default(),
        };
        let all = metrics.clone();
        registry.register("cribwork_log_appends", "Log appends by all Raft groups", all.appends);
        registry.register("cribwork_log_batches", "Batches written by the log writer", all.batches);
        registry.register("cribwork_log_fsyncs", "Fsyncs of the write-ahead log", all.fsyncs);
        registry.register("cribwork_log_bytes", "Bytes of keys and values appended", all.bytes);
        registry.register("cribwork_log_fsync_seconds", "Duration of an fsync", all.fsync_seconds);
        registry.register("cribwork_log_queue_depth", "Queued log appends", all.queue_depth);
        metrics
    }
}

/// Where the log writer's time goes. These counters are not in [`LogWriterMetrics`], because a new field there would
/// break programs that build it with a struct literal.
#[derive(Debug, Default)]
pub(crate) struct LogWriterTimes {
    /// Seconds spent writing batches, without their syncs (`cribwork_log_write_seconds_total`).
    pub(crate) writing: Counter<f64, AtomicU64>,
    /// Seconds spent pausing for flushes and compactions (`cribwork_log_throttled_seconds_total`).
    pub(crate) throttled: Counter<f64, AtomicU64>,
}

impl LogWriterTimes {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Time that the log writer has spent writing batches, without their fsyncs";
        registry.register("cribwork_log_write_seconds", help, self.writing.clone());
        let help = "Time that the log writer has paused because compaction was behind";
        registry.register("cribwork_log_throttled_seconds", help, self.throttled.clone());
    }
}
