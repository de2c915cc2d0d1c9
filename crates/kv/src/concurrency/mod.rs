//! In-memory concurrency control. None of this state is replicated or persisted.
//!
//! * `latches`: per-key latches, held from a command's evaluation until its proposal's outcome is known.
//! * `groups`: commands that would wait for the same latches, and run as one instead.
//! * `span_locks`: per-range locks that order `DeleteRange` with transactional writes.
//! * `max_ts`: the highest read timestamp and the in-memory locks, for async commit and 1PC.
//! * `lock_waits`: wait queues for pessimistic locks; `key_hash`: the key hash in deadlock errors.
//! * `reservations`: spans that younger writers leave alone. `pushed`: commits that readers may not push again.
//! * `parked`: rows that wait to be proposed with the next write of their key.
//! * `deadlines`: the deadlines of applied records, for the worker that deletes expired keys.
//! * `contention`: conflict counts by range, for metrics. `owners`: who has each open transaction.

pub(crate) mod contention;
pub(crate) mod deadlines;
pub(crate) mod groups;
pub(crate) mod key_hash;
pub(crate) mod latches;
pub(crate) mod lock_waits;
pub(crate) mod logs;
pub(crate) mod max_ts;
pub(crate) mod owners;
pub(crate) mod parked;
pub(crate) mod pushed;
pub(crate) mod reservations;
pub(crate) mod span_locks;
pub(crate) mod waiters;
