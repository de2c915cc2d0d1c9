//! Sizes caches and budgets for the memory that a node may use, and its threads for its cores.

use std::ops::RangeInclusive;

use cribwork_engine::{LogWriterOptions, WriteBack};
use cribwork_multiraft::RaftMemory;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::format_size;

use crate::limits::LARGE_MESSAGE_BYTES;
use crate::{EngineConfig, Limits, NodeSettings};

const MIB: u64 = 1 << 20;

/// The defaults apply from this much memory on. They are tuned for a 4 GiB machine, of which the kernel keeps a part.
const FULL_SIZE_FROM: u64 = 3584 * MIB;
/// Memory beyond this makes the engine's sizes grow.
const GROWTH_FROM: u64 = 4096 * MIB;
/// The block cache gets the memory over [`GROWTH_FROM`] divided by this. The rest is left to the page cache, which
/// holds the same blocks compressed, and to other nodes on the machine.
const BLOCK_CACHE_DIVISOR: u64 = 8;
/// With each step of this much memory over [`GROWTH_FROM`], the memtables and the write-ahead log grow by their default
/// size. Table files grow with the memtables.
const MEMTABLE_STEP: u64 = 8192 * MIB;
/// Beyond this many steps, larger memtables would make writes slower, and a larger log a restart after a crash.
const MEMTABLE_STEPS_MAX: u64 = 3;
/// Each open table file keeps its properties in memory, outside of the block cache, so their number follows the memory.
const OPEN_FILES_MIN: u64 = 512;
const OPEN_FILES_MAX: u64 = 32_768;

/// A part of the memory for a limit that has no setting: the memory divided by `divisor`, within `bytes`.
struct Share {
    divisor: u64,
    bytes: RangeInclusive<u64>,
}

const INSTANCES: Share = Share { divisor: 8, bytes: 0..=u64::MAX };
const ENTRY_CACHES: Share = Share { divisor: 64, bytes: 0..=128 * MIB };
const JOURNAL: Share = Share { divisor: 64, bytes: 0..=64 * MIB };
const APPLY_BACKLOG: Share = Share { divisor: 128, bytes: 0..=64 * MIB };
/// Entries on their way to the disk, and to other nodes. The smallest size holds what one peer normally has in flight.
const LOG_QUEUE: Share = Share { divisor: 32, bytes: 8 * MIB..=256 * MIB };
const PEER_LANES: Share = Share { divisor: 32, bytes: 8 * MIB..=1024 * MIB };
/// Data of incomplete messages that have no reservation. The largest size holds the narrow windows of 1,024 streams.
const UNRESERVED: Share = Share { divisor: 16, bytes: 16 * MIB..=64 * MIB };
/// The reservations of clients' incomplete messages, and separately of peers'. The smallest size holds the largest one.
const RESERVED: Share = Share { divisor: 32, bytes: 16 * MIB..=24 * MIB };
/// All incomplete messages. Large batches get what the other limits leave of it.
const INBOUND: Share = Share { divisor: 3, bytes: 0..=u64::MAX };
/// A node receives one snapshot at a time for this much memory, of which the snapshots then take an eighth.
const MEMORY_PER_SNAPSHOT: u64 = 128 * MIB;
/// With fewer, one slow sender would stop all repairs.
const SNAPSHOTS_RECEIVED_MIN: u64 = 2;

/// The limits of the three pools of incomplete messages: for clients, for their large batches, and for peers.
#[derive(Clone, Copy)]
pub struct InboundLimits {
    /// What clients may reserve, and separately peers.
    pub reserved: usize,
    /// What large batches may reserve. A single one may be larger.
    pub large_batches: usize,
    /// What may arrive without a reservation, in each pool.
    pub unreserved: usize,
}

impl InboundLimits {
    fn total(self) -> usize {
        2 * self.reserved + self.large_batches + 3 * self.unreserved
    }
}

impl Limits {
    fn share(&self, share: &Share) -> usize {
        let bytes = self.node_memory / share.divisor;
        bytes.clamp(*share.bytes.start(), *share.bytes.end()) as usize
    }

