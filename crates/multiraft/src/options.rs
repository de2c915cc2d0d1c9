//! Tunables of a node's Raft groups. The defaults are what the tests and the design assume.

use std::time::Duration;

use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{StoreId, limits};

/// How a node runs its groups.
#[derive(Clone, Debug)]
pub struct MultiRaftOptions {
    /// This node's store.
    pub store: StoreId,
    /// How long a follower refuses votes after its leader's last message, and how long a leader may
    /// serve without hearing from a majority. openraft has one number for both.
    pub lease: Duration,
    /// How often the driver renews the lease of a leader that serves reads but appends nothing.
    pub lease_renewal: Duration,
    /// How long after its last read a range's lease is renewed.
    pub read_activity: Duration,
    /// Period of liveness messages between each pair of nodes, and of the driver's sweep.
    pub liveness_period: Duration,
    /// A peer not heard from for this long is taken for dead.
    pub liveness_timeout: Duration,
    /// Elections under way from which on no more are begun; four times as many while they are quick, and 16 times as
    /// many for ranges that somebody waits for.
    pub elections_max: usize,
    /// How long a proposal may wait for its fate before its outcome is reported as undetermined.
    pub fate_timeout: Duration,
    /// How long a read or an evaluation waits for leadership to be proven.
    pub read_timeout: Duration,
    /// How long a transfer of leadership may take before the old leader rebuilds its instance.
    pub transfer_timeout: Duration,
    /// Entries after which the log is cut, and how many of them stay for slow followers.
    pub log_entries_max: u64,
    /// Entries that stay when a log is cut for its length.
    pub log_entries_kept: u64,
    /// Bytes of entries after which the log is cut.
    pub log_bytes_max: u64,
    /// Bytes of entries that each live replica keeps in memory at most, as long as there is room for those of all.
    pub tail_cache_bytes_max: usize,
    /// Instances from which on idle ones are closed as early as they may be. Those that have work stay, however
    /// many they are.
    pub live_idle_max: usize,
    /// Bytes of snapshots that the node sends a second, all together; 0 for no limit.
    pub snapshot_bytes_per_second: u64,
    /// Bytes of a snapshot that the node takes into memory. A larger one waits in the store until it is whole.
    pub snapshot_memory_bytes_max: usize,
    /// Bytes of a snapshot that are sent before its receiver is asked, now and then, whether it keeps up, as
    /// long as there may be older builds. They take in nothing larger than the default, and cannot answer.
    pub snapshot_unasked_bytes: u64,
    /// How long a message that only carries a commit index is held back for a better one.
    pub lazy_commit: Duration,
    /// How long members go without news of what is committed while entries flow and nobody waits for them to apply:
    /// they apply in fewer, larger steps. If no entries come that could bring the news, twice as long.
    pub lazy_apply: Duration,
    /// How often members that commits do not need get new entries.
    pub lazy_append: Duration,
    /// How long a write that nobody waits for is held back for others to go with.
    pub lazy_write: Duration,
}

impl MultiRaftOptions {
    /// Defaults for `store`.
    pub fn new(store: StoreId) -> Self {
        Self {
            store,
            lease: Duration::from_millis(300),
            lease_renewal: Duration::from_millis(100),
            read_activity: Duration::from_secs(5),
            liveness_period: Duration::from_millis(100),
            liveness_timeout: Duration::from_millis(500),
            elections_max: 16,
            fate_timeout: Duration::from_secs(3),
            read_timeout: Duration::from_secs(2),
            transfer_timeout: Duration::from_secs(1),
            log_entries_max: 10_000,
            log_entries_kept: 2_000,
            log_bytes_max: 64 << 20,
            tail_cache_bytes_max: 1 << 20,
            live_idle_max: 2_000,
            snapshot_bytes_per_second: 100 << 20,
            snapshot_memory_bytes_max: 64 << 20,
            snapshot_unasked_bytes: 512 << 20,
            lazy_commit: Duration::from_millis(5),
            lazy_apply: Duration::from_millis(100),
            lazy_append: Duration::from_millis(40),
            lazy_write: Duration::from_millis(20),
        }
    }

