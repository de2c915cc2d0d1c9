//! What the clients of one namespace do on this node.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cribwork_kv::{LatencyCounts, LatencyHistogram};
use cribwork_namespace::Request;
use cribwork_types::namespace::Name;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

/// A reading of a namespace's totals since the node started.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The latencies of the requests that only read.
    pub reads: LatencyCounts,
    /// Those of the others.
    pub writes: LatencyCounts,
    /// The requests that failed, or whose clients gave up.
    pub failures: u64,
    /// The current watchers.
    pub watchers: u64,
}

/// A kind of request that etcd's clients make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Range,
    ReadTxn,
    TimeToLive,
    Leases,
    Put,
    Delete,
    Txn,
    Compact,
    Grant,
    Revoke,
    KeepAlive,
}

/// In the order of [`Kind`], which has the reads first.
const NAMES: [&str; Kind::KeepAlive as usize + 1] = [
    "etcd_range",
    "etcd_read_txn",
    "etcd_lease_time_to_live",
    "etcd_lease_leases",
    "etcd_put",
    "etcd_delete_range",
    "etcd_txn",
    "etcd_compact",
    "etcd_lease_grant",
    "etcd_lease_revoke",
    "etcd_lease_keep_alive",
];

impl Kind {
    /// `None` for the requests of maintenance, backups and imports.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        Some(match request {
            Request::Range(_) => Self::Range,
            Request::Txn(_) if cribwork_namespace::writes(request) => Self::Txn,
            Request::Txn(_) => Self::ReadTxn,
            Request::TimeToLive(_) => Self::TimeToLive,
            Request::Leases(_) => Self::Leases,
            Request::Put(_) => Self::Put,
            Request::Delete(_) => Self::Delete,
            Request::Compact(_) => Self::Compact,
            Request::Grant(_) => Self::Grant,
            Request::Revoke(_) => Self::Revoke,
            Request::KeepAlive(_) => Self::KeepAlive,
            _ => return None,
        })
    }

    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize]
    }

    /// True if etcd would propose it to Raft.
    pub(crate) fn is_proposal(self) -> bool {
        self as usize >= Self::Put as usize && self != Self::KeepAlive
    }
}

#[derive(Debug, Default)]
pub(crate) struct TrafficMetrics {
    /// Indexed by [`Kind`].
    pub(crate) seconds: [LatencyHistogram; NAMES.len()],
    pub(crate) failures: Counter,
    pub(crate) proposals_pending: Gauge,
    pub(crate) proposals_failed: Counter,
    pub(crate) watchers: Gauge,
    /// When this node evaluated the last batch that it has answered, on the runtime's clock.
    pub(crate) last_evaluation: Mutex<Range<Duration>>,
}

impl TrafficMetrics {
    pub(crate) fn read(&self) -> Traffic {
        let (failures, watchers) = (self.failures.get(), self.watchers.get().max(0) as u64);
        let mut traffic = Traffic { failures, watchers, ..Traffic::default() };
        let (reads, writes) = self.seconds.split_at(Kind::Put as usize);
        reads.iter().for_each(|it| it.add_to(&mut traffic.reads));
        writes.iter().for_each(|it| it.add_to(&mut traffic.writes));
        traffic
    }
}

/// Exports the latencies of the namespaces that have a port on this node.
#[derive(Debug)]
pub(crate) struct LatencyCollector(pub(crate) Vec<(Name, Arc<TrafficMetrics>)>);

impl Collector for LatencyCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) = ("cribwork_etcd_seconds", "Request latency, by namespace and kind");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (namespace, metrics) in &self.0 {
            for (kind, histogram) in NAMES.into_iter().zip(&metrics.seconds) {
                let labels = [("etcd_namespace", namespace.as_str()), ("kind", kind)];
                histogram.encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
