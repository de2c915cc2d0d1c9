//! What a one-shot transaction does with one key: its conditions, its changes, and the integer format.

use bytes::Bytes;
use cribwork_types::expiry::Expiry;
use cribwork_types::{Timestamp, mutant};

use crate::reader::versions::load_value;
use crate::record::expiry::has_expired;
use crate::{MvccError, ReadView, WriteKind, WriteRef};

/// The length of `i64::MIN` in decimal. A longer value is not an integer, whatever it holds.
const INTEGER_BYTES_MAX: usize = 20;

/// A condition on the state of a key before the transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has this value.
    Equals(Bytes),
    /// The key exists, or is absent.
    Exists(bool),
    /// The key has this [`State::version`].
    Version(Timestamp),
    /// The value is an integer of at least this. An absent key counts as 0.
    AtLeast(i64),
    /// The value is an integer of at most this. An absent key counts as 0.
    AtMost(i64),
    /// The key has no put or delete above this timestamp, which must not be below the GC safe point.
    UnchangedSince(Timestamp),
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the value.
    Put(Bytes),
    /// Removes the key.
    Delete,
    /// Adds to the integer. An absent key counts as 0.
    Add(i64),
    /// Lowers the integer to this, or sets an absent key to it.
    Min(i64),
    /// Raises the integer to this, or sets an absent key to it.
    Max(i64),
    /// Adds 1 to the counter of a log, and writes this value as the entry with that number.
    Append(Bytes),
    /// The value that this change writes expires after so many milliseconds. An integer that exists keeps its deadline.
    Expiring(Box<Change>, u64),
    /// Removes the key if its value has expired. Otherwise the key gets no record. It must be the step's only change.
    DeleteExpired,
}

impl Change {
    /// The change itself, and its time to live.
    pub(super) fn parts(&self) -> (&Self, Option<Expiry>) {
        match self {
            Self::Expiring(change, ttl_ms) => (change, Some(Expiry::After(*ttl_ms))),
            change => (change, None),
        }
    }

    /// True if it needs no space on disk.
    pub fn is_deletion(&self) -> bool {
        matches!(self, Self::Delete | Self::DeleteExpired)
    }
}

/// Everything that a transaction does with one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// Plain user key.
    pub key: Bytes,
    /// Checked in order.
    pub conditions: Vec<Condition>,
    /// Applied in order. A key without changes is locked all the same.
    pub changes: Vec<Change>,
    /// Whether to return the key's state after the transaction.
    pub returns: bool,
}

/// The state of a key, as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// `None` if the key is absent.
    pub value: Option<Bytes>,
    /// The commit timestamp of the value. It is zero for an absent key, because GC removes the records of deletes, and
    /// for a value that is not committed yet.
    pub version: Timestamp,
    /// That of a committed value is a deadline.
    pub expiry: Option<Expiry>,
}

/// Why a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A condition does not hold.
    Unmet {
        /// The index in [`Step::conditions`].
        index: usize,
        /// The state of the key.
        found: State,
    },
    /// A bound or an arithmetic change met a value that is not an integer.
    NotInteger,
    /// A sum does not fit in 64 bits.
    Overflow,
    /// The returned values exceed their limit.
    TooLarge,
    /// Another transaction with the same receipt has committed, at this timestamp.
    Repeated(Timestamp),
    /// The transaction has seen a value that could expire before its commit.
    Expiring,
    /// The counter of a log is not an integer of at least 0.
    BadCounter,
    /// The key of a log's next entry has a value, or is the key of a step.
    EntryTaken,
    /// The key of a log's next entry lies in another range. This is the state of the counter.
    LogDivided(State),
}

/// The value of a version.
#[derive(Clone, Debug, Default)]
pub(super) enum Value {
    #[default]
    Absent,
    Known(Bytes),
    /// A long value of the transaction with this start timestamp. It is read only if it is needed.
    Stored(Timestamp),
}

impl Value {
    /// The integer, or `None` if the key is absent.
    fn integer(&self) -> Result<Option<i64>, Reason> {
        match self {
            Value::Absent => Ok(None),
            Value::Known(text) if text.len() <= INTEGER_BYTES_MAX => {
                let parsed = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
                parsed.map(Some).ok_or(Reason::NotInteger)
            }
            Value::Known(_) | Value::Stored(_) => Err(Reason::NotInteger),
        }
    }

    /// The number of a log's entries, if this is its counter.
    pub(super) fn count(&self) -> Result<u64, Reason> {
        let count = self.integer().map_err(|_| Reason::BadCounter)?.unwrap_or(0);
        u64::try_from(count).map_err(|_| Reason::BadCounter)
    }
}

/// A put or delete of a key. The default stands for a key without any.
#[derive(Clone, Debug, Default)]
pub(super) struct Version {
    pub(super) commit_ts: Timestamp,
    pub(super) value: Value,
    pub(super) expiry: Option<Expiry>,
}

