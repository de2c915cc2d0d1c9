//! The health figures as gauges. A node's own are read at each scrape, the cluster's come from the last poll.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Weak;

use cribwork_health::{Problem, ProblemKind};
use cribwork_proto::cribwork::admin::NodeInfo;
use cribwork_proto::cribwork::monitor::{NamespaceUsage, NodeReport, Stall, StoreEncryption};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::report::report;
use crate::state::{ClusterFigures, NodeState};

#[derive(Debug)]
pub(super) struct HealthMetrics(pub(super) Weak<NodeState>);

impl Collector for HealthMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let report = report(&node);
        encode_node(&mut encoder, &report)?;
        encode_namespaces(&mut encoder, &report.namespaces)?;
        if let Some(store) = &report.node {
            encode_store(&mut encoder, store)?;
            encode_encryption(&mut encoder, report.encryption.as_ref())?;
            encode_stalls(&mut encoder, store.store, &report.stalls)?;
        }
        // A former placement leader must not keep publishing its last figures.
        let cluster = node.monitor.cluster.lock().clone().filter(|_| report.placement.is_some());
        cluster.map_or(Ok(()), |cluster| encode_cluster(&mut encoder, &cluster))
    }
}

/// Encodes gauges given as (name suffix, help, value).
pub(super) fn encode_gauges(
    encoder: &mut DescriptorEncoder<'_>,
    prefix: &str,
    gauges: &[(&str, &str, u64)],
) -> fmt::Result {
    gauges.iter().try_for_each(|(name, help, value)| {
        let name = format!("{prefix}{name}");
        let mut gauge = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
        gauge.encode_gauge(&i64::try_from(*value).unwrap_or(i64::MAX))
    })
}

/// Encodes a gauge whose value has a fraction.
pub(super) fn encode_float(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: f64,
) -> fmt::Result {
    encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
}

fn encode_store(encoder: &mut DescriptorEncoder<'_>, it: &NodeInfo) -> fmt::Result {
    let gauges = [
        ("node_store", "This node's store id", it.store),
        ("node_replicas", "Replicas on this store", it.replicas),
        ("node_leaders", "Ranges that this store leads", it.leaders),
        ("disk_used_bytes", "Size of the store's files", it.used_bytes),
        ("disk_capacity_bytes", "Size of the store's file system", it.capacity_bytes),
    ];
    encode_gauges(encoder, "cribwork_", &gauges)
}

fn encode_encryption(
    encoder: &mut DescriptorEncoder<'_>,
    it: Option<&StoreEncryption>,
) -> fmt::Result {
    let it = it.cloned().unwrap_or_default();
    let gauges = [
        ("data_key_age_seconds", "Age of the data key of new files", it.data_key_age_ms / 1000),
        ("data_keys", "Data keys of the store", it.data_keys),
        ("plain_bytes", "Files that are still to be encrypted", it.plain_bytes),
        ("retired_bytes", "Files that still have a retired data key", it.retired_bytes),
    ];
    encode_gauges(encoder, "cribwork_encryption_", &gauges)?;
    let (name, help) = ("cribwork_encryption_enabled", "1 while new files are encrypted");
    let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    let labels = [("master_key", it.master_key.as_str()), ("data_key", it.data_key.as_str())];
    gauge.encode_family(&labels)?.encode_gauge(&i64::from(!it.data_key.is_empty()))
}

fn encode_node(encoder: &mut DescriptorEncoder<'_>, it: &NodeReport) -> fmt::Result {
    let gauges = [
        ("ready", "1 while /ready passes", u64::from(it.not_ready.is_empty())),
        ("placement_leader", "Store id of the placement leader, or 0", it.placement_leader),
        ("silent_peers", "Peers that send no liveness heartbeats", it.silent_peers.len() as u64),
        ("unstable_peers", "Peers that keep going silent", it.unstable_peers.len() as u64),
        ("leaderless_ranges", "Local replicas without a live leader", it.leaderless),
        ("lagging_replicas", "Voters that lag behind local leaders", it.lagging.len() as u64),
        ("differing_replicas", "Inconsistent replicas on this store", it.differing),
        ("wrong_clock", "1 while the wall clock is not trusted", u64::from(it.wrong_clock)),
    ];
    encode_gauges(encoder, "cribwork_node_", &gauges)?;
    let (name, help) = ("cribwork_node_sync_seconds", "Recent log sync latency, or 0 if idle");
    encode_float(encoder, name, help, it.sync_ms.unwrap_or(0) as f64 / 1e3)?;
    let (name, help) = ("cribwork_node_build", "Always 1; the label names the build");
    let mut build = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    build.encode_family(&[("version", it.version.as_str())])?.encode_gauge(&1_i64)
}

