//! Settings and limits of a node's Raft groups. The tests and the design assume the defaults.

use std::time::Duration;

use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::timing::{self, FollowerDelays};
use cribwork_types::{StoreId, limits};

/// How a node runs its groups.
#[derive(Clone, Debug)]
pub struct MultiRaftOptions {
    /// This node's store.
    pub store: StoreId,
    /// The vote lease and the leader lease: how long a follower refuses votes after its leader's last message, and how
    /// long a leader may serve without a quorum's acknowledgement.
    pub lease: Duration,
    /// How often the ticker renews the lease of a leader that serves reads but appends nothing.
    pub lease_renewal: Duration,
    /// How long after its last read a range's lease is renewed.
    pub read_activity: Duration,
    /// The period of store liveness heartbeats and of the ticker.
    pub liveness_period: Duration,
    /// A peer without a heartbeat for this long is considered dead.
    pub liveness_timeout: Duration,
    /// The limit on concurrent elections. It grows fourfold while elections are quick, and is 16 times as high for
    /// ranges with waiting requests.
    pub elections_max: usize,
    /// How long a proposal waits for its outcome before it is reported as undetermined.
    pub fate_timeout: Duration,
    /// How long a read or an evaluation waits for leadership to be confirmed.
    pub read_timeout: Duration,
    /// How long a leadership transfer may take before the old leader rebuilds its instance.
    pub transfer_timeout: Duration,
    /// A log is compacted when it has this many entries more than `log_entries_kept`.
    pub log_entries_max: u64,
    /// The entries kept for slow followers when a log is compacted for its length.
    pub log_entries_kept: u64,
    /// A log is compacted when it exceeds this many bytes.
    pub log_bytes_max: u64,
    /// The size limit of each active replica's entry cache, in bytes. A store-wide limit also applies.
    pub tail_cache_bytes_max: usize,
    /// With each multiple of this many Raft instances, the longest time that a replica stays active while idle is
    /// halved. Busy ones always stay active.
    pub live_idle_max: usize,
    /// The node's total snapshot send rate, in bytes per second; 0 for no limit.
    pub snapshot_bytes_per_second: u64,
    /// The largest snapshot that is installed as one batch, in bytes. A larger one is staged as table files.
    pub snapshot_memory_bytes_max: usize,
    /// The bytes of a snapshot sent before flow control starts, while older builds may be present. They cannot answer
    /// flow control requests, and accept no snapshot larger than the default.
    pub snapshot_unasked_bytes: u64,
    /// Deprecated: it has no effect.
    pub lazy_commit: Duration,
    /// How long the commit index is withheld from followers while entries flow and no caller waits for them, so that
    /// they apply in fewer, larger steps. Twice as long if no entries come to carry it. Both times are
    /// four times as long on a store with hundreds of Raft instances.
    pub lazy_apply: Duration,
    /// How long an entry may be uncommitted before the deferred followers get it too. Committed entries reach them in
    /// batches, within about twelve times as long.
    pub lazy_append: Duration,
    /// How long a deferred write waits to share an entry with another write.
    pub lazy_write: Duration,
}

impl MultiRaftOptions {
    /// Defaults for `store`.
    pub fn new(store: StoreId) -> Self {
        Self {
            store,
            lease: timing::LEASE,
            lease_renewal: Duration::from_millis(100),
            read_activity: Duration::from_secs(5),
            liveness_period: Duration::from_millis(100),
            liveness_timeout: Duration::from_millis(500),
            elections_max: 16,
            fate_timeout: Duration::from_secs(3),
            read_timeout: Duration::from_secs(2),
            transfer_timeout: Duration::from_secs(1),
            log_entries_max: LOG_ENTRIES_MAX,
            log_entries_kept: 2_000,
            log_bytes_max: LOG_BYTES_MAX,
            tail_cache_bytes_max: 1 << 20,
            live_idle_max: 2_000,
            snapshot_bytes_per_second: 100 << 20,
            snapshot_memory_bytes_max: 1 << 20,
            snapshot_unasked_bytes: 512 << 20,
            lazy_commit: Duration::from_millis(5),
            lazy_apply: timing::FOLLOWER_DELAYS.apply,
            lazy_append: timing::FOLLOWER_DELAYS.append,
            lazy_write: timing::LAZY_WRITE,
        }
    }

    /// True if a log may exceed its limits while it is smaller than its range. Limits that were changed are exact.
    pub(crate) fn has_default_log_limits(&self) -> bool {
        self.log_entries_max == LOG_ENTRIES_MAX && self.log_bytes_max == LOG_BYTES_MAX
    }

    /// True if a snapshot of this size must be staged.
    pub(crate) fn is_staged(&self, snapshot_bytes: usize) -> bool {
        snapshot_bytes > self.snapshot_memory_bytes_max || at_work(Quirk::StagedSnapshots)
    }

    /// The bytes of a snapshot sent before flow control starts. `can_answer` says whether all stores support it.
    pub(crate) fn snapshot_unasked(&self, can_answer: bool) -> u64 {
        let most = if can_answer { SNAPSHOT_ASKED_BYTES } else { u64::MAX };
        self.snapshot_unasked_bytes.min(most)
    }

