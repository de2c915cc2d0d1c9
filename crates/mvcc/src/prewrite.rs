//! The first phase of commit: lock every key, keep the values beside the locks.

use bytes::Bytes;
use cribwork_types::limits::SHORT_VALUE_BYTES_MAX;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{Cf, Timestamp, WriteBatch, key};

use crate::commit::put_commit;
use crate::versions::{KeyHistory, TxnRecord, Versions, load_lock, versioned};
use crate::{Conflict, ConflictReason, KeyError, Lock, LockKind, MvccError, ReadView};

/// What to do to a key; `kvrpcpb.Op` on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrewriteOp {
    /// Set a value.
    Put,
    /// Remove the key.
    Delete,
    /// Keep others from writing it.
    Lock,
    /// Set a value; the key must not exist.
    Insert,
    /// The key must not exist. Leaves no lock, except in an async commit without a `max_commit_ts`
    /// ([`prewrite_bounded`]).
    CheckNotExists,
}

/// What the client believes about a key before its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assertion {
    /// Nothing.
    #[default]
    None,
    /// It has a value.
    Exist,
    /// It has no value.
    NotExist,
}

/// How far assertions are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AssertionLevel {
    /// Not at all.
    #[default]
    Off,
    /// If that costs nothing extra. A prewrite here has the newest record at hand anyway, so this
    /// checks the same as [`AssertionLevel::Strict`].
    Fast,
    /// Always.
    Strict,
}

/// How a prewrite makes sure that nobody has written a key behind the transaction's back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyCheck {
    /// Nobody has committed it since the transaction began.
    #[default]
    SinceStart,
    /// Not at all: the client vouches for it.
    Nothing,
    /// The transaction holds a pessimistic lock on it; as of this `for_update_ts`, if one is named. A lock
    /// that was lost is taken anew if nobody has committed the key since the transaction began.
    Locked(Option<Timestamp>),
}

/// One key of a prewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrewriteMutation {
    /// What to do.
    pub op: PrewriteOp,
    /// Plain user key.
    pub key: Bytes,
    /// The value of a put or insert.
    pub value: Bytes,
    /// Checked unless the level is off.
    pub assertion: Assertion,
    /// What else is checked.
    pub check: KeyCheck,
}

/// How the transaction is going to be committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// By another request, for its primary.
    #[default]
    TwoPhase,
    /// By itself, as soon as all its keys are locked: at the largest minimum commit timestamp of its locks.
    /// The primary's lock names all other keys (plain).
    Async {
        /// Those keys; ignored unless the primary is among the mutations.
        secondaries: Vec<Bytes>,
    },
    /// By this prewrite, which has all its keys. Nobody sees a lock.
    OnePhase,
}

/// A prewrite of keys of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrewriteParams {
    /// The keys; each at most once.
    pub mutations: Vec<PrewriteMutation>,
    /// Plain key whose record will decide the transaction, here or in another range.
    pub primary: Bytes,
    /// The transaction.
    pub start_ts: Timestamp,
    /// The newest time as of which it has locked a key; zero if it is optimistic.
    pub for_update_ts: Timestamp,
    /// Milliseconds after `start_ts` during which nobody may roll it back.
    pub lock_ttl_ms: u64,
    /// Keys of the whole transaction as far as the client knows.
    pub txn_size: u64,
    /// Not to be committed below this; zero if the client cannot handle it being raised. Where a prewrite
    /// decides about the commit, this has to be above every snapshot that was read of these keys.
    pub min_commit_ts: Timestamp,
    /// What comes after the prewrite.
    pub mode: CommitMode,
    /// Whether to look at the mutations' assertions.
    pub assertion_level: AssertionLevel,
    /// Do not look for newer commits nor for existing keys (bulk loads into fresh keys). The
    /// transaction's own records are honoured all the same.
    pub skip_constraint_check: bool,
}

/// What a prewrite came to: all keys or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrewriteOutcome {
    /// Every key is locked, or committed, once `batch` is applied.
    Done {
        /// Empty if a repeat found everything done.
        batch: WriteBatch,
        /// Largest minimum commit timestamp among the transaction's locks on these keys. Zero if the prewrite
        /// fell back to two phases.
        min_commit_ts: Timestamp,
        /// Set if the transaction is committed: by the batch, or long ago.
        committed: Option<Timestamp>,
    },
    /// Nothing may be written. Either locks of others, one a key, or one other error.
    Refused(Vec<KeyError>),
}

