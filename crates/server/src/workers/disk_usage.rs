//! The disk usage monitor. While the disk is almost full, the store accepts no new data.
//!
//! A write that fails for lack of space stops the node, so the monitor keeps a *reserve* free. The reserve is for
//! deletes, commits and rollbacks, Raft's own entries, and RocksDB's compactions, which write new files before they
//! delete old ones. `cribwork_multiraft` decides which writes each level of [`DiskUsage`] allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_engine::{DiskSpace, Engine};
use cribwork_multiraft::{DiskUsage, MultiRaft};
use cribwork_types::Runtime;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::report_queue::ReportQueue;

/// Interval between checks. Even a fast disk writes less than half of the reserve in this time.
const PERIOD: Duration = Duration::from_millis(250);
/// The default reserve, in multiples of `engine.data-memtable`: enough for the memtables, the write-ahead log, and one
/// compaction of level 0 with the next level.
const RESERVE_MEMTABLES: u64 = 128;
/// The bounds of the default reserve. The memtables that the node chooses itself stay within them.
const RESERVE_BYTES_MIN: u64 = 1 << 30;
const RESERVE_BYTES_MAX: u64 = 8 << 30;
/// On a small file system, the default reserve is the capacity divided by this.
const RESERVE_DIVISOR: u64 = 20;
/// Stands for "no reserve configured".
const UNSET: u64 = u64::MAX;

/// The reserve unless one is configured.
fn default_reserve(memtable_bytes: u64, space: DiskSpace) -> u64 {
    let wanted = memtable_bytes.saturating_mul(RESERVE_MEMTABLES);
    wanted.clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX).min(space.capacity_bytes / RESERVE_DIVISOR)
}

/// Classifies disk usage, given the reserve and the previous level. For hysteresis, the level only improves once an
/// extra eighth of the reserve is free.
fn room(space: DiskSpace, reserve_bytes: u64, before: DiskUsage) -> DiskUsage {
    let of = |available_bytes: u64| match available_bytes {
        _ if space.capacity_bytes == 0 => DiskUsage::Enough,
        bytes if bytes < reserve_bytes / 4 => DiskUsage::Spent,
        bytes if bytes < reserve_bytes => DiskUsage::Reserve,
        _ => DiskUsage::Enough,
    };
    let now = of(space.available_bytes);
    match now < before {
        true => of(space.available_bytes.saturating_sub(reserve_bytes / 8)).min(before),
        false => now,
    }
}

/// Checks disk usage, and passes changes to the Raft groups and the store heartbeat.
pub(crate) struct DiskMonitor {
    engine: Arc<dyn Engine>,
    multi: MultiRaft,
    queue: Arc<ReportQueue>,
    runtime: Arc<dyn Runtime>,
    /// The setting `engine.data-memtable`.
    memtable_bytes: u64,
    reserve_bytes: AtomicU64,
    seen: Mutex<(DiskSpace, DiskUsage)>,
    available_bytes: Gauge,
    full: Gauge,
}

