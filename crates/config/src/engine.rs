//! The `[engine]` table.

use cribwork_engine::EngineOptions;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use serde::Deserialize;

/// RocksDB's auto-tuned rate limiter may drop to a twentieth of the setting, refilled 100 times a second. With a lower
/// setting, the limiter itself would stall flushes.
const BACKGROUND_WRITES_MIN: u64 = 16 << 20;

/// The smallest memtable that RocksDB uses. A smaller cache or log size almost certainly lacks its unit.
const ENGINE_SIZE_MIN: u64 = 64 << 10;

/// Storage engine settings. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct EngineConfig {
    /// Size of the cache of blocks read from disk.
    #[serde(deserialize_with = "field::size")]
    pub block_cache: u64,
    /// Memtable size of the Raft log.
    #[serde(deserialize_with = "field::size")]
    pub raft_memtable: u64,
    /// Memtable size of every other column family. Those for raw values and for long values get twice as much.
    #[serde(deserialize_with = "field::size")]
    pub data_memtable: u64,
    /// Limit on the total size of all memtables.
    #[serde(deserialize_with = "field::size")]
    pub memtables_max: u64,
    /// Size limit of the write-ahead log.
    #[serde(deserialize_with = "field::size")]
    pub wal_max: u64,
    /// Number of flush and compaction threads.
    #[serde(deserialize_with = "field::count")]
    pub background_jobs: u16,
    /// Rate limit of flushes and compactions, in bytes per second.
    #[serde(deserialize_with = "field::size")]
    pub background_writes: u64,
    /// Maximum number of open table files.
    #[serde(deserialize_with = "field::count")]
    pub open_files_max: u32,
}

impl From<EngineOptions> for EngineConfig {
    fn from(options: EngineOptions) -> Self {
        Self {
            block_cache: options.block_cache_bytes as u64,
            raft_memtable: options.raft_memtable_bytes as u64,
            data_memtable: options.data_memtable_bytes as u64,
            memtables_max: options.memtables_bytes_max as u64,
            wal_max: options.wal_bytes_max,
            background_jobs: options.background_jobs.clamp(1, i32::from(u16::MAX)) as u16,
            background_writes: options.background_bytes_per_s_max,
            open_files_max: options.open_files_max.max(0) as u32,
        }
    }
}

impl Default for EngineConfig {
    fn default() -> Self {
        EngineOptions::default().into()
    }
}

impl EngineConfig {
    /// Converts the settings to the engine's options.
    pub fn options(&self) -> EngineOptions {
        EngineOptions {
            block_cache_bytes: self.block_cache as usize,
            raft_memtable_bytes: self.raft_memtable as usize,
            data_memtable_bytes: self.data_memtable as usize,
            memtables_bytes_max: self.memtables_max as usize,
            wal_bytes_max: self.wal_max,
            background_jobs: i32::from(self.background_jobs),
            background_bytes_per_s_max: self.background_writes,
            open_files_max: i32::try_from(self.open_files_max).unwrap_or(i32::MAX),
        }
    }

    pub(crate) fn check(&self) -> Result<(), ServerError> {
        // RocksDB reads zero as "no cache" or "no limit", but a memtable cannot have size zero.
        let sizes = [
            ("block-cache", self.block_cache, true),
            ("raft-memtable", self.raft_memtable, false),
            ("data-memtable", self.data_memtable, false),
            ("memtables-max", self.memtables_max, true),
            ("wal-max", self.wal_max, true),
        ];
        for (name, bytes, may_be_zero) in sizes {
            if bytes < ENGINE_SIZE_MIN && !(may_be_zero && bytes == 0) {
                return Err(ServerError::Config(format!(
                    "engine.{name} is {bytes} bytes and must be at least 64KiB: add a unit, as in \"64MiB\""
                )));
            }
        }
        if self.background_writes < BACKGROUND_WRITES_MIN {
            let why = "engine.background-writes must be at least 16MiB";
            return Err(ServerError::Config(why.to_owned()));
        }
        Ok(())
    }
}
