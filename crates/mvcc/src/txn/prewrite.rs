//! Prewrite, the first phase of two-phase commit: locks every key and stores its value. Also async commit and 1PC.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_types::expiry::Expiry;
use cribwork_types::limits::SHORT_VALUE_BYTES_MAX;
use cribwork_types::{Cf, Timestamp, WriteBatch, key, mutant};

use super::commit::put_commit;
use super::empty_span;
use crate::reader::versions::{KeyHistory, TxnRecord, Versions, load_lock, versioned};
use crate::record::stored::Stored;
use crate::{
    Assertion, AssertionLevel, Conflict, ConflictReason, KeyError, Lock, LockKind, MvccError,
    ReadView,
};

/// The operation on a key; `kvrpcpb.Op` on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrewriteOp {
    /// Set a value.
    Put,
    /// Remove the key.
    Delete,
    /// Block other writers without changing the key.
    Lock,
    /// Set a value; the key must not exist.
    Insert,
    /// The key must not exist. Leaves no lock, except in an async commit without a `max_commit_ts`
    /// ([`prewrite_bounded`]).
    CheckNotExists,
}

/// How a prewrite checks a key for write conflicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyCheck {
    /// The key must have no commit since the transaction started.
    #[default]
    SinceStart,
    /// No check: the client guarantees that there is no conflict.
    Nothing,
    /// The transaction must hold a pessimistic lock, with this `for_update_ts` if given. A lost lock is reacquired if
    /// the key has no commit since the transaction started.
    Locked(Option<Timestamp>),
}

/// One key of a prewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrewriteMutation {
    /// The operation.
    pub op: PrewriteOp,
    /// Plain user key.
    pub key: Bytes,
    /// The value of a put or insert.
    pub value: Bytes,
    /// Checked unless the level is off.
    pub assertion: Assertion,
    /// The write conflict check.
    pub check: KeyCheck,
}

/// The commit protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// Two-phase commit: a later request commits the primary.
    #[default]
    TwoPhase,
    /// Async commit: the transaction is committed once all its keys are locked, at the largest `min_commit_ts` of its
    /// locks. The primary's lock lists all other keys (plain).
    Async {
        /// Those keys; ignored unless the primary is among the mutations.
        secondaries: Vec<Bytes>,
    },
    /// 1PC: this prewrite has all the keys and commits them directly, without visible locks.
    OnePhase,
}

/// A prewrite of keys of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrewriteParams {
    /// The keys; each at most once.
    pub mutations: Vec<PrewriteMutation>,
    /// Plain key whose record will decide the transaction, here or in another range.
    pub primary: Bytes,
    /// The transaction's start timestamp.
    pub start_ts: Timestamp,
    /// The transaction's newest `for_update_ts`; zero if it is optimistic.
    pub for_update_ts: Timestamp,
    /// The locks' TTL, in milliseconds after `start_ts`.
    pub lock_ttl_ms: u64,
    /// Number of keys in the whole transaction, as reported by the client.
    pub txn_size: u64,
    /// Lower bound of the commit timestamp; zero if the client does not support pushing it. For async commit and 1PC it
    /// must be above every timestamp at which these keys were read.
    pub min_commit_ts: Timestamp,
    /// The commit protocol.
    pub mode: CommitMode,
    /// Whether to check the mutations' assertions.
    pub assertion_level: AssertionLevel,
    /// Skip the checks for newer commits and existing keys, for bulk loads into new keys. The transaction's own records
    /// are still checked.
    pub skip_constraint_check: bool,
}

/// The result of a prewrite, which succeeds for all keys or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrewriteOutcome {
    /// Every key is locked, or committed, once `batch` is applied.
    Done {
        /// Empty if a retry found all locks in place.
        batch: WriteBatch,
        /// Largest minimum commit timestamp among the transaction's locks on these keys. Zero if the prewrite
        /// fell back to two phases.
        min_commit_ts: Timestamp,
        /// The commit timestamp, if this batch or an earlier request commits the transaction.
        committed: Option<Timestamp>,
    },
    /// Nothing is written. Either one error per key that another transaction has locked, or a single other error.
    Refused(Vec<KeyError>),
}

