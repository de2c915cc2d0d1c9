//! Metrics of the placement driver.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::cursor_metrics::CursorMetrics;

/// The placement driver's metrics, one set per node.
#[derive(Clone, Debug, Default)]
pub struct PlacementMetrics {
    pub(super) timestamps: Counter,
    pub(super) timestamp_requests: Counter,
    pub(super) heartbeats: Counter,
    pub(super) forwarded: Counter,
    pub(super) transfers_started: Counter,
    pub(super) transfers_failed: Counter,
    pub(super) changes_started: Counter,
    pub(super) changes_failed: Counter,
    pub(super) merges_done: Counter,
    pub(super) merges_abandoned: Counter,
    pub(super) differing_replaced: Counter,
    pub(super) clock_refused: Counter,
    pub(super) slow_disks: Gauge,
    pub(super) leading: Gauge,
    pub(super) cursors: CursorMetrics,
}

impl PlacementMetrics {
    /// Creates the metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("timestamps", "Timestamps issued", &m.timestamps),
            ("timestamp_requests", "Timestamp requests served", &m.timestamp_requests),
            ("heartbeats", "Store heartbeats received", &m.heartbeats),
            ("forwarded", "Requests forwarded to the placement leader", &m.forwarded),
            ("transfers_started", "Leadership transfers started", &m.transfers_started),
            ("transfers_failed", "Leadership transfers that failed", &m.transfers_failed),
            ("changes_started", "Steps of replica changes started", &m.changes_started),
            ("changes_failed", "Steps of replica changes that failed", &m.changes_failed),
            ("merges_done", "Ranges merged into their neighbours", &m.merges_done),
            ("merges_abandoned", "Merges that were rolled back", &m.merges_abandoned),
            (
                "differing_replaced",
                "Replacements started for replicas that failed a consistency check",
                &m.differing_replaced,
            ),
            (
                "clock_refused",
                "Checks that found this node's wall clock to be wrong",
                &m.clock_refused,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_placement_{name}"), help, counter.clone());
        }
        let help = "Stores whose leaders are evicted because their disks are slow";
        registry.register("cribwork_placement_slow_disks", help, m.slow_disks.clone());
        let help = "1 while this node is the placement leader";
        registry.register("cribwork_placement_leading", help, m.leading.clone());
        m.cursors.register(registry);
        m
    }
}
