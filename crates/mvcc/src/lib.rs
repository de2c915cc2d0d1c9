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
//! - `assertion`, `error`, `key_span`, `spans`: shared types;
//! - `reader/`: snapshot reads, and the changes in an interval of time;
//! - `txn/`: the transactional commands;
//! - `one_shot/`: conditions and changes that the leader evaluates;
//! - `gc`: garbage collection;
//! - [`raw`]: the raw API.

#![forbid(unsafe_code)]

mod assertion;
mod compat;
mod error;
#[cfg(test)]
mod fuzz;
mod gc;
mod key_span;
pub mod memory_view;
#[doc(hidden)]
pub mod one_shot;
pub mod raw;
mod reader;
mod record;
mod spans;
mod txn;
mod view;

pub use assertion::{Assertion, AssertionLevel};
pub use compat::*;
pub use error::{Conflict, ConflictReason, KeyError, MvccError};
#[doc(hidden)]
pub use gc::collect_in;
pub use gc::{CollectOutcome, CollectParams, CollectPosition, collect};
pub use key_span::{KeySpan, destroy_range};
pub use reader::changes::{Change, ChangeScan, scan_changes};
#[doc(hidden)]
pub use reader::changes::{DatedChange, scan_changes_in};
#[doc(hidden)]
pub use reader::get::{Dated, FoundVersion, KnownTxn};
pub use reader::get::{ReadItem, Reader};
pub use reader::scan::ScanOptions;
#[doc(hidden)]
pub use record::expiry::deadline_of;
pub use record::lock::{Lock, LockInfo, LockKind, LockVerdict, ReadOptions};
pub use record::write::{WriteKind, WriteRecord, WriteRef};
#[doc(hidden)]
pub use spans::Examined;
pub use txn::check_status::{
    CheckTxnStatusParams, HeartbeatOutcome, StatusAction, StatusOutcome, TxnStatus,
    check_final_primary, check_txn_status, heartbeat,
};
#[doc(hidden)]
pub use txn::commit::commit_observed;
pub use txn::commit::{CommitOutcome, commit};
#[doc(hidden)]
pub use txn::pessimistic::pessimistic_lock_expiring;
pub use txn::pessimistic::{
    Find, LockedKey, PessimisticLockOutcome, PessimisticLockParams, pessimistic_lock,
    pessimistic_rollback, release_pessimistic_locks,
};
#[doc(hidden)]
pub use txn::prewrite::prewrite_expiring;
pub use txn::prewrite::{
    CommitMode, KeyCheck, PrewriteMutation, PrewriteOp, PrewriteOutcome, PrewriteParams, prewrite,
    prewrite_bounded,
};
pub use txn::records::{TxnRecordsOutcome, TxnRecordsParams, TxnWrite, txn_records};
#[doc(hidden)]
pub use txn::refresh::refresh_at;
pub use txn::refresh::{ReadSpan, RefreshOutcome, RefreshParams, RefreshPosition, refresh};
pub use txn::resolve::{ResolveOutcome, ResolveParams, resolve_locks, scan_locks};
pub use txn::rollback::{CleanupOutcome, cleanup, rollback};
pub use txn::secondaries::{SecondariesOutcome, SecondariesStatus, check_secondary_locks};
pub use view::{ReadView, ViewCursor, ViewError};
