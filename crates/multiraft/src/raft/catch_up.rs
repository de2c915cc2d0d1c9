//! Paces the streams to a member that is behind, and those that have failed.
//!
//! A store that returns is behind in all its ranges. If their streams all read their logs at once, the reads would block
//! the leader's threads, and the follower would refuse most of the entries. So they share a
//! [budget](crate::context::append_budget), and read in turn.
//!
//! The budget counts the bytes in flight, and also the time of each read. Many of the first requests are never sent,
//! because the link is not up yet, or because they only search for the end of the member's log.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cribwork_types::quirk::fires;
use cribwork_types::{RangeId, Runtime, RuntimeExt, StoreId, mutant};
use futures::{Stream, StreamExt};

use crate::context::budget::{Budget, Charge};
use crate::options::LOG_READ_BYTES_MAX;
use crate::replica::Replica;

/// The pause before a stream that has failed sends again. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How often a stream that waits for its turn checks whether it should end.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// A read counts as a full request for this multiple of its duration. The budget holds four of those, so the reads for
/// one store take about half of a thread.
const READ_TIME_FACTOR: u32 = 8;
/// A shorter read is not worth a timer. A longer one counts no more, because the process may have been paused.
const READ_TIME_MIN: Duration = Duration::from_micros(125);
const READ_TIME_MAX: Duration = Duration::from_millis(50);

/// What a leader knows of one member between two streams.
#[derive(Default)]
pub(super) struct CatchUp {
    is_behind: AtomicBool,
    /// True from the member's return until the next request is read.
    has_returned: Arc<AtomicBool>,
}

impl CatchUp {
    /// The member is back after an absence, in which it may have missed any number of entries.
    pub(super) fn note_return(&self) {
        self.is_behind.store(true, Ordering::Relaxed);
        self.has_returned.store(true, Ordering::Relaxed);
    }

    /// Records whether the member lacks many entries after the request that was just sent.
    pub(super) fn note_sent(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
    }

    /// The pauses after consecutive failures.
    ///
    /// openraft pauses after it has read a request, where the budget cannot count it. So a return needs no pause.
    pub(super) fn backoff(&self) -> impl Iterator<Item = Duration> + Send + 'static {
        let has_returned = self.has_returned.clone();
        let mut next = BACKOFF_MIN;
        std::iter::repeat_with(move || {
            if has_returned.swap(false, Ordering::Relaxed) {
                next = BACKOFF_MIN;
                return Duration::ZERO;
            }
            let pause = next;
            next = (2 * pause).min(BACKOFF_MAX);
            pause
        })
    }

    /// The turns of a stream from `replica` to `store`, if its next read needs one. Timestamps depend on the placement
    /// group, so it never waits.
    pub(super) fn turns<'a>(&self, replica: &'a Replica, store: StoreId) -> Option<Turns<'a>> {
        let is_paced = self.is_behind.load(Ordering::Relaxed)
            && replica.range_id() != RangeId::PLACEMENT
            && !mutant!("unpaced-catch-up");
        is_paced.then(|| Turns { replica, store, budget: replica.context().catch_up_budget(store) })
    }
}

/// One stream's use of the budget for catching up.
pub(super) struct Turns<'a> {
    replica: &'a Replica,
    store: StoreId,
    budget: Budget,
}

impl Turns<'_> {
    /// True if the stream may read without waiting.
    pub(super) fn is_free(&self) -> bool {
        self.budget.has_room()
    }

    /// Waits until the stream may read. Returns false if it should end, because the member is down again, or because the
    /// log is far too long: openraft compacts no log below an open stream.
    pub(super) async fn wait(&self) -> bool {
        let (context, retention) = (self.replica.context(), self.replica.retention());
        let floor = retention.floor();
        let mut room = pin!(self.budget.wait_for_room());
        loop {
            let has_room = context.runtime.timeout(CHECK_PERIOD, &mut room).await.is_ok();
            if !context.liveness.is_heard(self.store) || retention.floor() > floor {
                return false;
            }
            if has_room {
                return true;
            }
        }
    }

    /// Counts a request that was read, until the charge is dropped.
    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.budget.charge(bytes)
    }

    /// The next request of `input`, which reads the log.
    pub(super) async fn read<S: Stream + Unpin>(&self, input: &mut S) -> Option<S::Item> {
        read_counted(&*self.replica.context().runtime, &self.budget, input).await
    }
}

/// Charges `budget` for the time in which `input` blocks the thread, also if it yields nothing then.
async fn read_counted<S: Stream + Unpin>(
    runtime: &dyn Runtime,
    budget: &Budget,
    input: &mut S,
) -> Option<S::Item> {
    poll_fn(|context| {
        let began = runtime.now();
        let request = input.poll_next_unpin(context);
        let took = match request.is_ready() && fires("slow-catch-up-reads", 4) {
            true => READ_TIME_MAX,
            false => runtime.now().saturating_sub(began).min(READ_TIME_MAX),
        };
        if took >= READ_TIME_MIN {
            let charge = budget.charge(LOG_READ_BYTES_MAX);
            let pause = runtime.sleep(READ_TIME_FACTOR * took);
            runtime.spawn(Box::pin(async move {
                pause.await;
                drop(charge);
            }));
        }
        request
    })
    .await
}

#[cfg(test)]
mod tests {
    use cribwork_testkit::ManualRuntime;

    use super::*;

    #[tokio::test]
    async fn a_slow_read_holds_back_other_streams_although_nothing_is_sent() {
        let (runtime, budget) = (ManualRuntime::cooperative(), Budget::new(LOG_READ_BYTES_MAX));
        let mut reads = futures::stream::iter([0, 2]).map(|end_ms| runtime.set_ms(end_ms));
        read_counted(&*runtime, &budget, &mut reads).await;
        assert!(budget.has_room(), "a read that took no time counts");
        read_counted(&*runtime, &budget, &mut reads).await;
        assert!(!budget.has_room());
        budget.wait_for_room().await;
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn pauses_double_up_to_a_limit_and_begin_again_when_the_member_returns() {
        let catch_up = CatchUp::default();
        let mut pauses = catch_up.backoff().map(|pause| pause.as_millis());
        assert_eq!(Vec::from_iter(pauses.by_ref().take(7)), [20, 40, 80, 160, 320, 500, 500]);
        catch_up.note_return();
        assert_eq!(Vec::from_iter(pauses.take(3)), [0, 20, 40]);
    }
}
