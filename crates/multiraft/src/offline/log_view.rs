//! The Raft logs of a store as they are on disk, for external checkers.
//!
//! Every log always satisfies two properties, even after a crash: its entries are contiguous from the compaction point,
//! and their terms never decrease. Across the logs of a range, Raft guarantees that entries with equal term and index
//! are equal (log matching; Ongaro, Ousterhout, 2014).

use std::collections::BTreeSet;

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_types::{Cf, RangeId, ReplicaDescriptor, StoreId};

use crate::error::RaftError;
use crate::format::command::{Body, decode_payload};
use crate::format::log_id::LogId;
use crate::format::membership::role;
use crate::format::records::{AppliedRecord, Payload, ReplicaRecord};
use crate::format::{keys, records};
use crate::machine::checksum::all_records;

/// One entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredEntry {
    /// The term in which a leader made it.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// CRC-32C of its bytes.
    pub sum: u32,
}

/// The log of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredLog {
    /// The range.
    pub range: RangeId,
    /// The term and index up to which the log is compacted.
    pub cut: Option<(u64, u64)>,
    /// Term and index up to which entries are applied.
    pub applied: Option<(u64, u64)>,
    /// How the replica record and the applied membership disagree, if they do. They are written together.
    pub members: Option<String>,
    /// The stored entries, in order.
    pub entries: Vec<StoredEntry>,
}

impl StoredLog {
    /// The term and index of the last entry that is stored, compacted or applied.
    pub fn end(&self) -> Option<(u64, u64)> {
        let last = self.entries.last().map(|entry| (entry.term, entry.index));
        last.max(self.cut).max(self.applied)
    }

    /// Describes a gap or a decreasing term in this log, if there is one.
    pub fn flaw(&self) -> Option<String> {
        let (mut term, mut next) = self.cut.map_or((0, 0), |(term, index)| (term, index + 1));
        for entry in &self.entries {
            if entry.index != next {
                return Some(format!("entry {} where {next} should be", entry.index));
            }
            if entry.term < term {
                let StoredEntry { index, term: fallen, .. } = entry;
                return Some(format!(
                    "entry {index} has term {fallen}, but the previous entry has term {term}"
                ));
            }
            (term, next) = (entry.term, next + 1);
        }
        None
    }
}

/// The logs of all replicas in one view of a store.
///
/// # Errors
/// [`RaftError::Engine`] if the store cannot be read or a record in it is damaged.
pub fn stored_logs(snapshot: &dyn EngineSnapshot) -> Result<Vec<StoredLog>, RaftError> {
    let records = all_records(snapshot)?.into_iter();
    records.map(|record| stored_log(snapshot, &record)).collect()
}

