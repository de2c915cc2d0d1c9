//! MVCC transactions and raw values as pure functions over a [`ReadView`] of the store. The protocol is TiKV's variant
//! of Percolator (Peng and Dabek, OSDI 2010).
//!
//! ```text
//!            ReadView (one snapshot)            WriteBatch (physical, replicated as is)
//!  lock     enc(k)              -> Lock    --+
//!  write    enc(k) ++ !commit   -> Write     +--> Reader::{get, batch_get, scan}  -> values or locks
//!  default  enc(k) ++ !start    -> value   --+--> prewrite, commit, rollback, ... -> batch + result
//! ```
//!
//! Nothing here reads a clock, a random number or configuration: results depend only on the view and the parameters.
//! Time is passed in as timestamps.
//!
//! Invariants:
//! - A function writes only the keys or the span that it was given, so holding latches on them from evaluation until
//!   apply makes each command atomic.
//! - Every command is idempotent: evaluating it again over its own result changes nothing.
//! - A transaction with a rollback record on a key never gets a lock or commit record there.
//! - A key has at most one lock, and a commit record replaces the lock in the same batch.
//!
//! Modules, lowest first:
//! - `view`, [`memory_view`]: the storage interface, and an in-memory implementation;
//! - `record/`: the formats of locks and write records;
//! - `assertion`, `error`, `key_span`: shared types;
//! - `reader/`: snapshot reads;
//! - `txn/`: the transactional commands;
//! - `gc`: garbage collection;
//! - [`raw`]: the raw API.

#![forbid(unsafe_code)]

mod check_status;
mod collect;
mod commit;
mod error;
#[cfg(test)]
mod fuzz;
mod key_span;
mod lock;
pub mod memory_view;
mod pessimistic;
mod prewrite;
pub mod raw;
mod read;
mod refresh;
mod resolve;
mod rollback;
mod scan;
mod secondaries;
mod traces;
mod versions;
mod view;
mod write;

pub use check_status::{
    CheckTxnStatusParams, HeartbeatOutcome, StatusAction, StatusOutcome, TxnStatus,
    check_final_primary, check_txn_status, heartbeat,
};
pub use collect::{CollectOutcome, CollectParams, CollectPlace, collect};
pub use commit::{CommitOutcome, commit};
pub use error::{Conflict, ConflictReason, KeyError, MvccError};
pub use key_span::{KeySpan, destroy_range};
pub use lock::{Lock, LockInfo, LockKind, LockVerdict};
pub use pessimistic::{
    Find, LockedKey, PessimisticLockOutcome, PessimisticLockParams, pessimistic_lock,
    pessimistic_rollback, release_pessimistic_locks,
};
pub use prewrite::{
    Assertion, AssertionLevel, CommitMode, KeyCheck, PrewriteMutation, PrewriteOp, PrewriteOutcome,
    PrewriteParams, prewrite, prewrite_bounded,
};
pub use read::{ReadItem, ReadOptions, Reader};
pub use refresh::{ReadSpan, RefreshOutcome, RefreshParams, RefreshPlace, refresh};
pub use resolve::{ResolveOutcome, ResolveParams, resolve_locks, scan_locks};
pub use rollback::{CleanupOutcome, cleanup, rollback};
pub use scan::ScanOptions;
pub use secondaries::{SecondariesOutcome, SecondariesStatus, check_secondary_locks};
pub use traces::{Trace, TracesOutcome, TracesParams, traces};
pub use view::{ReadView, ViewCursor, ViewError};
pub use write::{WriteKind, WriteRecord, WriteRef};
