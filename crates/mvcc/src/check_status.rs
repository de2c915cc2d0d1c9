//! What became of a transaction: its primary key knows.

use bytes::Bytes;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{Cf, Timestamp, WriteBatch, key};

use crate::rollback::{put_rollback, rollback_lock};
use crate::versions::{TxnRecord, Versions, load_lock};
use crate::{KeyError, Lock, LockInfo, LockKind, MvccError, ReadView};

/// A question about the transaction `lock_ts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTxnStatusParams {
    /// Its primary key (plain), as the lock says that raised the question.
    pub primary: Bytes,
    /// The transaction.
    pub lock_ts: Timestamp,
    /// Snapshot of the reader who asks; zero if it is no reader.
    pub caller_start_ts: Timestamp,
    /// Now; MAX rolls a living transaction back.
    pub current_ts: Timestamp,
    /// If the primary shows no trace, make that final by a rollback record.
    pub rollback_if_not_exist: bool,
    /// Treat an async commit as a plain one.
    pub force_sync_commit: bool,
    /// Insist that the lock found names this key as its primary.
    pub verify_is_primary: bool,
}

/// The state of a transaction once the outcome's batch is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// Committed.
    Committed {
        /// Where.
        commit_ts: Timestamp,
    },
    /// Rolled back, or known to hold nothing.
    RolledBack,
    /// Under way; the lock on its primary.
    Alive(Box<LockInfo>),
}

/// What the question caused; `kvrpcpb.Action`, the numbers are the wire's.
///
/// TiKV has two more for questions that a pessimistic lock raised: 4, a pessimistic primary removed without a record,
/// and 5, no trace and none left. Here a record is left all the same: some callers go on to roll back all other locks,
/// prewritten ones as well, and a transaction that comes back to life, or whose primary was late, would commit the rest.
/// Whoever answers such a question still has to give these numbers, because other callers go by them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum StatusAction {
    /// Nothing.
    None = 0,
    /// The lock had expired: rolled back.
    TtlExpireRollback = 1,
    /// No trace: a rollback record was written.
    LockNotExistRollback = 2,
    /// The transaction will commit above the caller's snapshot: the caller may pass its locks.
    MinCommitTsPushed = 3,
}

