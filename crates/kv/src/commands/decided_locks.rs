//! Resolves locks whose outcome a node has learned from their primary itself.
//!
//! A client can write a lock that cannot commit at its primary's timestamp. If that failed, the lock would hold back GC
//! and feeds for ever. So it commits at the earliest timestamp that it allows, which keeps its value.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_mvcc::{KeyError, MvccError, ResolveParams, resolve_locks};
use cribwork_types::{KeyRange, Timestamp, WriteBatch};

use crate::request::context::txn_span;
use crate::scheduler::snapshot::RangeSnapshot;

/// `Context.request_source` of a `ResolveLock` with which a node applies a primary's outcome.
pub const DECIDED: &str = "cribwork-decided";
/// Locks that one proposal resolves. Even with the longest keys they fit into a log entry.
pub(super) const LOCKS_PER_PROPOSAL: usize = 256;
/// Commit timestamps that are tried for one lock before it is rolled back.
const ATTEMPTS_MAX: usize = 8;

/// Maps start timestamps to commit timestamps; `None` means rolled back.
pub(super) type Txns = BTreeMap<Timestamp, Option<Timestamp>>;

/// Resolves the locks of `txns` on `keys` (plain), which must fit into one proposal.
pub(super) fn resolve_exactly(
    snapshot: &RangeSnapshot<'_>,
    txns: &Txns,
    keys: &[Bytes],
) -> Result<WriteBatch, MvccError> {
    let (span, locks_max) = (&txn_span(snapshot.range, &KeyRange::all()), LOCKS_PER_PROPOSAL);
    let params = ResolveParams { span, txns, keys: Some(keys), locks_max, resume: None };
    Ok(resolve_locks(&snapshot.view, &params)?.batch)
}

/// As [`resolve_exactly`], but every lock is resolved.
pub(super) fn resolve_decided(
    snapshot: &RangeSnapshot<'_>,
    txns: &Txns,
    keys: &[Bytes],
) -> Result<WriteBatch, MvccError> {
    let error = match resolve_exactly(snapshot, txns, keys) {
        Err(MvccError::Key(error)) => error,
        resolved => return resolved,
    };
    tracing::warn!(%error, "a lock cannot commit at its primary's timestamp; committing it later");
    let mut batch = WriteBatch::new();
    for key in keys.chunks(1) {
        batch.mutations.extend(resolve_later(snapshot, txns.clone(), key)?.mutations);
    }
    Ok(batch)
}

fn resolve_later(
    snapshot: &RangeSnapshot<'_>,
    mut txns: Txns,
    key: &[Bytes],
) -> Result<WriteBatch, MvccError> {
    for _ in 0..ATTEMPTS_MAX {
        let earliest = match resolve_exactly(snapshot, &txns, key) {
            Err(MvccError::Key(error)) => match *error {
                KeyError::CommitTsExpired { min_commit_ts, .. } => min_commit_ts,
                _ => Timestamp::ZERO,
            },
            resolved => return resolved,
        };
        txns.values_mut()
            .flatten()
            .for_each(|commit_ts| *commit_ts = earliest.max(commit_ts.next()));
    }
    tracing::error!(?txns, "a committed lock has no free commit timestamp; rolling it back");
    txns.values_mut().for_each(|commit_ts| *commit_ts = None);
    resolve_exactly(snapshot, &txns, key)
}
