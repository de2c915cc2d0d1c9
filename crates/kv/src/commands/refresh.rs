//! Read refresh (`cribwork.txn.Txn/Refresh`): checks that a serializable transaction's reads are still valid at its
//! commit timestamp `to`.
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

use cribwork_mvcc::ReadSpan;
use cribwork_proto::cribwork::txn::{self, RefreshRequest, RefreshResponse};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::{KeyRange, Timestamp};

use crate::request::call::{Call, list};
use crate::request::checks;
use crate::request::failure::Failure;
use crate::request::kind::Kind;
use crate::request::lock_hints::listed;
use crate::request::origin::Origin;
use crate::request::response::{ErrorField, KvResponse};
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::commit_wait::locked_keys;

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

/// Converts a span of the request. Refuses one that was read after `to`.
fn read_span(span: txn::ReadSpan, to: Timestamp) -> Result<ReadSpan, Failure> {
    let from = Timestamp(span.from);
    match from <= to {
        true => Ok(ReadSpan { keys: KeyRange { start: span.start, end: span.end }, from }),
        false => Err(Failure::Refused(format!("a read at {from} cannot be refreshed to {to}"))),
    }
}

impl Command for RefreshRequest {
    async fn run(self, scheduler: &Arc<Scheduler>, _: &Origin) -> Result<RefreshResponse, Failure> {
        checks::count(self.spans.len())?;
        let target = scheduler.target(self.context())?;
        // Only the Rust client refreshes, and it lists a transaction only for keys on which it has met its lock.
        let options = listed(self.context(), false);
        let to = Timestamp(self.to);
        scheduler.check_written_ts(to).await?;
        let reads = self.spans.into_iter().map(|span| read_span(span, to));
        let reads: Vec<ReadSpan> = reads.collect::<Result<_, _>>()?;
        let check =
            || scheduler.check_reads(&target, &reads, Timestamp(self.start_ts), to, &options);
        let mut errors = check().await?;
        if scheduler.wait_for_commits(&target.replica, &locked_keys(errors.iter())).await {
            errors = check().await?;
        }
        Ok(RefreshResponse { errors, ..Default::default() })
    }
}
