//! The write path of commands whose rows may be [parked](crate::concurrency::parked) instead of proposed.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::kvrpcpb::Context;
use cribwork_types::{RuntimeExt, WriteBatch};

use crate::concurrency::parked::Parked;
use crate::request::failure::Failure;
use crate::scheduler::Scheduler;
use crate::scheduler::latching::Locking;
use crate::scheduler::snapshot::RangeSnapshot;
use crate::scheduler::write::{Evaluated, Urgency};
use crate::trace::Stage;

/// What becomes of an evaluated batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// It is proposed, with the key's parked rows.
    Propose(Urgency),
    /// It is parked if there is room. An empty batch leaves the key's parked rows where they are.
    Park,
}

impl Scheduler {
    /// As [`Scheduler::write`], where `evaluate` also chooses a plan. If the batch is parked, this frees the latches, wakes
    /// the waiters of the locks that it removes, and returns at once. The caller then calls [`Scheduler::write_parked`].
    pub(crate) async fn write_or_park<A: Send>(
        self: &Arc<Self>,
        context: Option<&Context>,
        locking: Locking,
        evaluate: impl FnMut(&RangeSnapshot<'_>) -> Result<(WriteBatch, (A, Plan)), Failure> + Send,
    ) -> Result<(A, Option<Parked>), Failure> {
        let Evaluated { target, token, mut guard, outcome } =
            self.evaluate(context, locking, evaluate).await?;
        let (outcome, urgency) = match outcome {
            Ok((batch, (response, Plan::Park))) => {
                self.confirm_leadership(&target, token).await?;
                if batch.is_empty() {
                    return Ok((response, None));
                }
                let range = target.replica.range_id();
                if let Some(parked) = self.parked.park(&mut guard.parked, range, token, &batch) {
                    self.metrics.parked_writes.inc();
                    guard.release = self.lock_waits.released(range, &batch);
                    return Ok((response, Some(parked)));
                }
                (Ok((batch, response)), Urgency::Immediate)
            }
            Ok((batch, (response, Plan::Propose(urgency)))) => (Ok((batch, response)), urgency),
            Err(failure) => (Err(failure), Urgency::Immediate),
        };
        let response = self.complete(Evaluated { target, token, guard, outcome }, urgency).await?;
        Ok((response, None))
    }

    /// Waits up to `delay` for another command to write the parked rows, and otherwise proposes them. Returns true once
    /// they are applied, and false if some were lost.
    pub(crate) async fn write_parked(
        self: &Arc<Self>,
        context: Option<&Context>,
        parked: Parked,
        delay: Duration,
    ) -> Result<bool, Failure> {
        let _ = Stage::Replication.wait(pin!(self.runtime.timeout(delay, parked.due()))).await;
        if parked.is_applied() {
            return Ok(true);
        }
        // Every write carries the parked rows of its latches.
        let locking = Locking::TxnKeys(parked.slots());
        let written = Box::pin(self.write(context, locking, |_| Ok((WriteBatch::new(), ())))).await;
        if parked.is_applied() { Ok(true) } else { written.map(|()| false) }
    }
}
