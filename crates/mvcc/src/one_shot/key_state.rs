//! One key during the evaluation of a group: what the snapshot holds, and what the group has written so far. The
//! key's records are read once, however many transactions of the group name it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cribwork_types::expiry::Expiry;
use cribwork_types::limits::SHORT_VALUE_BYTES_MAX;
use cribwork_types::{Cf, Timestamp, WriteBatch, key, mutant};

use super::step::{Value, Version};
use crate::reader::versions::{Versions, load_lock, versioned};
use crate::record::receipt::Receipt;
use crate::record::stored::Stored;
use crate::{Lock, LockKind, MvccError, ReadView, WriteKind, WriteRecord};

/// A prewrite adds a note of the key's last change once the search for that has passed this many records without one.
const NOTE_AFTER_RECORDS: usize = 4;

/// A write record, and whether the group has to write it.
struct Row {
    record: Stored<WriteRecord>,
    is_new: bool,
}

/// What a group looks for in the records of its keys.
#[derive(Default)]
pub(super) struct Sought {
    /// The start timestamps of its transactions.
    pub(super) starts: BTreeSet<Timestamp>,
    pub(super) receipts: BTreeSet<Receipt>,
    /// The plain keys that may have one of `receipts`, each with the timestamp above which it would be.
    pub(super) receipts_above: BTreeMap<Bytes, Timestamp>,
}

pub(super) struct KeyState {
    pub(super) encoded: Vec<u8>,
    pub(super) lock: Option<Stored<Lock>>,
    /// The commit timestamps of the sought receipts.
    pub(super) receipts: BTreeMap<Receipt, Timestamp>,
    /// The newest put or delete.
    pub(super) version: Version,
    /// The next commit has to be above this: above every commit, and above every failure that has read `version`.
    used_ts: Timestamp,
    /// The commit timestamps of the group's transactions that committed in an earlier command, by start timestamp.
    commits: BTreeMap<Timestamp, Timestamp>,
    /// The records that the group writes, and those that have a timestamp at which it may write.
    rows: BTreeMap<Timestamp, Row>,
    /// A stored record with a new note of the last change, which a prewrite writes back.
    noted: Option<(Timestamp, Stored<WriteRecord>)>,
}

impl KeyState {
    /// Reads a key (plain) for transactions that commit at or above `floor`.
    pub(super) fn load(
        view: &dyn ReadView,
        versions: &mut Versions<'_>,
        plain: &[u8],
        sought: &Sought,
        floor: Timestamp,
    ) -> Result<Self, MvccError> {
        let encoded = key::encode(plain);
        let lock = load_lock(view, &encoded)?;
        let starts = &sought.starts;
        let oldest = starts.first().copied().unwrap_or_default();
        let sought_above = sought.receipts_above.get(plain).map_or(oldest, |ts| oldest.min(*ts));
        let mut receipts = BTreeMap::new();
        let mut commits = BTreeMap::new();
        let mut rows = BTreeMap::new();
        let mut version = None;
        let mut used_ts = Timestamp::ZERO;
        let mut unnoted = None;
        let mut passed = 0;
        let mut more = versions.seek(&encoded, Timestamp::MAX)?;
        while more {
            let (ts, record) = versions.record()?;
            let receipt = versions.receipt();
            receipts.extend(receipt.filter(|it| sought.receipts.contains(it)).map(|it| (it, ts)));
            let is_rollback = record.kind == WriteKind::Rollback;
            if !is_rollback {
                used_ts = used_ts.max(ts);
                if starts.contains(&record.start_ts) {
                    commits.insert(record.start_ts, ts);
                }
            }
            if starts.contains(&ts) || (is_rollback && ts >= floor) {
                rows.insert(ts, Row { record: versions.stored()?, is_new: false });
            }
            version = version.or_else(|| Version::of(ts, &record, versions.deadline()));
            // The prewrite raises `max_ts` to its start, so no later commit lies below an older record.
            let is_settled = ts < oldest || mutant!("one-shot-note-above-start");
            if version.is_none() && is_settled && record.last_change().is_none() {
                if unnoted.is_none() {
                    unnoted = Some((ts, versions.stored()?));
                }
                passed += 1;
            }
            // A transaction's own records are at or above its start.
            more = match (ts > sought_above, &version) {
                (true, _) => versions.older()?,
                (false, None) => versions.towards_change()?,
                (false, Some(_)) => false,
            };
        }
        let version: Version = version.unwrap_or_default();
        let noted = unnoted.filter(|_| passed >= NOTE_AFTER_RECORDS);
        let noted =
            noted.map(|(ts, record)| (ts, record.map(|it| it.with_last_change(version.commit_ts))));
        Ok(Self { encoded, lock, receipts, version, used_ts, commits, rows, noted })
    }

    /// The commit timestamp of `start_ts`, if an earlier command has committed it on this key.
    pub(super) fn commit_of(&self, start_ts: Timestamp) -> Option<Timestamp> {
        self.commits.get(&start_ts).copied()
    }

    /// The record that rolls `start_ts` back, if there is one.
    pub(super) fn rollback_of(&self, start_ts: Timestamp) -> Option<&WriteRecord> {
        let record: &WriteRecord = &self.rows.get(&start_ts)?.record;
        (record.kind == WriteKind::Rollback || record.overlapped_rollback).then_some(record)
    }

    /// The lock that an earlier request of `start_ts` has prewritten.
    pub(super) fn prewritten_by(&self, start_ts: Timestamp) -> Option<&Stored<Lock>> {
        self.lock.as_ref().filter(|it| it.start_ts == start_ts && it.kind != LockKind::Pessimistic)
    }

