//! The history format: operations of clients and observations of the harness.

mod lines;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::{Blob, CheckerError};

pub(crate) use lines::{read_lines, write_line};

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It was acknowledged.
    Ok,
    /// It certainly had no effect and never will.
    Failed,
    /// It may or may not take effect, at any time after `invoke`, even after `complete`.
    Unknown,
}

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    /// Snapshot isolation (Berenson et al., SIGMOD 1995).
    Snapshot,
    /// Serializability.
    Serializable,
}

/// One operation of one process; one line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Operation {
    /// The process that ran it. A process runs one operation at a time. A restarted process gets a new number.
    pub process: u64,
    /// When it began, in ns of a clock that all processes of the history share.
    pub invoke: u64,
    /// When it got its response or timed out, in ns of the same clock; `None` if neither happened. Only an operation
    /// with an unknown outcome may lack it.
    pub complete: Option<u64>,
    /// The outcome.
    pub outcome: Outcome,
    /// Whether it is a final read: one made after all faults are healed and all other operations have ended.
    #[serde(default, rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// The request and its response.
    pub op: Op,
}

impl Operation {
    /// Whether it was acknowledged.
    pub fn is_ok(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    /// Whether it completed before `other` began. At the same instant they count as concurrent.
    pub fn precedes(&self, other: &Operation) -> bool {
        self.complete.is_some_and(|complete| complete < other.invoke)
    }

    /// Why it is impossible, if it is.
    fn flaw(&self) -> Option<&'static str> {
        if self.complete.is_some_and(|complete| complete < self.invoke) {
            return Some("completes before it is invoked");
        }
        if self.complete.is_none() && self.outcome != Outcome::Unknown {
            return Some("its outcome is known although it never completed");
        }
        match &self.op {
            Op::Txn(Txn { start_ts, commit_ts: Some(commit_ts), .. }) if commit_ts <= start_ts => {
                Some("commits no later than it starts")
            }
            Op::Timestamps { first, count } => match count {
                0 => Some("a response with no timestamps"),
                _ if first.checked_add(*count).is_none() => Some("timestamps beyond 64 bits"),
                _ => None,
            },
            _ => None,
        }
    }
}

/// A request and its response. The response counts only if the outcome is [`Outcome::Ok`]. The reads of a transaction
/// with an unknown outcome also count if the history shows that it committed.
///
/// Raw operations and transactions do not see each other's keys. Every key is absent when a history begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Op {
    /// Raw read of one key.
    Get {
        /// The key.
        key: Blob,
        /// The value read; `None` if the key did not exist.
        #[serde(deserialize_with = "present")]
        value: Option<Blob>,
    },
    /// Raw write of one key.
    Put {
        /// The key.
        key: Blob,
        /// The value written.
        value: Blob,
    },
    /// Raw deletion of one key.
    Delete {
        /// The key.
        key: Blob,
    },
    /// Raw compare-and-swap of one key.
    Cas {
        /// The key.
        key: Blob,
        /// The expected value; `None` if the key must not exist.
        #[serde(deserialize_with = "present")]
        expected: Option<Blob>,
        /// The value to write if the comparison succeeds.
        value: Blob,
        /// Whether it swapped; `None` if the response does not say.
        #[serde(default)]
        swapped: Option<bool>,
        /// The previous value. `Some(None)` (null in JSON) if the key did not exist; `None` (omitted in JSON) if the
        /// response does not say.
        #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
        previous: Option<Option<Blob>>,
    },
    /// A transaction.
    Txn(Txn),
    /// A response of the timestamp oracle: `first`, `first + 1` and so on.
    Timestamps {
        /// The lowest.
        first: u64,
        /// How many, at least one.
        count: u64,
    },
    /// An observed number that must never decrease for the observing process.
    Watermark {
        /// What the number is, for example `commit-index`.
        name: String,
        /// What it belongs to, for example `range 7 on store 2`.
        of: String,
        /// The number.
        value: u64,
    },
    /// A read of the balances of all accounts at one timestamp.
    Bank {
        /// The timestamp.
        start_ts: u64,
        /// The balance of every account.
        balances: BTreeMap<Blob, i64>,
    },
    /// A checksum of one replica's data.
    Fingerprint {
        /// The range.
        range: u64,
        /// The replica's applied index.
        index: u64,
        /// The replica's store.
        store: u64,
        /// The checksum.
        hash: u64,
    },
}

/// A transaction as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Txn {
    /// Its read timestamp, which also identifies it. Zero if it failed to get one, and so did nothing.
    pub start_ts: u64,
    /// Its commit timestamp, if the client knows it; `None` if it wrote and locked nothing.
    pub commit_ts: Option<u64>,
    /// In program order. A read without a response is omitted. A write counts from the moment it is buffered.
    pub steps: Vec<Step>,
    /// Its isolation level.
    pub isolation: Isolation,
    /// Whether it may have locked keys as it read them. Such a read returns the value at the time of locking, not at
    /// the start timestamp.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pessimistic: bool,
}