/// Evaluates a prewrite.
///
/// A key is rejected for: another transaction's lock; the transaction's own rollback record
/// ([`ConflictReason::SelfRolledBack`]); a commit at or after `start_ts` ([`ConflictReason::Optimistic`]); a lost
/// pessimistic lock that cannot be reacquired; a failed insert, check or assertion. A retry finds its own lock or
/// commit record and succeeds without writing.
///
/// # Errors
/// [`MvccError`] if the store failed. [`MvccError::Key`] only if a 1PC would overwrite another commit record, on a key
/// whose conflict check the client disabled.
pub fn prewrite(
    view: &dyn ReadView,
    params: &PrewriteParams,
) -> Result<PrewriteOutcome, MvccError> {
    prewrite_bounded(view, params, Timestamp::ZERO)
}

/// As [`prewrite`], for a client that limits the commit timestamp of an async or one-phase commit. Zero means no limit.
///
/// A limit selects the rules of TiKV, which client-go relies on:
///
/// * The prewrite falls back to two phases if a new lock could only commit above the limit, or if an earlier attempt
///   fell back. A repeat that finds its async locks never falls back: lock resolvers commit by those locks, so the
///   owner has to use the same timestamp.
/// * [`PrewriteOp::CheckNotExists`] takes no lock. client-go does not list such keys among the secondaries, so
///   resolvers compute the commit timestamp without them.
///
/// # Errors
/// As [`prewrite`].
pub fn prewrite_bounded(
    view: &dyn ReadView,
    params: &PrewriteParams,
    max_commit_ts: Timestamp,
) -> Result<PrewriteOutcome, MvccError> {
    prewrite_expiring(view, params, max_commit_ts, &BTreeMap::new())
}

/// As [`prewrite_bounded`]. The values of the keys (plain) in `expiries` expire.
///
/// # Errors
/// As [`prewrite`].
#[doc(hidden)]
pub fn prewrite_expiring(
    view: &dyn ReadView,
    params: &PrewriteParams,
    max_commit_ts: Timestamp,
    expiries: &BTreeMap<Bytes, Expiry>,
) -> Result<PrewriteOutcome, MvccError> {
    let view = empty_span::view_for(view, &params.mutations)?;
    let keys = params.mutations.iter().map(|mutation| &mutation.key[..]);
    let mut versions = Versions::of(view, keys);
    let mut locked = Vec::new();
    let mut refused = None;
    let mut failed_assertion = None;
    let mut locks = Vec::with_capacity(params.mutations.len());
    let bounded = max_commit_ts != Timestamp::ZERO;
    // The Rust client sets no limit, and lists checked keys among the secondaries.
    let locks_checked_keys = matches!(params.mode, CommitMode::Async { .. })
        && (!bounded || mutant!("checked-key-locked"));
    for mutation in &params.mutations {
        let encoded = key::encode(&mutation.key);
        match prewrite_key(view, &mut versions, params, mutation, &encoded)? {
            KeyOutcome::Checked if !locks_checked_keys => {}
            KeyOutcome::Checked => {
                locks.push((mutation, encoded, new_lock(params, mutation, None), Found::Nothing));
            }
            KeyOutcome::Write(held) => {
                let found = if held.is_some() { Found::Held } else { Found::Nothing };
                locks.push((mutation, encoded, new_lock(params, mutation, held), found));
            }
            KeyOutcome::OwnLock(own) => locks.push((mutation, encoded, *own, Found::Own)),
            // One committed key proves that the whole transaction committed, whatever the other keys hold now.
            KeyOutcome::Committed(commit_ts) => {
                let batch = WriteBatch::new();
                let min_commit_ts = Timestamp::ZERO;
                return Ok(PrewriteOutcome::Done {
                    batch,
                    min_commit_ts,
                    committed: Some(commit_ts),
                });
            }
            KeyOutcome::Refused(error @ KeyError::Locked(_)) => locked.push(error),
            KeyOutcome::Refused(error @ KeyError::AssertionFailed { .. }) => {
                failed_assertion.get_or_insert(error);
            }
            KeyOutcome::Refused(error) => {
                refused.get_or_insert(error);
            }
        }
    }
    // A conflict on any key may explain a failed assertion, which clients take for inconsistent data.
    let refused = refused.or(failed_assertion);
    if refused.is_some() || !locked.is_empty() {
        return Ok(PrewriteOutcome::Refused(refused.map_or(locked, |error| vec![error])));
    }
    if bounded && must_fall_back(params, &locks, max_commit_ts) {
        for (_, _, lock, _) in &mut locks {
            (lock.use_async_commit, lock.secondaries) = (false, Vec::new());
        }
        let batch = write(view, params, locks, expiries, None)?;
        return Ok(PrewriteOutcome::Done {
            batch,
            min_commit_ts: Timestamp::ZERO,
            committed: None,
        });
    }
    let (min_commit_ts, committed) = commit_point(params, &locks);
    let batch = write(view, params, locks, expiries, committed)?;
    Ok(PrewriteOutcome::Done { batch, min_commit_ts, committed })
}

