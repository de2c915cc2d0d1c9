//! Metrics of the deletion of expired keys.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counters of the deletion of expired keys.
#[derive(Clone, Debug, Default)]
pub struct ExpiryMetrics {
    pub(super) deleted: Counter,
    pub(super) late: Counter,
    pub(super) retries: Counter,
    pub(super) scanned_keys: Counter,
    pub(super) queued: Gauge,
}

impl ExpiryMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("deleted", "Expired transactional keys that this store deleted as leader", &m.deleted),
            ("late", "Expired keys that were deleted over 10 s after their deadline", &m.late),
            ("retries", "Deletions of expired keys that met a lock or failed", &m.retries),
            ("scanned_keys", "Keys that scans for deadlines have read", &m.scanned_keys),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_expiry_{name}"), help, counter.clone());
        }
        let help = "Deadlines that this store holds in memory";
        registry.register("cribwork_expiry_queued", help, m.queued.clone());
        m
    }
}