impl Txn {
    /// The last value that it writes to each register; `None` for a deletion.
    pub(crate) fn final_writes(&self) -> BTreeMap<&Blob, Option<&Blob>> {
        let mut writes = BTreeMap::new();
        for step in &self.steps {
            match step {
                Step::Put { key, value } => writes.insert(key, Some(value)),
                Step::Delete { key } => writes.insert(key, None),
                _ => None,
            };
        }
        writes
    }

    /// The lists that it appends to, each with its elements in order.
    pub(crate) fn appends(&self) -> BTreeMap<&Blob, Vec<u64>> {
        let mut appends: BTreeMap<&Blob, Vec<u64>> = BTreeMap::new();
        for step in &self.steps {
            if let Step::Append { key, element } = step {
                appends.entry(key).or_default().push(*element);
            }
        }
        appends
    }
}

/// One step of a transaction. Throughout a history, a key is either a register (`get`, `put`, `delete`, `scan`) or a
/// list (`append`, `list`). `lock` takes either.
///
/// An insert is recorded as a `get` that found nothing and a `put`, which is equivalent if the transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Step {
    /// A read.
    Get {
        /// The key.
        key: Blob,
        /// The value read; `None` if the key did not exist.
        #[serde(deserialize_with = "present")]
        value: Option<Blob>,
    },
    /// A write.
    Put {
        /// The key.
        key: Blob,
        /// The value written.
        value: Blob,
    },
    /// A deletion.
    Delete {
        /// The key.
        key: Blob,
    },
    /// Adds one element at the end of a list. In the store a list is one value, see
    /// [`encode_list`](crate::encode_list), which the transaction reads and writes.
    Append {
        /// The key.
        key: Blob,
        /// The element. In one history an element is appended to a key at most once.
        element: u64,
    },
    /// A read of a whole list; empty if the key does not exist.
    List {
        /// The key.
        key: Blob,
        /// Oldest first.
        elements: Vec<u64>,
    },
    /// A read of all registers in a span, including the absent ones.
    Scan {
        /// The inclusive start of the span.
        start: Blob,
        /// The exclusive end of the span. For a scan that reached its limit, the span ends with the last key returned.
        end: Blob,
        /// The rows returned.
        rows: BTreeMap<Blob, Blob>,
    },
    /// Prevents other transactions from writing the key between this one's reads and its commit. Writes nothing.
    Lock {
        /// The key.
        key: Blob,
    },
}

impl Step {
    /// The step's key; `None` for a scan.
    pub(crate) fn key(&self) -> Option<&Blob> {
        match self {
            Step::Get { key, .. }
            | Step::Put { key, .. }
            | Step::Delete { key }
            | Step::Append { key, .. }
            | Step::List { key, .. }
            | Step::Lock { key } => Some(key),
            Step::Scan { .. } => None,
        }
    }
}

/// Deserializes a required field that may be null. A plain `Option` would treat a missing field as an absent key.
pub(crate) fn present<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Blob>, D::Error> {
    Option::deserialize(deserializer)
}

/// Deserializes an optional field for which null differs from omitted.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<Blob>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

/// The operations of one run, in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    operations: Vec<Operation>,
}

impl History {
    /// Reads JSON lines. The operation on line `n` gets the index `n - 1`.
    ///
    /// # Errors
    /// At the first line that is empty, malformed or impossible.
    pub fn read(input: impl std::io::BufRead) -> Result<Self, CheckerError> {
        let mut history = Self::default();
        read_lines(input, |_, operation| history.push(operation))?;
        Ok(history)
    }

    /// Writes JSON lines, one per operation.
    ///
    /// # Errors
    /// Those of `output`.
    pub fn write(&self, mut output: impl std::io::Write) -> Result<(), CheckerError> {
        self.operations.iter().try_for_each(|operation| write_line(&mut output, operation))
    }

    /// Adds an operation.
    ///
    /// # Errors
    /// [`CheckerError::Invalid`] if the operation is impossible. It is not added then.
    pub fn push(&mut self, operation: Operation) -> Result<(), CheckerError> {
        match operation.flaw() {
            Some(why) => Err(CheckerError::Invalid { line: self.operations.len() + 1, why }),
            None => {
                self.operations.push(operation);
                Ok(())
            }
        }
    }

    /// All operations, by index.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The operation at `index`, counted from 0.
    pub fn get(&self, index: usize) -> Option<&Operation> {
        self.operations.get(index)
    }

    /// The number of operations.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether there are no operations.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Every operation with its index.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &Operation)> {
        self.operations.iter().enumerate()
    }

    /// The acknowledged final reads.
    pub fn finals(&self) -> impl Iterator<Item = (usize, &Operation)> {
        self.iter().filter(|(_, operation)| operation.is_final && operation.is_ok())
    }

    /// Every transaction with its index.
    pub fn transactions(&self) -> impl Iterator<Item = (usize, &Operation, &Txn)> {
        self.iter().filter_map(|(index, operation)| match &operation.op {
            Op::Txn(txn) => Some((index, operation, txn)),
            _ => None,
        })
    }
}

impl TryFrom<Vec<Operation>> for History {
    type Error = CheckerError;

    fn try_from(operations: Vec<Operation>) -> Result<Self, CheckerError> {
        let mut history = Self::default();
        operations.into_iter().try_for_each(|operation| history.push(operation))?;
        Ok(history)
    }
}
