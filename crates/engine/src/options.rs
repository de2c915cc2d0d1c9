//! The engine's tunable sizes.

use cribwork_types::Cf;
use cribwork_types::scale::scaled;

/// How much memory and disk the engine may take. The defaults suit a node with 2 cores and 4 GiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineOptions {
    /// Size of the block cache shared by all column families, in bytes. Includes index and filter blocks.
    pub block_cache_bytes: usize,
    /// Memtable size of the `raft` column family, in bytes. Larger than the others, so that most log entries are purged
    /// before a flush and never need compaction.
    pub raft_memtable_bytes: usize,
    /// Memtable size of the other column families, in bytes; doubled for raw and long transactional values. Kept small,
    /// because the skip list search is the largest CPU cost of a write and grows with the memtable.
    pub data_memtable_bytes: usize,
    /// Limit on all memtables together, in bytes. Above it, RocksDB flushes the largest.
    pub memtables_bytes_max: usize,
    /// Limit on the write-ahead log, in bytes. Above it, RocksDB flushes the column families that pin the oldest file.
    pub wal_bytes_max: u64,
    /// Threads that flush and compact.
    pub background_jobs: i32,
    /// Upper limit of the auto-tuned rate limiter for flushes and compactions, in bytes per second. Unthrottled bursts
    /// would delay the log's fsyncs. After an idle minute the limiter starts at a twentieth of this and needs another
    /// minute to ramp up, so a twentieth must be enough for a sudden load or writes stall.
    pub background_bytes_per_s_max: u64,
    /// Table files kept open.
    pub open_files_max: i32,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 128 << 20,
            raft_memtable_bytes: 32 << 20,
            data_memtable_bytes: 16 << 20,
            memtables_bytes_max: 192 << 20,
            wal_bytes_max: 256 << 20,
            background_jobs: 2,
            background_bytes_per_s_max: 1 << 30,
            open_files_max: 2048,
        }
    }
}

impl EngineOptions {
    /// Small sizes, for many stores in one process (tests, demos).
    pub fn small() -> Self {
        Self {
            block_cache_bytes: 8 << 20,
            raft_memtable_bytes: 4 << 20,
            data_memtable_bytes: 2 << 20,
            memtables_bytes_max: 24 << 20,
            wal_bytes_max: 32 << 20,
            background_jobs: 2,
            background_bytes_per_s_max: 1 << 30,
            open_files_max: 256,
        }
    }

    /// Lowers the memtables and the write-ahead log for the scale model. Table files and levels follow the memtables.
    #[doc(hidden)]
    pub fn at_scale(self) -> Self {
        Self {
            raft_memtable_bytes: scaled(self.raft_memtable_bytes as u64) as usize,
            data_memtable_bytes: scaled(self.data_memtable_bytes as u64) as usize,
            memtables_bytes_max: scaled(self.memtables_bytes_max as u64) as usize,
            wal_bytes_max: scaled(self.wal_bytes_max),
            ..self
        }
    }

    /// The size of a memtable of `cf`.
    pub(crate) fn memtable_bytes(&self, cf: Cf) -> usize {
        match cf {
            Cf::Raft => self.raft_memtable_bytes,
            Cf::Raw | Cf::Default | Cf::Meta => 2 * self.data_memtable_bytes,
            _ => self.data_memtable_bytes,
        }
    }
}
