//! Read refresh: checks that a serializable transaction's reads are still valid at its commit timestamp `to`. It
//! arrives on the batch stream, or from older clients as `cribwork.txn.Txn/Refresh`.
//!
//! ```text
//!  raise max_ts to `to` --> in-memory locks in the spans? --> engine snapshot --> still the leader?
//!                            '--> wait until they are released    --> locks and commit records in the spans
//! ```
//!
//! Every commit at or below `to` is either found or no longer possible:
//! - A later async commit or 1PC is above `max_ts`, here or at a later leader ([`crate::concurrency::max_ts`]).
//! - A two-phase commit allocates its timestamp after all its locks are written. So either such a lock is in the
//!   snapshot, or the timestamp is above `to`.
//! - Every other commit is in the commit records.
//!
//! A refresh keeps no other state, so nothing has to be carried over a leader change, split or merge. See
//! `docs/decisions/0021`.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_mvcc::{ReadOptions, ReadSpan, RefreshOutcome, refresh};
use cribwork_proto::cribwork::txn::{self, RefreshRequest, RefreshResponse};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{BatchGetRequest, BatchGetResponse, Context, KeyError, KvPair};
use cribwork_proto::read_check::{Checked, from_wire};
use cribwork_router::LoadSample;
use cribwork_types::{KeyRange, Timestamp};

use crate::commands::raw_read::SMALL_BATCH_KEYS;
use crate::concurrency::contention::has_conflict;
use crate::request::call::{Call, list};
use crate::request::carried::{CheckRequest, carried_spans, checked_keys};
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::lock_hints::{LockHints, listed};
use crate::request::origin::Origin;
use crate::request::response::{ErrorField, KvResponse};
use crate::request::subject::Subject;
use crate::request::{checks, load};
use crate::scheduler::Scheduler;
use crate::scheduler::command::{Command, PointRead, Step};
use crate::scheduler::read_check::{Check, declined};
use crate::scheduler::snapshot::RangeSnapshot;

impl KvResponse for RefreshResponse {
    fn region_error(&mut self) -> &mut Option<Box<errorpb::Error>> {
        &mut self.region_error
    }

    fn error_field(&mut self) -> ErrorField<'_> {
        ErrorField::Keys(&mut self.errors)
    }
}

impl Call for RefreshRequest {
    type Response = RefreshResponse;
    const KIND: Kind = Kind::Refresh;

    fn context(&self) -> Option<&Context> {
        self.context.as_ref()
    }

    fn weight(&self) -> usize {
        list(&self.spans, |span| span.start.len() + span.end.len())
    }
}

/// Refuses a span that was read after `to`.
fn read_span(keys: KeyRange, from: u64, to: Timestamp) -> Result<ReadSpan, Failure> {
    let from = Timestamp(from);
    match from <= to {
        true => Ok(ReadSpan { keys, from }),
        false => Err(Failure::Refused(format!("a read at {from} cannot be refreshed to {to}"))),
    }
}

/// The transactions whose locks a refresh ignores. Only the Rust client refreshes, and it lists a transaction only for
/// keys on which it has met its lock.
fn passed_locks(context: Option<&Context>) -> ReadOptions {
    listed(context, false)
}

impl Command for RefreshRequest {
    async fn run(self, scheduler: &Arc<Scheduler>, _: &Origin) -> Result<RefreshResponse, Failure> {
        checks::count(self.spans.len())?;
        let target = scheduler.target(self.context())?;
        let options = passed_locks(self.context());
        let to = Timestamp(self.to);
        scheduler.check_written_ts(to).await?;
        let read = |it: txn::ReadSpan| read_span(KeyRange::new(it.start, it.end), it.from, to);
        let reads: Vec<ReadSpan> = self.spans.into_iter().map(read).collect::<Result<_, _>>()?;
        let check = Check { reads: &reads, start_ts: Timestamp(self.start_ts), to };
        let errors = scheduler.check_reads(&target, check, &options).await?;
        Ok(RefreshResponse { errors, ..Default::default() })
    }
}

/// The keys and spans that the check of `request` names.
pub(super) fn reads_of(request: &BatchGetRequest) -> Result<Vec<ReadSpan>, Failure> {
    let Some(check) = &request.check else { return Ok(Vec::new()) };
    checks::count(check.keys.len() + check.spans.len())?;
    let spans = check.keys.iter().map(KeyRange::single).chain(check.spans.iter().map(from_wire));
    spans.map(|keys| read_span(keys, check.read_ts, Timestamp(request.version))).collect()
}

impl CheckRequest {
    fn check<'c>(&self, reads: &'c [ReadSpan]) -> Check<'c> {
        Check { reads, start_ts: self.txn_ts().unwrap_or_default(), to: self.ts() }
    }
}

/// The response to a check that has found no change, and these locks.
pub(super) fn checked(locks: Vec<KeyError>) -> BatchGetResponse {
    let pair = |error: KeyError| {
        let key = error.locked.as_ref().map(|lock| lock.key.clone()).unwrap_or_default();
        KvPair { key, error: Some(Box::new(error)), ..Default::default() }
    };
    let pairs = locks.into_iter().map(pair).collect();
    BatchGetResponse { pairs, is_checked: true, ..Default::default() }
}

impl Command for CheckRequest {
    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        _: &Origin,
    ) -> Result<BatchGetResponse, Failure> {
        let reads = reads_of(&self.0)?;
        let check = self.check(&reads);
        let target = scheduler.target(self.context())?;
        scheduler.check_written_ts(check.to).await?;
        if !self.0.check.as_ref().is_some_and(|it| it.at_once) {
            let options = passed_locks(self.context());
            return scheduler.check_reads(&target, check, &options).await.map(checked);
        }
        let error = match scheduler.check_reads_at_once(&target, check).await? {
            Checked::Unchanged => return Ok(checked(Vec::new())),
            Checked::Changed(conflict) => {
                KeyError { conflict: Some(*conflict), ..Default::default() }
            }
            Checked::Declined => return Err(declined()),
        };
        Err(Failure::Key(Box::new(error)))
    }
}

/// A check of single keys that finds nothing is served inline. Any other runs as a command, which may wait.
impl PointRead for CheckRequest {
    fn ts(&self) -> Timestamp {
        Timestamp(self.0.version)
    }

    fn keys(&self) -> &[Bytes] {
        checked_keys(&self.0)
    }

    fn is_small(&self) -> bool {
        let has_spans = carried_spans(&self.0).next().is_some();
        !has_spans && self.keys().len() <= SMALL_BATCH_KEYS && self.ts() != Timestamp::MAX
    }

    fn touched(&self) -> Option<LoadSample> {
        load::txn(self.keys())
    }

    fn read(
        &self,
        snapshot: &RangeSnapshot<'_>,
        _: &LockHints,
        _: u64,
        _: usize,
    ) -> Result<Step<BatchGetResponse>, Failure> {
        let reads = reads_of(&self.0)?;
        let check = self.check(&reads);
        check.require_history(snapshot)?;
        let is_unchanged = match refresh(&snapshot.view, &check.params(&ReadOptions::default())) {
            Ok(outcome) => outcome == RefreshOutcome::default(),
            Err(error) if has_conflict(&error) => false,
            Err(error) => return Err(error.into()),
        };
        Ok(Step { response: checked(Vec::new()), next: (!is_unchanged).then_some(0) })
    }
}
