//! Keeps flushes and compactions within the disk (docs/decisions/0016).
//!
//! A compaction writes its output before it deletes its input. The largest is the one out of level 0, which takes all
//! of that level and of the next. Each of the others takes one file and the few below it.

use std::path::Path;

use cribwork_types::Cf;
use parking_lot::Mutex;
use rocksdb::{Options, properties};

use super::database::Database;
use crate::{DiskSpace, EngineOptions};

/// A data memtable takes at most the volume divided by this. Level 0 and the next level hold 96 of them when they are
/// compacted, so flushes and compactions then need about an eighth of the volume.
const MEMTABLES_PER_VOLUME: u64 = 1024;
/// No volume shrinks a data memtable below this.
const MEMTABLE_BYTES_MIN: u64 = 256 << 10;
/// RocksDB allocates a little over two data memtables ahead for the write-ahead log, and less for a table file.
const MARGIN_MEMTABLES: u64 = 4;
/// Large values that a compaction moves to blob files lose their compression, and grow by at most their size divided by
/// this. Those that compress better are not moved.
const EXPANSION_DIVISOR: u64 = 3;
/// What it allocates ahead for the manifest that each start creates.
const MANIFEST_BYTES: u64 = 4 << 20;

/// The file system that holds `path`.
pub(super) fn volume(path: &Path) -> DiskSpace {
    rustix::fs::statvfs(path).map_or(DiskSpace::default(), |system| DiskSpace {
        capacity_bytes: system.f_blocks.saturating_mul(system.f_frsize),
        available_bytes: system.f_bavail.saturating_mul(system.f_frsize),
    })
}

impl EngineOptions {
    /// Lowers the sizes of the memtables and of the write-ahead log to what suits the volume of `dir`, which need not
    /// exist yet. Table files and levels follow the memtables.
    #[doc(hidden)]
    pub fn within_volume_of(self, dir: &Path) -> Self {
        let dir = std::path::absolute(dir).unwrap_or_default();
        match dir.ancestors().map(volume).find(|disk| disk.capacity_bytes > 0) {
            Some(disk) => self.within(disk.capacity_bytes),
            None => self,
        }
    }

    /// The limits have the proportions of the defaults.
    fn within(self, capacity_bytes: u64) -> Self {
        let unit = (capacity_bytes / MEMTABLES_PER_VOLUME).max(MEMTABLE_BYTES_MIN);
        let at_most = |bytes: usize, units: u64| (bytes as u64).min(units * unit) as usize;
        Self {
            raft_memtable_bytes: at_most(self.raft_memtable_bytes, 2),
            data_memtable_bytes: at_most(self.data_memtable_bytes, 1),
            memtables_bytes_max: at_most(self.memtables_bytes_max, 12),
            wal_bytes_max: self.wal_bytes_max.min(16 * unit),
            ..self
        }
    }
}

/// Pauses the automatic compactions of a column family while its largest one would not fit.
pub(super) struct SpaceGuard {
    margin_bytes: u64,
    /// Indexed by column family.
    paused: Mutex<[bool; Cf::ALL.len()]>,
}

impl SpaceGuard {
    /// For a database of `used_bytes` that is about to be opened with `families`. RocksDB starts to compact at once, so
    /// all start paused unless a copy of the whole database would fit.
    pub(super) fn new(
        options: &EngineOptions,
        families: &mut [Options],
        used_bytes: u64,
        disk: DiskSpace,
    ) -> Self {
        let memtables = MARGIN_MEMTABLES.saturating_mul(options.data_memtable_bytes as u64);
        let margin_bytes = memtables.saturating_add(MANIFEST_BYTES);
        let is_tight = used_bytes > free_beyond(disk, margin_bytes);
        families.iter_mut().for_each(|family| family.set_disable_auto_compactions(is_tight));
        Self { margin_bytes, paused: Mutex::new([is_tight; Cf::ALL.len()]) }
    }

    /// The space that no compaction may take: that for flushing all memtables, now or at the next start.
    fn flush_bytes(&self, database: &Database) -> u64 {
        let memtables =
            Cf::ALL.map(|cf| database.property(cf, properties::CUR_SIZE_ALL_MEM_TABLES));
        memtables.into_iter().fold(self.margin_bytes, u64::saturating_add)
    }

    /// The most that a compaction may write.
    pub(super) fn room(&self, database: &Database, disk: DiskSpace) -> u64 {
        free_beyond(disk, self.flush_bytes(database))
    }

    pub(super) fn is_any_paused(&self) -> bool {
        self.paused.lock().contains(&true)
    }

    /// [`Engine::fit_compactions`](crate::Engine::fit_compactions).
    pub(super) fn fit(&self, database: &Database, disk: DiskSpace) -> u64 {
        let mut paused = self.paused.lock();
        let flush_bytes = self.flush_bytes(database);
        let (room, mut largest) = (free_beyond(disk, flush_bytes), 0_u64);
        for cf in Cf::ALL {
            let mut bytes = level0_compaction_bytes(database, cf);
            if database.separation.is_separating(cf) {
                bytes += bytes / EXPANSION_DIVISOR;
            }
            largest = largest.max(bytes);
            let pauses = bytes > room;
            if std::mem::replace(&mut paused[cf as usize], pauses) == pauses {
                continue;
            }
            if pauses {
                let family = cf.name();
                tracing::warn!(family, bytes, room, "compactions wait for free disk space");
            }
            database.set_flag(cf, "disable_auto_compactions", pauses);
        }
        // What is flushed also adds to the next compaction.
        largest.saturating_add(flush_bytes.saturating_mul(2))
    }
}