impl DiskMonitor {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        multi: MultiRaft,
        queue: Arc<ReportQueue>,
        runtime: Arc<dyn Runtime>,
        memtable_bytes: u64,
        registry: &mut Registry,
    ) -> Arc<Self> {
        let (available_bytes, full) = (Gauge::default(), Gauge::default());
        let help = "Bytes available on the file system of the store";
        registry.register("cribwork_disk_available_bytes", help, available_bytes.clone());
        let help =
            "1 while only the reserve is free, 2 while most of the reserve is used too, else 0";
        registry.register("cribwork_disk_full", help, full.clone());
        let (reserve_bytes, seen) = (AtomicU64::new(UNSET), Mutex::default());
        let monitor = Self {
            engine,
            multi,
            queue,
            runtime,
            memtable_bytes,
            reserve_bytes,
            seen,
            available_bytes,
            full,
        };
        monitor.check();
        Arc::new(monitor)
    }

    /// Checks once per period. Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.runtime.sleep(PERIOD) => self.check(),
            }
        }
    }

    /// Sets the reserve. `None` selects the default.
    pub(crate) fn set_reserve(&self, bytes: Option<u64>) {
        let bytes = bytes.map_or(UNSET, |bytes| bytes.min(UNSET - 1));
        if self.reserve_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            self.check();
        }
    }

    /// Capacity and free space at the last check.
    pub(crate) fn space(&self) -> DiskSpace {
        self.seen.lock().0
    }

    /// True if this store accepts no new data.
    pub(crate) fn is_full(&self) -> bool {
        self.seen.lock().1 != DiskUsage::Enough
    }

    /// True if less than twice the reserve is free.
    pub(crate) fn is_low(&self) -> bool {
        let space = self.space();
        space.capacity_bytes > 0 && space.available_bytes / 2 < self.reserve_bytes(space)
    }

    /// The free space, if the file system tells its size.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let space = self.space();
        (space.capacity_bytes > 0).then_some(space.available_bytes)
    }

    pub(crate) fn reserve_bytes(&self, space: DiskSpace) -> u64 {
        match self.reserve_bytes.load(Ordering::Relaxed) {
            UNSET => default_reserve(self.memtable_bytes, space),
            bytes => bytes,
        }
    }

    fn check(&self) {
        let space = self.engine.disk_space();
        let reserve_bytes = self.reserve_bytes(space);
        let mut seen = self.seen.lock();
        let (before, now) = (seen.1, room(space, reserve_bytes, seen.1));
        *seen = (space, now);
        self.available_bytes.set(i64::try_from(space.available_bytes).unwrap_or(i64::MAX));
        if now == before {
            return;
        }
        self.full.set(now as i64);
        self.multi.set_disk_usage(now);
        // The placement leader moves leaderships away, and informs the other stores.
        self.queue.send_soon();
        let available = space.available_bytes;
        match now {
            DiskUsage::Enough => tracing::info!(available, "the disk has free space again"),
            DiskUsage::Reserve => {
                tracing::warn!(
                    available,
                    reserve_bytes,
                    "the disk is full: rejecting new data until space is freed"
                );
            }
            DiskUsage::Spent => {
                tracing::error!(
                    available,
                    reserve_bytes,
                    "the disk is full, and most of the reserve is used"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(available_bytes: u64) -> DiskSpace {
        DiskSpace { capacity_bytes: 10_000, available_bytes }
    }

    #[test]
    fn the_default_reserve_follows_the_memtables_within_a_part_of_the_disk() {
        let gib = |(memtable_mib, disk_gib): (u64, u64)| {
            let space = DiskSpace { capacity_bytes: disk_gib << 30, available_bytes: 0 };
            default_reserve(memtable_mib << 20, space) >> 30
        };
        assert_eq!([(2, 1000), (16, 1000), (256, 1000), (64, 60)].map(gib), [1, 2, 8, 3]);
    }

    #[test]
    fn a_disk_counts_as_full_when_only_the_reserve_is_left() {
        let fresh = |available| room(space(available), 800, DiskUsage::Enough);
        assert_eq!([800, 799, 200, 199, 0].map(fresh), {
            use DiskUsage::{Enough, Reserve, Spent};
            [Enough, Reserve, Reserve, Spent, Spent]
        });
        assert_eq!(
            room(DiskSpace::default(), 800, DiskUsage::Enough),
            DiskUsage::Enough,
            "unknown"
        );
        assert_eq!(room(space(0), 0, DiskUsage::Spent), DiskUsage::Enough, "without a reserve");
    }

    #[test]
    fn the_disk_level_improves_with_hysteresis() {
        let after = |before, available| room(space(available), 800, before);
        assert_eq!(after(DiskUsage::Reserve, 899), DiskUsage::Reserve);
        assert_eq!(after(DiskUsage::Reserve, 900), DiskUsage::Enough);
        assert_eq!(after(DiskUsage::Spent, 299), DiskUsage::Spent);
        assert_eq!(after(DiskUsage::Spent, 300), DiskUsage::Reserve);
        assert_eq!(after(DiskUsage::Spent, 850), DiskUsage::Reserve);
        assert_eq!(after(DiskUsage::Spent, 5000), DiskUsage::Enough);
    }
}