/// Evaluates a prewrite.
///
/// A key is refused for: another transaction's lock; an own rollback record
/// ([`ConflictReason::SelfRolledBack`]); a commit at or after `start_ts`
/// ([`ConflictReason::Optimistic`]); a pessimistic lock that was lost and cannot be made good; a failed
/// insert, check or assertion. A repeat finds its own lock or commit record and succeeds without writing.
///
/// # Errors
/// [`MvccError`] if the store failed; [`MvccError::Key`] only if a commit in one phase would take the place of
/// another one, on a key that the client vouches for.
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
    let keys = params.mutations.iter().map(|mutation| &mutation.key[..]);
    let mut versions = Versions::of(view, keys);
    let (mut locked, mut refused) = (Vec::new(), None);
    let mut locks = Vec::with_capacity(params.mutations.len());
    let bounded = max_commit_ts != Timestamp::ZERO;
    // The Rust client sets no limit, and lists checked keys among the secondaries.
    let locks_checked_keys =
        matches!(params.mode, CommitMode::Async { .. }) && (!bounded || has(Bug::CheckedKeyLocked));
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
            // One key decides for all of them, whatever has become of the others since.
            KeyOutcome::Committed(commit_ts) => {
                let (batch, min_commit_ts) = (WriteBatch::new(), Timestamp::ZERO);
                return Ok(PrewriteOutcome::Done {
                    batch,
                    min_commit_ts,
                    committed: Some(commit_ts),
                });
            }
            KeyOutcome::Refused(error @ KeyError::Locked(_)) => locked.push(error),
            KeyOutcome::Refused(error) => {
                refused.get_or_insert(error);
            }
        }
    }
    if refused.is_some() || !locked.is_empty() {
        return Ok(PrewriteOutcome::Refused(refused.map_or(locked, |error| vec![error])));
    }
    if bounded && must_fall_back(params, &locks, max_commit_ts) {
        for (_, _, lock, _) in &mut locks {
            (lock.use_async_commit, lock.secondaries) = (false, Vec::new());
        }
        let batch = write(view, params, locks, None)?;
        return Ok(PrewriteOutcome::Done {
            batch,
            min_commit_ts: Timestamp::ZERO,
            committed: None,
        });
    }
    let (min_commit_ts, committed) = commit_point(params, &locks);
    let batch = write(view, params, locks, committed)?;
    Ok(PrewriteOutcome::Done { batch, min_commit_ts, committed })
}

/// A mutation, its encoded key, the lock that it needs, and what was on the key before.
type Planned<'p> = (&'p PrewriteMutation, Vec<u8>, Lock, Found);

/// True if an async or one-phase commit has to become a two-phase commit.
fn must_fall_back(params: &PrewriteParams, locks: &[Planned], max_commit_ts: Timestamp) -> bool {
    let rules_out = |(_, _, lock, found): &Planned| match found {
        Found::Own if has(Bug::AsyncRepeatFallsBack) => params.min_commit_ts > max_commit_ts,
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

/// The transaction's lock that was there before.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Nothing,
    /// A pessimistic one.
    Held,
    /// What an earlier prewrite left.
    Own,
}

/// Writes the locks, or the commit records in their place.
fn write(
    view: &dyn ReadView,
    params: &PrewriteParams,
    locks: Vec<Planned>,
    committed: Option<Timestamp>,
) -> Result<WriteBatch, MvccError> {
    let mut batch = WriteBatch::new();
    for (mutation, encoded, lock, found) in locks {
        if found != Found::Own && lock.kind == LockKind::Put && lock.short_value.is_none() {
            let at = versioned(&encoded, params.start_ts);
            batch.put(Cf::Default, at, mutation.value.clone());
        }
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
    /// The key is free to be locked; what its pessimistic lock says, if there is one, has to last.
    Write(Option<Held>),
    /// The key was only to be checked, and has passed.
    Checked,
    /// A repeat.
    OwnLock(Box<Lock>),
    /// A repeat after the commit.
    Committed(Timestamp),
    Refused(KeyError),
}

/// What a pessimistic lock passes on to the lock that takes its place.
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
    let lock = lock.filter(|lock| lock.start_ts == params.start_ts || !has(Bug::SkipLockCheck));
    let held = match lock {
        None => None,
        Some(lock) if lock.start_ts != params.start_ts => {
            // The transaction may be over, and the other one have come after it.
            let own = versions.txn_record(encoded, params.start_ts)?;
            return Ok(ended(params, mutation, &own).unwrap_or_else(|| {
                KeyOutcome::Refused(match mutation.check {
                    KeyCheck::Locked(_) => lock_not_found(params, mutation),
                    _ => KeyError::Locked(Box::new(lock.info(mutation.key.clone()))),
                })
            }));
        }
        Some(lock) if lock.kind != LockKind::Pessimistic => {
            return Ok(KeyOutcome::OwnLock(Box::new(lock)));
        }
        Some(lock) => {
            let Lock { ttl_ms, for_update_ts, min_commit_ts, .. } = lock;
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

/// What a repeat finds if the transaction is over.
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
    let protected = unchecked || (by_lock && held.is_some()) || has(Bug::SkipConflictCheck);
    if let Some(winner) = history.conflict.filter(|_| !protected) {
        if by_lock && !has(Bug::LostLockForgotten) {
            return Ok(KeyOutcome::Refused(lock_not_found(params, mutation)));
        } else if !by_lock {
            let error = conflict(params, mutation, winner, ConflictReason::Optimistic);
            return Ok(KeyOutcome::Refused(error));
        }
    }
    let exists = history.latest.as_ref().is_some_and(|latest| latest.exists);
    if must_be_absent && exists {
        return Ok(KeyOutcome::Refused(KeyError::AlreadyExist { key: mutation.key.clone() }));
    }
    if asserted && exists != (mutation.assertion == Assertion::Exist) {
        return Ok(KeyOutcome::Refused(assertion_failed(params, mutation, &history)));
    }
    // A pessimistic lock has to become one that a commit removes, even one that was lost: its owner relies on it.
    Ok(match mutation.op {
        PrewriteOp::CheckNotExists if held.is_none() && !by_lock => KeyOutcome::Checked,
        _ => KeyOutcome::Write(held),
    })
}

fn lock_not_found(params: &PrewriteParams, mutation: &PrewriteMutation) -> KeyError {
    let (start_ts, key) = (params.start_ts, mutation.key.clone());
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
        // What the lock was held as of is committed below it.
        lock.min_commit_ts = lock.min_commit_ts.max(lock.for_update_ts.next());
    }
    lock
}