impl StatusAction {
    /// The number on the wire.
    pub const fn number(self) -> i32 {
        self as i32
    }
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusOutcome {
    /// Must be applied before the answer is given.
    pub batch: WriteBatch,
    /// The state.
    pub status: TxnStatus,
    /// What was done about it.
    pub action: StatusAction,
}

impl StatusOutcome {
    fn new(batch: WriteBatch, status: TxnStatus, action: StatusAction) -> Self {
        Self { batch, status, action }
    }
}

/// Finds out, and if the transaction is dead decides, how it ended.
///
/// # Errors
/// In [`MvccError::Key`]: [`KeyError::PrimaryMismatch`]; [`KeyError::TxnNotFound`] if there is no trace
/// and none may be left. Else a store failure.
pub fn check_txn_status(
    view: &dyn ReadView,
    params: &CheckTxnStatusParams,
) -> Result<StatusOutcome, MvccError> {
    let encoded = key::encode(&params.primary);
    match load_lock(view, &encoded)?.filter(|lock| lock.start_ts == params.lock_ts) {
        Some(lock) => check_lock(view, params, encoded, lock),
        None => check_records(view, params, &encoded),
    }
}

/// As [`check_txn_status`], for a question that a prewritten lock raised.
///
/// Such a lock names the transaction's final primary. A pessimistic lock on that key that names another primary is
/// therefore left over from an earlier attempt. It counts as no lock, and goes once the outcome is known.
///
/// # Errors
/// As [`check_txn_status`].
pub fn check_final_primary(
    view: &dyn ReadView,
    params: &CheckTxnStatusParams,
) -> Result<StatusOutcome, MvccError> {
    let encoded = key::encode(&params.primary);
    match load_lock(view, &encoded)?.filter(|lock| lock.start_ts == params.lock_ts) {
        Some(lock) if lock.kind == LockKind::Pessimistic && lock.primary != params.primary => {
            let mut outcome = check_records(view, params, &encoded)?;
            outcome.batch.delete(Cf::Lock, encoded);
            Ok(outcome)
        }
        Some(lock) => check_lock(view, params, encoded, lock),
        None => check_records(view, params, &encoded),
    }
}

fn check_lock(
    view: &dyn ReadView,
    params: &CheckTxnStatusParams,
    encoded: Vec<u8>,
    mut lock: Lock,
) -> Result<StatusOutcome, MvccError> {
    let key = &params.primary;
    let mut batch = WriteBatch::new();
    if params.verify_is_primary && lock.primary != key {
        return Err(KeyError::PrimaryMismatch(Box::new(lock.info(key.clone()))).into());
    }
    // The fate of an async commit hangs on all its keys, so the primary alone decides nothing.
    if lock.use_async_commit && !params.force_sync_commit {
        let status = TxnStatus::Alive(Box::new(lock.info(key.clone())));
        return Ok(StatusOutcome::new(batch, status, StatusAction::None));
    }
    if lock.is_expired(params.current_ts) {
        if lock.kind == LockKind::Pessimistic && has(Bug::ExpiryWithoutRecord) {
            batch.delete(Cf::Lock, encoded);
        } else {
            rollback_lock(view, &mut batch, encoded, &lock)?;
        }
        let (status, action) = (TxnStatus::RolledBack, StatusAction::TtlExpireRollback);
        return Ok(StatusOutcome::new(batch, status, action));
    }
    let caller = params.caller_start_ts;
    // A reader of the newest version (MAX) passes without a push: the lock is proof that the
    // transaction has not committed yet.
    let newest = caller == Timestamp::MAX;
    if lock.min_commit_ts != Timestamp::ZERO && !newest && caller >= lock.min_commit_ts {
        lock.min_commit_ts = caller.next().max(params.current_ts);
        if !has(Bug::PushNotWritten) {
            batch.put(Cf::Lock, encoded, lock.encode());
        }
    }
    let passable = newest || (caller != Timestamp::ZERO && lock.min_commit_ts > caller);
    let action = if passable { StatusAction::MinCommitTsPushed } else { StatusAction::None };
    let status = TxnStatus::Alive(Box::new(lock.info(key.clone())));
    Ok(StatusOutcome::new(batch, status, action))
}

fn check_records(
    view: &dyn ReadView,
    params: &CheckTxnStatusParams,
    encoded: &[u8],
) -> Result<StatusOutcome, MvccError> {
    let mut batch = WriteBatch::new();
    let mut versions = Versions::of(view, std::iter::once(&params.primary[..]));
    let status = match versions.txn_record(encoded, params.lock_ts)? {
        TxnRecord::Committed { commit_ts } => TxnStatus::Committed { commit_ts },
        TxnRecord::RolledBack => TxnStatus::RolledBack,
        TxnRecord::Missing if !params.rollback_if_not_exist => {
            let primary_key = params.primary.clone();
            return Err(KeyError::TxnNotFound { start_ts: params.lock_ts, primary_key }.into());
        }
        TxnRecord::Missing => {
            put_rollback(view, &mut batch, encoded, params.lock_ts)?;
            let (status, action) = (TxnStatus::RolledBack, StatusAction::LockNotExistRollback);
            return Ok(StatusOutcome::new(batch, status, action));
        }
    };
    Ok(StatusOutcome::new(batch, status, StatusAction::None))
}

/// The result of [`heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatOutcome {
    /// Empty if the lock lives long enough.
    pub batch: WriteBatch,
    /// The lock's TTL from now on, milliseconds after its start timestamp.
    pub ttl_ms: u64,
}

/// Prolongs the life of a transaction: the TTL of its primary lock grows to `advise_ttl_ms`, and never
/// shrinks.
///
/// # Errors
/// [`KeyError::TxnNotFound`] in [`MvccError::Key`] if the transaction has no lock there; else a store
/// failure.
pub fn heartbeat(
    view: &dyn ReadView,
    primary: &Bytes,
    start_ts: Timestamp,
    advise_ttl_ms: u64,
) -> Result<HeartbeatOutcome, MvccError> {
    let encoded = key::encode(primary);
    let Some(mut lock) = load_lock(view, &encoded)?.filter(|lock| lock.start_ts == start_ts) else {
        return Err(KeyError::TxnNotFound { start_ts, primary_key: primary.clone() }.into());
    };
    let mut batch = WriteBatch::new();
    if lock.ttl_ms < advise_ttl_ms {
        lock.ttl_ms = advise_ttl_ms;
        batch.put(Cf::Lock, encoded, lock.encode());
    }
    Ok(HeartbeatOutcome { batch, ttl_ms: lock.ttl_ms })
}
