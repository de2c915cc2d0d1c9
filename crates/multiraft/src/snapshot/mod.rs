//! Raft snapshots: the data of a range at one applied index, for a member that needs compacted entries.
//!
//! Taking a snapshot reads only metadata; an engine snapshot pins the data until it is sent. The data travels as chunks
//! of puts, each with a checksum, in the transport's lowest class. The receiver writes them as table files, which
//! it ingests once the snapshot is complete, so an interrupted transfer changes nothing. A tiny snapshot stays in memory
//! and is installed as one batch.
//!
//! * [`chunk`]: the wire format.
//! * [`send`], [`receive`]: the two ends of a transfer.
//! * [`permits`]: the limits on sending.
//! * [`recipient`]: whether the receiver can get a snapshot, and how long the sender waits for it.
//! * [`staging`]: writing the table files.
//! * [`installation`]: ingesting them, and the recovery after a crash.
//! * [`staged_rows`]: installations that an older release began.

pub(crate) mod chunk;
#[cfg(test)]
pub(crate) mod fuzz;
pub(crate) mod installation;
mod permits;
pub(crate) mod receive;
mod recipient;
pub(crate) mod send;
mod staged_rows;
pub(crate) mod staging;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cribwork_engine::{Engine, EngineSnapshot};
use cribwork_types::pacer::Pacer;
use cribwork_types::{RangeDescriptor, RangeId, StoreId, Timestamp, WriteBatch};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use crate::error::RaftError;
use crate::format::destroyed::DestroyedSpans;
use crate::format::records::{AppliedRecord, Merging};
use crate::options::{MultiRaftOptions, SNAPSHOTS_RECEIVED_MAX};
use crate::registry::Registry;
use crate::replica::Replica;
use crate::snapshot::permits::Permits;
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
    pub(crate) destroyed: Option<Arc<DestroyedSpans>>,
    pub(crate) data: SnapshotData,
}

pub(crate) enum SnapshotData {
    /// Taken on this store, and still in the engine.
    Local(Arc<dyn EngineSnapshot>),
    /// Received into memory: puts, ordered by column family.
    Received(WriteBatch),
    /// Received into table files.
    Staged(Staging),
}

/// The snapshots that a store sends and receives, and the limits on them.
pub(crate) struct SnapshotManager {
    registry: Arc<Registry>,
    /// Snapshots being received, by sender and range. Small and large ones are limited separately.
    arriving: Mutex<HashMap<(StoreId, RangeId), Arriving>>,
    /// The limit on `arriving`, for each of the two sizes.
    received_max: AtomicUsize,
    permits: Permits,
    /// For each receiving store, the lock under which a sender waits for room on the link. It is fair, so the
    /// snapshots to one store take turns.
    links: Mutex<HashMap<StoreId, Arc<tokio::sync::Mutex<()>>>>,
    pacer: Pacer,
}

impl SnapshotManager {
    pub(crate) fn new(options: &MultiRaftOptions, registry: Arc<Registry>) -> Arc<Self> {
        Arc::new(Self {
            registry,
            arriving: Mutex::default(),
            received_max: AtomicUsize::new(SNAPSHOTS_RECEIVED_MAX),
            permits: Permits::default(),
            links: Mutex::default(),
            pacer: Pacer::new(options.snapshot_bytes_per_second, Duration::ZERO, Duration::ZERO),
        })
    }

    /// Drops what is kept for a peer that has left the cluster.
    pub(crate) fn forget(&self, peer: StoreId) {
        self.links.lock().remove(&peer);
    }

    /// Replaces the default limits. No snapshot may have been sent yet.
    pub(crate) fn set_limits(&self, sent_max: usize, received_max: usize) {
        self.received_max.store(received_max, Ordering::Relaxed);
        self.permits.set_limit(sent_max);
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

    /// Completes and syncs the snapshot's files, if it has any.
    pub(crate) fn kept(&self) -> impl Future<Output = Result<(), RaftError>> + Send + use<> {
        let written = match &self.data {
            SnapshotData::Staged(staging) => Some(staging.finish()),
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
