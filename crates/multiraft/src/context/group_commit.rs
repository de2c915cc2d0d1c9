//! Cross-range group commit: the proposal batches of all ranges that a store leads start together
//! (docs/decisions/0033).
//!
//! A batch that starts alone pays for its own local fsync, network round trip and follower fsync. Batches that start
//! together stay together, and share all three. So a batch that becomes due while a group is in flight waits for the
//! next group. Groups grow with the load, and a lone writer is not delayed.
//!
//! Neither safety nor progress depends on this: a range that is slow or has no quorum delays the others by at most
//! [`WAIT_MAX`].

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long the next group waits for the previous one. Within a data centre batches take less, even on a busy machine.
const WAIT_MAX: Duration = Duration::from_millis(16);
/// After a group of several ranges, the next one lingers so that their callers can submit again. Otherwise they would
/// just miss it, and groups would be half as large. The linger is the group's duration divided by this, rounded up to a
/// timer tick (one millisecond).
const LINGER_DIVISOR: u32 = 3;
const LINGER_MIN: Duration = Duration::from_micros(1);
const LINGER_MAX: Duration = Duration::from_millis(2);

/// A batch's ticket for a group. The group ends when all are dropped.
pub(crate) type Ticket = Arc<oneshot::Sender<()>>;

/// The group commit state of one store.
pub(crate) struct GroupCommit {
    runtime: Arc<dyn Runtime>,
    /// The waiters for the next group, one or two per range. `None` while the group task is not running.
    waiting: Mutex<Option<Vec<oneshot::Sender<Ticket>>>>,
}

impl GroupCommit {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { runtime, waiting: Mutex::default() })
    }

    /// Waits until the next group starts. Hold the result until the batch is done.
    pub(crate) async fn join(self: &Arc<Self>) -> Option<Ticket> {
        let (waiter, ticket) = oneshot::channel();
        let is_idle = {
            let mut waiting = self.waiting.lock();
            let is_idle = waiting.is_none();
            waiting.get_or_insert_default().push(waiter);
            is_idle
        };
        if is_idle {
            // The task runs after those that are ready now, so they join the same group.
            self.runtime.spawn(Box::pin(self.clone().run()));
        }
        ticket.await.ok()
    }

    /// Runs one group after another, until there are no waiters.
    async fn run(self: Arc<Self>) {
        while let Some(waiters) = self.take_waiters() {
            let (is_shared, begun) = (waiters.len() > 1, self.runtime.now());
            let (ticket, over) = oneshot::channel();
            let ticket = Arc::new(ticket);
            // A cancelled waiter drops its ticket at once.
            waiters.into_iter().for_each(move |waiter| drop(waiter.send(ticket.clone())));
            if self.runtime.timeout(WAIT_MAX, over).await.is_ok() && is_shared {
                let linger = self.runtime.now().saturating_sub(begun) / LINGER_DIVISOR;
                self.runtime.sleep(linger.clamp(LINGER_MIN, LINGER_MAX)).await;
            }
        }
    }

    fn take_waiters(&self) -> Option<Vec<oneshot::Sender<Ticket>>> {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|waiters| waiters.is_empty());
        waiting.as_mut().map(std::mem::take)
    }
}

#[cfg(test)]
mod tests {
    use cribwork_testkit::TestRuntime;
    use futures::future::join_all;

    use super::*;

    /// The start times of batches with the given due times and durations, all in milliseconds.
    async fn beginnings(batches: &[(u64, u64)]) -> Vec<u128> {
        let runtime = TestRuntime::new();
        let group_commit = GroupCommit::new(runtime.clone());
        let batch = async |(due, takes): &(u64, u64)| {
            runtime.sleep(Duration::from_millis(*due)).await;
            let (_part, begun) = (group_commit.join().await, runtime.now());
            runtime.sleep(Duration::from_millis(*takes)).await;
            begun.as_millis()
        };
        join_all(batches.iter().map(batch)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_writer_is_not_delayed() {
        assert_eq!(beginnings(&[(1, 2), (3, 2), (9, 2)]).await, [1, 3, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn batches_due_during_a_group_start_together() {
        assert_eq!(beginnings(&[(1, 4), (2, 1), (4, 3), (6, 1)]).await, [1, 5, 5, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_without_a_quorum_delays_one_group_briefly() {
        assert_eq!(beginnings(&[(1, 3000), (2, 1), (19, 1)]).await, [1, 17, 19]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_linger_grows_with_a_slow_group_up_to_a_limit() {
        for (takes, next) in [(3, 5), (6, 9), (15, 18)] {
            assert_eq!(beginnings(&[(1, takes), (1, takes), (2, 1)]).await, [1, 1, next]);
        }
    }
}
