//! The storage engine's metrics, read at each scrape.

use std::fmt;
use std::sync::Weak;

use cribwork_engine::FamilyStatistics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use super::metrics::{encode_float, encode_gauges};
use crate::state::NodeState;

/// A gauge with one series per column family: name suffix, help and value.
type FamilyGauge = (&'static str, &'static str, fn(&FamilyStatistics) -> u64);

const FAMILY_GAUGES: [FamilyGauge; 5] = [
    ("memtable_bytes", "Memory of the memtables", |it| it.memtable_bytes),
    ("files", "Table files", |it| it.files),
    ("level0_files", "Table files in level 0", |it| it.level0_files),
    ("file_bytes", "Size of the table files and blob files", |it| it.file_bytes),
    ("pending_compaction_bytes", "Estimated compaction debt", |it| it.pending_compaction_bytes),
];

/// It holds the node weakly, so that a registry that outlives the node does not keep the store open.
#[derive(Debug)]
pub(super) struct EngineMetrics(pub(super) Weak<NodeState>);

impl Collector for EngineMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let Some(it) = node.engine.statistics() else { return Ok(()) };
        let gauges = [
            ("block_cache_bytes", "Memory in use by the block cache", it.block_cache_bytes),
            (
                "block_cache_capacity_bytes",
                "The block cache's limit",
                it.block_cache_capacity_bytes,
            ),
            ("running_compactions", "Compactions in progress", it.running_compactions),
            ("stalled", "1 while RocksDB delays or blocks writes", u64::from(it.is_stalled)),
        ];
        encode_gauges(&mut encoder, "cribwork_rocksdb_", &gauges)?;
        let name = "cribwork_rocksdb_write_pressure";
        let help = "How far flushes and compactions are behind; writes may block from 1 on";
        encode_float(&mut encoder, name, help, node.engine.write_pressure())?;
        encode_families(&mut encoder, &it.families)
    }
}

fn encode_families(
    encoder: &mut DescriptorEncoder<'_>,
    families: &[FamilyStatistics],
) -> fmt::Result {
    for (name, help, value) in FAMILY_GAUGES {
        let name = format!("cribwork_rocksdb_{name}");
        let mut gauge = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
        for family in families {
            gauge.encode_family(&[("cf", family.cf.name())])?.encode_gauge(&value(family))?;
        }
    }
    let (name, help) = ("cribwork_rocksdb_stalls", "Times that RocksDB delayed or blocked writes");
    let mut stalls = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for family in families {
        let labels = [("cf", family.cf.name())];
        ConstCounter::new(family.stalls).encode(stalls.encode_family(&labels)?)?;
    }
    Ok(())
}