/// A mutation, its encoded key, the lock that it needs, and what was on the key before.
type Planned<'p> = (&'p PrewriteMutation, Vec<u8>, Lock, Found);

/// True if an async or one-phase commit has to become a two-phase commit.
fn must_fall_back(params: &PrewriteParams, locks: &[Planned], max_commit_ts: Timestamp) -> bool {
    let rules_out = |(_, _, lock, found): &Planned| match found {
        Found::Own if mutant!("async-repeat-falls-back") => params.min_commit_ts > max_commit_ts,
        Found::Own => !lock.use_async_commit,
        Found::Nothing | Found::Held => lock.min_commit_ts > max_commit_ts,
    };
    params.mode != CommitMode::TwoPhase && locks.iter().any(rules_out)
}

/// The lowest timestamp at which the keys may commit, and the commit timestamp if this prewrite commits them.
fn commit_point(params: &PrewriteParams, locks: &[Planned]) -> (Timestamp, Option<Timestamp>) {
    let of_locks = locks.iter().map(|(_, _, lock, _)| lock.min_commit_ts).max();
    let is_async_repeat =
        |(_, _, lock, found): &Planned| *found == Found::Own && lock.use_async_commit;
    match (&params.mode, of_locks) {
        (CommitMode::TwoPhase, _) => (of_locks.unwrap_or_default(), None),
        // Zero would mean a fallback, so a prewrite that only checks keys repeats the client's minimum.
        (CommitMode::Async { .. }, _) => (of_locks.unwrap_or(params.min_commit_ts), None),
        // The locks have fixed the commit timestamp already, and a resolver may have used it.
        (CommitMode::OnePhase, Some(ts)) if locks.iter().all(is_async_repeat) => (ts, Some(ts)),
        (CommitMode::OnePhase, _) => {
            let ts = of_locks.unwrap_or_default();
            (ts, Some(ts.max(params.min_commit_ts)))
        }
    }
}

/// The lock that the transaction already had on a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Nothing,
    /// A pessimistic lock.
    Held,
    /// A lock from an earlier prewrite.
    Own,
}

/// Writes the locks, or the commit records for a 1PC.
fn write(
    view: &dyn ReadView,
    params: &PrewriteParams,
    locks: Vec<Planned>,
    expiries: &BTreeMap<Bytes, Expiry>,
    committed: Option<Timestamp>,
) -> Result<WriteBatch, MvccError> {
    let mut batch = WriteBatch::new();
    for (mutation, encoded, lock, found) in locks {
        if found != Found::Own && lock.kind == LockKind::Put && lock.short_value.is_none() {
            let at = versioned(&encoded, params.start_ts);
            batch.put(Cf::Default, at, mutation.value.clone());
        }
        let expiry = expiries.get(&mutation.key).filter(|_| lock.kind == LockKind::Put);
        let lock = Stored::new(lock).with_expiry(expiry.copied());
        match committed {
            Some(commit_ts) => {
                put_commit(view, &mut batch, &mutation.key, &encoded, lock, commit_ts)?;
                if found != Found::Nothing {
                    batch.delete(Cf::Lock, encoded);
                }
            }
            None if found == Found::Own => {}
            None => batch.put(Cf::Lock, encoded, lock.encode()),
        }
    }
    Ok(batch)
}

