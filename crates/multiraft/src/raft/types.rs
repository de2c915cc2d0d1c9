//! openraft's type parameters, and conversions between its generics and our plain types.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use cribwork_types::{CodecError, ReplicaId, StoreId};
use openraft::impls::{Entry as RaftEntry, InlineBatch, OneshotResponder, leader_id_std};
use openraft::vote::RaftLeaderId;
use openraft::{
    AnyError, AsyncRuntime, EntryPayload, Membership, RaftTypeConfig, StoredMembership,
};

use crate::format::log_id::{HardState, LogId};
use crate::format::records::{self, CommandsEntry, Members, Payload};

/// openraft over an async runtime `A`, which a simulator may replace.
pub(crate) struct Types<A>(PhantomData<fn() -> A>);

/// A batch of commands. They hold keys and values, and openraft logs entries, so only the length is printed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Commands(pub(crate) CommandsEntry);

impl fmt::Display for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.size_bytes())
    }
}

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Commands({self})")
    }
}

/// The empty apply response. Callers get their outcome from [`crate::replica::pending`], not from openraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Nothing;

/// Where a replica lives: openraft's "node".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OnStore(pub(crate) StoreId);

pub(crate) type LeaderId = leader_id_std::LeaderId<u64, u64>;
pub(crate) type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(crate) type RaftLogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Vote = openraft::impls::Vote<LeaderId>;
pub(crate) type RaftPayload = EntryPayload<Commands, u64, OnStore>;
pub(crate) type Entry = RaftEntry<CommittedLeaderId, RaftPayload>;
pub(crate) type RaftMembership = Membership<u64, OnStore>;
pub(crate) type RaftStoredMembership = StoredMembership<CommittedLeaderId, u64, OnStore>;
pub(crate) type RaftSnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, u64, OnStore>;

impl<A: AsyncRuntime> RaftTypeConfig for Types<A> {
    type D = Commands;
    type R = Nothing;
    type NodeId = u64;
    type Node = OnStore;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Payload = RaftPayload;
    type Entry = Entry;
    type AsyncRuntime = A;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = AnyError;
}

// openraft requires these traits of its type config. Deriving them would require them of `A` too.
impl<A> Clone for Types<A> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<A> Copy for Types<A> {}
impl<A> Default for Types<A> {
    fn default() -> Self {
        Self(PhantomData)
    }
}
impl<A> fmt::Debug for Types<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}
impl<A> PartialEq for Types<A> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<A> Eq for Types<A> {}
impl<A> PartialOrd for Types<A> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<A> Ord for Types<A> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

pub(crate) fn log_id(position: LogId) -> RaftLogId {
    RaftLogId::new(CommittedLeaderId::new(position.term), position.index)
}

pub(crate) fn position(log_id: &RaftLogId) -> LogId {
    LogId { term: log_id.leader_id.term, index: log_id.index }
}

pub(crate) fn vote(record: HardState) -> Vote {
    match record.committed {
        true => Vote::new_committed(record.term, record.candidate.get()),
        false => Vote::new(record.term, record.candidate.get()),
    }
}

pub(crate) fn vote_record(vote: &Vote) -> HardState {
    HardState {
        term: vote.leader_id.term,
        candidate: ReplicaId(vote.leader_id.voted_for),
        committed: vote.committed,
    }
}

pub(crate) fn membership(members: &Members) -> RaftMembership {
    let sets: Vec<BTreeSet<u64>> =
        members.voter_sets.iter().map(|set| set.iter().map(|id| id.get()).collect()).collect();
    let nodes: BTreeMap<u64, OnStore> =
        members.stores.iter().map(|(id, store)| (id.get(), OnStore(*store))).collect();
    RaftMembership::new(sets.clone(), nodes)
        .unwrap_or_else(|_| RaftMembership::new_with_defaults(sets, Vec::<u64>::new()))
}

pub(crate) fn members(membership: &RaftMembership) -> Members {
    Members {
        voter_sets: membership
            .get_joint_config()
            .iter()
            .map(|set| set.iter().copied().map(ReplicaId).collect())
            .collect(),
        stores: membership.nodes().map(|(id, store)| (ReplicaId(*id), store.0)).collect(),
    }
}

pub(crate) fn payload(payload: &RaftPayload) -> Payload {
    match payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(commands) => Payload::Commands(commands.0.payload()),
        EntryPayload::Membership(membership) => Payload::Members(members(membership)),
    }
}

/// The encoded size of an entry with commands; 0 for any other.
pub(crate) fn commands_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(commands) => commands.0.size_bytes(),
        _ => 0,
    }
}

/// An entry as it is stored and sent.
pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    let term = entry.log_id.leader_id.term;
    match &entry.payload {
        EntryPayload::Normal(commands) => commands.0.encoded(term),
        other => records::encode_entry(term, &payload(other)),
    }
}

/// The entry at `position`, from an encoding that this process has made or verified.
pub(crate) fn verified_entry(position: LogId, encoded: Bytes) -> Result<Entry, CodecError> {
    let payload = match CommandsEntry::of_verified(encoded) {
        Ok(entry) => EntryPayload::Normal(Commands(entry)),
        Err(other) => match records::decode_entry(other)?.1 {
            Payload::Members(members) => EntryPayload::Membership(membership(&members)),
            Payload::Blank => EntryPayload::Blank,
            Payload::Commands(_) => {
                return Err(CodecError::Malformed {
                    what: "log entry",
                    why: "unreadable commands",
                });
            }
        },
    };
    Ok(Entry { log_id: log_id(position), payload })
}

#[cfg(test)]
pub(crate) fn entry(position: LogId, payload: Payload) -> Entry {
    verified_entry(position, records::encode_entry(position.term, &payload)).expect("a valid entry")
}
