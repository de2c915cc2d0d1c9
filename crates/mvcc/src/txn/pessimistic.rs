//! Pessimistic locks, which a transaction takes before it knows what it will write.
//!
//! A pessimistic transaction reads at `for_update_ts`, a timestamp after its start that it fetches for each request.
//! Its lock guarantees that the key has no commit above that timestamp, and gets none while the lock is held. A
//! prewrite converts it to a normal lock ([`crate::prewrite()`]). It blocks writers, never readers.

use bytes::Bytes;
use cribwork_types::{Cf, Timestamp, WriteBatch, key};

use super::rollback::rollback_lock;
use crate::reader::versions::{KeyHistory, TxnRecord, Versions, load_lock, load_value};
use crate::record::stored::Stored;
use crate::{Conflict, ConflictReason, KeyError, Lock, LockInfo, LockKind, MvccError, ReadView};

/// At most this much of a lock's TTL is counted from the time of locking. Some clients measure the TTL from there,
/// others from the start of the transaction.
const TTL_FROM_NOW_MS_MAX: u64 = 20_000;

/// A request for pessimistic locks on keys of one range. Either all are taken or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticLockParams {
    /// The keys (plain), and whether each must not exist.
    pub keys: Vec<(Bytes, bool)>,
    /// Plain key whose record will decide the transaction.
    pub primary: Bytes,
    /// The transaction's start timestamp.
    pub start_ts: Timestamp,
    /// The timestamp at which the keys are read and locked.
    pub for_update_ts: Timestamp,
    /// The lock's TTL, in milliseconds after `start_ts`. Its first 20 seconds count from `for_update_ts` if that gives
    /// a later expiry.
    pub lock_ttl_ms: u64,
    /// Lower bound of the commit timestamp; zero if the client does not support pushing it.
    pub min_commit_ts: Timestamp,
    /// Whether to return the keys' values or existence.
    pub find: Find,
    /// Maximum bytes of values in the response.
    pub value_bytes_max: usize,
    /// Lock only keys that exist.
    pub only_if_exists: bool,
    /// If a key has a commit above `for_update_ts`, lock it at that commit's timestamp instead of failing.
    pub with_conflict: bool,
}

impl PessimisticLockParams {
    /// The lock that `key` (plain) would get if it were free, as reported to other transactions. If the key has a
    /// commit above `for_update_ts`, the real lock may use that timestamp.
    pub fn wanted(&self, key: &Bytes) -> LockInfo {
        self.lock(None).info(key.clone())
    }

    /// The lock for a free key, at `conflict_ts` if given.
    fn lock(&self, conflict_ts: Option<Timestamp>) -> Lock {
        let started_ms = self.start_ts.physical_ms();
        let now_ms = self.for_update_ts.physical_ms();
        let from_now_ms = self.lock_ttl_ms.min(TTL_FROM_NOW_MS_MAX);
        Lock {
            kind: LockKind::Pessimistic,
            primary: self.primary.clone(),
            start_ts: self.start_ts,
            ttl_ms: self.lock_ttl_ms.max(now_ms.saturating_sub(started_ms) + from_now_ms),
            short_value: None,
            txn_size: 0,
            for_update_ts: conflict_ts.unwrap_or(self.for_update_ts),
            min_commit_ts: self.min_commit_ts,
            use_async_commit: false,
            secondaries: Vec::new(),
        }
    }
}

/// What a pessimistic lock request returns about each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Find {
    /// Nothing.
    #[default]
    Nothing,
    /// Whether they exist.
    Existence,
    /// Their newest values.
    Values,
}

/// The result for one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockedKey {
    /// Whether the key has a value, if requested.
    pub exists: bool,
    /// The value, if requested and present.
    pub value: Option<Bytes>,
    /// The commit timestamp above `for_update_ts` at which the key was locked, if any.
    pub conflict_ts: Option<Timestamp>,
}

/// The result of [`pessimistic_lock`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticLockOutcome {
    /// Empty if a retry found all locks in place.
    pub batch: WriteBatch,
    /// One result per key, in request order.
    pub keys: Vec<LockedKey>,
}

