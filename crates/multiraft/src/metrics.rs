//! Metrics of a node's Raft groups. Their ratios show the cost of operations, such as commands per entry or entries per
//! apply batch.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The metrics of one node. The registry is passed in, because one process may host several nodes.
#[derive(Clone, Debug, Default)]
pub struct MultiRaftMetrics {
    pub(crate) rounds: Counter,
    pub(crate) commands: Counter,
    pub(crate) applied_entries: Counter,
    pub(crate) apply_rounds: Counter,
    pub(crate) apply_busy_seconds: Counter<f64, AtomicU64>,
    pub(crate) apply_seconds: ApplySeconds,
    pub(crate) read_index: Counter,
    pub(crate) campaigns: Counter,
    pub(crate) elected_cold: Counter,
    pub(crate) lease_renewals: Counter,
    pub(crate) log_cuts: Counter,
    pub(crate) rebuilt: Counter,
    pub(crate) replaced: Counter,
    pub(crate) invariant_violations: Counter,
    pub(crate) transfers_failed: Counter,
    pub(crate) malformed_messages: Counter,
    pub(crate) messages_unknown_range: Counter,
    pub(crate) made_uninitialised: Counter,
    pub(crate) snapshots_sent: Counter,
    pub(crate) snapshots_installed: Counter,
    pub(crate) snapshot_bytes_sent: Counter,
    pub(crate) snapshot_bytes_received: Counter,
    pub(crate) snapshots_sending: Gauge,
    pub(crate) snapshots_receiving: Gauge,
    pub(crate) snapshots_refused: Counter,
    pub(crate) installations_waiting: Gauge,
    pub(crate) membership_changes: Counter,
    pub(crate) destroyed: Counter,
    pub(crate) absorbed: Counter,
    pub(crate) gone_cold: Counter,
    pub(crate) live_replicas: Gauge,
}

/// The durations of apply batches.
#[derive(Clone, Debug)]
pub(crate) struct ApplySeconds(pub(crate) Histogram);

impl Default for ApplySeconds {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(125e-6, 2.0, 17)))
    }
}

impl MultiRaftMetrics {
    /// The durations of apply batches. The etcd ports export them.
    #[doc(hidden)]
    pub fn apply_seconds(&self) -> Histogram {
        self.apply_seconds.0.clone()
    }

    /// Declares every metric in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("rounds", "Entries proposed by this node's leaders", &m.rounds),
            ("commands", "Commands in the entries proposed by this node's leaders", &m.commands),
            ("applied_entries", "Log entries applied, across all ranges", &m.applied_entries),
            ("apply_rounds", "Apply batches, each for many ranges", &m.apply_rounds),
            ("read_index", "ReadIndex rounds for reads without a leader lease", &m.read_index),
            ("campaigns", "Election campaigns started", &m.campaigns),
            (
                "elected_cold",
                "Elections won by quiesced (cold) replicas, without a Raft instance",
                &m.elected_cold,
            ),
            ("lease_renewals", "Heartbeats sent to renew a leader lease", &m.lease_renewals),
            ("log_cuts", "Raft log compactions", &m.log_cuts),
            ("rebuilt", "Raft instances rebuilt after a fatal error", &m.rebuilt),
            ("replaced", "Raft instances replaced to free their memory", &m.replaced),
            ("invariant_violations", "Violated invariants of apply", &m.invariant_violations),
            ("transfers_failed", "Leadership transfers that timed out", &m.transfers_failed),
            ("malformed_messages", "Malformed messages dropped", &m.malformed_messages),
            (
                "messages_unknown_range",
                "Messages for replicas that are not on this store",
                &m.messages_unknown_range,
            ),
            (
                "made_uninitialised",
                "Uninitialised replicas created to receive a snapshot",
                &m.made_uninitialised,
            ),
            ("snapshots_sent", "Snapshots sent", &m.snapshots_sent),
            ("snapshots_installed", "Snapshots installed", &m.snapshots_installed),
            ("snapshot_bytes_sent", "Bytes of snapshots sent", &m.snapshot_bytes_sent),
            ("snapshot_bytes_received", "Bytes of snapshots received", &m.snapshot_bytes_received),
            ("snapshots_refused", "Snapshots refused on arrival", &m.snapshots_refused),
            ("membership_changes", "Requested conf changes completed", &m.membership_changes),
            (
                "gone_cold",
                "Times an idle replica quiesced and closed its Raft instance",
                &m.gone_cold,
            ),
            ("destroyed", "Replicas removed from this store", &m.destroyed),
            ("absorbed", "Replicas whose range was merged into its neighbour", &m.absorbed),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_raft_{name}"), help, counter.clone());
        }
        let help = "Time that the apply task has spent applying entries";
        registry.register("cribwork_raft_apply_busy_seconds", help, m.apply_busy_seconds.clone());
        let gauges = [
            ("live_replicas", "Active replicas, which hold a Raft instance", &m.live_replicas),
            ("snapshots_sending", "Snapshots being sent", &m.snapshots_sending),
            ("snapshots_receiving", "Snapshots being received", &m.snapshots_receiving),
            (
                "installations_waiting",
                "Snapshot installations waiting for disk space",
                &m.installations_waiting,
            ),
        ];
        for (name, help, gauge) in gauges {
            registry.register(format!("cribwork_raft_{name}"), help, gauge.clone());
        }
        m
    }
}
