//! Linearizable snapshots for reads, checked against the request's context.

use std::pin::pin;

use cribwork_multiraft::ReadHandle;
use cribwork_types::{RangeDescriptor, RangeId, Timestamp};

use crate::concurrency::max_ts::ReadSet;
use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::request::view::View;
use crate::scheduler::Scheduler;
use crate::scheduler::destroyed::Destructions;
use crate::trace::Stage;

/// A snapshot whose term and epoch match the request.
pub(crate) struct RangeSnapshot<'h> {
    pub(crate) view: View<'h>,
    pub(crate) range: &'h RangeDescriptor,
    /// The GC safe point, below which versions may be missing.
    pub(crate) safe_point: Timestamp,
    /// The spans whose versions are missing above the safe point too.
    pub(crate) destroyed: Destructions,
    /// The earliest commit timestamp, for an async commit or 1PC prewrite. Zero for all other commands.
    pub(crate) commit_ts: Timestamp,
}

impl Scheduler {
    /// Checks that a snapshot has the term and epoch that the request expects.
    pub(crate) fn open<'h>(
        &self,
        target: &Target,
        handle: &'h ReadHandle,
    ) -> Result<RangeSnapshot<'h>, Failure> {
        target.check(&self.multi, handle.token.term(), &handle.descriptor)?;
        let (view, range) = (View(&*handle.snapshot), &*handle.descriptor);
        let mut safe_point = handle.safe_point;
        let mut destroyed = Destructions::default();
        if let Some(spans) = target.replica.destroyed_spans() {
            // Read again, because it takes the place of the spans that it has passed meanwhile.
            safe_point = safe_point.max(target.replica.safe_point());
            destroyed.spans = Some(spans);
            destroyed.hidden = target.hides_keyspaces.then(|| self.keyspaces.reserved());
        }
        Ok(RangeSnapshot { view, range, safe_point, destroyed, commit_ts: Timestamp::ZERO })
    }

    /// A linearizable snapshot for a read without a timestamp: of raw values, or only of locks.
    pub(crate) async fn read(&self, target: &Target) -> Result<ReadHandle, Failure> {
        let read = pin!(self.linearizable_snapshot(target, ReadSet::Keys(&[]), Timestamp::ZERO));
        Ok(self.keyspaces.hide(target, Stage::Replication.wait(read).await?))
    }

    /// A linearizable snapshot for a read of `read_set` at `ts`.
    pub(crate) async fn read_at(
        &self,
        target: &Target,
        read_set: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<ReadHandle, Failure> {
        self.prepare_read(target.replica.range_id(), read_set, ts).await?;
        self.read_prepared(target, read_set, ts).await
    }

    /// As [`Self::read_at`], for a caller that has raised `max_ts` and waited for the in-memory locks.
    pub(super) async fn read_prepared(
        &self,
        target: &Target,
        read_set: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<ReadHandle, Failure> {
        let read = pin!(self.linearizable_snapshot(target, read_set, ts));
        Ok(self.keyspaces.hide(target, Stage::Replication.wait(read).await?))
    }

    /// Raises `max_ts` and waits for in-memory locks. A snapshot taken afterwards has the records or the locks of every
    /// commit at or below `ts`.
    pub(crate) async fn prepare_read(
        &self,
        range: RangeId,
        read_set: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<(), Failure> {
        self.raise_max_ts(ts).await?;
        match Stage::LockWait.wait(pin!(self.max_ts.wait(&*self.runtime, read_set, ts))).await {
            true => Ok(()),
            // The commit has lost its quorum, and so has this replica.
            false => Err(failure::not_leader(range, None)),
        }
    }
}
