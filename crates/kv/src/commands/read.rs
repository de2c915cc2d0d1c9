//! Runs reads that return data under the node's memory budget for responses.

use std::pin::pin;
use std::sync::Arc;

use cribwork_proto::kvrpcpb;
use cribwork_types::{Timestamp, mutant};

use crate::commands::blocked_read::BlockedRead;
use crate::concurrency::max_ts::ReadSet;
use crate::request::call::Call;
use crate::request::context::Target;
use crate::request::failure::Failure;
use crate::request::lock_hints::LockHints;
use crate::request::origin::Origin;
use crate::request::response::KvResponse;
use crate::scheduler::Scheduler;
use crate::scheduler::budget::Allowance;
use crate::scheduler::command::{Command, PointRead};
use crate::scheduler::covering::{Covering, Divisible};
use crate::scheduler::disk_reads::StepKind;
use crate::trace::Stage;

/// A request whose response may be large.
pub(crate) trait Read: Call {
    /// See [`PointRead::needs_time`].
    fn needs_time(&self, _: &Self::Response) -> bool {
        false
    }

    /// Changes the read timestamp, if it has one.
    fn set_ts(&mut self, _: Timestamp) {}

    /// Reads the response, and accounts for each part of it. May be called twice.
    fn collect(
        &self,
        scheduler: &Scheduler,
        origin: &Origin,
        allowance: &mut Allowance<'_>,
    ) -> impl Future<Output = Result<Self::Response, Failure>> + Send;
}

/// Reads once, or again at a new timestamp if the response depends on the time.
async fn read<R: Read>(
    scheduler: &Scheduler,
    mut request: R,
    origin: &Origin,
) -> Result<R::Response, Failure> {
    loop {
        let response = within_budget(scheduler, &request, origin).await?;
        if !request.needs_time(&response) || mutant!("newest-read-ignores-expiry") {
            return Ok(response);
        }
        drop(response);
        request.set_ts(Box::pin(scheduler.new_timestamp()).await?);
    }
}

/// Reads at once if the budget allows it. Otherwise waits for memory and reads again.
async fn within_budget<R: Read>(
    scheduler: &Scheduler,
    request: &R,
    origin: &Origin,
) -> Result<R::Response, Failure> {
    {
        let mut allowance = Allowance::new(scheduler, origin);
        let outcome = request.collect(scheduler, origin, &mut allowance).await;
        if !allowance.is_exhausted() {
            return outcome;
        }
    }
    Box::pin(async move {
        let mut allowance =
            Stage::Admission.wait(pin!(Allowance::reserve(scheduler, origin))).await?;
        request.collect(scheduler, origin, &mut allowance).await
    })
    .await
}

impl<R: PointRead> Read for R {
    fn needs_time(&self, response: &R::Response) -> bool {
        PointRead::needs_time(self, response)
    }

    fn set_ts(&mut self, ts: Timestamp) {
        PointRead::set_ts(self, ts);
    }

    async fn collect(
        &self,
        scheduler: &Scheduler,
        origin: &Origin,
        allowance: &mut Allowance<'_>,
    ) -> Result<R::Response, Failure> {
        let target = scheduler.target(self.context())?;
        let mut blocked =
            BlockedRead::new(origin, self.context(), self.ts(), self.needs_commit_ts());
        let outcome = loop {
            let outcome = read_keys(scheduler, &target, self, &blocked.hints, allowance).await;
            if !blocked.gets_past(scheduler, &target, R::locks(&outcome)).await? {
                break outcome;
            }
            drop(outcome);
            allowance.restart();
        };
        let response = outcome?;
        target.replica.load().count(response.weight(), || self.touched());
        Ok(response)
    }
}

/// Reads all keys from one snapshot, and yields to other tasks between steps.
async fn read_keys<R: PointRead>(
    scheduler: &Scheduler,
    target: &Target,
    request: &R,
    hints: &LockHints,
    allowance: &mut Allowance<'_>,
) -> Result<R::Response, Failure> {
    let handle = scheduler.read_at(target, ReadSet::Keys(request.keys()), request.ts()).await?;
    let snapshot = scheduler.open(target, &handle)?;
    let now_ms = scheduler.clock.now_ms();
    let kind = if request.is_small() { StepKind::Get } else { StepKind::Scan };
    let (mut rows, mut from) = (Vec::new(), 0);
    loop {
        let read = || request.read(&snapshot, hints, now_ms, from);
        let mut step = scheduler.disk.step(kind, read).await?;
        allowance
            .take(step.response.weight(), step.response.rows().map_or(0, |rows| rows.len()))?;
        if let Some(found) = step.response.rows() {
            rows.append(found);
            if step.next.is_none() {
                *found = std::mem::take(&mut rows);
            }
        }
        let Some(next) = step.next else { return Ok(step.response) };
        from = next;
        allowance.next_step().await;
    }
}

macro_rules! reads {
    ($covering:expr; $($request:ident)*) => {$(
        impl Command for kvrpcpb::$request {
            const COVERING: Option<Covering<Self>> = $covering;

            async fn run(self, scheduler: &Arc<Scheduler>, origin: &Origin) -> Result<Self::Response, Failure> {
                read(scheduler, self, origin).await
            }
        }
    )*};
}

reads! { None; GetRequest BatchGetRequest ScanRequest ScanLockRequest }
reads! {
    Divisible::DIVIDED;
    RawGetRequest RawBatchGetRequest RawScanRequest RawBatchScanRequest
}

impl Command for kvrpcpb::RawGetKeyTtlRequest {
    const COVERING: Option<Covering<Self>> = Divisible::DIVIDED;

    async fn run(
        self,
        scheduler: &Arc<Scheduler>,
        origin: &Origin,
    ) -> Result<Self::Response, Failure> {
        scheduler.sync_clock(self.context()).await;
        within_budget(scheduler, &self, origin).await
    }
}
