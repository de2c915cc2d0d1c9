//! `resolved_locks` and `committed_locks`: the transactions whose locks a read asks to get past.
//!
//! The lists have only start timestamps. If the client [may be misled](Origin::may_be_misled), they are hints: a lock
//! that they list blocks the read until the node has asked that lock's own primary.

use cribwork_mvcc::{KnownTxn, LockVerdict, ReadOptions, ReadView, Reader};
use cribwork_proto::kvrpcpb::{Context, LockInfo};
use cribwork_types::{Timestamp, mutant};

use crate::request::origin::Origin;

/// Most primaries that one read asks. The client gets any further locks, and reads their keys again.
const ASKED_MAX: usize = 64;

/// The lists of a request, as its client states them.
pub(crate) fn listed(context: Option<&Context>, need_commit_ts: bool) -> ReadOptions {
    let Some(context) = context else { return ReadOptions::default() };
    let times = |times: &[u64]| times.iter().copied().map(Timestamp).collect();
    ReadOptions {
        resolved_locks: times(&context.resolved_locks),
        // A lock does not hold the commit timestamp, so the reader has to wait for the commit record.
        committed_locks: match need_commit_ts {
            true => Vec::new(),
            false => times(&context.committed_locks),
        },
    }
}

/// What one read may take from the lists of its request.
pub(crate) struct LockHints {
    are_believed: bool,
    asked: Vec<KnownTxn>,
}

impl LockHints {
    pub(crate) fn of(origin: &Origin) -> Self {
        let are_believed = !origin.may_be_misled() || mutant!("lock-hints-believed");
        Self { are_believed, asked: Vec::new() }
    }

    /// The options for the read, which go with [`Self::reader`].
    pub(crate) fn options(&self, context: Option<&Context>, need_commit_ts: bool) -> ReadOptions {
        listed(context.filter(|_| self.are_believed), need_commit_ts)
    }

    pub(crate) fn reader<'v>(&'v self, view: &'v dyn ReadView) -> Reader<'v> {
        Reader::new(view).knowing(&self.asked)
    }

    /// True if the primary of `lock`, which has blocked the read, is to be asked.
    pub(crate) fn is_open(&self, context: Option<&Context>, lock: &LockInfo) -> bool {
        let is_listed = |context: &Context| {
            context.resolved_locks.contains(&lock.lock_version)
                || context.committed_locks.contains(&lock.lock_version)
        };
        let is_owner = |txn: &KnownTxn| {
            txn.start_ts.get() == lock.lock_version && txn.primary == lock.primary_lock
        };
        !self.are_believed
            && self.asked.len() < ASKED_MAX
            && context.is_some_and(is_listed)
            && !self.asked.iter().any(is_owner)
    }

    /// Records what the primary of `lock` has said.
    pub(crate) fn learn(&mut self, lock: &LockInfo, verdict: LockVerdict) {
        let start_ts = Timestamp(lock.lock_version);
        self.asked.push(KnownTxn { start_ts, primary: lock.primary_lock.clone(), verdict });
    }
}