/// Peers export a stall too, because the stalled node may answer no scrape.
fn encode_stalls(encoder: &mut DescriptorEncoder<'_>, own: u64, all: &[Stall]) -> fmt::Result {
    let (name, help) = ("cribwork_stall_seconds", "Delay of a store's slow or stuck stage");
    let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    // A quiet alert can then be told from one that has no data.
    if all.iter().all(|it| it.store != own) {
        let store = own.to_string();
        let labels = [("store", store.as_str()), ("stage", "none"), ("state", "well")];
        gauge.encode_family(&labels)?.encode_gauge(&0.0)?;
    }
    all.iter().try_for_each(|it| {
        let (store, state) = (it.store.to_string(), if it.stuck { "stuck" } else { "slow" });
        let labels = [("store", store.as_str()), ("stage", it.stage.as_str()), ("state", state)];
        gauge.encode_family(&labels)?.encode_gauge(&(it.delay_ms as f64 / 1e3))
    })
}

/// The label is not `namespace`, which Prometheus sets on Kubernetes.
fn encode_namespaces(encoder: &mut DescriptorEncoder<'_>, all: &[NamespaceUsage]) -> fmt::Result {
    type Value = fn(&NamespaceUsage) -> u64;
    let gauges: [(&str, &str, Value); 3] = [
        ("cribwork_etcd_quota_used_bytes", "What counts against the quota", |it| it.counted_bytes),
        ("cribwork_etcd_quota_bytes", "The namespace's quota", |it| it.quota_bytes),
        ("cribwork_etcd_full", "1 while the namespace refuses new data", |it| it.full.into()),
    ];
    for (name, help, value) in gauges {
        let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for usage in all {
            let value = i64::try_from(value(usage)).unwrap_or(i64::MAX);
            gauge
                .encode_family(&[("etcd_namespace", usage.name.as_str())])?
                .encode_gauge(&value)?;
        }
    }
    Ok(())
}

fn encode_warnings(encoder: &mut DescriptorEncoder<'_>, all: &[Problem]) -> fmt::Result {
    // Every kind has a series, so that a quiet alert can be told from one that has no data.
    let quiet =
        ProblemKind::WARNINGS.into_iter().filter(|kind| all.iter().all(|it| it.kind != *kind));
    let mut series: BTreeMap<_, i64> = quiet.map(|kind| ((kind, "none"), 0)).collect();
    for it in all {
        *series.entry((it.kind, it.subject.as_deref().unwrap_or_default())).or_default() += 1;
    }
    let (name, help) = ("cribwork_cluster_warnings", "Current warnings, by kind and subject");
    let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    series.iter().try_for_each(|((kind, subject), count)| {
        gauge.encode_family(&[("kind", kind.name()), ("subject", *subject)])?.encode_gauge(count)
    })
}

fn encode_cluster(encoder: &mut DescriptorEncoder<'_>, cluster: &ClusterFigures) -> fmt::Result {
    let ClusterFigures { health, status, placement } = cluster;
    let gauges = [
        ("healthy", "1 while no problem is known", u64::from(health.problems.is_empty())),
        ("nodes_up", "Nodes that send heartbeats and can be reached", status.nodes_up.into()),
        ("nodes_down", "Nodes that are down or unreachable", status.nodes_down.into()),
        ("nodes_full", "Nodes whose disks are full", status.nodes_full.into()),
        ("ranges", "Ranges", status.ranges),
        ("ranges_leaderless", "Ranges without a leader", status.leaderless),
        ("ranges_under_replicated", "Ranges with too few working voters", status.under_replicated),
        ("ranges_without_quorum", "Ranges without a live quorum", placement.without_quorum),
        ("ranges_below_factor", "Ranges with fewer voters than the factor", placement.below_factor),
        (
            "replication_factor",
            "Configured replication factor",
            placement.replication_factor.into(),
        ),
        ("operators", "Operators in flight", status.operators),
        ("feature_level", "Feature level that all nodes support", status.feature_level.into()),
    ];
    encode_gauges(encoder, "cribwork_cluster_", &gauges)?;
    let (name, help) = ("cribwork_cluster_safe_point_age_seconds", "Age of the GC safe point");
    encode_float(encoder, name, help, placement.safe_point_age_ms as f64 / 1e3)?;
    let (name, help) = ("cribwork_cluster_gc_life_time_seconds", "Effective GC life time");
    encode_float(encoder, name, help, placement.gc_life_time_ms as f64 / 1e3)?;
    encode_warnings(encoder, &health.warnings)?;
    let mut kinds = BTreeMap::<_, i64>::new();
    health.problems.iter().for_each(|problem| *kinds.entry(problem.kind).or_default() += 1);
    let (name, help) = ("cribwork_cluster_problems", "Current problems, by kind");
    let mut problems = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    kinds.iter().try_for_each(|(kind, count)| {
        problems.encode_family(&[("kind", kind.name())])?.encode_gauge(count)
    })
}