    /// The limits of the node's Raft groups.
    pub fn raft_memory(&self) -> RaftMemory {
        let mut limits = RaftMemory::default();
        limits.instances = self.share(&INSTANCES);
        limits.entry_caches = self.share(&ENTRY_CACHES);
        // These are the entries that wait in the log queue, or for room in it.
        limits.incoming_entries = self.share(&LOG_QUEUE);
        limits.apply_backlog = self.share(&APPLY_BACKLOG);
        limits.journal = self.share(&JOURNAL);
        limits
    }

    pub fn log_writer(&self) -> LogWriterOptions {
        let options = LogWriterOptions::default();
        let queue_bytes_max = options.queue_bytes_max.min(self.share(&LOG_QUEUE));
        LogWriterOptions { queue_bytes_max, ..options }
    }

    /// The limit on the messages that are queued for all peers together.
    pub fn peer_lanes_bytes(&self) -> usize {
        self.share(&PEER_LANES)
    }

    pub fn inbound(&self) -> InboundLimits {
        let (reserved, unreserved) = (self.share(&RESERVED), self.share(&UNRESERVED));
        let others = InboundLimits { reserved, large_batches: 0, unreserved };
        let left = self.share(&INBOUND).saturating_sub(others.total());
        let smallest = *LARGE_MESSAGE_BYTES.start() as usize;
        let large_batches = left.max(smallest).min(self.batch_bytes_max as usize);
        InboundLimits { large_batches, ..others }
    }

    /// The most memory that replication takes, apart from snapshots.
    fn replication_bytes(&self) -> u64 {
        let shares = [INSTANCES, ENTRY_CACHES, JOURNAL, APPLY_BACKLOG, LOG_QUEUE, PEER_LANES];
        shares.iter().map(|share| self.share(share) as u64).sum()
    }
}

/// Below this many cores a node has one worker. Several cost a fifth more CPU per operation, and the log writer and
/// compactions need cores too.
const WORKER_POOL_CORES_MIN: usize = 4;
/// The most workers by default. The apply task limits the write rate before that (docs/sizing.md).
const DEFAULT_WORKERS_MAX: usize = 16;
/// One core in this many has no worker, and is left to flushes and compactions.
const CORES_PER_SPARE_CORE: usize = 4;
/// They get more threads than that, because they often wait for the disk, and must keep up when workers write most.
const CORES_PER_BACKGROUND_JOB: usize = 2;
const DEFAULT_BACKGROUND_JOBS_MAX: usize = 16;

impl NodeSettings {
    /// The bytes that all caches, queues and budgets take if they are full at the same time.
    pub(crate) fn memory_budget(&self) -> u64 {
        let Self { engine, limits, .. } = self;
        let budgets = [
            engine.block_cache,
            WriteBack::memory_bytes(engine.block_cache as usize) as u64,
            engine.memtables_max,
            limits.bytes_in_flight_max,
            limits.answer_memory_max,
            limits.batch_bytes_max,
            limits.replication_bytes(),
        ];
        budgets.into_iter().fold(0, u64::saturating_add)
    }
}

