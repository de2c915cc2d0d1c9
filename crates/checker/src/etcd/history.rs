//! What clients of an etcd namespace record. All times are on one exact clock.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;

/// All calls and watches of one namespace, which was empty at the start.
///
/// Every put has a unique value. Every lease has a unique id, and is granted by one call.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The calls, in any order.
    pub calls: Vec<Call>,
    /// The watchers, in any order.
    pub watches: Vec<Watch>,
    /// The index of the call that read all keys at the end, after every lease had time to expire.
    pub final_read: Option<usize>,
}

/// A set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// One key.
    One(Bytes),
    /// From the first key up to, but without, the second.
    Span(Bytes, Bytes),
    /// Every key.
    All,
}

impl Keys {
    /// Whether `key` is in the set.
    pub fn contains(&self, key: &Bytes) -> bool {
        match self {
            Keys::One(one) => key == one,
            Keys::Span(start, end) => start <= key && key < end,
            Keys::All => true,
        }
    }
}

/// One version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub created: i64,
    /// The revision that wrote this version.
    pub modified: i64,
    /// The number of puts since the key was created, including that one.
    pub version: i64,
    /// The lease, or 0.
    pub lease: i64,
}

/// What a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Whole pairs.
    Values,
    /// Pairs with empty values.
    Keys,
    /// Only the count.
    Count,
}

/// A field of a pair, and the operand that it is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// [`Pair::value`].
    Value(Bytes),
    /// [`Pair::created`].
    Created(i64),
    /// [`Pair::modified`].
    Modified(i64),
    /// [`Pair::version`].
    Version(i64),
    /// [`Pair::lease`].
    Lease(i64),
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys, all of which must pass.
    pub keys: Keys,
    /// The field and the operand.
    pub field: Field,
    /// How the field must relate to the operand. `None` means that they must differ.
    pub order: Option<Ordering>,
}

/// An operation on keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads keys in ascending order.
    Range {
        /// The keys.
        keys: Keys,
        /// The revision, or 0 for the current one.
        revision: i64,
        /// Most pairs, or 0 for all.
        limit: usize,
        /// What it returns.
        detail: Detail,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The lease, or 0.
        lease: i64,
        /// Whether it returns the previous pair.
        previous: bool,
    },
    /// Deletes keys.
    Delete {
        /// The keys.
        keys: Keys,
        /// Whether it returns the deleted pairs.
        previous: bool,
    },
    /// A transaction.
    Txn {
        /// The conditions.
        compares: Vec<Compare>,
        /// Runs if all conditions hold.
        success: Vec<Op>,
        /// Runs otherwise.
        failure: Vec<Op>,
    },
}

impl Op {
    /// The reads, puts and deletions of all branches.
    pub(super) fn leaves(&self) -> Vec<&Op> {
        match self {
            Op::Txn { success, failure, .. } => {
                success.iter().chain(failure).flat_map(Op::leaves).collect()
            }
            _ => vec![self],
        }
    }

    /// The reads, puts and deletions of the branches that ran, according to `reply`.
    pub(super) fn executed(&self, reply: &Reply) -> Vec<&Op> {
        match (self, reply) {
            (Op::Txn { success, failure, .. }, Reply::Txn { succeeded, replies }) => {
                let branch = if *succeeded { success } else { failure };
                branch.iter().zip(replies).flat_map(|(op, reply)| op.executed(reply)).collect()
            }
            _ => vec![self],
        }
    }
}

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Of [`Op::Range`].
    Range {
        /// The pairs.
        pairs: Vec<Pair>,
        /// The number of keys, regardless of the limit.
        count: usize,
        /// Whether the limit has cut off any pairs.
        more: bool,
    },
    /// Of [`Op::Put`]: the previous pair.
    Put(Option<Pair>),
    /// Of [`Op::Delete`].
    Delete {
        /// The number of deleted keys.
        deleted: usize,
        /// Their pairs.
        previous: Vec<Pair>,
    },
    /// Of [`Op::Txn`].
    Txn {
        /// Whether all conditions held.
        succeeded: bool,
        /// The results of the branch.
        replies: Vec<Reply>,
    },
}

impl Reply {
    /// Whether the operation reports that it has changed a key.
    pub(super) fn has_written(&self) -> bool {
        match self {
            Reply::Range { .. } => false,
            Reply::Put(_) => true,
            Reply::Delete { deleted, .. } => *deleted > 0,
            Reply::Txn { replies, .. } => replies.iter().any(Reply::has_written),
        }
    }
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// An operation on keys.
    Kv(Op),
    /// Discards the history below this revision.
    Compact(i64),
    /// Creates the lease with this id and time to live.
    Grant(i64, Duration),
    /// Renews the lease with this id.
    KeepAlive(i64),
    /// Ends the lease with this id.
    Revoke(i64),
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A [`Request::Kv`] succeeded, with this revision in its header.
    Kv(i64, Reply),
    /// A [`Request::Revoke`] succeeded, with this revision in its header.
    Revoked(i64),
    /// Another request succeeded.
    Done,
    /// The revision has been compacted.
    Compacted,
    /// The revision does not exist yet.
    FutureRevision,
    /// The lease does not exist.
    NoLease,
    /// The request had no effect, for another reason.
    Refused,
    /// The request may take effect once, at any time after it was sent.
    Unknown,
}

/// A request and its outcome.
#[derive(Clone, Debug)]
pub struct Call {
    /// When it was sent.
    pub invoke: Duration,
    /// When the outcome arrived. It has no meaning for [`Outcome::Unknown`].
    pub complete: Duration,
    /// The request.
    pub request: Request,
    /// The outcome.
    pub outcome: Outcome,
}

impl Call {
    pub(super) fn has_succeeded(&self) -> bool {
        matches!(self.outcome, Outcome::Kv(..) | Outcome::Revoked(_) | Outcome::Done)
    }

    /// Whether it may have taken effect by `time`.
    pub(super) fn is_possible_by(&self, time: Duration) -> bool {
        self.invoke <= time && (self.has_succeeded() || self.outcome == Outcome::Unknown)
    }

    /// Whether it has certainly taken effect by `time`.
    pub(super) fn is_certain_by(&self, time: Duration) -> bool {
        self.complete <= time && self.has_succeeded()
    }
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The new pair. That of a deletion has only the key and [`Pair::modified`].
    pub pair: Pair,
    /// Whether the key was deleted.
    pub is_delete: bool,
    /// The pair before the change, if there was one and the watcher asked for it.
    pub previous: Option<Pair>,
}

/// A response to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The watcher exists. The header has this revision.
    Created(i64),
    /// Events of whole revisions.
    Events(Vec<Event>),
    /// All events up to this revision have been sent.
    Progress(i64),
    /// The watcher was canceled by the compaction at this revision.
    Compacted(i64),
}

/// One watcher, on one stream.
#[derive(Clone, Debug)]
pub struct Watch {
    /// When it was requested.
    pub invoke: Duration,
    /// Its keys.
    pub keys: Keys,
    /// Its first revision, or 0 for the one after the current.
    pub start: i64,
    /// Whether it asked for previous pairs.
    pub previous: bool,
    /// Whether it filters out puts.
    pub no_puts: bool,
    /// Whether it filters out deletions.
    pub no_deletes: bool,
    /// Its responses in order, each with the time of its arrival.
    pub notices: Vec<(Duration, Notice)>,
}
