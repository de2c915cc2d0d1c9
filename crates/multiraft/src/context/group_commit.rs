//! Cross-range group commit: the proposal batches of all ranges that a store leads start together
//! (docs/decisions/0033).
//!
//! A batch that starts alone pays for its own local fsync, network round trip and follower fsync. Batches that start
//! together stay together, and share all three. So a batch that becomes due while a group is being written waits for
//! the next group. Groups grow with the load, and a lone writer is not delayed.
//!
//! The next group starts once the local disk has synced the last one, so groups overlap on the network. If the
//! followers are so near that a round consists of CPU and disk time, overlapping would only make groups smaller. Then
//! the next group also waits until the last one has committed.
//!
//! Neither safety nor progress depends on this: a range that is slow or has no quorum delays one group, by at most
//! [`GROUP_WAIT_MAX`].

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::timing::{GROUP_WAIT_MAX, linger};
use cribwork_types::{BoxFuture, Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long the followers count as near after the last response of a near one.
const NEAR_FOR: Duration = Duration::from_secs(2);

/// Returns a future that completes after the next local fsync.
pub(crate) type NextSync = Box<dyn Fn() -> BoxFuture<()> + Send + Sync>;

/// A batch's ticket for a group. Hold it until the batch is done.
#[derive(Clone)]
pub(crate) struct Ticket {
    _unfinished: Arc<oneshot::Sender<()>>,
    awaited: Option<Arc<oneshot::Sender<()>>>,
}

impl Ticket {
    /// Lets the next group start before this batch has committed.
    pub(crate) fn excuse(&mut self) {
        self.awaited = None;
    }
}

/// The group commit state of one store.
pub(crate) struct GroupCommit {
    runtime: Arc<dyn Runtime>,
    next_sync: NextSync,
    /// Until when the followers count as near.
    near_until: Mutex<Duration>,
    /// The waiters for the next group, at most one per range. `None` while the group task is not running.
    waiting: Mutex<Option<Vec<oneshot::Sender<Ticket>>>>,
}

impl GroupCommit {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, next_sync: NextSync) -> Arc<Self> {
        let (near_until, waiting) = Default::default();
        Arc::new(Self { runtime, next_sync, near_until, waiting })
    }

    /// Records that a near follower has just acknowledged entries.
    pub(crate) fn note_near_follower(&self) {
        *self.near_until.lock() = self.runtime.now() + NEAR_FOR;
    }

    /// Waits until the next group starts.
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
            let (ranges, begun) = (waiters.len(), self.runtime.now());
            let is_near = begun < *self.near_until.lock();
            let ((unfinished, finished), (awaited, committed)) =
                (oneshot::channel(), oneshot::channel());
            let awaited = is_near.then_some(Arc::new(awaited));
            let ticket = Ticket { _unfinished: Arc::new(unfinished), awaited };
            let synced = (self.next_sync)();
            // A cancelled waiter drops its ticket at once.
            waiters.into_iter().for_each(move |waiter| drop(waiter.send(ticket.clone())));
            let over = async {
                // A group that is refused appends nothing, and may see no sync.
                futures::future::select(finished, synced).await;
                let _ = committed.await;
            };
            if self.runtime.timeout(GROUP_WAIT_MAX, over).await.is_err() {
                continue;
            }
            let waiting = self.waiting.lock().as_ref().map_or(0, Vec::len);
            if let Some(linger) = linger(ranges, waiting, self.runtime.now().saturating_sub(begun))
            {
                self.runtime.sleep(linger).await;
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

    const SYNC_MS: u64 = 2;
    const NEAR: bool = true;
    const FAR: bool = false;

    /// The start times of batches with the given due times and durations, all in milliseconds. Batches
    /// that take over a second are excused if `excuses`.
    async fn starts(is_near: bool, excuses: bool, batches: &[(u64, u64)]) -> Vec<u128> {
        let group_commit = group_commit();
        if is_near {
            group_commit.note_near_follower();
        }
        run(&group_commit, excuses, batches).await
    }

    fn group_commit() -> Arc<GroupCommit> {
        let runtime = TestRuntime::new();
        let disk = runtime.clone();
        GroupCommit::new(runtime, Box::new(move || disk.sleep(Duration::from_millis(SYNC_MS))))
    }

    async fn run(
        group_commit: &Arc<GroupCommit>,
        excuses: bool,
        batches: &[(u64, u64)],
    ) -> Vec<u128> {
        let runtime = &group_commit.runtime;
        let batch = async |(due, takes): &(u64, u64)| {
            runtime.sleep(Duration::from_millis(*due)).await;
            let (mut ticket, begun) = (group_commit.join().await.unwrap(), runtime.now());
            if excuses && *takes > 1000 {
                ticket.excuse();
            }
            runtime.sleep(Duration::from_millis(*takes)).await;
            begun.as_millis()
        };
        join_all(batches.iter().map(batch)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_writer_is_not_delayed() {
        for is_near in [NEAR, FAR] {
            assert_eq!(starts(is_near, false, &[(1, 2), (3, 2), (9, 2)]).await, [1, 3, 9]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn with_distant_followers_a_group_waits_only_for_the_local_disk() {
        assert_eq!(starts(FAR, false, &[(1, 30), (2, 30), (4, 30)]).await, [1, 3, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_appends_nothing_does_not_wait_for_the_disk() {
        assert_eq!(starts(FAR, false, &[(1, 0), (2, 1)]).await, [1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn with_near_followers_batches_due_during_a_round_start_together() {
        assert_eq!(starts(NEAR, false, &[(1, 4), (2, 1), (4, 3), (6, 1)]).await, [1, 5, 5, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_of_two_ranges_lingers_only_if_another_is_waiting() {
        assert_eq!(starts(NEAR, false, &[(1, 6), (1, 6), (8, 1)]).await, [1, 1, 8]);
        assert_eq!(starts(NEAR, false, &[(1, 6), (1, 6), (6, 1)]).await, [1, 1, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_groups_do_not_overlap_if_the_followers_are_near() {
        let batches = [(1, 12), (1, 12), (1, 12), (2, 1), (9, 1)];
        assert_eq!(starts(NEAR, false, &batches).await, [1, 1, 1, 15, 15]);
        assert_eq!(starts(FAR, false, &batches).await, [1, 1, 1, 4, 9]);
    }

    #[tokio::test(start_paused = true)]
    async fn followers_stop_counting_as_near() {
        assert_eq!(starts(NEAR, false, &[(2001, 30), (2002, 30)]).await, [2001, 2003]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_range_without_a_quorum_delays_one_group_briefly() {
        let batches = [(1, 3000), (2, 1), (19, 1)];
        assert_eq!(starts(NEAR, false, &batches).await, [1, 17, 19]);
        assert_eq!(starts(NEAR, true, &batches).await, [1, 3, 19], "its later batches delay none");
    }

    #[tokio::test(start_paused = true)]
    async fn the_linger_grows_with_a_slow_group_up_to_a_limit() {
        for (takes, next) in [(3, 5), (6, 9), (15, 18)] {
            let batches = [(1, takes), (1, takes), (1, takes), (2, 1)];
            assert_eq!(starts(NEAR, false, &batches).await, [1, 1, 1, next]);
        }
    }
}