enum KeyOutcome {
    /// The key can be locked. The fields of its pessimistic lock, if any, carry over.
    Write(Option<Held>),
    /// The key only needed a check, which passed.
    Checked,
    /// A retry that found its own lock.
    OwnLock(Box<Lock>),
    /// A retry after the commit.
    Committed(Timestamp),
    Refused(KeyError),
}

/// The fields that a prewrite lock inherits from the pessimistic lock that it replaces.
#[derive(Clone, Copy)]
struct Held {
    ttl_ms: u64,
    for_update_ts: Timestamp,
    min_commit_ts: Timestamp,
}

fn prewrite_key(
    view: &dyn ReadView,
    versions: &mut Versions<'_>,
    params: &PrewriteParams,
    mutation: &PrewriteMutation,
    encoded: &[u8],
) -> Result<KeyOutcome, MvccError> {
    let lock = load_lock(view, encoded)?;
    let lock = lock.filter(|lock| lock.start_ts == params.start_ts || !mutant!("skip-lock-check"));
    let held = match lock {
        None => None,
        Some(lock) if lock.start_ts != params.start_ts => {
            // This transaction may have ended before the other one locked the key.
            let own = versions.txn_record(encoded, params.start_ts)?;
            return Ok(ended(params, mutation, &own).unwrap_or_else(|| {
                KeyOutcome::Refused(match mutation.check {
                    KeyCheck::Locked(_) => lock_not_found(params, mutation),
                    _ => KeyError::Locked(Box::new(lock.info(mutation.key.clone()))),
                })
            }));
        }
        Some(lock) if lock.kind != LockKind::Pessimistic => {
            return Ok(KeyOutcome::OwnLock(Box::new(lock.into_base())));
        }
        Some(lock) => {
            let Lock { ttl_ms, for_update_ts, min_commit_ts, .. } = *lock;
            Some(Held { ttl_ms, for_update_ts, min_commit_ts })
        }
    };
    if let (Some(held), KeyCheck::Locked(Some(expected))) = (held, mutation.check)
        && held.for_update_ts != expected
    {
        return Ok(KeyOutcome::Refused(lock_not_found(params, mutation)));
    }
    check_history(versions, params, mutation, encoded, held)
}

/// The outcome for a key on which the transaction has already committed or rolled back.
fn ended(
    params: &PrewriteParams,
    mutation: &PrewriteMutation,
    own: &TxnRecord,
) -> Option<KeyOutcome> {
    match own {
        TxnRecord::Committed { commit_ts } => Some(KeyOutcome::Committed(*commit_ts)),
        TxnRecord::RolledBack => {
            let own = (params.start_ts, params.start_ts);
            let reason = ConflictReason::SelfRolledBack;
            Some(KeyOutcome::Refused(conflict(params, mutation, own, reason)))
        }
        TxnRecord::Missing => None,
    }
}

/// Checks the records of a key that is free, or that the transaction `held` a pessimistic lock on.
fn check_history(
    versions: &mut Versions<'_>,
    params: &PrewriteParams,
    mutation: &PrewriteMutation,
    encoded: &[u8],
    held: Option<Held>,
) -> Result<KeyOutcome, MvccError> {
    let unchecked = params.skip_constraint_check || mutation.check == KeyCheck::Nothing;
    let must_be_absent = matches!(mutation.op, PrewriteOp::Insert | PrewriteOp::CheckNotExists);
    let must_be_absent = must_be_absent && !unchecked;
    let asserted = params.assertion_level != AssertionLevel::Off;
    let asserted = asserted && mutation.assertion != Assertion::None;
    let by_lock = matches!(mutation.check, KeyCheck::Locked(_));
    if by_lock && held.is_some() && !must_be_absent && !asserted {
        return Ok(KeyOutcome::Write(held));
    }
    let history = versions.history(encoded, params.start_ts, must_be_absent || asserted)?;
    if let Some(ended) = ended(params, mutation, &history.own) {
        return Ok(ended);
    }
    let protected = unchecked || (by_lock && held.is_some()) || mutant!("skip-conflict-check");
    if let Some(winner) = history.conflict.filter(|_| !protected) {
        if by_lock && !mutant!("lost-lock-forgotten") {
            return Ok(KeyOutcome::Refused(lock_not_found(params, mutation)));
        } else if !by_lock {
            let error = conflict(params, mutation, winner, ConflictReason::Optimistic);
            return Ok(KeyOutcome::Refused(error));
        }
    }
    let read_ts = params.start_ts.max(params.for_update_ts);
    let exists = history.latest.as_ref().is_some_and(|latest| latest.exists_at(read_ts));
    if must_be_absent && exists {
        return Ok(KeyOutcome::Refused(KeyError::AlreadyExist { key: mutation.key.clone() }));
    }
    if asserted && exists != (mutation.assertion == Assertion::Exist) {
        return Ok(KeyOutcome::Refused(assertion_failed(params, mutation, &history)));
    }
    // A pessimistic lock, even a lost one, must become a prewrite lock, because its owner relies on it until the
    // commit.
    Ok(match mutation.op {
        PrewriteOp::CheckNotExists if held.is_none() && !by_lock => KeyOutcome::Checked,
        _ => KeyOutcome::Write(held),
    })
}

