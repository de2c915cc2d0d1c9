//! The Raft state of one replica, and the store's recent events.
//!
//! Invariant: an inspection neither wakes a quiesced replica nor counts as its activity.

use std::sync::Arc;

use cribwork_engine::Engine;
use cribwork_types::{ReplicaDescriptor, mutant};

use crate::context::events::RangeEvent;
use crate::error::RaftError;
use crate::log::tail::LogTail;
use crate::replica::Replica;
use crate::replica::state::activity::Event;
use crate::replica::state::retention::SnapshotProgress;
use crate::store::MultiRaft;

/// The state of a replica. `applied_index <= committed_index <= log.last_index` always holds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// `leader`, `follower`, `candidate`, `learner` or `uninitialised`.
    pub role: &'static str,
    /// The newest term that it knows.
    pub term: u64,
    /// True if it is initialised and has no Raft instance.
    pub is_quiesced: bool,
    /// True if it would serve a lease read.
    pub has_lease: bool,
    /// The last entry that it has applied.
    pub applied_index: u64,
    /// The last entry that it has, and knows to be committed.
    pub committed_index: u64,
    /// The end of its log.
    pub log: LogTail,
    /// The other members, if it is an active leader.
    pub followers: Vec<FollowerProgress>,
    /// The bytes received of an incoming snapshot; 0 while a staged one is being installed.
    pub incoming_snapshot_bytes: Option<u64>,
    /// The last snapshot that it installed, while the store has that event.
    pub last_snapshot: Option<RangeEvent>,
}

/// A leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowerProgress {
    /// The member.
    pub member: ReplicaDescriptor,
    /// The last entry that it has acknowledged to this leader.
    pub match_index: Option<u64>,
    /// True if it gets its entries in batches, because the quorum does not need it.
    pub is_deferred: bool,
    /// The snapshot that it is being sent.
    pub snapshot: Option<SnapshotProgress>,
}

impl MultiRaft {
    /// Inspects a replica of this store. Log entries that are not in memory are read from `engine`, so the call may
    /// wait for the disk. The simulator passes the store's engine without its injected faults.
    ///
    /// # Errors
    /// [`RaftError`] if the log cannot be read.
    pub fn inspect(
        &self,
        replica: &Arc<Replica>,
        engine: &dyn Engine,
    ) -> Result<Inspection, RaftError> {
        if mutant!("inspection-wakes") && replica.active().is_none() {
            replica.wake();
        }
        if mutant!("inspection-is-activity") {
            replica.note(Event::Message);
        }
        let (range, context) = (replica.range_id(), replica.context());
        // The indexes advance concurrently, so the lowest is read first.
        let applied = replica.applied().record().position;
        // The instance is not held during the read, which would keep the replica from quiescing.
        let (committed, open) =
            replica.active().map(|it| (it.raft.committed(), it.log.clone())).unzip();
        let mut log = match &open {
            Some(log) => log.tail(engine)?,
            None => LogTail::stored(range, engine)?,
        };
        if applied.is_some_and(|at| !log.agrees_with(at)) {
            // A snapshot has replaced these entries, and their purge is still to come.
            log = LogTail { read_bytes: log.read_bytes, ..LogTail::after(applied) };
        }
        let applied_index = applied.map_or(0, |at| at.index);
        let committed = committed.flatten().filter(|at| log.agrees_with(*at));
        let (role, term) = role_and_term(replica);
        let installing = context.installations.contains(range).then_some(0);
        Ok(Inspection {
            role,
            term,
            is_quiesced: open.is_none() && replica.is_initialised(),
            has_lease: replica.lease_term().is_some(),
            applied_index,
            committed_index: committed.map_or(0, |at| at.index).max(applied_index),
            log,
            followers: followers(replica),
            incoming_snapshot_bytes: self.node.snapshots.received_bytes(range).or(installing),
            last_snapshot: context.events.last_snapshot(range),
        })
    }

    /// The recent events of this store's ranges, oldest first.
    pub fn events(&self) -> Vec<RangeEvent> {
        self.node.context.events.all()
    }
}

fn role_and_term(replica: &Replica) -> (&'static str, u64) {
    let (id, known) = (replica.replica_id(), replica.leadership().known());
    let vote = replica.saved_vote().filter(|vote| vote.term == known.term && !vote.leads);
    let role = match known.leader {
        _ if !replica.is_initialised() => "uninitialised",
        Some(leader) if leader == id => "leader",
        None if vote.is_some_and(|vote| vote.candidate == id) => "candidate",
        _ if replica.descriptor().replica(id).is_some_and(|it| !it.role.votes()) => "learner",
        _ => "follower",
    };
    (role, known.term)
}

fn followers(leader: &Replica) -> Vec<FollowerProgress> {
    let Some(active) = leader.active().filter(|_| leader.leadership().is_elected()) else {
        return Vec::new();
    };
    let progress = |member: &ReplicaDescriptor| FollowerProgress {
        member: *member,
        match_index: active.raft.matched(member.id),
        is_deferred: leader.defers(member.id),
        snapshot: leader.retention().find_progress(&[*member], |_| true),
    };
    let descriptor = leader.descriptor();
    descriptor.replicas.iter().filter(|it| it.id != leader.replica_id()).map(progress).collect()
}