/// Acquires pessimistic locks. A retry succeeds, and advances a held lock to a later `for_update_ts`.
///
/// # Errors
/// In [`MvccError::Key`]: [`KeyError::Conflict`] if a key has a commit above `for_update_ts`;
/// [`KeyError::AlreadyExist`]; [`KeyError::Abort`] if the transaction has ended or has prewritten the key;
/// [`KeyError::Locked`], which is worth waiting for, only if no key has another error. [`MvccError::TooLarge`] if the
/// values exceed the response limit. Otherwise a storage error.
pub fn pessimistic_lock(
    view: &dyn ReadView,
    params: &PessimisticLockParams,
) -> Result<PessimisticLockOutcome, MvccError> {
    pessimistic_lock_expiring(view, params).map(|(outcome, _)| outcome)
}

/// As [`pessimistic_lock`]. Also returns the indices of the keys whose values were found and have a deadline.
///
/// # Errors
/// As [`pessimistic_lock`].
#[doc(hidden)]
pub fn pessimistic_lock_expiring(
    view: &dyn ReadView,
    params: &PessimisticLockParams,
) -> Result<(PessimisticLockOutcome, Vec<usize>), MvccError> {
    let mut expiring = Vec::new();
    let mut versions = Versions::of(view, params.keys.iter().map(|(key, _)| &key[..]));
    let mut outcome = PessimisticLockOutcome { batch: WriteBatch::new(), keys: Vec::new() };
    let mut locked = None;
    let mut value_bytes = 0;
    for (key, must_be_absent) in &params.keys {
        let encoded = key::encode(key);
        let own = match load_lock(view, &encoded)? {
            Some(lock) if lock.start_ts != params.start_ts => {
                locked.get_or_insert_with(|| KeyError::Locked(Box::new(lock.info(key.clone()))));
                continue;
            }
            Some(lock) if lock.kind != LockKind::Pessimistic => {
                let why = format!("transaction {} has prewritten the key already", lock.start_ts);
                return Err(KeyError::Abort(why).into());
            }
            // A pessimistic lock has no extensions.
            own => own.map(Stored::into_base),
        };
        let asked = params.find != Find::Nothing || params.only_if_exists || params.with_conflict;
        let history = versions.history(&encoded, params.start_ts, asked || *must_be_absent)?;
        let row = lock_key(view, params, (key, *must_be_absent), &encoded, own.as_ref(), &history)?;
        value_bytes += row.value.as_ref().map_or(0, Bytes::len);
        if value_bytes > params.value_bytes_max {
            return Err(MvccError::TooLarge { bytes_max: params.value_bytes_max });
        }
        if !params.only_if_exists || row.exists {
            put_lock(params, encoded, own, row.conflict_ts, &mut outcome.batch);
        }
        if row.exists && history.latest.is_some_and(|latest| latest.deadline.is_some()) {
            expiring.push(outcome.keys.len());
        }
        outcome.keys.push(row);
    }
    match locked {
        Some(error) => Err(error.into()),
        None => Ok((outcome, expiring)),
    }
}

