//! Samples for the time series, the node's summary, and its transactions.

use cribwork_kv::{LATENCY_BUCKETS, LatencyCounts};
use cribwork_proto::cribwork::inspect::{
    LockWait, NamespacePort, SummaryResponse, TransactionsResponse,
};
use cribwork_rpc::process_metrics;
use cribwork_workers::disk_usage::DiskMonitor;

use crate::state::{NodeState, Reading, RunningStore};

/// Maximum numbers of lock waits and of contended ranges in a response.
const WAITS_MAX: usize = 256;
const CONTENDED_MAX: usize = 32;

/// Adds a point to the time series if one is due, and updates the senders' rates. It visits no replica, so its cost
/// does not grow with their number.
pub(crate) fn sample(node: &NodeState, running: &RunningStore) {
    let wall_ms = node.runtime.wall_ms();
    if !node.inspect.history.lock().is_due(wall_ms) {
        return;
    }
    let (at, kv) = (node.runtime.now(), running.kv.latencies());
    let usage = node.admission.usage();
    node.inspect.senders.lock().update(at, usage);
    let (etcd_reads, etcd_writes) = running.etcd.request_counts();
    let (cpu_seconds, memory_bytes) = process_metrics::usage().unzip();
    let (leaders, replicas) = running.heartbeat.replica_counts();
    let mut latencies = vec![kv.reads, kv.writes, kv.commits];
    latencies.extend(sample_namespaces(node, running, wall_ms));
    let reading = Reading {
        at,
        reads: kv.reads.count() + etcd_reads,
        writes: kv.writes.count() + kv.commits.count() + etcd_writes,
        commits: kv.committed,
        conflicts: running.kv.conflicts(),
        latencies: summed(&latencies),
        sync_time: running.writer.recent_sync_time(at),
        cpu_seconds,
        memory_bytes,
        disk_used_bytes: running.heartbeat.sizes().used_bytes(),
        disk_free_bytes: running.heartbeat.disk().free_bytes(),
        leaders,
        replicas,
        ..Reading::default()
    };
    node.inspect.history.lock().add(wall_ms, &reading);
}

/// Adds a point to the series of each namespace, and returns all their latencies.
fn sample_namespaces(node: &NodeState, running: &RunningStore, wall_ms: u64) -> Vec<LatencyCounts> {
    let mut all = Vec::new();
    for name in node.etcd_ports.keys() {
        let traffic = running.etcd.traffic(name);
        let reading = Reading {
            at: node.runtime.now(),
            reads: traffic.reads.count(),
            writes: traffic.writes.count(),
            latencies: summed(&[traffic.reads, traffic.writes]),
            failures: traffic.failures,
            watchers: traffic.watchers,
            ..Reading::default()
        };
        if let Some(history) = node.inspect.history_of(name.as_str()) {
            history.lock().add(wall_ms, &reading);
        }
        all.extend([traffic.reads, traffic.writes]);
    }
    all
}

fn summed(histograms: &[LatencyCounts]) -> [u64; LATENCY_BUCKETS] {
    std::array::from_fn(|bucket| histograms.iter().map(|it| it.buckets[bucket]).sum())
}

pub(crate) fn summary(node: &NodeState) -> SummaryResponse {
    let expires_s = node.guard.certificates().map(|it| it.expiry().at);
    let running = node.running().ok();
    let disk = running.map(|it| it.heartbeat.disk());
    let ports = node.etcd_ports.iter().map(|(name, address)| NamespacePort {
        namespace: name.as_str().to_owned(),
        address: address.clone(),
        figures: node.inspect.history_of(name.as_str()).map_or(Vec::new(), |it| it.lock().newest()),
    });
    let figures = node.inspect.history.lock().newest();
    SummaryResponse {
        store: running.map_or(0, |running| running.store().get()),
        time_ms: node.runtime.wall_ms(),
        uptime_ms: node.runtime.now().saturating_sub(node.inspect.started_at).as_millis() as u64,
        certificate_expires_ms: expires_s.map(|at| u64::try_from(at).unwrap_or(0) * 1000),
        connections: node.inspect.connections.upgrade().map_or(0, |it| it.usage().open as u64),
        figures,
        disk_free_bytes: disk.and_then(DiskMonitor::free_bytes),
        disk_reserve_bytes: disk.map(DiskMonitor::reserve_bytes),
        namespace_ports: ports.collect(),
        led_namespaces: running.map(|it| it.etcd.led_namespaces()).unwrap_or_default(),
    }
}

pub(crate) fn transactions(node: &NodeState, running: &RunningStore) -> TransactionsResponse {
    let now = node.runtime.now();
    let waits = running.kv.blocked_requests().into_iter().take(WAITS_MAX).map(|it| LockWait {
        waiter_ts: it.waiter.get(),
        holder_ts: it.holder.get(),
        range: it.range.get(),
        waited_ms: now.saturating_sub(it.since).as_millis() as u64,
    });
    TransactionsResponse {
        store: running.store().get(),
        waits: waits.collect(),
        contended: running.kv.contended_ranges(CONTENDED_MAX),
        gc: running.pd.gc_status(),
        open: None,
    }
}
