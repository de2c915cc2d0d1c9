//! Metrics of the named cursors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type ByCursor = Family<[(&'static str, String); 1], Gauge<f64, AtomicU64>>;

/// One series of each gauge per cursor.
#[derive(Clone, Debug, Default)]
pub(super) struct CursorMetrics {
    lag: ByCursor,
    max_lag: ByCursor,
    expired: ByCursor,
    pub(super) evictions: Counter,
    names: Arc<Mutex<BTreeSet<String>>>,
}

impl CursorMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "How far the cursor is behind, at the placement leader";
        registry.register("cribwork_cursor_lag_seconds", help, self.lag.clone());
        let help = "The lag at which the cursor stops holding back garbage collection";
        registry.register("cribwork_cursor_max_lag_seconds", help, self.max_lag.clone());
        let help = "1 once the GC safe point has passed the cursor";
        registry.register("cribwork_cursor_expired", help, self.expired.clone());
        let help = "Cursors that were made to expire because a disk was nearly full";
        registry.register("cribwork_cursor_evictions", help, self.evictions.clone());
    }

    /// Replaces all series. Each cursor comes with its lag and its limit in milliseconds, and whether it has expired.
    pub(super) fn set(&self, cursors: BTreeMap<String, (u64, u64, bool)>) {
        let (mut names, families) = (self.names.lock(), [&self.lag, &self.max_lag, &self.expired]);
        for gone in names.iter().filter(|name| !cursors.contains_key(*name)) {
            families.iter().for_each(|family| _ = family.remove(&[("cursor", gone.clone())]));
        }
        for (name, (lag_ms, max_lag_ms, expired)) in &cursors {
            let values = [*lag_ms as f64 / 1e3, *max_lag_ms as f64 / 1e3, f64::from(*expired)];
            for (family, value) in families.iter().zip(values) {
                family.get_or_create(&[("cursor", name.clone())]).set(value);
            }
        }
        *names = cursors.into_keys().collect();
    }
}
