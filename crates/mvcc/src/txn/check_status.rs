//! `CheckTxnStatus` and `TxnHeartBeat`: the status and TTL of a transaction, as recorded on its primary key.

use bytes::Bytes;
use cribwork_types::{Cf, Timestamp, WriteBatch, key, mutant};

use super::rollback::{put_rollback, rollback_lock};
use crate::reader::versions::{TxnRecord, Versions, load_lock};
use crate::record::stored::Stored;
use crate::{KeyError, Lock, LockInfo, LockKind, MvccError, ReadView};

/// Parameters of [`check_txn_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckTxnStatusParams {
    /// The transaction's primary key (plain), from the lock that the caller found.
    pub primary: Bytes,
    /// The transaction's start timestamp.
    pub lock_ts: Timestamp,
    /// The caller's read timestamp; zero if the caller is not a reader.
    pub caller_start_ts: Timestamp,
    /// The current timestamp. `MAX` rolls back even a live transaction.
    pub current_ts: Timestamp,
    /// Write a rollback record if the primary has neither a lock nor a record.
    pub rollback_if_not_exist: bool,
    /// Treat an async commit as a normal two-phase commit.
    pub force_sync_commit: bool,
    /// Fail unless the lock names this key as its primary.
    pub verify_is_primary: bool,
}

/// The state of a transaction once the outcome's batch is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStatus {
    /// Committed.
    Committed {
        /// The commit timestamp.
        commit_ts: Timestamp,
    },
    /// Rolled back, or known to hold no locks.
    RolledBack,
    /// In progress, with this lock on its primary.
    Alive(Box<LockInfo>),
}

/// The action that a status check took; `kvrpcpb.Action`, with the same numbers.
///
/// TiKV has two more for checks caused by a pessimistic lock: 4 (pessimistic primary removed without a record) and 5
/// (nothing found, nothing written). Cribwork writes a rollback record in both cases. Some callers go on to roll back
/// all other locks, including prewritten ones, and without the record a transaction that resumes, or whose primary
/// arrives late, would commit the rest. The RPC layer must still return 4 and 5, because other callers depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum StatusAction {
    /// Nothing.
    None = 0,
    /// The lock had expired: rolled back.
    TtlExpireRollback = 1,
    /// There was no lock or record, so a rollback record was written.
    LockNotExistRollback = 2,
    /// The transaction will commit above the caller's timestamp, so the caller may ignore its locks.
    MinCommitTsPushed = 3,
}

impl StatusAction {
    /// The number on the wire.
    pub const fn number(self) -> i32 {
        self as i32
    }
}

/// The result of [`check_txn_status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusOutcome {
    /// Must be applied before the response is sent.
    pub batch: WriteBatch,
    /// The transaction's status.
    pub status: TxnStatus,
    /// The action taken.
    pub action: StatusAction,
}

impl StatusOutcome {
    fn new(batch: WriteBatch, status: TxnStatus, action: StatusAction) -> Self {
        Self { batch, status, action }
    }
}

/// Returns a transaction's status, and rolls it back if its primary lock has expired.
///
/// # Errors
/// In [`MvccError::Key`]: [`KeyError::PrimaryMismatch`]; [`KeyError::TxnNotFound`] if there is no lock or record and
/// `rollback_if_not_exist` is not set. Otherwise a storage error.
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

/// Like [`check_txn_status`], for a check caused by a prewritten lock.
///
/// Such a lock names the transaction's final primary. A pessimistic lock on that key that names another primary is
/// therefore left over from an earlier attempt. It is ignored, and deleted once the status is known.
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
    mut lock: Stored<Lock>,
) -> Result<StatusOutcome, MvccError> {
    let key = &params.primary;
    let mut batch = WriteBatch::new();
    if params.verify_is_primary && lock.primary != key {
        return Err(KeyError::PrimaryMismatch(Box::new(lock.info(key.clone()))).into());
    }
    // The status of an async commit depends on all its keys, so the primary alone cannot decide it.
    if lock.use_async_commit && !params.force_sync_commit {
        let status = TxnStatus::Alive(Box::new(lock.info(key.clone())));
        return Ok(StatusOutcome::new(batch, status, StatusAction::None));
    }
    if lock.is_expired(params.current_ts) {
        if lock.kind == LockKind::Pessimistic && mutant!("expiry-without-record") {
            batch.delete(Cf::Lock, encoded);
        } else {
            rollback_lock(view, &mut batch, encoded, &lock)?;
        }
        let (status, action) = (TxnStatus::RolledBack, StatusAction::TtlExpireRollback);
        return Ok(StatusOutcome::new(batch, status, action));
    }
    let caller = params.caller_start_ts;
    // A read at MAX needs no push: the lock proves that the transaction has not committed yet.
    let newest = caller == Timestamp::MAX;
    if lock.min_commit_ts != Timestamp::ZERO && !newest && caller >= lock.min_commit_ts {
        lock.min_commit_ts = caller.next().max(params.current_ts);
        if !mutant!("push-not-written") {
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
    /// Empty if the TTL is already long enough.
    pub batch: WriteBatch,
    /// The lock's new TTL, in milliseconds after its start timestamp.
    pub ttl_ms: u64,
}

/// Raises the TTL of a transaction's primary lock to `advise_ttl_ms`. The TTL never decreases.
///
/// # Errors
/// [`KeyError::TxnNotFound`] in [`MvccError::Key`] if the transaction has no lock on the key. Otherwise a storage
/// error.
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
