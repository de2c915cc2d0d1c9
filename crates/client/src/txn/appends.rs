//! The commit of a transaction that appends to logs. Only a leader can number an entry, so the transaction's writes become
//! the steps of a one-shot transaction that has read a snapshot.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cribwork_proto::cribwork::steps::{Change, change, condition};
use cribwork_proto::kvrpcpb::write_conflict::Reason;
use cribwork_proto::kvrpcpb::{Mutation, Op};
use cribwork_types::{KeyRange, Timestamp};

use super::detached_commit::DetachedCommit;
use super::limits::Limits;
use super::one_shot::{Ending, Operation, Plan};
use super::read_set::point;
use crate::routing::core::Core;
use crate::{ClientError, Conflict};

/// An entry that a transaction appends to a log. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct LogEntry(Arc<OnceLock<u64>>);

impl LogEntry {
    /// Returns its number in the log; `None` until the transaction has committed.
    pub fn number(&self) -> Option<u64> {
        self.0.get().copied()
    }
}

/// A buffered append.
pub(super) struct Append {
    pub(super) log: Bytes,
    pub(super) change: Change,
    pub(super) entry: LogEntry,
}

/// What a transaction commits.
pub(super) struct Work {
    pub(super) mutations: Vec<Mutation>,
    pub(super) appends: Vec<Append>,
    /// What must be unchanged since `read_ts`, besides the keys of `mutations`.
    pub(super) read: Vec<KeyRange>,
    pub(super) read_ts: Timestamp,
}

fn operations_of(mutation: Mutation) -> impl Iterator<Item = (Bytes, Operation)> {
    let op = mutation.op();
    let absent = matches!(op, Op::Insert | Op::CheckNotExists);
    let absent = absent.then_some(Operation::Expect(condition::Kind::Exists(false)));
    let kind = match op {
        Op::Put | Op::Insert => Some(change::Kind::Put(mutation.value)),
        Op::Del => Some(change::Kind::Delete(true)),
        _ => None,
    };
    let ttl_ms = Some(mutation.ttl_ms).filter(|it| *it != 0);
    let change = kind.map(|kind| Operation::Change(Change::of(kind, ttl_ms)));
    absent.into_iter().chain(change).map(move |operation| (mutation.key.clone(), operation))
}

/// Commits `work` of the transaction `start_ts`. If the caller drops the future, it runs to its end in the background.
pub(super) async fn commit(
    core: &Arc<Core>,
    start_ts: Timestamp,
    limits: Limits,
    Work { mutations, appends, mut read, read_ts }: Work,
) -> Result<Timestamp, ClientError> {
    if mutations.iter().any(|mutation| mutation.deadline_ms != 0) {
        let why = "the transaction also writes a value with a fixed deadline".to_owned();
        return Err(ClientError::Invalid { what: "append", why });
    }
    read.extend(mutations.iter().map(|mutation| point(mutation.key.clone())));
    let entries: Vec<LogEntry> = appends.iter().map(|append| append.entry.clone()).collect();
    let appends = appends.into_iter().map(|it| (it.log, Operation::Change(it.change)));
    let operations = mutations.into_iter().flat_map(operations_of).chain(appends).collect();
    let receipt = [core.runtime.random_u64(), core.runtime.random_u64()].map(u64::to_be_bytes);
    let plan = Plan::new(operations, read, read_ts, receipt.concat().into())?;
    let shared = core.clone();
    let work = async move { plan.run(&shared, &mut limits.call(&shared, "commit"), &|| {}).await };
    match DetachedCommit::new(core.clone(), Box::pin(work)).await? {
        Ending::Committed { commit_ts, numbers, .. } => {
            entries.iter().zip(numbers).for_each(|(entry, number)| _ = entry.0.set(number));
            Ok(commit_ts)
        }
        Ending::Conflict(key) => Err(ClientError::Conflict(Box::new(Conflict {
            key,
            start_ts,
            winner_start_ts: Timestamp::ZERO,
            winner_commit_ts: Timestamp::ZERO,
            read_only: true,
            reason: Reason::Optimistic,
        }))),
        Ending::Unmet(_, found) => Err(ClientError::AlreadyExists { key: found.key }),
    }
}
