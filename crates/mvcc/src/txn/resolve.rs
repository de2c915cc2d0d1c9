//! `ScanLock` and `ResolveLock`: finding and resolving the locks that transactions left behind.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_types::{Cf, Timestamp, WriteBatch, key};

use super::commit::commit_lock;
use super::rollback::rollback_lock;
use crate::reader::versions::load_lock;
use crate::record::stored::Stored;
use crate::{KeySpan, Lock, LockInfo, MvccError, ReadView};

/// Maximum locks, of any transaction, that one call of [`resolve_locks`] examines.
const LOCKS_EXAMINED_MAX: usize = 16 * 1024;

/// The locks in `span` with `start_ts <= max_ts`, in key order, at most `limit`.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn scan_locks(
    view: &dyn ReadView,
    span: &KeySpan,
    max_ts: Timestamp,
    limit: usize,
) -> Result<Vec<LockInfo>, MvccError> {
    let mut locks = Vec::new();
    if span.is_empty() || limit == 0 {
        return Ok(locks);
    }
    let mut cursor = view.cursor(Cf::Lock, span.encoded());
    let mut more = cursor.seek_to_first()?;
    while more && locks.len() < limit {
        let lock = Lock::decode(Bytes::copy_from_slice(cursor.value()))?;
        if lock.start_ts <= max_ts {
            locks.push(lock.info(key::decode(cursor.key())?));
        }
        more = cursor.next()?;
    }
    Ok(locks)
}

/// Parameters of [`resolve_locks`].
#[derive(Clone, Debug)]
pub struct ResolveParams<'a> {
    /// The keys to scan.
    pub span: &'a KeySpan,
    /// Maps start timestamps to commit timestamps; `None` means rolled back.
    pub txns: &'a BTreeMap<Timestamp, Option<Timestamp>>,
    /// Only these keys (plain), if given; the caller has checked that they lie in the span.
    pub keys: Option<&'a [Bytes]>,
    /// Maximum locks to resolve in this call, which limits the batch; at least one.
    pub locks_max: usize,
    /// Where the last call stopped.
    pub resume: Option<Bytes>,
}

/// The result of [`resolve_locks`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolveOutcome {
    /// May be empty although there is more to do.
    pub batch: WriteBatch,
    /// Number of locks that the batch resolves.
    pub resolved: usize,
    /// Pass as [`ResolveParams::resume`] once the batch is applied; `None` when done.
    pub resume: Option<Bytes>,
}

/// Commits or rolls back the locks of finished transactions. Skips keys without such a lock, so it is idempotent.
///
/// # Errors
/// As [`crate::commit`] if a commit timestamp is invalid for a lock. Otherwise a storage error.
pub fn resolve_locks(
    view: &dyn ReadView,
    params: &ResolveParams<'_>,
) -> Result<ResolveOutcome, MvccError> {
    match params.keys {
        Some(keys) => resolve_keys(view, params, keys),
        None => resolve_span(view, params),
    }
}

fn resolve_span(
    view: &dyn ReadView,
    params: &ResolveParams<'_>,
) -> Result<ResolveOutcome, MvccError> {
    let mut outcome = ResolveOutcome { batch: WriteBatch::new(), resolved: 0, resume: None };
    if params.span.is_empty() {
        return Ok(outcome);
    }
    let mut cursor = view.cursor(Cf::Lock, params.span.encoded());
    let mut more = match &params.resume {
        Some(encoded) => cursor.seek(encoded)?,
        None => cursor.seek_to_first()?,
    };
    let mut examined = 0;
    while more {
        if outcome.resolved >= params.locks_max.max(1) || examined >= LOCKS_EXAMINED_MAX {
            outcome.resume = Some(Bytes::copy_from_slice(cursor.key()));
            break;
        }
        examined += 1;
        let lock = Stored::<Lock>::decode(Bytes::copy_from_slice(cursor.value()))?;
        if let Some(status) = params.txns.get(&lock.start_ts) {
            finish(view, &mut outcome, cursor.key().to_vec(), lock, *status)?;
        }
        more = cursor.next()?;
    }
    Ok(outcome)
}

fn resolve_keys(
    view: &dyn ReadView,
    params: &ResolveParams<'_>,
    keys: &[Bytes],
) -> Result<ResolveOutcome, MvccError> {
    let mut outcome = ResolveOutcome { batch: WriteBatch::new(), resolved: 0, resume: None };
    let mut encoded: Vec<Vec<u8>> = keys.iter().map(|key| key::encode(key)).collect();
    encoded.sort_unstable();
    encoded.dedup();
    let start = params.resume.as_deref().unwrap_or_default();
    for encoded in encoded.into_iter().skip_while(|key| &key[..] < start) {
        if outcome.resolved >= params.locks_max.max(1) {
            outcome.resume = Some(Bytes::from(encoded));
            break;
        }
        let Some(lock) = load_lock(view, &encoded)? else {
            continue;
        };
        if let Some(status) = params.txns.get(&lock.start_ts) {
            finish(view, &mut outcome, encoded, lock, *status)?;
        }
    }
    Ok(outcome)
}

fn finish(
    view: &dyn ReadView,
    outcome: &mut ResolveOutcome,
    encoded: Vec<u8>,
    lock: Stored<Lock>,
    status: Option<Timestamp>,
) -> Result<(), MvccError> {
    outcome.resolved += 1;
    match status {
        Some(commit_ts) => {
            let plain = key::decode(&encoded)?;
            commit_lock(view, &mut outcome.batch, &plain, encoded, lock, commit_ts)
        }
        None => rollback_lock(view, &mut outcome.batch, encoded, &lock),
    }
}
