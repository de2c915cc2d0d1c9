//! Rounds of all ranges that a node leads begin together, in waves (docs/decisions/0033).
//!
//! A round that begins alone has an fsync here, a frame there and back, and an fsync at a follower all to itself. Rounds
//! that begin together stay together on their whole way, and share each of these. So what becomes due while a wave is
//! under way waits for its end. This is group commit, one level above the log: waves grow with the load, and who writes
//! alone waits for nobody.
//!
//! Nothing rests on this for safety, or for progress: a range that is slow, or has no majority, holds up the others
//! for [`WAIT_MAX`] and no longer.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long the next wave waits for the end of the last one. Within a data centre, rounds take less, even on a busy machine.
const WAIT_MAX: Duration = Duration::from_millis(16);
/// After a wave of several ranges, their callers get a moment to come back with more. Else they would just miss the next
/// wave, and each would be half as large. Where waves are slow so are callers: the moment is this part of the wave's
/// time, rounded up to a tick of the timers (a millisecond).
const LINGER_DIVISOR: u32 = 3;
const LINGER_MIN: Duration = Duration::from_micros(1);
const LINGER_MAX: Duration = Duration::from_millis(2);

/// A round's part in a wave, which is over when all are dropped.
pub(crate) type Membership = Arc<oneshot::Sender<()>>;

/// The waves of one node.
pub(crate) struct GroupCommit {
    runtime: Arc<dyn Runtime>,
    /// Who waits for the next wave, one or two for each range; none while no task makes waves.
    waiting: Mutex<Option<Vec<oneshot::Sender<Membership>>>>,
}

impl GroupCommit {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { runtime, waiting: Mutex::default() })
    }

    /// Waits until the next wave begins. What it gives is to be held until the round is over.
    pub(crate) async fn join(self: &Arc<Self>) -> Option<Membership> {
        let (waiter, part) = oneshot::channel();
        let is_idle = {
            let mut waiting = self.waiting.lock();
            let is_idle = waiting.is_none();
            waiting.get_or_insert_default().push(waiter);
            is_idle
        };
        if is_idle {
            // Behind the tasks that are ready now, which join the same wave.
            self.runtime.spawn(Box::pin(self.clone().run()));
        }
        part.await.ok()
    }

    /// One wave after the other, until nobody waits.
    async fn run(self: Arc<Self>) {
        while let Some(waiters) = self.take_waiters() {
            let (is_shared, begun) = (waiters.len() > 1, self.runtime.now());
            let (part, over) = oneshot::channel();
            let part = Arc::new(part);
            // Who has gone away has no part.
            waiters.into_iter().for_each(move |waiter| drop(waiter.send(part.clone())));
            if self.runtime.timeout(WAIT_MAX, over).await.is_ok() && is_shared {
                let linger = self.runtime.now().saturating_sub(begun) / LINGER_DIVISOR;
                self.runtime.sleep(linger.clamp(LINGER_MIN, LINGER_MAX)).await;
            }
        }
    }

    fn take_waiters(&self) -> Option<Vec<oneshot::Sender<Membership>>> {
        let mut waiting = self.waiting.lock();
        waiting.take_if(|waiters| waiters.is_empty());
        waiting.as_mut().map(std::mem::take)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests run on tokio's paused clock")]

    use cribwork_types::BoxFuture;
    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    struct Paused(Instant);

    impl Runtime for Paused {
        fn now(&self) -> Duration {
            self.0.elapsed()
        }
        fn wall_ms(&self) -> u64 {
            0
        }
        fn random_u64(&self) -> u64 {
            0
        }
        fn spawn(&self, task: BoxFuture<()>) {
            tokio::spawn(task);
        }
        fn spawn_worker(&self, _: &str, worker: BoxFuture<()>) {
            self.spawn(worker);
        }
        fn sleep(&self, duration: Duration) -> BoxFuture<()> {
            Box::pin(tokio::time::sleep(duration))
        }
    }

    /// When rounds begin that become due at these times and take so long; all in milliseconds.
    async fn beginnings(batches: &[(u64, u64)]) -> Vec<u128> {
        let runtime = Arc::new(Paused(Instant::now()));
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