/// Checks a key that no other transaction has locked, and reads its value.
fn lock_key(
    view: &dyn ReadView,
    params: &PessimisticLockParams,
    (key, must_be_absent): (&Bytes, bool),
    encoded: &[u8],
    own: Option<&Lock>,
    history: &KeyHistory,
) -> Result<LockedKey, MvccError> {
    let start_ts = params.start_ts;
    match history.own {
        TxnRecord::Missing => {}
        TxnRecord::Committed { commit_ts } => {
            let why = format!("transaction {start_ts} is committed at {commit_ts}");
            return Err(KeyError::Abort(why).into());
        }
        TxnRecord::RolledBack => {
            let why = format!("transaction {start_ts} has been rolled back");
            return Err(KeyError::Abort(why).into());
        }
    }
    let mut row = LockedKey::default();
    let newer = history.conflict.filter(|(_, commit_ts)| *commit_ts > params.for_update_ts);
    match (own, newer) {
        (None, Some((_, commit_ts))) if params.with_conflict => row.conflict_ts = Some(commit_ts),
        (None, Some((conflict_ts, conflict_commit_ts))) => {
            let key = key.clone();
            let primary = params.primary.clone();
            let reason = ConflictReason::PessimisticRetry;
            let conflict =
                Conflict { start_ts, conflict_ts, conflict_commit_ts, key, primary, reason };
            return Err(KeyError::Conflict(conflict).into());
        }
        (Some(own), _) if params.with_conflict && own.for_update_ts > params.for_update_ts => {
            row.conflict_ts = Some(own.for_update_ts);
        }
        // No conflict, or the transaction's own lock has kept other writers out.
        _ => {}
    }
    let read_ts = row.conflict_ts.unwrap_or(params.for_update_ts);
    if let Some(latest) = history.latest.as_ref().filter(|latest| latest.exists_at(read_ts)) {
        if must_be_absent {
            return Err(KeyError::AlreadyExist { key: key.clone() }.into());
        }
        row.exists = true;
        if params.find == Find::Values {
            let short = latest.short_value.clone();
            row.value = Some(load_value(view, encoded, latest.start_ts, short)?);
        }
    }
    Ok(row)
}

/// Writes the lock, unless the existing one is at least as new.
fn put_lock(
    params: &PessimisticLockParams,
    encoded: Vec<u8>,
    own: Option<Lock>,
    conflict_ts: Option<Timestamp>,
    batch: &mut WriteBatch,
) {
    let lock = params.lock(conflict_ts);
    let lock = match &own {
        None => lock,
        // A delayed older request must not undo a newer one.
        Some(own) if own.for_update_ts >= lock.for_update_ts => own.clone(),
        Some(own) => Lock {
            ttl_ms: lock.ttl_ms.max(own.ttl_ms),
            min_commit_ts: lock.min_commit_ts.max(own.min_commit_ts),
            ..lock
        },
    };
    if own.as_ref() != Some(&lock) {
        batch.put(Cf::Lock, encoded, lock.encode());
    }
}

/// Removes the pessimistic locks of `start_ts` on `keys` (plain) that were taken at or before `for_update_ts`. Writes
/// no record, so the transaction may lock them again.
///
/// Clients also send this after a commit fails midway. If the prewritten primary is among the keys, the transaction is
/// therefore rolled back permanently, and other transactions need not wait for its locks to expire. Other prewritten
/// keys, and those of an async commit, are left alone.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn pessimistic_rollback(
    view: &dyn ReadView,
    keys: &[Bytes],
    start_ts: Timestamp,
    for_update_ts: Timestamp,
) -> Result<WriteBatch, MvccError> {
    let mut batch = WriteBatch::new();
    for key in keys {
        let encoded = key::encode(key);
        let own = load_lock(view, &encoded)?
            .filter(|lock| lock.start_ts == start_ts && lock.for_update_ts <= for_update_ts);
        match own {
            Some(lock) if lock.kind == LockKind::Pessimistic => batch.delete(Cf::Lock, encoded),
            Some(lock) if lock.primary == key && !lock.use_async_commit => {
                rollback_lock(view, &mut batch, encoded, &lock)?;
            }
            _ => {}
        }
    }
    Ok(batch)
}

/// As [`pessimistic_rollback`], but never touches a prewritten key. For a lock resolver, which knows that the
/// pessimistic locks are dead but not that their transaction is.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn release_pessimistic_locks(
    view: &dyn ReadView,
    keys: &[Bytes],
    start_ts: Timestamp,
    for_update_ts: Timestamp,
) -> Result<WriteBatch, MvccError> {
    let mut batch = WriteBatch::new();
    for key in keys {
        let encoded = key::encode(key);
        let is_dead = |lock: Stored<Lock>| {
            lock.kind == LockKind::Pessimistic
                && lock.start_ts == start_ts
                && lock.for_update_ts <= for_update_ts
        };
        if load_lock(view, &encoded)?.is_some_and(is_dead) {
            batch.delete(Cf::Lock, encoded);
        }
    }
    Ok(batch)
}
