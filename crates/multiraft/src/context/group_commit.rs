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
const BREATH_PART: u32 = 3;
const BREATH_MIN: Duration = Duration::from_micros(1);
const BREATH_MAX: Duration = Duration::from_millis(2);

/// A round's part in a wave, which is over when all are dropped.
pub(crate) type Part = Arc<oneshot::Sender<()>>;

/// The waves of one node.
pub(crate) struct Waves {
    runtime: Arc<dyn Runtime>,
    /// Who waits for the next wave, one or two for each range; none while no task makes waves.
    waiting: Mutex<Option<Vec<oneshot::Sender<Part>>>>,
}

impl Waves {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { runtime, waiting: Mutex::default() })
    }

    /// Waits until the next wave begins. What it gives is to be held until the round is over.
    pub(crate) async fn join(self: &Arc<Self>) -> Option<Part> {
        let (waiter, part) = oneshot::channel();
        let is_calm = {
            let mut waiting = self.waiting.lock();
            let is_calm = waiting.is_none();
            waiting.get_or_insert_default().push(waiter);
            is_calm
        };
        if is_calm {
            // Behind the tasks that are ready now, which join the same wave.
            self.runtime.spawn(Box::pin(self.clone().run()));
        }
        part.await.ok()
    }

    /// One wave after the other, until nobody waits.
    async fn run(self: Arc<Self>) {
        while let Some(waiters) = self.take_waiters() {
            let (is_crowd, begun) = (waiters.len() > 1, self.runtime.now());
            let (part, over) = oneshot::channel();
            let part = Arc::new(part);
            // Who has gone away has no part.
            waiters.into_iter().for_each(move |waiter| drop(waiter.send(part.clone())));
            if self.runtime.timeout(WAIT_MAX, over).await.is_ok() && is_crowd {
                let breath = self.runtime.now().saturating_sub(begun) / BREATH_PART;
                self.runtime.sleep(breath.clamp(BREATH_MIN, BREATH_MAX)).await;
            }
        }
    }

    fn take_waiters(&self) -> Option<Vec<oneshot::Sender<Part>>> {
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
    async fn beginnings(rounds: &[(u64, u64)]) -> Vec<u128> {
        let runtime = Arc::new(Paused(Instant::now()));
        let waves = Waves::new(runtime.clone());
        let round = async |(due, takes): &(u64, u64)| {
            runtime.sleep(Duration::from_millis(*due)).await;
            let (_part, begun) = (waves.join().await, runtime.now());
            runtime.sleep(Duration::from_millis(*takes)).await;
            begun.as_millis()
        };
        join_all(rounds.iter().map(round)).await
    }

    #[tokio::test(start_paused = true)]
    async fn who_writes_alone_waits_for_nobody() {
        assert_eq!(beginnings(&[(1, 2), (3, 2), (9, 2)]).await, [1, 3, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_becomes_due_during_a_wave_begins_together() {
        assert_eq!(beginnings(&[(1, 4), (2, 1), (4, 3), (6, 1)]).await, [1, 5, 5, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_without_a_majority_holds_up_one_wave_for_a_moment() {
        assert_eq!(beginnings(&[(1, 3000), (2, 1), (19, 1)]).await, [1, 17, 19]);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_slow_wave_callers_get_more_time_but_not_much() {
        for (takes, next) in [(3, 5), (6, 9), (15, 18)] {
            assert_eq!(beginnings(&[(1, takes), (1, takes), (2, 1)]).await, [1, 1, next]);
        }
    }
}
