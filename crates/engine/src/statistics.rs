//! What an engine reports about its memory, files and background work.

use cribwork_types::Cf;

/// The state of an engine at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EngineStatistics {
    /// Memory in use by the block cache.
    pub block_cache_bytes: u64,
    /// The block cache's limit.
    pub block_cache_capacity_bytes: u64,
    /// Memory of a [`WriteBack`](crate::WriteBack): its buffer, lock index and version cache.
    #[doc(hidden)]
    pub write_back_bytes: u64,
    /// Compactions in progress.
    pub running_compactions: u64,
    /// True while the engine delays or blocks writes.
    pub is_stalled: bool,
    /// One entry per column family, in the order of [`Cf::ALL`].
    pub families: Vec<FamilyStatistics>,
}

/// The state of one column family.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FamilyStatistics {
    /// The column family.
    pub cf: Cf,
    /// Memory of the active and the unflushed memtables.
    pub memtable_bytes: u64,
    /// Live table files.
    pub files: u64,
    /// Those of them in level 0.
    pub level0_files: u64,
    /// Size of the live table files and blob files.
    pub file_bytes: u64,
    /// Estimated bytes that compactions must rewrite to bring every level below its target size.
    pub pending_compaction_bytes: u64,
    /// Times that this column family made the engine delay or block writes, since the engine was opened.
    pub stalls: u64,
}
