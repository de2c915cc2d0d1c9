//! Metrics of the change feed.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The change feed's metrics, one set per node.
#[derive(Clone, Debug, Default)]
pub struct FeedMetrics {
    pub(crate) open: Gauge,
    pub(crate) rounds: Counter,
    pub(crate) changes: Counter,
    pub(crate) scanned_pages: Counter,
    pub(crate) pushes: Counter,
    pub(crate) journal_bytes: Gauge,
    /// Also limits the scratch space of the node's feeds.
    pub(crate) spilled_bytes: Gauge,
}

impl FeedMetrics {
    /// Creates the metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        registry.register("cribwork_feed_open", "Feeds that this node serves", m.open.clone());
        let help = "Rounds in which this node asked the stores for changes";
        registry.register("cribwork_feed_rounds", help, m.rounds.clone());
        registry.register("cribwork_feed_changes", "Changes sent to consumers", m.changes.clone());
        let help =
            "Pages that this store scanned because its journal did not reach back far enough";
        registry.register("cribwork_feed_scanned_pages", help, m.scanned_pages.clone());
        let help = "Times that this store pushed a transaction's commit above a checkpoint";
        registry.register("cribwork_feed_pushes", help, m.pushes.clone());
        let help = "Memory of this store's journal of recent commits, at its last use";
        registry.register("cribwork_feed_journal_bytes", help, m.journal_bytes.clone());
        let help = "Disk space in which this node sorts the backlogs of ordered feeds";
        registry.register("cribwork_feed_spilled_bytes", help, m.spilled_bytes.clone());
        m
    }
}
