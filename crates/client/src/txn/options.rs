//! Transaction options.

use std::time::Duration;

/// How a transaction handles write conflicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Locks nothing before the commit, which fails if another transaction has written one of the keys.
    /// [`crate::Client::transact`] then retries, and the retry [locks its keys
    /// first](crate::TransactOptions::locks_after_conflict).
    #[default]
    Optimistic,
    /// [`crate::Transaction::get_for_update`] locks a key, waiting for any current holder, and reads its latest value,
    /// which cannot change until the transaction ends. Keys written without it are locked when the commit starts; that
    /// fails if another transaction has written them since this one began.
    Pessimistic,
}

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Each transaction reads what was committed when it began. Two transactions that each read what the other writes
    /// may both commit (write skew).
    #[default]
    Snapshot,
    /// Serializable transactions behave as if they ran one at a time, in the order of their commit timestamps.
    ///
    /// Before a transaction with writes commits, it validates the keys that it only read at its commit timestamp. If
    /// one has changed, the commit fails with [`crate::ClientError::Conflict`]. This costs a timestamp and two more
    /// round trips. Keys that it writes or locks need no validation, so a transaction that read nothing else, or wrote
    /// nothing, pays no extra cost.
    ///
    /// The servers must support `cribwork.txn.Txn/Refresh`. The guarantee does not cover transactions with snapshot
    /// isolation or raw writes.
    Serializable,
}

/// Options for beginning a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionOptions {
    /// Optimistic or pessimistic.
    pub mode: Mode,
    /// The isolation level.
    pub isolation: Isolation,
    /// How long the transaction may stay open. The default is ten minutes, the default `gc_life_time`: after that its
    /// locks expire, and its snapshot may be garbage collected.
    ///
    /// If set, its snapshot and its locks are kept until it ends or this time passes. That costs
    /// [`crate::Client::begin_with`] one round trip, and the cluster disk space. A cluster accepts 256 service safe
    /// points at a time. If the client dies, its safe point expires after a minute.
    ///
    /// A user without the right `hold` gets no safe point, and the client logs a warning. Such a transaction fails once
    /// garbage collection has passed its start.
    pub lives_for: Option<Duration>,
    /// Timeout of the commit; by default [`crate::ClientOptions::timeout`]. If the deciding response is lost,
    /// determining the outcome may take up to one more client timeout.
    pub commit_timeout: Option<Duration>,
    /// How long a write or lock request waits for another transaction's lock before it fails with
    /// [`crate::ClientError::Locked`]. Zero does not wait. Reads are not affected.
    ///
    /// By default it waits until the call times out. An optimistic transaction that already holds other locks waits
    /// less: 100 ms if a deadlock is possible, otherwise [`crate::ClientOptions::lock_ttl`] plus one second. A request
    /// that waits on the server may add another second.
    ///
    /// Locks of finished transactions do not block, with one exception: after another client commits across ranges, its
    /// locks block for the few milliseconds until its commit records are written.
    pub lock_wait: Option<Duration>,
}
