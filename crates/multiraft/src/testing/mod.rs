//! Stores and an in-memory network, for the tests and benchmarks of this crate and those above it.

mod network;

use std::sync::Arc;

use cribwork_engine::{Engine, LogWriter, LogWriterMetrics, LogWriterOptions};
use cribwork_types::{
    KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole,
    Runtime, StoreId,
};
pub use network::MemoryNetwork;
use prometheus_client::registry::Registry;

use crate::context::parts::NodeParts;
use crate::metrics::MultiRaftMetrics;
use crate::observer::{NoObserver, Observer};
use crate::options::MultiRaftOptions;
use crate::store::MultiRaft;

/// Opens the Raft groups of `store` with the default options.
pub fn open_store(store: StoreId, engine: Arc<dyn Engine>, runtime: Arc<dyn Runtime>) -> MultiRaft {
    let options = MultiRaftOptions::new(store);
    open_store_with(options, engine, runtime, Arc::new(NoObserver), &mut Registry::default())
}

/// Opens the Raft groups of a store, with a log writer of their own. If that fails, so does every later write.
pub fn open_store_with(
    options: MultiRaftOptions,
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    observer: Arc<dyn Observer>,
    registry: &mut Registry,
) -> MultiRaft {
    let writer = LogWriter::start(
        engine.clone(),
        runtime.clone(),
        LogWriterOptions::default(),
        LogWriterMetrics::register(registry),
        Arc::new(|error| eprintln!("the log writer failed: {error}")),
    );
    let metrics = MultiRaftMetrics::register(registry);
    let parts = NodeParts { engine, writer, runtime, observer, metrics };
    MultiRaft::open(options, parts).expect("the store opens")
}

/// A range with a voter on each of the first `stores` stores, of which there are at most nine.
pub fn descriptor(id: RangeId, span: KeyRange, stores: u64) -> RangeDescriptor {
    let replica = |store| ReplicaDescriptor {
        id: ReplicaId(id.get() * 10 + store),
        store: StoreId(store),
        role: ReplicaRole::Voter,
    };
    let replicas = (1..=stores).map(replica).collect();
    RangeDescriptor { id, span, epoch: RangeEpoch::INITIAL, replicas }
}

/// The value of a metric, summed over its labels. Panics if the registry does not have it.
pub fn metric(registry: &Registry, name: &str) -> u64 {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, registry)
        .expect("a string takes any text");
    let samples = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(name.trim()));
    let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no metric {name}"))
}
