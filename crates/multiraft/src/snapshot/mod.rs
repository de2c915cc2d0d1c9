//! Raft snapshots: the data of a range at one applied index, for a member that needs compacted entries.
//!
//! Taking a snapshot reads only metadata; an engine snapshot pins the data until it is sent. The data travels as chunks
//! of puts, each with a checksum, in the transport's lowest class. The receiver collects the chunks in memory and
//! installs them as one batch, so an interrupted transfer leaves nothing behind. A snapshot too large for memory is
//! staged in the store until it is complete.
//!
//! * [`chunk`]: the wire format.
//! * [`send`], [`receive`]: the two ends of a transfer.
//! * [`staging`]: large snapshots on disk, and their recovery after a crash.

pub(crate) mod chunk;
#[cfg(test)]
pub(crate) mod fuzz;
pub(crate) mod receive;
pub(crate) mod send;
pub(crate) mod staging;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use cribwork_engine::{Engine, EngineSnapshot};
use cribwork_types::{RangeDescriptor, RangeId, StoreId, Timestamp, WriteBatch};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Semaphore;

use crate::context::rate_limiter::RateLimiter;
use crate::error::RaftError;
use crate::format::destroyed::Destroyed;
use crate::format::records::{AppliedRecord, Merging};
use crate::options::{MultiRaftOptions, SNAPSHOTS_SENT_MAX};
use crate::registry::Registry;
use crate::replica::Replica;
use crate::snapshot::receive::Arriving;
use crate::snapshot::staging::Staging;

/// A snapshot as openraft holds it.
pub(crate) struct RangeSnapshot {
    pub(crate) descriptor: RangeDescriptor,
    /// The merge that the range takes part in.
    pub(crate) merging: Option<Merging>,
    /// The GC safe point of the data.
    pub(crate) safe_point: Timestamp,
    /// The destroyed history of the data.
    pub(crate) destroyed: Option<Arc<Destroyed>>,
    pub(crate) data: SnapshotData,
}

pub(crate) enum SnapshotData {
    /// Taken on this store, and still in the engine.
    Local(Arc<dyn EngineSnapshot>),
    /// Received into memory: puts, ordered by column family.
    Received(WriteBatch),
    /// Received into the store, because it is too large for memory.
    Staged(Staging),
}

/// The snapshots that a store sends and receives, and the limits on them.
pub(crate) struct SnapshotManager {
    registry: Arc<Registry>,
    /// Snapshots being received, by sender and range. Small and large ones are limited separately.
    arriving: Mutex<HashMap<(StoreId, RangeId), Arriving>>,
    /// Permits to send a snapshot that fits into its receiver's memory.
    small_permits: Semaphore,
    /// Permits to send a larger one. It may take hours, and must not block the small ones.
    large_permits: Semaphore,
    rate_limiter: RateLimiter,
}

impl SnapshotManager {
    pub(crate) fn new(options: &MultiRaftOptions, registry: Arc<Registry>) -> Arc<Self> {
        Arc::new(Self {
            registry,
            arriving: Mutex::default(),
            small_permits: Semaphore::new(SNAPSHOTS_SENT_MAX),
            large_permits: Semaphore::new(SNAPSHOTS_SENT_MAX),
            rate_limiter: RateLimiter::new(options.snapshot_bytes_per_second),
        })
    }
}

impl RangeSnapshot {
    /// Takes a snapshot of `replica` as it is now. Returns `None` if the replica has no data.
    pub(crate) fn take(replica: &Replica) -> Result<Option<(AppliedRecord, Self)>, RaftError> {
        Ok(replica.applied_view()?.map(|(applied, descriptor, view)| {
            let (merging, safe_point) = (applied.merging, applied.safe_point);
            let (destroyed, data) = (applied.destroyed.clone(), SnapshotData::Local(view));
            (applied, Self { descriptor, merging, safe_point, destroyed, data })
        }))
    }

    /// Waits until all staged data, if any, is written.
    pub(crate) fn kept(&self) -> impl Future<Output = Result<(), RaftError>> + Send + use<> {
        let written = match &self.data {
            SnapshotData::Staged(staging) => Some(staging.written()),
            SnapshotData::Local(_) | SnapshotData::Received(_) => None,
        };
        async move {
            match written {
                Some(written) => written.await.map_err(|_| RaftError::Shutdown),
                None => Ok(()),
            }
        }
    }
}

/// Increments a gauge until it is dropped.
pub(crate) struct Counted<'a>(&'a Gauge);

impl<'a> Counted<'a> {
    pub(crate) fn one_more(gauge: &'a Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// True if the disk has space for `bytes` more, plus concurrent compactions. A write that fails for lack of space stops
/// the node.
pub(crate) fn has_space(engine: &dyn Engine, bytes: u64) -> bool {
    let space = engine.disk_space();
    space.capacity_bytes == 0 || bytes <= space.available_bytes / 5 * 4
}