/// Sizes the settings that `file` omits, and rejects explicit ones that cannot fit into `memory`.
pub(super) fn fit(
    config: &mut NodeSettings,
    memory: u64,
    file: &toml::Table,
) -> Result<(), ServerError> {
    let given = |table: &str, key: &str| file.get(table).is_some_and(|it| it.get(key).is_some());
    let message_min = *LARGE_MESSAGE_BYTES.start();
    let NodeSettings { engine, limits, .. } = config;
    let scaled = [
        ("engine", "block-cache", &mut engine.block_cache, 8 * MIB),
        ("engine", "raft-memtable", &mut engine.raft_memtable, 4 * MIB),
        ("engine", "data-memtable", &mut engine.data_memtable, 2 * MIB),
        ("engine", "memtables-max", &mut engine.memtables_max, 24 * MIB),
        ("engine", "wal-max", &mut engine.wal_max, 32 * MIB),
        ("limits", "bytes-in-flight-max", &mut limits.bytes_in_flight_max, message_min),
        ("limits", "answer-bytes-max", &mut limits.answer_bytes_max, message_min),
        ("limits", "answer-memory-max", &mut limits.answer_memory_max, 2 * message_min),
        ("limits", "batch-bytes-max", &mut limits.batch_bytes_max, message_min),
    ];
    // A smaller log would flush the memtables that the file sets before they are full.
    let has_memtables = ["raft-memtable", "data-memtable"].iter().any(|key| given("engine", key));
    for (table, key, bytes, floor) in scaled {
        let stays = given(table, key) || (key == "wal-max" && has_memtables);
        if !stays {
            *bytes = (*bytes / MIB * memory.min(FULL_SIZE_FROM) / FULL_SIZE_FROM * MIB).max(floor);
        }
    }
    grow(engine, memory, |key| given("engine", key));
    limits.node_memory = memory;
    if !given("limits", "snapshots-received-max") {
        let fitting = (memory / MEMORY_PER_SNAPSHOT).max(SNAPSHOTS_RECEIVED_MIN);
        limits.snapshots_received_max = fitting.min(limits.snapshots_received_max as u64) as usize;
    }
    // The budget must hold two responses. If the file sets only one of the two limits, the other is adjusted.
    if !given("limits", "answer-memory-max") {
        let two_answers = limits.answer_bytes_max.saturating_mul(2);
        limits.answer_memory_max = limits.answer_memory_max.max(two_answers);
    } else if !given("limits", "answer-bytes-max") {
        let half = limits.answer_memory_max / 2;
        limits.answer_bytes_max = limits.answer_bytes_max.min(half).max(message_min);
    }
    let caches = ["block-cache", "raft-memtable", "data-memtable", "memtables-max"];
    match caches.iter().any(|key| given("engine", key)) {
        true => check_caches(config, memory),
        false => Ok(()),
    }
}

/// Gives the engine its share of the memory over [`GROWTH_FROM`], and sizes the number of its open files.
fn grow(engine: &mut EngineConfig, memory: u64, given: impl Fn(&str) -> bool) {
    let extra = memory.saturating_sub(GROWTH_FROM);
    if !given("block-cache") {
        engine.block_cache += extra / BLOCK_CACHE_DIVISOR / MIB * MIB;
    }
    let buffers = [
        ("raft-memtable", &mut engine.raft_memtable),
        ("data-memtable", &mut engine.data_memtable),
        ("memtables-max", &mut engine.memtables_max),
        ("wal-max", &mut engine.wal_max),
    ];
    // These limit each other, so they grow together or not at all.
    if !buffers.iter().any(|(key, _)| given(key)) {
        let factor = 1 + (extra / MEMTABLE_STEP).min(MEMTABLE_STEPS_MAX);
        buffers.into_iter().for_each(|(_, bytes)| *bytes *= factor);
    }
    if !given("open-files-max") {
        let default = u64::from(engine.open_files_max);
        let files = match memory < FULL_SIZE_FROM {
            true => default * memory / FULL_SIZE_FROM,
            false => default * memory.div_ceil(GROWTH_FROM),
        };
        engine.open_files_max = files.clamp(OPEN_FILES_MIN, OPEN_FILES_MAX) as u32;
    }
}

/// Sizes the thread counts that `file` omits.
pub(super) fn fit_threads(config: &mut NodeSettings, cores: usize, file: &toml::Table) {
    let background = cores / CORES_PER_BACKGROUND_JOB;
    if !file.contains_key("workers") && cores >= WORKER_POOL_CORES_MIN {
        config.workers = (cores - cores / CORES_PER_SPARE_CORE).min(DEFAULT_WORKERS_MAX);
    }
    if file.get("engine").is_none_or(|engine| engine.get("background-jobs").is_none()) {
        let jobs = &mut config.engine.background_jobs;
        *jobs = (*jobs).max(background.min(DEFAULT_BACKGROUND_JOBS_MAX) as _);
    }
}