/// True if the log of `range` holds an unapplied split.
///
/// # Errors
/// As [`stored_logs`].
pub fn has_open_split(snapshot: &dyn EngineSnapshot, range: RangeId) -> Result<bool, RaftError> {
    for payload in unapplied(snapshot, range)? {
        if let Payload::Commands(bytes) = payload {
            let (_, commands) = decode_payload(bytes)?;
            if commands.iter().any(|command| matches!(command.body, Body::Split(_))) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The stores of each voter set of the last unapplied conf change in the log of `range`. Empty if there is none.
///
/// # Errors
/// As [`stored_logs`].
#[doc(hidden)]
pub fn unapplied_voters(
    snapshot: &dyn EngineSnapshot,
    range: RangeId,
) -> Result<Vec<BTreeSet<StoreId>>, RaftError> {
    for payload in unapplied(snapshot, range)?.into_iter().rev() {
        if let Payload::Members(members) = payload {
            let stores = |set: &BTreeSet<_>| {
                set.iter().filter_map(|id| members.stores.get(id)).copied().collect()
            };
            return Ok(members.voter_sets.iter().map(stores).collect());
        }
    }
    Ok(Vec::new())
}

/// The entries in the log of `range` that are not applied, in order.
fn unapplied(snapshot: &dyn EngineSnapshot, range: RangeId) -> Result<Vec<Payload>, RaftError> {
    let applied = snapshot.get(Cf::State, &keys::applied(range))?;
    let applied = applied.map(AppliedRecord::decode).transpose()?.and_then(|it| it.position);
    let first = applied.map_or(0, |at| at.index + 1);
    let mut cursor = snapshot.cursor(Cf::Raft, &keys::entries(range, first, u64::MAX));
    let mut payloads = Vec::new();
    let mut found = cursor.seek_to_first()?;
    while found {
        let (_, payload) = records::decode_entry(Bytes::copy_from_slice(cursor.value()))?;
        payloads.push(payload);
        found = cursor.next()?;
    }
    Ok(payloads)
}

/// Describes how the members in `record` and `applied` differ, if they do.
fn disagreement(record: &ReplicaRecord, applied: &AppliedRecord) -> Option<String> {
    let (replicas, members) = (&record.descriptor.replicas, &applied.members);
    let same = |it: &ReplicaDescriptor| {
        members.stores.get(&it.id) == Some(&it.store) && role(members, it.id) == it.role
    };
    let agree = replicas.len() == members.stores.len() && replicas.iter().all(same);
    (record.initialised && !agree)
        .then(|| format!("the record names {replicas:?}, the membership is {members:?}"))
}

fn stored_log(
    snapshot: &dyn EngineSnapshot,
    record: &ReplicaRecord,
) -> Result<StoredLog, RaftError> {
    let range = record.descriptor.id;
    let purged = snapshot.get(Cf::Raft, &keys::purged(range))?;
    let purged: Option<LogId> = purged.map(records::decode_position).transpose()?;
    let applied = snapshot.get(Cf::State, &keys::applied(range))?;
    let applied = applied.map(AppliedRecord::decode).transpose()?;
    let members = applied.as_ref().and_then(|applied| disagreement(record, applied));
    let mut entries = Vec::new();
    let mut cursor = snapshot.cursor(Cf::Raft, &keys::all_entries(range));
    let mut found = cursor.seek_to_first()?;
    while found {
        let sum = crc32c::crc32c(cursor.value());
        let (term, _) = records::decode_entry(Bytes::copy_from_slice(cursor.value()))?;
        let index = keys::index_of(cursor.key())?;
        entries.push(StoredEntry { term, index, sum });
        found = cursor.next()?;
    }
    let pair = |at: LogId| (at.term, at.index);
    let (cut, applied) = (purged.map(pair), applied.and_then(|it| it.position).map(pair));
    Ok(StoredLog { range, cut, applied, members, entries })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(cut: Option<(u64, u64)>, entries: &[(u64, u64)]) -> StoredLog {
        let entry = |(term, index): &(u64, u64)| StoredEntry { term: *term, index: *index, sum: 0 };
        let entries = entries.iter().map(entry).collect();
        StoredLog { range: RangeId(1), cut, applied: None, members: None, entries }
    }

    #[test]
    fn gaps_and_falling_terms_are_flaws() {
        assert_eq!(log(None, &[]).flaw(), None);
        assert_eq!(log(None, &[(1, 0), (1, 1), (4, 2)]).flaw(), None);
        assert_eq!(log(Some((2, 7)), &[(2, 8), (3, 9)]).flaw(), None);
        assert!(log(None, &[(1, 1)]).flaw().is_some(), "the first is missing");
        assert!(log(Some((2, 7)), &[(2, 9)]).flaw().is_some(), "a gap after the compaction point");
        assert!(
            log(Some((2, 7)), &[(2, 7), (2, 8)]).flaw().is_some(),
            "compacted, but still stored"
        );
        assert!(log(None, &[(1, 0), (1, 2)]).flaw().is_some(), "a gap");
        assert!(log(None, &[(1, 0), (3, 1), (2, 2)]).flaw().is_some(), "a stale end");
        assert!(log(Some((2, 7)), &[(1, 8)]).flaw().is_some(), "older than the compacted entry");
    }
}
