//! The interfaces through which a replica calls the layers above it: its Raft instance and its store.
//!
//! The traits are object-safe, so neither openraft's types nor its generics appear outside `raft`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_transport::Message;
use cribwork_types::{BoxFuture, RangeDescriptor, RangeId, ReplicaId, StoreId};

use crate::error::RaftError;
use crate::format::log_id::{HardState, LogId};
use crate::format::records::{CommandsEntry, Members};
use crate::log::RangeLog;
use crate::replica::Replica;

/// Why openraft did not accept or complete a proposal.
#[derive(Clone, Debug)]
pub(crate) enum WriteError {
    /// Refused before it was appended.
    NotLeader,
    /// Refused before it was appended: confirm leadership, then retry.
    LeaseExpired,
    /// Appended, then discarded here under another leader, which may still commit it.
    Discarded,
    /// The instance stopped.
    Fatal(String),
}

/// Why a conf change failed.
#[derive(Clone, Debug)]
pub(crate) enum ChangeError {
    /// As with any proposal.
    Write(WriteError),
    /// The change is invalid, or another one is in flight.
    Refused(&'static str),
}

/// A change of a group's members.
#[derive(Clone, Debug)]
pub(crate) enum ConfChange {
    AddLearner(ReplicaId, StoreId),
    /// Learners to promote, voters to remove and learners to remove.
    Voters {
        incoming: BTreeSet<ReplicaId>,
        outgoing: BTreeSet<ReplicaId>,
        learners: BTreeSet<ReplicaId>,
    },
    /// Leaves a joint membership for its incoming voter set.
    LeaveJoint,
}

/// The state against which a conf change was checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeBasis {
    /// The term in which this replica led.
    pub(crate) term: u64,
    /// The last membership entry that it had applied.
    pub(crate) members_at: Option<LogId>,
}

/// The Raft instance of an active replica.
pub(crate) trait Instance: Send + Sync + 'static {
    /// The newest vote. If it is committed, it names the leader.
    fn vote(&self) -> HardState;

    /// Appends `entry` if this replica leads in `term`; completes once it is applied here. The first poll queues the
    /// entry or refuses it.
    fn write(&self, term: u64, entry: CommandsEntry) -> BoxFuture<Result<(), WriteError>>;

    /// ReadIndex: asks a quorum whether this replica leads, and waits until the commit index is applied. Returns the
    /// term. openraft's proof is not sufficient by itself: see [`crate::lease::quorum`].
    fn read_index(&self, limit: Duration) -> BoxFuture<Result<u64, WriteError>>;

    /// Delivers a message from another member.
    fn deliver(&self, from: StoreId, message: Message);

    /// Starts an election with a pre-vote, unless this replica leads.
    fn campaign(&self) -> BoxFuture<()>;

    /// Sends heartbeats, which renew the leader lease.
    fn heartbeat(&self) -> BoxFuture<()>;

    /// Transfers leadership to `to`.
    fn transfer(&self, to: ReplicaId) -> BoxFuture<()>;

    /// Makes a conf change if `basis` is still current: its term, and the last membership entry of the log. Completes
    /// once its last step is applied here.
    fn change_members(
        &self,
        basis: ChangeBasis,
        change: ConfChange,
    ) -> BoxFuture<Result<(), ChangeError>>;

    /// The newest membership of this replica's log, applied or not.
    fn members(&self) -> Members;

    /// True if this replica is a voter in that membership.
    fn votes(&self) -> bool;

    /// The match index of `member`, if known.
    fn matched(&self, member: ReplicaId) -> Option<u64>;

    /// The last entry that this replica knows to be committed. It may trail the applied index for a moment.
    fn committed(&self) -> Option<LogId>;

    /// True if `target` is known to have every entry that this leader has committed.
    fn caught_up(&self, target: ReplicaId) -> bool;

    /// Builds a snapshot at the applied index, and purges the log up to `upto`, which must be applied.
    fn compact_log(&self, upto: u64) -> BoxFuture<()>;

    /// Like [`Self::compact_log`] for the first entry only, so that a member without a log gets a snapshot.
    fn compact_first_entry(&self) -> BoxFuture<()>;

    /// Retries an unreachable member at once.
    fn reset_backoff(&self, member: ReplicaId) -> BoxFuture<()>;

    /// True while an append, a heartbeat or a complete snapshot waits for its response.
    fn is_answering(&self) -> bool;

    /// An estimate of the instance's memory, which grows with its use.
    fn memory_bytes(&self) -> usize;

    /// Why the instance stopped, if it did.
    fn fatal(&self) -> Option<String>;

    /// Stops the instance's tasks.
    fn shutdown(&self) -> BoxFuture<()>;
}

/// Builds instances.
pub(crate) trait InstanceFactory: Send + Sync + 'static {
    /// Builds an instance over an open log. `restore` lets a leader resume its term. It is safe only for a new range's
    /// first start, or for a leader that quiesced in this process.
    fn build(
        &self,
        replica: Arc<Replica>,
        log: Arc<RangeLog>,
        restore: bool,
    ) -> BoxFuture<Result<Arc<dyn Instance>, RaftError>>;
}

/// The services of a store that a replica needs from the layers above it.
pub(crate) trait Host: Send + Sync + 'static {
    fn factory(&self) -> &dyn InstanceFactory;

    /// Completes once all jobs queued for the apply task so far have run. Fails if the write of its own apply batch
    /// fails, for any range. Other errors reach only their submitters.
    fn apply_barrier(&self) -> BoxFuture<Result<(), RaftError>>;

    /// The descriptor of the local replica of `range`.
    fn descriptor(&self, range: RangeId) -> Option<Arc<RangeDescriptor>>;
}

/// The Raft instance of an active replica, with its open log.
pub(crate) struct ActiveInstance {
    pub(crate) raft: Arc<dyn Instance>,
    pub(crate) log: Arc<RangeLog>,
    /// The index up to which the next periodic check may compact the log; 0 for none.
    compactable: AtomicU64,
    /// The term in which this instance has last committed a write, unless it has refused one since; otherwise 0.
    writing_term: AtomicU64,
}

impl ActiveInstance {
    pub(super) fn new(raft: Arc<dyn Instance>, log: Arc<RangeLog>) -> Arc<Self> {
        Arc::new(Self {
            raft,
            log,
            compactable: AtomicU64::new(0),
            writing_term: AtomicU64::new(0),
        })
    }

    /// True if the instance is not expected to refuse a write in `term` for lack of a quorum's acknowledgement.
    pub(super) fn writes_in(&self, term: u64) -> bool {
        self.writing_term.load(Ordering::Relaxed) == term
    }

    pub(super) fn note_write(&self, term: u64, is_committed: bool) {
        self.writing_term.store(if is_committed { term } else { 0 }, Ordering::Relaxed);
    }

    /// Proposes `index` for the next periodic compaction. Returns the lower of it and the previous proposal.
    pub(super) fn advance_compactable(&self, index: u64) -> u64 {
        self.compactable.swap(index, Ordering::Relaxed).min(index)
    }
}