    pub(crate) fn follower_delays(&self) -> FollowerDelays {
        FollowerDelays { append: self.lazy_append, apply: self.lazy_apply }
    }

    /// The timeout of a vote round among near nodes. openraft requires `heartbeat_timeout < vote_timeout`.
    pub(crate) fn vote_timeout(&self) -> Duration {
        self.lease * 4 / 5
    }

    /// The timeout of one heartbeat among near nodes.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        timing::heartbeat_timeout(self.lease)
    }

    /// The part of the lease within which a leader reads without a round trip: the whole minus a
    /// bound on clock drift (5 %) and a margin for the time between the check and its use.
    pub fn safe_lease(&self) -> Duration {
        if mutant!("lease-too-long") {
            return self.lease * 3 / 2;
        }
        less_drift(self.lease).saturating_sub(Duration::from_millis(25))
    }
}

/// What is certain to remain of a time that another node's clock measures.
pub(crate) fn less_drift(promised: Duration) -> Duration {
    promised * 95 / 100
}

/// The default limits of a log.
const LOG_ENTRIES_MAX: u64 = 10_000;
const LOG_BYTES_MAX: u64 = 64 << 20;
/// How long one ReadIndex round may take among near nodes before it is repeated.
pub(crate) const READ_INDEX_ATTEMPT: Duration = Duration::from_millis(500);
/// Commands that may wait in one range's batcher; over it proposals fail with `Busy`.
pub(crate) const PROPOSALS_QUEUED_MAX: usize = 4096;
/// Bytes that may wait in one range's batcher.
pub(crate) const PROPOSAL_BYTES_QUEUED_MAX: usize = 64 << 20;
/// Entries that one range may have in flight. A leader that loses its quorum leaves their outcomes undetermined.
pub(crate) const ENTRIES_IN_FLIGHT_MAX: usize = 16;
/// No further entry is proposed while a range has this many bytes in flight.
pub(crate) const ENTRY_BYTES_IN_FLIGHT_MAX: usize = 2 * ENTRY_BYTES_TARGET;
/// Bytes of commands that the batcher puts into one entry (a larger command gets its own).
pub(crate) const ENTRY_BYTES_TARGET: usize = 1 << 20;
/// The memory of a new Raft instance.
pub(crate) const INSTANCE_BYTES: usize = 128 << 10;
/// Bytes in the entry caches of all ranges together by default, excluding entries in flight to the disk.
pub(crate) const ENTRY_CACHES_BYTES_MAX: usize = 128 << 20;
/// Bytes of entries that one read of the log returns.
pub(crate) const LOG_READ_BYTES_MAX: usize = 1 << 20;
/// Apply jobs of all groups that may be queued. One per active replica is enough.
pub(crate) const APPLY_QUEUE_MAX: usize = 4096;
/// Bytes of commands after which an apply batch is written.
pub(crate) const APPLY_BATCH_BYTES_MAX: usize = 8 << 20;
/// Appends and heartbeats that one replica may have in progress before its leader has to send again.
pub(crate) const INBOUND_APPENDS_MAX: usize = 256;
/// Entries in one append request. openraft reads this many for each probe, even to a dead member.
pub(crate) const APPEND_ENTRIES_MAX: usize = 64;
/// Append requests of one outbound stream that may be in flight.
pub(crate) const PIPELINE_MAX: usize = 32;
/// Bytes after which a snapshot chunk is full. The transport's lowest class needs small messages, so that its frames
/// delay nothing else. One large value may exceed this.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 96 << 10;
/// The largest snapshot body that a node accepts, in bytes: a full chunk plus one row, whose size a log entry limits.
pub(crate) const SNAPSHOT_BODY_BYTES_MAX: usize =
    SNAPSHOT_CHUNK_BYTES + 2 * limits::ENTRY_BYTES_MAX;
/// Bodies of one snapshot that may wait to be staged. This exceeds what is sent between two flow control requests, or
/// before the first.
pub(crate) const SNAPSHOT_BODIES_QUEUED_MAX: usize = 8192;
/// Bytes of a snapshot sent between two flow control requests. Twice as many may wait in the receiver's memory.
pub(crate) const SNAPSHOT_ASKED_BYTES: u64 = 4 << 20;
/// A snapshot of more bytes counts as large.
pub(crate) const SNAPSHOT_LARGE_BYTES: u64 = 64 << 20;
/// Bytes of the rows that an older release staged which one write moves into place.
pub(crate) const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;
/// The slowest installation rate that a sender waits for, in bytes per second.
pub(crate) const SNAPSHOT_INSTALLED_BYTES_MIN: u64 = 4 << 20;
/// Snapshots that a node sends concurrently by default. The limit applies separately to small and large ones.
#[doc(hidden)]
pub const SNAPSHOTS_SENT_MAX: usize = 4;
/// Snapshots that a node receives concurrently by default. The limit applies separately to small and large ones.
#[doc(hidden)]
pub const SNAPSHOTS_RECEIVED_MAX: usize = 8;
/// Messages that wait for one replica's instance to be built.
pub(crate) const WAKING_MESSAGES_MAX: usize = 64;
