//! Runs reads that return data under the node's memory budget for responses.

use std::sync::Arc;

use cribwork_proto::kvrpcpb;
use cribwork_rpc::dialect::Dialect;

use crate::concurrency::max_ts::Reading;
use crate::request::call::{Call, Command, PointRead};
use crate::request::context::Target;
use crate::request::failure::Failure;
use crate::request::response::Answer;
use crate::scheduler::Core;
use crate::scheduler::budget::Allowance;

/// A request whose response may be large.
pub(crate) trait Read: Call {
    /// Reads the response, and accounts for each part of it. May be called twice.
    fn collect(
        &self,
        core: &Core,
        allowance: &mut Allowance<'_>,
    ) -> impl Future<Output = Result<Self::Answer, Failure>> + Send;
}

/// Reads at once if the budget allows it. Otherwise waits for memory and reads again.
async fn within_budget<R: Read>(
    core: &Core,
    request: &R,
    dialect: Dialect,
) -> Result<R::Answer, Failure> {
    {
        let mut allowance = core.answers.allowance(dialect);
        let outcome = request.collect(core, &mut allowance).await;
        if !allowance.is_exhausted() {
            return outcome;
        }
    }
    Box::pin(async move {
        let mut allowance = core.answers.reserve(dialect).await?;
        request.collect(core, &mut allowance).await
    })
    .await
}

impl<R: PointRead> Read for R {
    async fn collect(
        &self,
        core: &Core,
        allowance: &mut Allowance<'_>,
    ) -> Result<R::Answer, Failure> {
        let target = core.target(self.context())?;
        let mut outcome = read_keys(core, &target, self, allowance).await;
        let locked = R::locked(&outcome);
        if core.outwait(&target.replica, &locked).await {
            drop(outcome);
            allowance.restart();
            outcome = read_keys(core, &target, self, allowance).await;
        }
        let answer = outcome?;
        target.replica.load().count(answer.weight(), || self.touched());
        Ok(answer)
    }
}

/// Reads all keys from one snapshot, and yields to other tasks between steps.
async fn read_keys<R: PointRead>(
    core: &Core,
    target: &Target,
    request: &R,
    allowance: &mut Allowance<'_>,
) -> Result<R::Answer, Failure> {
    let handle = core.read_at(target, Reading::Keys(request.keys()), request.ts()).await?;
    let at = core.open(target, &handle)?;
    let (mut rows, mut from) = (Vec::new(), 0);
    loop {
        let mut step = request.read(core, &at, from)?;
        allowance.take(step.answer.weight(), step.answer.rows().map_or(0, |rows| rows.len()))?;
        if let Some(found) = step.answer.rows() {
            rows.append(found);
            if step.next.is_none() {
                *found = std::mem::take(&mut rows);
            }
        }
        let Some(next) = step.next else { return Ok(step.answer) };
        from = next;
        allowance.next_step().await;
    }
}

macro_rules! reads {
    ($($request:ident)*) => {$(
        impl Command for kvrpcpb::$request {
            async fn run(self, core: &Arc<Core>, dialect: Dialect) -> Result<Self::Answer, Failure> {
                within_budget(core, &self, dialect).await
            }
        }
    )*};
}

reads! {
    GetRequest BatchGetRequest ScanRequest ScanLockRequest
    RawGetRequest RawBatchGetRequest RawGetKeyTtlRequest RawScanRequest RawBatchScanRequest
}