    /// The lowest timestamp at which the key may be committed next. A lock on it is the transaction's own.
    pub(super) fn earliest_commit(&self) -> Timestamp {
        let by_lock = self.lock.as_ref().map(|it| it.min_commit_ts.max(it.for_update_ts.next()));
        let used_ts =
            if mutant!("one-shot-below-version") { Timestamp::ZERO } else { self.used_ts };
        used_ts.next().max(by_lock.unwrap_or_default())
    }

    /// Commits `new`, or with `None` only records that the transaction has read the key.
    pub(super) fn commit(
        &mut self,
        batch: &mut WriteBatch,
        start_ts: Timestamp,
        commit_ts: Timestamp,
        new: Option<Version>,
        receipt: Option<Receipt>,
    ) {
        let (kind, short_value) = match new.as_ref().map(|it| &it.value) {
            None => (WriteKind::Lock, Some(WriteRecord::last_change_note(self.version.commit_ts))),
            Some(Value::Known(value)) => (WriteKind::Put, self.store(batch, start_ts, value)),
            Some(_) => (WriteKind::Delete, None),
        };
        // Only a rollback record can be there. Its transaction has to stay rolled back.
        let overlapped_rollback = self.rows.contains_key(&commit_ts);
        let record = WriteRecord { kind, start_ts, short_value, overlapped_rollback };
        let record = Stored::with_receipt(record, receipt).with_expiry(expiry_of(new.as_ref()));
        let record = record.committed_at(commit_ts);
        let expiry = record.expiry();
        self.rows.insert(commit_ts, Row { record, is_new: true });
        self.receipts.extend(receipt.map(|it| (it, commit_ts)));
        self.used_ts = commit_ts;
        if let Some(Version { value, .. }) = new {
            self.version = Version { commit_ts, value, expiry };
        }
        self.unlock(batch);
    }

    /// Writes `lock` with `new`, or with `None` as a lock that changes nothing.
    ///
    /// The lock's own record cannot name the last change: another range may choose its commit timestamp, and a later
    /// write may commit below that. So an older record gets the note.
    pub(super) fn prewrite(
        &mut self,
        batch: &mut WriteBatch,
        lock: Stored<Lock>,
        new: Option<Version>,
    ) {
        let mut lock = lock.with_expiry(expiry_of(new.as_ref()));
        (lock.kind, lock.short_value) = match new.as_ref().map(|it| &it.value) {
            None => (LockKind::Lock, None),
            Some(Value::Known(value)) => (LockKind::Put, self.store(batch, lock.start_ts, value)),
            Some(_) => (LockKind::Delete, None),
        };
        batch.put(Cf::Lock, self.encoded.clone(), lock.encode());
        self.lock = Some(lock);
        if let Some((ts, record)) = self.noted.take() {
            self.rows.insert(ts, Row { record, is_new: true });
        }
    }

    /// Rolls `start_ts` back, which has not prewritten the key. If the failure `follows_from_version`, the record
    /// says that it has happened on that version, unless a commit record has its timestamp.
    pub(super) fn roll_back(
        &mut self,
        batch: &mut WriteBatch,
        start_ts: Timestamp,
        follows_from_version: bool,
    ) {
        let record = match self.rows.remove(&start_ts) {
            Some(mut taken) => {
                taken.record.overlapped_rollback = true;
                taken.record
            }
            None if !follows_from_version => Stored::new(WriteRecord::rollback(start_ts)),
            None => {
                let short_value = Some(WriteRecord::last_change_note(self.version.commit_ts));
                Stored::new(WriteRecord { short_value, ..WriteRecord::rollback(start_ts) })
            }
        };
        self.rows.insert(start_ts, Row { record, is_new: true });
        self.used_ts = self.used_ts.max(start_ts);
        self.unlock(batch);
    }

    /// Adds the group's records to `batch`, oldest first.
    pub(super) fn finish(self, batch: &mut WriteBatch) {
        for (ts, row) in self.rows.into_iter().filter(|(_, row)| row.is_new) {
            batch.put(Cf::Write, versioned(&self.encoded, ts), row.record.encode());
        }
    }

    /// Returns a short value, which its lock or record holds, and writes a long one.
    fn store(&self, batch: &mut WriteBatch, start_ts: Timestamp, value: &Bytes) -> Option<Bytes> {
        if value.len() <= SHORT_VALUE_BYTES_MAX {
            return Some(value.clone());
        }
        batch.put(Cf::Default, versioned(&self.encoded, start_ts), value.clone());
        None
    }

    /// Removes the transaction's own pessimistic lock, if it has one.
    fn unlock(&mut self, batch: &mut WriteBatch) {
        if self.lock.take().is_some() {
            batch.delete(Cf::Lock, self.encoded.clone());
        }
    }
}

fn expiry_of(version: Option<&Version>) -> Option<Expiry> {
    version?.expiry
}

/// The newest put or delete of the encoded key at or below `ts`, in the snapshot.
pub(super) fn version_at(
    versions: &mut Versions<'_>,
    encoded: &[u8],
    ts: Timestamp,
) -> Result<Version, MvccError> {
    let mut more = versions.seek(encoded, ts)?;
    while more {
        let (commit_ts, record) = versions.record()?;
        if let Some(version) = Version::of(commit_ts, &record, versions.deadline()) {
            return Ok(version);
        }
        more = versions.towards_change()?;
    }
    Ok(Version::default())
}
