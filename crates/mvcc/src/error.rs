//! Errors of transactional and raw commands.

use std::fmt;

use bytes::Bytes;
use cribwork_types::redact::Shown;
use cribwork_types::{CodecError, CodedError, Timestamp};

use crate::{Assertion, LockInfo, ViewError};

/// A command could not be evaluated, or was rejected on one of its keys. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MvccError {
    /// The store failed.
    #[error("reading the store: {0}")]
    View(#[from] ViewError),
    /// A stored record cannot be read.
    #[error("a stored record is damaged: {0}")]
    Record(#[from] CodecError),
    /// A commit record or lock names a value that is not stored.
    #[error("the value of key {} written at {start_ts} is missing", Shown(key))]
    ValueMissing {
        /// Encoded user key.
        key: Bytes,
        /// Start timestamp of the transaction that wrote the value.
        start_ts: Timestamp,
    },
    /// The response would exceed the caller's size limit.
    #[error("the values of these keys have more than {bytes_max} bytes")]
    TooLarge {
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// The transaction protocol rejects the command.
    #[error(transparent)]
    Key(Box<KeyError>),
}

impl From<KeyError> for MvccError {
    fn from(error: KeyError) -> Self {
        MvccError::Key(Box::new(error))
    }
}

/// Why a command was rejected on a key; `kvrpcpb.KeyError` on the wire. Keys are plain user keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Another transaction holds a lock on the key.
    #[error("key {} is locked by transaction {}", locked_key(.0), .0.lock_version)]
    Locked(Box<LockInfo>),
    /// Another transaction committed first, or this one was rolled back.
    #[error("write conflict: {0}")]
    Conflict(Conflict),
    /// Insert or check-not-exists found a value.
    #[error("key {} exists", Shown(key))]
    AlreadyExist {
        /// The key.
        key: Bytes,
    },
    /// A reader pushed the lock's `min_commit_ts` above the requested commit timestamp.
    #[error(
        "key {}: commit at {attempted_commit_ts} is too early, earliest is {min_commit_ts}",
        Shown(key)
    )]
    CommitTsExpired {
        /// The transaction.
        start_ts: Timestamp,
        /// The requested commit timestamp.
        attempted_commit_ts: Timestamp,
        /// The key.
        key: Bytes,
        /// Earliest timestamp that is allowed.
        min_commit_ts: Timestamp,
    },
    /// The primary key has neither a lock nor a record of the transaction.
    #[error("transaction {start_ts} has no lock or record on its primary {}", Shown(primary_key))]
    TxnNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The primary key.
        primary_key: Bytes,
    },
    /// A commit found neither its lock nor its own commit record.
    #[error("transaction {start_ts} holds no lock on key {}", Shown(key))]
    TxnLockNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The key.
        key: Bytes,
    },
    /// A prewrite relies on a pessimistic lock that was lost, and another transaction may have written the key since.
    #[error(
        "PessimisticLockNotFound: transaction {start_ts} has lost its lock on key {}",
        Shown(key)
    )]
    PessimisticLockNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The key.
        key: Bytes,
    },
    /// The client's assertion about the key's existence is false.
    #[error("assertion {assertion:?} failed on key {}", Shown(key))]
    AssertionFailed {
        /// The transaction.
        start_ts: Timestamp,
        /// The key.
        key: Bytes,
        /// The client's assertion.
        assertion: Assertion,
        /// Start timestamp of the newest version, zero if there is none.
        existing_start_ts: Timestamp,
        /// Commit timestamp of the newest version, zero if there is none.
        existing_commit_ts: Timestamp,
    },
    /// The key given as the primary is locked, but its lock names another primary.
    #[error("key {} is not the primary of transaction {}", locked_key(.0), .0.lock_version)]
    PrimaryMismatch(Box<LockInfo>),
    /// The transaction is older than the GC safe point, so its snapshot or its records may be gone. The message starts
    /// with the text that TiKV's clients use.
    #[error(
        "GC life time is shorter than transaction duration: the transaction started at {start_ts}, and versions \
         before {safe_point} may be gone; the cluster setting gc_life_time says how long they are kept"
    )]
    TooOld {
        /// The transaction's start timestamp, or the read timestamp.
        start_ts: Timestamp,
        /// The range's GC safe point.
        safe_point: Timestamp,
    },
    /// The transaction must abort, for this reason.
    #[error("{0}")]
    Abort(String),
    /// The request failed for this reason, and may succeed if retried.
    #[error("{0}")]
    Retryable(String),
}

/// The key of a lock, for a message.
fn locked_key(lock: &LockInfo) -> Shown<'_> {
    Shown(&lock.key)
}

