//! The memory of one response while it is read, within the node's budget.

use cribwork_rpc::admission::{Held, Refusal, SMALL_RESPONSE_BYTES};
use cribwork_rpc::dialect::Dialect;
use cribwork_types::limits::MESSAGE_BYTES_MAX;

use crate::request::failure::{Failure, response_too_large};
use crate::request::origin::Origin;
use crate::request::response::memory;
use crate::scheduler::Scheduler;

/// Bytes of a message that are reserved for fields other than rows.
pub(crate) const HEADROOM_BYTES: usize = 64 << 10;

/// Takes memory as a response grows.
pub(crate) struct Allowance<'b> {
    scheduler: &'b Scheduler,
    origin: &'b Origin,
    weight: usize,
    rows: usize,
    held: Option<Held>,
    has_begun: bool,
    exhausted: bool,
}

impl<'b> Allowance<'b> {
    /// An allowance that holds nothing yet.
    pub(crate) fn new(scheduler: &'b Scheduler, origin: &'b Origin) -> Self {
        Self {
            scheduler,
            origin,
            weight: 0,
            rows: 0,
            held: None,
            has_begun: false,
            exhausted: false,
        }
    }

    /// Queues for an allowance that holds memory for the largest possible response.
    ///
    /// # Errors
    /// `server_is_busy` if that takes too long.
    pub(crate) async fn reserve(
        scheduler: &'b Scheduler,
        origin: &'b Origin,
    ) -> Result<Self, Failure> {
        let held = scheduler.admission.reserve_response(&origin.requester, usize::MAX).await;
        let held = Some(held.map_err(|refusal| scheduler.busy(refusal.reason()))?);
        Ok(Self { held, ..Self::new(scheduler, origin) })
    }

    /// Accounts for a part of the response.
    ///
    /// # Errors
    /// A refusal if the response is over its limit; `server_is_busy` if the budget is exhausted, or if the caller has
    /// given up since the first part.
    pub(crate) fn take(&mut self, weight: usize, rows: usize) -> Result<(), Failure> {
        let Self { scheduler, origin, .. } = *self;
        if std::mem::replace(&mut self.has_begun, true)
            && origin.requester.has_given_up(scheduler.runtime.now())
        {
            return Err(scheduler.busy(Refusal::Expired.reason()));
        }
        self.weight += weight;
        self.rows += rows;
        let (budget, size) = (scheduler.admission.responses(), memory(self.weight, self.rows));
        // `cribwork-client` decodes no larger message, and retries with a smaller request.
        if origin.dialect == Dialect::Cribwork && self.weight > MESSAGE_BYTES_MAX - HEADROOM_BYTES {
            return Err(response_too_large(MESSAGE_BYTES_MAX, None));
        }
        let limit = budget.response_bytes_max();
        if size > limit {
            return Err(response_too_large(limit, Some("limits.answer-bytes-max")));
        }
        let more = size.saturating_sub(self.held.as_ref().map_or(0, Held::bytes));
        if more > 0 && !budget.admits(size, more) {
            self.exhausted = true;
            return Err(scheduler.busy(Refusal::ResponseMemory.reason()));
        }
        if more > 0 && size > SMALL_RESPONSE_BYTES {
            self.held.get_or_insert_with(|| budget.hold(0)).resize(size);
        }
        Ok(())
    }

    /// Lets other tasks run between two steps of a read. Long reads take turns, so that a point read of cached data
    /// waits for one step however many of them there are.
    pub(crate) async fn next_step(&self) {
        let _turn = self.scheduler.read_turn.lock().await;
        tokio::task::yield_now().await;
    }

    /// The read has dropped its rows and starts again. The memory stays held for it.
    pub(crate) fn restart(&mut self) {
        (self.weight, self.rows) = (0, 0);
    }

    /// True if the read failed because the budget had no room.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.exhausted
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::testing::Node;

    #[tokio::test(start_paused = true)]
    async fn a_response_over_its_limit_is_refused_and_names_the_setting() {
        let node = Node::single().await;
        let scheduler = &node.service.scheduler;
        let refusal = |dialect, weight, rows| {
            let origin = Origin::new(dialect, None);
            let mut allowance = Allowance::new(scheduler, &origin);
            let text = allowance.take(weight, rows).err().map(Failure::into_text);
            assert!(!allowance.is_exhausted());
            text
        };
        let largest = scheduler.admission.responses().response_bytes_max();
        assert_eq!(refusal(Dialect::Tikv, largest, 0), None);
        assert!(refusal(Dialect::Tikv, largest, 1).unwrap().contains("limits.answer-bytes-max"));
        assert!(refusal(Dialect::Cribwork, 16 << 20, 0).unwrap().contains("16777216"));
        assert_eq!(scheduler.admission.responses().used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_read_stops_when_its_caller_has_left() {
        let (node, mut origin) = (Node::single().await, Origin::local());
        let presence = origin.requester.track_presence();
        let mut allowance = Allowance::new(&node.service.scheduler, &origin);
        assert!(allowance.take(1, 1).is_ok() && allowance.take(1, 1).is_ok());
        drop(presence);
        assert!(allowance.take(1, 1).is_err() && !allowance.is_exhausted());
    }

    #[tokio::test(start_paused = true)]
    async fn one_long_read_at_a_time_gets_its_next_step() {
        let (node, origin) = (Node::single().await, Origin::local());
        let [one, other] = [(); 2].map(|()| Allowance::new(&node.service.scheduler, &origin));
        let (mut first, mut second) = (pin!(one.next_step()), pin!(other.next_step()));
        assert!(futures::poll!(first.as_mut()).is_pending());
        for _ in 0..3 {
            assert!(futures::poll!(second.as_mut()).is_pending());
        }
        first.await;
        second.await;
    }
}