    /// True if so much of a snapshot is too much for memory.
    pub(crate) fn is_staged(&self, snapshot_bytes: usize) -> bool {
        snapshot_bytes > self.snapshot_memory_bytes_max || at_work(Quirk::StagedSnapshots)
    }

    /// Bytes of a snapshot that are sent before its receiver is asked, if all stores `can_answer` or not.
    pub(crate) fn snapshot_unasked(&self, can_answer: bool) -> u64 {
        let most = if can_answer { SNAPSHOT_ASKED_BYTES } else { u64::MAX };
        self.snapshot_unasked_bytes.min(most)
    }

    /// Time limit of a vote round. openraft wants `heartbeat_timeout < vote_timeout < lease`.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.lease * 4 / 5
    }

    /// Time limit of one heartbeat.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        self.lease * 2 / 5
    }

    /// The part of the lease within which a leader reads without a round trip: the whole minus a
    /// bound on clock drift (5 %) and a margin for the time between the check and its use.
    pub fn safe_lease(&self) -> Duration {
        if has(Bug::LeaseTooLong) {
            return self.lease * 3 / 2;
        }
        (self.lease * 95 / 100).saturating_sub(Duration::from_millis(25))
    }
}

/// Commands that may wait in one range's batcher; over it proposals fail with `Busy`.
pub(crate) const PROPOSALS_QUEUED_MAX: usize = 4096;
/// Bytes that may wait in one range's batcher.
pub(crate) const PROPOSAL_BYTES_QUEUED_MAX: usize = 64 << 20;
/// Bytes of commands that the batcher puts into one entry (a larger command gets its own).
pub(crate) const ENTRY_BYTES_TARGET: usize = 1 << 20;
/// Bytes of entries that the logs of all ranges keep in memory together, beside what is on its way to the disk.
pub(crate) const ENTRY_CACHES_BYTES_MAX: usize = 128 << 20;
/// Bytes of entries that one read of the log returns.
pub(crate) const LOG_READ_BYTES_MAX: usize = 1 << 20;
/// Apply jobs of all groups that may wait; one per live replica suffices.
pub(crate) const APPLY_QUEUE_MAX: usize = 4096;
/// Bytes of mutations that one apply round writes at once.
pub(crate) const APPLY_BATCH_BYTES_MAX: usize = 8 << 20;
/// Append messages that one inbound stream may hold before its peer has to send again.
pub(crate) const INBOUND_STREAM_MAX: usize = 256;
/// Entries in one append request. openraft reads so many for each probe, be it to a member that is dead.
pub(crate) const APPEND_ENTRIES_MAX: usize = 64;
/// Append requests of one outbound stream that may wait for their answers.
pub(crate) const PIPELINE_MAX: usize = 32;
/// Bytes after which a snapshot chunk is full. The transport's lowest class wants small messages, so
/// that a frame of them holds up nothing; one value may make a chunk larger.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 96 << 10;
/// Largest body of a snapshot that a node takes in, bytes: a full chunk and one more row, which came to its
/// range by an entry.
pub(crate) const SNAPSHOT_BODY_BYTES_MAX: usize =
    SNAPSHOT_CHUNK_BYTES + 2 * limits::ENTRY_BYTES_MAX;
/// Bodies of one snapshot that wait to be staged: more than what is sent unasked, and between two questions.
pub(crate) const SNAPSHOT_BODIES_QUEUED_MAX: usize = 8192;
/// Bytes of a snapshot that are sent between two questions whether its receiver keeps up.
pub(crate) const SNAPSHOT_ASKED_BYTES: u64 = 64 << 20;
/// Bytes of a staged snapshot that are brought into place by one write.
pub(crate) const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;
/// At least so much of a snapshot is brought into place in a second: its sender waits no longer.
pub(crate) const SNAPSHOT_INSTALLED_BYTES_MIN: u64 = 4 << 20;
/// Snapshots that a node sends at once: so many that fit into memory, and as many larger ones.
pub(crate) const SNAPSHOTS_SENT_MAX: usize = 2;
/// Snapshots that a node receives at once: so many that fit into memory, and as many larger ones.
pub(crate) const SNAPSHOTS_RECEIVED_MAX: usize = 4;
/// Messages that wait for one replica's instance to be built.
pub(crate) const WAKING_MESSAGES_MAX: usize = 64;
