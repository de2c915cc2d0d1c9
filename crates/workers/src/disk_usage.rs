//! The disk usage monitor. While the disk is almost full, the store accepts no new data.
//!
//! A write that fails for lack of space stops the node, so the monitor keeps a *reserve* free. The reserve is for
//! deletes, commits and rollbacks, Raft's own entries, and RocksDB's compactions, which write new files before they
//! delete old ones. It grows while the engine needs more for its pending flushes and compactions.
//! `cribwork_multiraft` decides which writes each level of [`DiskUsage`] allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_engine::{DiskSpace, Engine};
use cribwork_multiraft::{DiskUsage, MultiRaft};
use cribwork_types::scale::scaled;
use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::report_queue::ReportQueue;

/// Interval between checks.
const PERIOD: Duration = Duration::from_millis(250);
/// The same from [`NEAR_BYTES`] above the reserve on, because a fast disk could use up a small reserve in one period.
const NEAR_PERIOD: Duration = Duration::from_millis(50);
const NEAR_BYTES: u64 = 1 << 30;
/// The default reserve, in multiples of `engine.data-memtable`: enough for the memtables, the write-ahead log, and one
/// compaction of level 0 with the next level.
const RESERVE_MEMTABLES: u64 = 128;
/// The bounds of the default reserve. The memtables that the node chooses itself stay within them.
const RESERVE_BYTES_MIN: u64 = 1 << 30;
const RESERVE_BYTES_MAX: u64 = 8 << 30;
/// On a small file system, the default reserve is the capacity divided by this.
const RESERVE_DIVISOR: u64 = 20;
/// But it is at least this, up to a quarter of the capacity: clients write as fast to a small disk as to a large one.
const SMALL_RESERVE_BYTES: u64 = 128 << 20;
/// The Raft logs take at most this much, and at most the capacity divided by the second limit.
const LOG_BUDGET_BYTES_MAX: u64 = 256 << 30;
const LOG_BUDGET_DIVISOR: u64 = 8;
/// They may always take the reserve divided by this.
const LOG_RESERVE_DIVISOR: u64 = 4;
/// Stands for "no reserve configured".
const UNSET: u64 = u64::MAX;

/// The reserve unless one is configured.
fn default_reserve(memtable_bytes: u64, space: DiskSpace) -> u64 {
    let wanted = memtable_bytes.saturating_mul(RESERVE_MEMTABLES);
    let least = SMALL_RESERVE_BYTES.min(space.capacity_bytes / 4);
    let part = (space.capacity_bytes / RESERVE_DIVISOR).max(least);
    scaled(wanted.clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)).min(part)
}

/// The space for the Raft logs, which take `log_bytes` now. They borrow half of what is free beyond twice the reserve,
/// and so give it back before the disk is full.
fn log_budget(space: DiskSpace, reserve_bytes: u64, log_bytes: u64) -> u64 {
    if space.capacity_bytes == 0 {
        return LOG_BUDGET_BYTES_MAX;
    }
    let unused = space.available_bytes.saturating_add(log_bytes);
    let borrowed = unused.saturating_sub(reserve_bytes.saturating_mul(2)) / 2;
    let most = scaled(LOG_BUDGET_BYTES_MAX).min(space.capacity_bytes / LOG_BUDGET_DIVISOR);
    borrowed.max(reserve_bytes / LOG_RESERVE_DIVISOR).min(most)
}

/// The result of a check.
#[derive(Clone, Copy, Default)]
struct Seen {
    space: DiskSpace,
    /// The configured or the default reserve. Zero turns all limits off.
    reserve_bytes: u64,
    /// What the engine needs for its pending flushes and compactions.
    needed_bytes: u64,
    usage: DiskUsage,
}

impl Seen {
    /// With less free space, the store stops replicating too.
    fn spent_below(&self) -> u64 {
        match self.reserve_bytes {
            0 => 0,
            reserve_bytes => self.needed_bytes.max(reserve_bytes / 4),
        }
    }

    /// With less free space, the store accepts no new data.
    fn full_below(&self) -> u64 {
        self.spent_below().saturating_add(self.reserve_bytes / 4).max(self.reserve_bytes)
    }

