//! Metrics of garbage collection.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counters of garbage collection.
#[derive(Clone, Debug, Default)]
pub struct GcMetrics {
    pub(crate) versions: Counter,
    pub(crate) expired: Counter,
    pub(crate) locks: Counter,
    pub(crate) sweeps: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) rewritten: Counter,
    pub(crate) failures: Counter,
    pub(crate) compactions: Counter,
    pub(crate) held_back: Gauge,
    pub(crate) blob_garbage_bytes: Gauge,
}

impl GcMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("versions", "Versions that this store deleted as leader", &m.versions),
            ("expired", "Expired raw values that this store deleted as leader", &m.expired),
            ("locks", "Old locks that this store resolved for garbage collection", &m.locks),
            ("sweeps", "Completed garbage collection scans of a range", &m.sweeps),
            ("read_bytes", "Bytes of the rows that garbage collection has scanned", &m.read_bytes),
            ("rewritten", "Compactions run to rewrite table files of older releases", &m.rewritten),
            ("failures", "Failed garbage collection steps, which are retried", &m.failures),
            ("compactions", "Compactions run to reclaim deleted rows", &m.compactions),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_gc_{name}"), help, counter.clone());
        }
        let help = "Ranges led by this store whose old locks blocked GC at the last check";
        registry.register("cribwork_gc_held_back", help, m.held_back.clone());
        let help = "Bytes of deleted and overwritten values that blob files still hold";
        registry.register("cribwork_gc_blob_garbage_bytes", help, m.blob_garbage_bytes.clone());
        m
    }
}