impl Version {
    /// The version in a record, if that is a put or delete.
    pub(super) fn of(
        commit_ts: Timestamp,
        record: &WriteRef<'_>,
        deadline: Option<Timestamp>,
    ) -> Option<Self> {
        let value = match (record.kind, record.short_value) {
            (WriteKind::Put, Some(short)) => Value::Known(Bytes::copy_from_slice(short)),
            (WriteKind::Put, None) => Value::Stored(record.start_ts),
            (WriteKind::Delete, _) => Value::Absent,
            (WriteKind::Lock | WriteKind::Rollback, _) => return None,
        };
        Some(Self { commit_ts, value, expiry: deadline.map(|it| Expiry::At(it.physical_ms())) })
    }

    /// The deadline of a committed version.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.expiry.map(|expiry| expiry.deadline(self.commit_ts))
    }

    /// This committed version as the transaction `start_ts` sees it. An expired value is a deletion at its deadline.
    pub(super) fn seen_by(&self, start_ts: Timestamp) -> Self {
        match self.deadline().filter(|it| has_expired(Some(*it), start_ts.max(self.commit_ts))) {
            Some(deadline) => Self { commit_ts: deadline.max(self.commit_ts), ..Self::default() },
            None => self.clone(),
        }
    }

    pub(super) fn exists(&self) -> bool {
        !matches!(self.value, Value::Absent)
    }

    /// See [`State::version`].
    fn number(&self) -> Timestamp {
        if self.exists() { self.commit_ts } else { Timestamp::ZERO }
    }

    /// Reads the state that this version of the encoded key stands for.
    pub(super) fn state(&self, view: &dyn ReadView, encoded: &[u8]) -> Result<State, MvccError> {
        let value = match &self.value {
            Value::Absent => None,
            Value::Known(value) => Some(value.clone()),
            Value::Stored(start_ts) => Some(load_value(view, encoded, *start_ts, None)?),
        };
        Ok(State { value, version: self.number(), expiry: self.expiry })
    }
}

impl Step {
    /// Checks the conditions against a version of the encoded key. Returns why the first one fails, if any does.
    pub(super) fn check(
        &self,
        view: &dyn ReadView,
        encoded: &[u8],
        version: &Version,
    ) -> Result<Option<Reason>, MvccError> {
        let integer = || version.value.integer().map(Option::unwrap_or_default);
        for (index, condition) in self.conditions.iter().enumerate() {
            let holds = match condition {
                Condition::Equals(value) => {
                    Ok(version.state(view, encoded)?.value.as_ref() == Some(value))
                }
                Condition::Exists(exists) => Ok(version.exists() == *exists),
                Condition::Version(number) => Ok(version.number() == *number),
                Condition::AtLeast(bound) => integer().map(|found| found >= *bound),
                Condition::AtMost(bound) => integer().map(|found| found <= *bound),
                Condition::UnchangedSince(ts) => {
                    Ok(version.commit_ts <= *ts || mutant!("read-key-unchecked"))
                }
            };
            match holds {
                Ok(true) => {}
                // The caller of such a transaction has no use for the value.
                Ok(false) if matches!(condition, Condition::UnchangedSince(_)) => {
                    return Ok(Some(Reason::Unmet { index, found: State::default() }));
                }
                Ok(false) => {
                    return Ok(Some(Reason::Unmet { index, found: version.state(view, encoded)? }));
                }
                Err(reason) => return Ok(Some(reason)),
            }
        }
        Ok(None)
    }

    /// True if its outcome depends on the key's value.
    pub(super) fn sees_value(&self) -> bool {
        let first = self.changes.first().map(|change| change.parts().0);
        let overwrites = matches!(first, Some(Change::Put(_) | Change::Delete));
        !overwrites || !self.conditions.is_empty()
    }

    /// What the changes make of `before`. It keeps the commit timestamp.
    pub(super) fn change(&self, before: &Version) -> Result<Version, Reason> {
        let commit_ts = before.commit_ts;
        self.changes.iter().try_fold(before.clone(), |Version { value, expiry, .. }, change| {
            let (change, ttl) = change.parts();
            let kept = if matches!(value, Value::Absent) { ttl } else { expiry };
            let add = |found: i64, delta| found.checked_add(delta).ok_or(Reason::Overflow);
            let (integer, expiry) = match change {
                Change::Put(new) => {
                    return Ok(Version {
                        commit_ts,
                        value: Value::Known(new.clone()),
                        expiry: ttl,
                    });
                }
                Change::Delete | Change::DeleteExpired => {
                    return Ok(Version { commit_ts, ..Version::default() });
                }
                Change::Add(delta) => (add(value.integer()?.unwrap_or(0), *delta)?, kept),
                Change::Min(bound) => (value.integer()?.map_or(*bound, |it| it.min(*bound)), kept),
                Change::Max(bound) => (value.integer()?.map_or(*bound, |it| it.max(*bound)), kept),
                // The time to live is the entry's.
                Change::Append(_) => (add(value.count()? as i64, 1)?, expiry),
                Change::Expiring(..) => return Err(Reason::NotInteger),
            };
            let expiry = expiry.filter(|_| !mutant!("add-drops-deadline"));
            Ok(Version { commit_ts, value: Value::Known(integer.to_string().into()), expiry })
        })
    }
}