/// A write conflict; `kvrpcpb.WriteConflict` on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The transaction that lost.
    pub start_ts: Timestamp,
    /// Start timestamp of the one that won; the loser's own if it was rolled back.
    pub conflict_ts: Timestamp,
    /// Commit timestamp of the one that won; the loser's own start if it was rolled back.
    pub conflict_commit_ts: Timestamp,
    /// The key.
    pub key: Bytes,
    /// The loser's primary.
    pub primary: Bytes,
    /// The kind of conflict.
    pub reason: ConflictReason,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conflict { start_ts, conflict_ts, conflict_commit_ts, key, .. } = self;
        write!(f, "transaction {start_ts} on key {}: ", Shown(key))?;
        match self.reason {
            ConflictReason::Optimistic | ConflictReason::PessimisticRetry => {
                write!(f, "transaction {conflict_ts} committed at {conflict_commit_ts}")
            }
            ConflictReason::SelfRolledBack => f.write_str("it has been rolled back"),
        }
    }
}

/// `kvrpcpb.WriteConflict.Reason`, with the same numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ConflictReason {
    /// An optimistic transaction found a newer commit.
    Optimistic = 1,
    /// A pessimistic lock request's `for_update_ts` is below the newest commit. The client can retry with a newer one.
    PessimisticRetry = 2,
    /// The transaction has been rolled back on this key.
    SelfRolledBack = 3,
}

impl ConflictReason {
    /// The number on the wire.
    pub const fn number(self) -> i32 {
        self as i32
    }
}

impl CodedError for MvccError {
    fn code(&self) -> &'static str {
        match self {
            MvccError::View(_) => "CW-MVCC-VIEW",
            MvccError::Record(_) => "CW-MVCC-RECORD",
            MvccError::ValueMissing { .. } => "CW-MVCC-VALUE-MISSING",
            MvccError::TooLarge { .. } => "CW-MVCC-TOO-LARGE",
            MvccError::Key(error) => error.code(),
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self, MvccError::Key(error) if error.is_retryable())
    }

    fn hint(&self) -> &'static str {
        match self {
            MvccError::View(_) => "the store's disk or files failed: see the node's log",
            MvccError::Record(_) | MvccError::ValueMissing { .. } => {
                "this replica's data is corrupt: compare the replicas with `cribwork verify`"
            }
            MvccError::TooLarge { .. } => "request fewer keys at a time",
            MvccError::Key(error) => error.hint(),
        }
    }
}

impl CodedError for KeyError {
    fn code(&self) -> &'static str {
        match self {
            KeyError::Locked(_) => "CW-MVCC-LOCKED",
            KeyError::Conflict(_) => "CW-MVCC-CONFLICT",
            KeyError::AlreadyExist { .. } => "CW-MVCC-ALREADY-EXIST",
            KeyError::CommitTsExpired { .. } => "CW-MVCC-COMMIT-TS-EXPIRED",
            KeyError::TxnNotFound { .. } => "CW-MVCC-TXN-NOT-FOUND",
            KeyError::TxnLockNotFound { .. } => "CW-MVCC-TXN-LOCK-NOT-FOUND",
            KeyError::PessimisticLockNotFound { .. } => "CW-MVCC-PESSIMISTIC-LOCK-NOT-FOUND",
            KeyError::AssertionFailed { .. } => "CW-MVCC-ASSERTION-FAILED",
            KeyError::PrimaryMismatch(_) => "CW-MVCC-PRIMARY-MISMATCH",
            KeyError::TooOld { .. } => "CW-MVCC-TOO-OLD",
            KeyError::Abort(_) => "CW-MVCC-ABORT",
            KeyError::Retryable(_) => "CW-MVCC-RETRYABLE",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self, KeyError::Locked(_) | KeyError::TxnNotFound { .. } | KeyError::Retryable(_))
    }

    fn hint(&self) -> &'static str {
        match self {
            KeyError::Locked(_) => "resolve the lock through its primary, then retry",
            KeyError::Conflict(Conflict { reason: ConflictReason::PessimisticRetry, .. }) => {
                "lock the key again with a newer timestamp"
            }
            KeyError::Conflict(_) | KeyError::PessimisticLockNotFound { .. } => {
                "run the transaction again from the start"
            }
            KeyError::AlreadyExist { .. } => "the key exists: choose another or overwrite it",
            KeyError::CommitTsExpired { .. } => "commit the primary again at a fresh timestamp",
            KeyError::TxnNotFound { .. } => "the primary's prewrite may still be in flight: retry",
            KeyError::TxnLockNotFound { .. } => {
                "the transaction was rolled back: check its status, then run it again"
            }
            KeyError::AssertionFailed { .. } => "the client's assumption about the key is wrong",
            KeyError::PrimaryMismatch(_) => "read the lock again: it names the right primary",
            KeyError::TooOld { .. } => {
                "run the transaction again from the start, or raise the cluster's gc_life_time"
            }
            KeyError::Abort(_) => "run the transaction again from the start",
            KeyError::Retryable(_) => "retry the request",
        }
    }
}