/// Caches fill up in normal use, so they must fit. The budgets in `limits` are ceilings that a load may never reach.
fn check_caches(config: &NodeSettings, memory: u64) -> Result<(), ServerError> {
    let engine = &config.engine;
    // Any load fills the Raft log's memtable and one for values, which has twice the size of the others.
    let filled = engine.raft_memtable.saturating_add(engine.data_memtable.saturating_mul(2));
    let memtables =
        if engine.memtables_max == 0 { filled } else { filled.min(engine.memtables_max) };
    if engine.block_cache.saturating_add(memtables) <= memory {
        return Ok(());
    }
    Err(ServerError::Config(format!(
        "engine.block-cache ({}) and the memtables ({}, from engine.raft-memtable, engine.data-memtable and \
         engine.memtables-max) do not fit into the node's {}MiB of memory",
        format_size(engine.block_cache),
        format_size(memtables),
        memory / MIB,
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn sized(text: &str, memory: u64) -> Result<(NodeSettings, Limits), ServerError> {
        let mut config = NodeSettings::parse(text).unwrap();
        fit(&mut config, memory, &toml::from_str(text).unwrap())?;
        let limits = config.limits;
        config.check().map(|()| (config, limits))
    }

    #[test]
    fn enough_memory_keeps_the_defaults() {
        let limits = |node_memory| Limits { node_memory, ..Limits::default() };
        let (config, sized_limits) = sized("", 3800 * MIB).unwrap();
        assert_eq!(
            (config.list(), sized_limits),
            (NodeSettings::default().list(), limits(3800 * MIB))
        );
        assert_eq!(sized("", 36 * GIB).unwrap().1, limits(36 * GIB));
    }

    #[test]
    fn the_engine_fits_a_large_machine_and_a_small_one() {
        let engine = |memory, cores| {
            let mut config = sized("", memory).unwrap().0;
            fit_threads(&mut config, cores, &toml::Table::new());
            let it = config.engine;
            let sizes =
                [it.block_cache, it.raft_memtable, it.data_memtable, it.memtables_max, it.wal_max];
            (sizes.map(|bytes| bytes / MIB), it.open_files_max, it.background_jobs)
        };
        assert_eq!(engine(64 * GIB, 16), ([7808, 128, 64, 768, 1024], 32_768, 8));
        assert_eq!(engine(16 * GIB, 8), ([1664, 64, 32, 384, 512], 8192, 4));
        assert_eq!(engine(256 * MIB, 1), ([9, 4, 2, 24, 32], 512, 2));
    }

    #[test]
    fn threads_follow_the_cores_unless_they_are_given() {
        let threads = |text: &str, cores| {
            let mut config = NodeSettings::parse(text).unwrap();
            fit_threads(&mut config, cores, &toml::from_str(text).unwrap());
            (config.workers, config.engine.background_jobs)
        };
        let by_cores = [1, 3, 4, 16, 192].map(|cores| threads("", cores));
        assert_eq!(by_cores, [(1, 2), (1, 2), (3, 2), (12, 8), (16, 16)]);
        assert_eq!(threads("workers = 1\nengine.background-jobs = 2", 16), (1, 2));
    }

    #[test]
    fn little_memory_shrinks_every_budget() {
        let (half, limits) = sized("", 1792 * MIB).unwrap();
        let fixed = WriteBack::memory_bytes(0) as u64;
        let settings = |config: &NodeSettings, limits: &Limits| {
            config.memory_budget() - limits.replication_bytes() - fixed
        };
        let full = settings(&NodeSettings::default(), &Limits::default());
        assert_eq!(settings(&half, &limits), full / 2);
        assert_eq!((half.engine.data_memtable, limits.answer_bytes_max), (8 * MIB, 160 * MIB));
        for memory in (256..8192).step_by(37).map(|mib| mib * MIB + 1) {
            let (config, _) = sized("", memory).unwrap();
            let budget = config.memory_budget();
            assert!(budget <= memory, "{budget} of {memory}");
        }
        for memory in [0, u64::MAX] {
            assert!(sized("", memory).is_ok(), "the result is valid for {memory}");
        }
    }

    #[test]
    fn replication_follows_the_memory() {
        let mib = |memory| {
            let limits = sized("", memory).unwrap().1;
            let (raft, log) = (limits.raft_memory(), limits.log_writer().queue_bytes_max);
            let lanes = limits.peer_lanes_bytes();
            [raft.instances, raft.entry_caches, raft.journal, raft.apply_backlog, log, lanes]
                .map(|bytes| bytes >> 20)
        };
        assert_eq!(mib(GIB), [128, 16, 16, 8, 32, 32]);
        assert_eq!(mib(64 * GIB), [8192, 128, 64, 64, 64, 1024]);
    }

    #[test]
    fn incoming_messages_and_snapshots_follow_the_memory() {
        let limits = |text, mib: u64| {
            let limits = sized(text, mib * MIB).unwrap().1;
            (limits.inbound().unreserved >> 20, limits.snapshots_received_max)
        };
        let by_memory = [128, 512, 1024, 65_536].map(|mib| limits("", mib));
        assert_eq!(by_memory, [(16, 2), (32, 4), (64, 8), (64, 8)]);
        assert_eq!(limits("limits.snapshots-received-max = 8", 128), (16, 8));
    }

    #[test]
    fn incomplete_messages_fit_into_the_memory_beside_the_other_budgets() {
        for memory in (384..8192).step_by(37).map(|mib| mib * MIB) {
            let (config, limits) = sized("", memory).unwrap();
            let others = config.memory_budget() - limits.batch_bytes_max;
            let budget = others + limits.inbound().total() as u64;
            assert!(budget <= memory, "{budget} of {memory}");
        }
        let batches = |text, memory| sized(text, memory).unwrap().1.inbound().large_batches >> 20;
        assert_eq!([128 * MIB, GIB, 4 * GIB].map(|memory| batches("", memory)), [16, 101, 1024]);
        assert_eq!(batches("limits.batch-bytes-max = '32MiB'", GIB), 32);
    }

    #[test]
    fn a_given_value_stays_even_if_it_equals_the_default() {
        for memory in [GIB, 64 * GIB] {
            let text =
                "[engine]\nblock-cache = '128MiB'\nwal-max = '256MiB'\nopen-files-max = 2048";
            let engine = sized(text, memory).unwrap().0.engine;
            assert_eq!((engine.block_cache, engine.wal_max), (128 * MIB, 256 * MIB));
            assert_eq!(engine.open_files_max, 2048);
        }
    }

    #[test]
    fn memtables_and_the_log_stay_in_proportion_to_one_that_is_given() {
        let capped = sized("engine.memtables-max = '192MiB'", 64 * GIB).unwrap().0.engine;
        assert_eq!((capped.data_memtable, capped.wal_max), (16 * MIB, 256 * MIB));
        let large = sized("engine.data-memtable = '64MiB'", GIB).unwrap().0.engine;
        assert_eq!(large.wal_max, 256 * MIB);
    }

    #[test]
    fn the_answer_limits_follow_each_other() {
        let limits = |text| sized(text, GIB).unwrap().1;
        assert_eq!(limits("limits.answer-bytes-max = '200MiB'").answer_memory_max, 400 * MIB);
        assert_eq!(limits("limits.answer-memory-max = '40MiB'").answer_bytes_max, 20 * MIB);
    }

    #[test]
    fn caches_that_cannot_fit_are_refused() {
        for text in ["block-cache = '1GiB'", "data-memtable = '1GiB'\nmemtables-max = 0"] {
            let refusal = sized(&format!("[engine]\n{text}"), GIB).unwrap_err().to_string();
            assert!(
                refusal.contains("engine.block-cache") && refusal.contains("1024MiB"),
                "{refusal}"
            );
        }
        for text in ["engine.memtables-max = '1TiB'", "limits.bytes-in-flight-max = '1TiB'"] {
            assert!(sized(text, GIB).is_ok(), "a ceiling may be high: {text}");
        }
    }
}