fn lock_not_found(params: &PrewriteParams, mutation: &PrewriteMutation) -> KeyError {
    let start_ts = params.start_ts;
    let key = mutation.key.clone();
    KeyError::PessimisticLockNotFound { start_ts, key }
}

fn conflict(
    params: &PrewriteParams,
    mutation: &PrewriteMutation,
    (conflict_ts, conflict_commit_ts): (Timestamp, Timestamp),
    reason: ConflictReason,
) -> KeyError {
    KeyError::Conflict(Conflict {
        start_ts: params.start_ts,
        conflict_ts,
        conflict_commit_ts,
        key: mutation.key.clone(),
        primary: params.primary.clone(),
        reason,
    })
}

fn assertion_failed(
    params: &PrewriteParams,
    mutation: &PrewriteMutation,
    history: &KeyHistory,
) -> KeyError {
    let latest = history.latest.as_ref();
    KeyError::AssertionFailed {
        start_ts: params.start_ts,
        key: mutation.key.clone(),
        assertion: mutation.assertion,
        existing_start_ts: latest.map_or(Timestamp::ZERO, |latest| latest.start_ts),
        existing_commit_ts: latest.map_or(Timestamp::ZERO, |latest| latest.commit_ts),
    }
}

/// The lock that a mutation needs.
fn new_lock(params: &PrewriteParams, mutation: &PrewriteMutation, held: Option<Held>) -> Lock {
    let kind = match mutation.op {
        PrewriteOp::Put | PrewriteOp::Insert => LockKind::Put,
        PrewriteOp::Delete => LockKind::Delete,
        PrewriteOp::Lock | PrewriteOp::CheckNotExists => LockKind::Lock,
    };
    let short = kind == LockKind::Put && mutation.value.len() <= SHORT_VALUE_BYTES_MAX;
    let mut lock = Lock {
        kind,
        primary: params.primary.clone(),
        start_ts: params.start_ts,
        ttl_ms: params.lock_ttl_ms,
        short_value: short.then(|| mutation.value.clone()),
        txn_size: params.txn_size,
        for_update_ts: params.for_update_ts,
        min_commit_ts: params.min_commit_ts,
        use_async_commit: false,
        secondaries: Vec::new(),
    };
    if let Some(held) = held {
        lock.ttl_ms = lock.ttl_ms.max(held.ttl_ms);
        lock.for_update_ts = lock.for_update_ts.max(held.for_update_ts);
        lock.min_commit_ts = lock.min_commit_ts.max(held.min_commit_ts);
    }
    if let CommitMode::Async { secondaries } = &params.mode {
        lock.use_async_commit = true;
        if mutation.key == params.primary {
            lock.secondaries = secondaries.clone();
        }
    }
    if params.mode != CommitMode::TwoPhase {
        // The commit must be above the versions that the transaction read at `for_update_ts`.
        lock.min_commit_ts = lock.min_commit_ts.max(lock.for_update_ts.next());
    }
    lock
}
