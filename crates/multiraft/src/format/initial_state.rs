//! The initial state of a replica: what is durable before its first start.
//!
//! A new range starts with the same log on every replica. Entry 0 holds its membership, in the term of its first
//! leader, and is applied. The vote for that leader is committed. So the group starts without an election, and no other
//! leader can exist in that term. All this is written before any instance is built, because openraft cannot handle
//! state that changes underneath it.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, ReplicaId, Timestamp, WriteBatch};

use crate::format::destroyed::DestroyedSpans;
use crate::format::log_id::{HardState, LogId};
use crate::format::records::{AppliedRecord, Members, Payload, ReplicaRecord};
use crate::format::{keys, records};

/// The initial state of one replica of a new range.
pub(crate) struct InitialState {
    pub(crate) record: ReplicaRecord,
    /// The first leader and its term.
    pub(crate) leader: ReplicaId,
    pub(crate) term: u64,
    /// True if this replica id has already voted. That vote is kept.
    pub(crate) keep_vote: bool,
    /// The GC safe point of the range's initial data.
    pub(crate) safe_point: Timestamp,
    /// The destroyed history of that data.
    pub(crate) destroyed: Option<Arc<DestroyedSpans>>,
}

/// The role in which a new replica starts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InitialRole {
    /// As the leader.
    Lead,
    /// As a quiesced leader.
    LeadQuiesced,
    /// As a follower of the first leader, which leads in this incarnation of its store, or else in the first one seen.
    Follow(Option<u64>),
    /// Without a live leader, until one sends a message.
    Wait,
}

impl InitialState {
    /// The vote that every member begins with: the first leader's, committed.
    pub(crate) fn vote(&self) -> HardState {
        HardState { term: self.term, candidate: self.leader, committed: true }
    }

    /// Adds the replica to `batch` and returns its applied record.
    pub(crate) fn write(&self, batch: &mut WriteBatch) -> AppliedRecord {
        let range = self.record.descriptor.id;
        let members = Members::of(&self.record.descriptor);
        let start = LogId { term: self.term, index: 0 };
        let entry = records::encode_entry(self.term, &Payload::Members(members.clone()));
        batch.put(Cf::Raft, keys::entry(range, 0), entry);
        if !self.keep_vote {
            batch.put(Cf::Raft, keys::vote(range), records::encode_vote(self.vote()));
        }
        let applied = AppliedRecord {
            position: Some(start),
            members_at: Some(start),
            members: members.into(),
            merging: None,
            safe_point: self.safe_point,
            destroyed: self.destroyed.clone(),
        };
        batch.put(Cf::State, keys::applied(range), applied.encode());
        batch.put(Cf::State, keys::replica(range), self.record.encode());
        applied
    }
}

/// Adds a replica record to `batch`.
pub(crate) fn put_record(batch: &mut WriteBatch, record: &ReplicaRecord) {
    let key = Bytes::from(keys::replica(record.descriptor.id));
    batch.put(Cf::State, key, record.encode());
}