/// The free space beyond `kept_bytes`. It has no limit if the file system does not tell its size.
fn free_beyond(disk: DiskSpace, kept_bytes: u64) -> u64 {
    match disk.capacity_bytes {
        0 => u64::MAX,
        _ => disk.available_bytes.saturating_sub(kept_bytes),
    }
}

/// The size of level 0 and of the level that it is compacted into, each to the nearest MiB.
pub(super) fn level0_compaction_bytes(database: &Database, cf: Cf) -> u64 {
    let base = database.property(cf, properties::BASE_LEVEL);
    let table = database.db.property_value_cf(&database.family(cf), properties::LEVELSTATS);
    let table = table.ok().flatten().unwrap_or_default();
    // Below its heading, each row has a level, its files and its MiB.
    let bytes_of = |row: &str| {
        let mut numbers = row.split_whitespace().map(|cell| cell.parse::<u64>().ok());
        let (level, mib) = (numbers.next()??, numbers.nth(1)??);
        (level == 0 || level == base).then_some(mib << 20)
    };
    table.lines().filter_map(bytes_of).sum()
}

#[cfg(test)]
mod tests {
    use cribwork_types::{KeyRange, SplitMix64, WriteBatch};
    use rocksdb::WaitForCompactOptions;

    use super::*;
    use crate::{Engine, RocksEngine};

    const MIB: u64 = 1 << 20;

    /// Writes 2 MiB that cannot be compressed, always under the same keys.
    fn fill(engine: &RocksEngine, cf: Cf) {
        let (mut batch, mut random) = (WriteBatch::new(), SplitMix64::new(1));
        for key in 0..32_u8 {
            let value = (0..8192).flat_map(|_| random.next_u64().to_be_bytes());
            batch.put(cf, vec![key; 16], value.collect::<Vec<_>>());
        }
        engine.write(&batch).unwrap();
    }

    /// A disk that has `bytes` free beyond the engine's margin.
    fn disk(engine: &RocksEngine, bytes: u64) -> DiskSpace {
        DiskSpace { capacity_bytes: 1 << 40, available_bytes: engine.guard.margin_bytes + bytes }
    }

    #[test]
    fn buffers_shrink_on_a_small_volume_and_never_grow() {
        let sizes = |capacity_mib: u64| {
            let it = EngineOptions::default().within(capacity_mib * MIB);
            let sizes = [it.raft_memtable_bytes, it.data_memtable_bytes, it.memtables_bytes_max];
            (sizes.map(|bytes| bytes >> 10), it.wal_bytes_max >> 10)
        };
        assert_eq!(sizes(1024), ([2048, 1024, 12 * 1024], 16 * 1024));
        assert_eq!(sizes(1), ([512, 256, 3072], 4096));
        for capacity_bytes in [16 << 30, u64::MAX] {
            assert_eq!(EngineOptions::default().within(capacity_bytes), EngineOptions::default());
        }
        let dir = tempfile::tempdir().unwrap();
        let huge = || EngineOptions { wal_bytes_max: u64::MAX, ..EngineOptions::default() };
        assert_ne!(huge().within_volume_of(&dir.path().join("not/yet")), huge());
    }

    #[test]
    fn the_needed_space_covers_the_memtables_and_then_their_files() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let needed_mib = || (engine.fit_compactions() - 2 * engine.guard.margin_bytes) / MIB;
        assert_eq!(needed_mib(), 0);
        fill(&engine, Cf::Raw);
        assert!(needed_mib() >= 4, "a flush, and the compaction of its file");
        engine.compact(Cf::Raw, &KeyRange::all()).unwrap();
        fill(&engine, Cf::Raw);
        engine.flush().unwrap();
        assert_eq!(level0_compaction_bytes(&engine.database, Cf::Raw), 4 * MIB);
        assert!(needed_mib() >= 4, "level 0 and the next level");
    }

    #[test]
    fn automatic_compactions_wait_until_they_fit() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let database = &engine.database;
        let level0_files = || {
            database.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
            database.property(Cf::Write, properties::num_files_at_level(0))
        };
        for _ in 0..5 {
            fill(&engine, Cf::Write);
            engine.flush().unwrap();
            engine.guard.fit(database, disk(&engine, MIB));
        }
        assert_eq!(level0_files(), 5, "a compaction ran without space for it");
        engine.guard.fit(database, disk(&engine, 64 * MIB));
        assert_eq!(level0_files(), 0);
    }

    #[test]
    fn a_store_without_room_for_a_copy_of_itself_starts_paused() {
        let starts_paused = |used_bytes, capacity_bytes| {
            let disk = DiskSpace { capacity_bytes, available_bytes: 100 * MIB };
            SpaceGuard::new(&EngineOptions::small(), &mut [], used_bytes, disk).is_any_paused()
        };
        assert!(starts_paused(95 * MIB, 1 << 30));
        assert!(!starts_paused(50 * MIB, 1 << 30));
        assert!(!starts_paused(95 * MIB, 0), "the size of the disk is unknown");
    }

    #[test]
    fn a_manual_compaction_needs_space_only_for_the_live_rows() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::small()).unwrap();
        let (all, tight) = (KeyRange::all(), disk(&engine, MIB));
        fill(&engine, Cf::Raw);
        engine.flush().unwrap();
        engine.compact_within(Cf::Raw, &all, tight).unwrap();
        assert_eq!(engine.database.property(Cf::Raw, properties::num_files_at_level(0)), 1);
        assert_eq!(engine.take_deleted_spans(Cf::Raw), [KeyRange::all()], "it is tried again");

        let mut batch = WriteBatch::new();
        batch.delete_range(Cf::Raw, KeyRange::new(vec![1], ""));
        engine.write(&batch).unwrap();
        engine.compact_within(Cf::Raw, &all, tight).unwrap();
        assert!(engine.approximate_size_bytes(Cf::Raw, &all) < MIB / 4);
    }
}