    /// True if less than `bytes` can be written before the disk is full.
    fn is_full_after(&self, bytes: u64) -> bool {
        self.space.capacity_bytes > 0
            && self.space.available_bytes < self.full_below().saturating_add(bytes)
    }

    /// The level that follows `self.usage`. For hysteresis, it only improves once an extra eighth of the reserve is
    /// free.
    fn next_usage(&self) -> DiskUsage {
        let of = |available_bytes: u64| match available_bytes {
            _ if self.space.capacity_bytes == 0 => DiskUsage::Enough,
            bytes if bytes < self.spent_below() => DiskUsage::Spent,
            bytes if bytes < self.full_below() => DiskUsage::Reserve,
            _ => DiskUsage::Enough,
        };
        let available_bytes = self.space.available_bytes;
        let now = of(available_bytes);
        match now < self.usage {
            true => of(available_bytes.saturating_sub(self.reserve_bytes / 8)).min(self.usage),
            false => now,
        }
    }

    /// The time until the next check.
    fn period(&self) -> Duration {
        match self.usage < DiskUsage::Spent && self.is_full_after(NEAR_BYTES) {
            true => NEAR_PERIOD,
            false => PERIOD,
        }
    }
}

/// Checks disk usage, and passes changes to the Raft groups and the store heartbeat.
pub struct DiskMonitor {
    engine: Arc<dyn Engine>,
    multi: MultiRaft,
    queue: Arc<ReportQueue>,
    runtime: Arc<dyn Runtime>,
    /// The setting `engine.data-memtable`.
    memtable_bytes: u64,
    reserve_bytes: AtomicU64,
    seen: Mutex<Seen>,
    available_bytes: Gauge,
    full: Gauge,
    log_bytes: Gauge,
    log_budget_bytes: Gauge,
}

