//! The interfaces through which a replica calls the layers above it: its Raft instance and its store.
//!
//! The traits are object-safe, so neither openraft's types nor its generics appear outside `raft`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::Message;
use cribwork_types::{BoxFuture, RangeDescriptor, RangeId, ReplicaId, StoreId};

use crate::error::RaftError;
use crate::format::log_id::HardState;
use crate::log::RangeLog;
use crate::replica::Replica;

/// Why openraft did not take or finish a proposal.
#[derive(Clone, Debug)]
pub(crate) enum WriteError {
    /// Refused before it was appended.
    NotLeader,
    /// Refused before it was appended: prove leadership, then try again.
    LeaseExpired,
    /// Appended, then discarded here under another leader; it may still be committed there.
    Discarded,
    /// The instance stopped.
    Fatal(String),
}

/// Why the members did not change.
#[derive(Clone, Debug)]
pub(crate) enum ChangeError {
    /// As with any proposal.
    Write(WriteError),
    /// Refused for what it asks, or while another change is open.
    Refused(&'static str),
}

/// A change of a group's members.
#[derive(Clone, Debug)]
pub(crate) enum ConfChange {
    AddLearner(ReplicaId, StoreId),
    /// Learners that become voters, voters that go and learners that go.
    Voters {
        incoming: BTreeSet<ReplicaId>,
        outgoing: BTreeSet<ReplicaId>,
        learners: BTreeSet<ReplicaId>,
    },
    /// Leaves a joint membership for its later set.
    LeaveJoint,
}

/// One live Raft group member.
pub(crate) trait Instance: Send + Sync + 'static {
    /// The newest durable vote: who leads, if it is committed.
    fn vote(&self) -> HardState;

    /// Appends `payload` if this replica leads in `term`; completes once it is applied here.
    fn write(&self, term: u64, payload: Bytes) -> BoxFuture<Result<(), WriteError>>;

    /// Asks a majority whether this replica leads, and waits until what was committed then is
    /// applied. Gives the term. What openraft takes for proof is not enough: see [`crate::lease::quorum`].
    fn read_index(&self, limit: Duration) -> BoxFuture<Result<u64, WriteError>>;

    /// Hands over a message of another member.
    fn deliver(&self, from: StoreId, message: Message);

    /// Asks for votes by a pre-vote round, unless this replica leads.
    fn campaign(&self) -> BoxFuture<()>;

    /// Renews the lease of this leader.
    fn heartbeat(&self) -> BoxFuture<()>;

    /// Hands leadership to `to`.
    fn transfer(&self, to: ReplicaId) -> BoxFuture<()>;

    /// Changes the members if this replica leads in `term`; completes once the last step is applied
    /// here.
    fn change_members(&self, term: u64, change: ConfChange) -> BoxFuture<Result<(), ChangeError>>;

    /// True if this member votes by the newest membership in its log, applied or not.
    fn votes(&self) -> bool;

    /// The last entry of `member`'s log that is known to agree with this leader's.
    fn matched(&self, member: ReplicaId) -> Option<u64>;

    /// True if `target` holds every entry of this leader's log, as far as this leader knows.
    fn caught_up(&self, target: ReplicaId) -> bool;

    /// Takes a snapshot position at what is applied, and cuts the log up to index `upto`, which is applied.
    fn compact_log(&self, upto: u64) -> BoxFuture<()>;

    /// As [`Self::compact_log`], but only the very first entry, so that who has none gets a snapshot.
    fn compact_first_entry(&self) -> BoxFuture<()>;

    /// Tries unreachable members again at once.
    fn reset_backoff(&self, member: ReplicaId) -> BoxFuture<()>;

    /// Why the instance stopped, if it did.
    fn fatal(&self) -> Option<String>;

    /// Stops the instance's tasks.
    fn shutdown(&self) -> BoxFuture<()>;
}

/// Builds instances.
pub(crate) trait InstanceFactory: Send + Sync + 'static {
    /// Builds an instance over a log that is open and seeded. `restore` lets a leader resume in its
    /// old term; only a first start in this process may ask for that.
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

    /// Completes once all jobs queued for the apply task so far are written.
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
}

impl ActiveInstance {
    pub(super) fn new(raft: Arc<dyn Instance>, log: Arc<RangeLog>) -> Arc<Self> {
        Arc::new(Self { raft, log, compactable: AtomicU64::new(0) })
    }

    /// Proposes `index` for the next periodic compaction. Returns the lower of it and the previous proposal.
    pub(super) fn advance_compactable(&self, index: u64) -> u64 {
        self.compactable.swap(index, Ordering::Relaxed).min(index)
    }
}
