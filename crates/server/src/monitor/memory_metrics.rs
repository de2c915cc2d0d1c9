//! What each part of the node holds in memory, read from counters at each scrape.

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use crate::state::{NodeState, RunningStore};

#[derive(Debug)]
pub(super) struct MemoryMetrics(pub(super) Weak<NodeState>);

impl Collector for MemoryMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let Ok(running) = node.running() else { return Ok(()) };
        let (name, help) = ("cribwork_memory_bytes", "Memory that each part of the node holds");
        let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (share, bytes) in shares(&node, running) {
            gauge.encode_family(&[("share", share)])?.encode_gauge(&bytes)?;
        }
        Ok(())
    }
}

/// The value of the label `share`, and the bytes.
fn shares(node: &NodeState, running: &RunningStore) -> Vec<(&'static str, u64)> {
    let raft = running.multi.memory_used();
    let counted = [
        ("requests", node.admission.request_bytes()),
        ("responses", node.admission.responses().used()),
        ("partial_messages", node.inbound_bytes.get()),
        ("raft_instances", raft.instances),
        ("entry_caches", raft.entry_caches),
        ("incoming_entries", raft.incoming_entries),
        ("log_queue", running.writer.queued_bytes()),
        ("apply_backlog", raft.apply_backlog),
        ("journal", raft.journal),
        ("peer_lanes", running.transport.queued_bytes()),
        ("snapshots", running.multi.staged_snapshot_bytes()),
    ];
    let mut shares = Vec::from(counted.map(|(share, bytes)| (share, bytes as u64)));
    if let Some(engine) = node.engine.statistics() {
        let memtables: u64 = engine.families.iter().map(|family| family.memtable_bytes).sum();
        shares.extend([
            ("block_cache", engine.block_cache_bytes),
            ("memtables", memtables),
            ("write_back", engine.write_back_bytes),
        ]);
    }
    shares
}