impl DiskMonitor {
    pub fn new(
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
        let (log_bytes, log_budget_bytes) = (Gauge::default(), Gauge::default());
        let help = "Bytes of the Raft logs of all replicas";
        registry.register("cribwork_raft_log_bytes", help, log_bytes.clone());
        let help = "Bytes that the Raft logs may take, for members that are down";
        registry.register("cribwork_raft_log_budget_bytes", help, log_budget_bytes.clone());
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
            log_bytes,
            log_budget_bytes,
        };
        monitor.check();
        Arc::new(monitor)
    }

    /// Checks once per period, on the blocking pool, because the disk may hang. Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let multi = self.multi.clone();
        self.runtime.spawn(self.runtime.run_blocking(Box::new(move || multi.measure_logs())));
        loop {
            let period = self.seen.lock().period();
            if stop.run_until_cancelled(self.runtime.sleep(period)).await.is_none() {
                return;
            }
            let monitor = self.clone();
            self.runtime.blocking(move || monitor.check()).await;
        }
    }

    /// Sets the reserve. `None` selects the default.
    pub(crate) fn set_reserve(&self, bytes: Option<u64>) {
        let bytes = bytes.map_or(UNSET, |bytes| bytes.min(UNSET - 1));
        if self.reserve_bytes.swap(bytes, Ordering::Relaxed) != bytes {
            self.classify(&mut self.seen.lock());
        }
    }

    /// Capacity and free space at the last check.
    pub(crate) fn space(&self) -> DiskSpace {
        self.seen.lock().space
    }

    /// True if this store accepts no new data.
    pub(crate) fn is_full(&self) -> bool {
        self.seen.lock().usage != DiskUsage::Enough
    }

    /// True if most of the reserve is used too.
    pub(crate) fn is_spent(&self) -> bool {
        self.seen.lock().usage == DiskUsage::Spent
    }

    /// True if the disk is full, or less than another reserve away from it.
    pub(crate) fn is_low(&self) -> bool {
        let seen = self.seen.lock();
        seen.is_full_after(seen.reserve_bytes)
    }

    /// As [`Self::is_low`], but a store of only `used_bytes` counts as low only if as much again would fill the disk.
    pub(crate) fn is_threatened_by(&self, used_bytes: u64) -> bool {
        let seen = self.seen.lock();
        seen.is_full_after(seen.reserve_bytes.min(used_bytes))
    }

    /// The free space, if the file system tells its size.
    pub fn free_bytes(&self) -> Option<u64> {
        let space = self.space();
        (space.capacity_bytes > 0).then_some(space.available_bytes)
    }

    /// The reserve in effect, which includes what the engine needs.
    pub fn reserve_bytes(&self) -> u64 {
        self.seen.lock().full_below()
    }

    /// May wait for the disk, but holds no lock meanwhile.
    fn check(&self) {
        let (needed_bytes, space) = (self.engine.fit_compactions(), self.engine.disk_space());
        let mut seen = self.seen.lock();
        (seen.space, seen.needed_bytes) = (space, needed_bytes);
        self.classify(&mut seen);
        // A reserve of zero turns the limits on writes off, but the logs still need one.
        let reserve_bytes = seen.full_below().max(default_reserve(self.memtable_bytes, space));
        let log_bytes = self.multi.log_bytes();
        let budget_bytes = log_budget(space, reserve_bytes, log_bytes);
        self.multi.set_log_budget(budget_bytes);
        self.log_bytes.set(log_bytes as i64);
        self.log_budget_bytes.set(budget_bytes as i64);
    }

    /// Updates the reserve and the level in `seen`, and passes a new level on.
    fn classify(&self, seen: &mut Seen) {
        let space = seen.space;
        seen.reserve_bytes = match self.reserve_bytes.load(Ordering::Relaxed) {
            UNSET => default_reserve(self.memtable_bytes, space),
            bytes => bytes,
        };
        let (before, now) = (seen.usage, seen.next_usage());
        seen.usage = now;
        self.available_bytes.set(i64::try_from(space.available_bytes).unwrap_or(i64::MAX));
        if now == before {
            return;
        }
        self.full.set(now as i64);
        self.multi.set_disk_usage(now);
        // The placement leader moves leaderships away, and informs the other stores.
        self.queue.send_soon();
        let (available, reserve_bytes) = (space.available_bytes, seen.full_below());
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

    #[test]
    fn logs_borrow_free_space_and_give_it_back_before_the_disk_is_full() {
        let budget_gib = |available_gib: u64, log_gib: u64| {
            let space = DiskSpace { capacity_bytes: 1 << 40, available_bytes: available_gib << 30 };
            log_budget(space, 8 << 30, log_gib << 30) >> 30
        };
        assert_eq!(budget_gib(1000, 0), 128);
        assert_eq!([budget_gib(116, 0), budget_gib(66, 50)], [50; 2], "it depends on the logs");
        assert_eq!([budget_gib(16, 0), budget_gib(0, 0)], [2; 2]);
    }

    fn space(available_bytes: u64) -> DiskSpace {
        DiskSpace { capacity_bytes: 10_000, available_bytes }
    }

    fn room(space: DiskSpace, reserve_bytes: u64, usage: DiskUsage) -> DiskUsage {
        Seen { space, reserve_bytes, needed_bytes: 0, usage }.next_usage()
    }

    #[test]
    fn a_small_disk_keeps_a_larger_part_free() {
        let mib = |disk_mib: u64| {
            let space = DiskSpace { capacity_bytes: disk_mib << 20, available_bytes: 0 };
            default_reserve(48 << 20, space) >> 20
        };
        assert_eq!([256, 1024, 4000].map(mib), [64, 128, 200]);
    }

    #[test]
    fn the_reserve_covers_what_the_engine_has_yet_to_write() {
        use DiskUsage::{Enough, Reserve, Spent};
        let usage = |reserve_bytes, available| {
            Seen { space: space(available), reserve_bytes, needed_bytes: 3000, usage: Enough }
                .next_usage()
        };
        let levels = [3200, 3199, 3000, 2999].map(|available| usage(800, available));
        assert_eq!(levels, [Enough, Reserve, Reserve, Spent]);
        assert_eq!(usage(0, 1), Enough, "without a reserve");
    }

    #[test]
    fn checks_are_more_frequent_near_the_reserve() {
        let period = |available| {
            Seen { space: space(available), reserve_bytes: 800, ..Seen::default() }.period()
        };
        assert_eq!([NEAR_BYTES + 800, NEAR_BYTES].map(period), [PERIOD, NEAR_PERIOD]);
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
