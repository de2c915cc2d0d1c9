//! The consistency check: all replicas of a range checksum their data at the same log index.
//!
//! The leader proposes a checksum entry. On applying it, each replica ends the apply batch, takes an engine snapshot,
//! and computes the checksums in the background. The results describe the same state of the range, whenever each store
//! gets there, so they differ only if the replicas do. TiKV and CockroachDB check consistency the same way.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cribwork_engine::EngineSnapshot;
use cribwork_types::{Cf, RangeDescriptor, RangeId, ReplicaId, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::apply::Applier;
use crate::context::StoreContext;
use crate::error::RaftError;
use crate::format::keys::data_spans;
use crate::machine::checksum::RowChecksum;
use crate::replica::Replica;

/// The number of results that a node keeps. Older ones are dropped.
const KEPT_MAX: usize = 1024;
/// The number of checksums that a node computes concurrently. Each holds an engine snapshot.
const RUNNING_MAX: usize = 8;
/// The rows, and bytes, after which a checksum task yields.
const ROWS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 256 << 10;
/// The pause between two checks of a replica's applied index.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

/// Why a replica has no checksum yet, if it has read further while the caller waited. The caller may ask again.
#[doc(hidden)]
pub const CHECKSUM_UNDER_WAY: &str = "it is still reading the range for its checksum";

/// The checksums of one replica at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CfChecksums {
    /// The replica.
    pub replica: ReplicaId,
    /// For each column family of the range: a CRC-32C over all keys and values, with the row count in the upper 32
    /// bits. [`Cf::Meta`] is listed for the placement group, and for a range that has rows of a namespace.
    pub sums: Vec<(Cf, u64)>,
}

#[derive(Clone, Debug)]
enum Slot {
    /// Counts the steps of the scan.
    Running(Arc<AtomicU64>),
    Done(CfChecksums),
    Failed(String),
}

/// The checksums that this node is computing or has computed recently.
#[derive(Default)]
pub(crate) struct ConsistencyChecker {
    /// By range and index, oldest first.
    kept: Mutex<VecDeque<((RangeId, u64), Slot)>>,
    running: AtomicUsize,
    changed: Notify,
}

impl ConsistencyChecker {
    /// Registers the checksum entry at `index`, which is about to be applied.
    pub(crate) fn expect(&self, range: RangeId, index: u64) {
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(((range, index), Slot::Running(Arc::default())));
    }

    fn settle(&self, range: RangeId, index: u64, slot: Slot) {
        let mut kept = self.kept.lock();
        if let Some((_, old)) = kept.iter_mut().rev().find(|(at, _)| *at == (range, index)) {
            *old = slot;
        }
        drop(kept);
        self.changed.notify_waiters();
    }

    fn get(&self, range: RangeId, index: u64) -> Option<Slot> {
        let kept = self.kept.lock();
        kept.iter().rev().find(|(at, _)| *at == (range, index)).map(|(_, slot)| slot.clone())
    }

    /// The count of the steps of a running checksum.
    fn steps(&self, range: RangeId, index: u64) -> Arc<AtomicU64> {
        match self.get(range, index) {
            Some(Slot::Running(steps)) => steps,
            _ => Arc::default(),
        }
    }
}

impl Applier {
    /// Waits at most `limit` for the checksum of the local replica of `range` at `index`.
    pub(crate) async fn checksum_at(
        &self,
        range: RangeId,
        index: u64,
        limit: Duration,
    ) -> Result<CfChecksums, RaftError> {
        let context = &self.context;
        let refused = |why: &str| Err(RaftError::Refused { range, why: why.to_owned() });
        let deadline = context.runtime.now() + limit;
        let steps_before = self.checker.steps(range, index).load(Ordering::Relaxed);
        loop {
            let changed = self.checker.changed.notified();
            let missing = RaftError::RangeNotFound { range, store: context.options.store };
            let applied = self.registry.replica(range).ok_or(missing)?.applied_index();
            match self.checker.get(range, index) {
                Some(Slot::Done(sums)) => return Ok(sums),
                Some(Slot::Failed(why)) => return refused(&why),
                None if applied >= index => {
                    return refused("it computed no checksum at that log index");
                }
                Some(Slot::Running(steps))
                    if context.runtime.now() >= deadline
                        && steps.load(Ordering::Relaxed) > steps_before =>
                {
                    return refused(CHECKSUM_UNDER_WAY);
                }
                _ if context.runtime.now() >= deadline => {
                    return refused("timed out waiting for its checksum");
                }
                _ => {}
            }
            // Poll, because a snapshot can pass the entry without a notification.
            let _ = context.runtime.timeout(CHECK_PAUSE, changed).await;
        }
    }

    /// Starts computing the checksums of `replica` in the background. The apply task calls this when exactly the
    /// entries up to `index` are written.
    pub(crate) fn start_checksum(self: &Arc<Self>, replica: &Arc<Replica>, index: u64) {
        let range = replica.range_id();
        if self.checker.running.fetch_add(1, Ordering::AcqRel) >= RUNNING_MAX {
            self.checker.running.fetch_sub(1, Ordering::AcqRel);
            let why = "too many consistency checks are running".to_owned();
            return self.checker.settle(range, index, Slot::Failed(why));
        }
        let mut running = Running { applier: self.clone(), range, index, result: None };
        let (snapshot, descriptor) = (self.context.engine.snapshot(), replica.descriptor());
        let (id, steps) = (replica.replica_id(), self.checker.steps(range, index));
        let compute = async move {
            let sums = sums(&running.applier.context, &*snapshot, &descriptor, &steps).await;
            drop(snapshot);
            running.result = Some(match sums {
                Ok(sums) => Slot::Done(CfChecksums { replica: id, sums }),
                Err(error) => Slot::Failed(error.to_string()),
            });
            drop(running);
        };
        // The checksum reads the whole range from disk, so it gets a thread.
        self.context.runtime.spawn_worker("checksum", Box::pin(compute));
    }
}

/// Counts a checksum as running, and publishes its result when dropped: a failure, if its thread never ran.
struct Running {
    applier: Arc<Applier>,
    range: RangeId,
    index: u64,
    result: Option<Slot>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let slot = self.result.take().unwrap_or_else(|| Slot::Failed("it did not run".to_owned()));
        self.applier.checker.running.fetch_sub(1, Ordering::AcqRel);
        self.applier.checker.settle(self.range, self.index, slot);
    }
}

async fn sums(
    context: &StoreContext,
    snapshot: &dyn EngineSnapshot,
    descriptor: &RangeDescriptor,
    steps: &AtomicU64,
) -> Result<Vec<(Cf, u64)>, RaftError> {
    let mut all = Vec::new();
    for (cf, span) in data_spans(descriptor) {
        let mut sum = RowChecksum::default();
        let mut cursor = snapshot.uncached_cursor(cf, &span);
        let (mut found, mut rows, mut bytes) = (cursor.seek_to_first()?, 0, 0);
        while found {
            sum.row(cursor.key(), cursor.value());
            (rows, bytes) = (rows + 1, bytes + cursor.key().len() + cursor.value().len());
            if rows >= ROWS_AT_ONCE || bytes >= BYTES_AT_ONCE {
                (rows, bytes) = (0, 0);
                steps.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                if context.is_stopping() {
                    return Err(RaftError::Shutdown);
                }
            }
            found = cursor.next()?;
        }
        // Builds without namespaces list `meta` only for the placement group, and the lists are compared whole.
        if cf != Cf::Meta || descriptor.id == RangeId::PLACEMENT || sum.value() != 0 {
            all.push((cf, sum.value()));
        }
    }
    Ok(all)
}
