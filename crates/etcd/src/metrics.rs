//! Metrics of the etcd API.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of one node, summed over its namespaces.
#[derive(Clone, Debug, Default)]
pub struct EtcdMetrics {
    pub(crate) reads: Counter,
    pub(crate) writes: Counter,
    pub(crate) unavailable: Counter,
    pub(crate) batches: Counter,
    pub(crate) revisions: Counter,
    pub(crate) expired_leases: Counter,
    pub(crate) purged_versions: Counter,
    pub(crate) segments: Counter,
    pub(crate) log_pages: Counter,
    pub(crate) watchers: Gauge,
}

impl EtcdMetrics {
    /// Creates the metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("reads", "Reads that this node received", &m.reads),
            ("writes", "Requests that may write that this node received", &m.writes),
            ("unavailable", "Requests that found no leader or timed out", &m.unavailable),
            ("batches", "Batches that this node wrote as the leader of a head", &m.batches),
            ("revisions", "Revisions in those batches", &m.revisions),
            ("expired_leases", "Leases that this node ended", &m.expired_leases),
            ("purged_versions", "Compacted versions that this node deleted", &m.purged_versions),
            ("segments", "Segments that this node split off a head", &m.segments),
            ("log_pages", "Pages of the log read for watchers that were behind", &m.log_pages),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_etcd_{name}"), help, counter.clone());
        }
        let help = "Watchers that this node serves";
        registry.register("cribwork_etcd_watchers", help, m.watchers.clone());
        m
    }
}
