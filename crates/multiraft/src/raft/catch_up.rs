//! Paces the streams to a member that is behind, and those that have failed.
//!
//! A store that returns is behind in all its ranges. If their streams all read their logs at once, the reads would block
//! the leader's threads, and the follower would refuse most of the entries. So they share a
//! [budget](crate::context::append_budget), and read in turn.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cribwork_types::{RangeId, RuntimeExt, StoreId, mutant};

use crate::context::budget::{Budget, Charge};
use crate::replica::Replica;

/// The pause before a stream that has failed sends again. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How often a stream that waits for its turn checks whether it should end.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_begin_again_when_the_member_returns() {
        let catch_up = CatchUp::default();
        let mut pauses = catch_up.backoff().map(|pause| pause.as_millis());
        assert_eq!(Vec::from_iter(pauses.by_ref().take(7)), [20, 40, 80, 160, 320, 500, 500]);
        catch_up.note_return();
        assert_eq!(Vec::from_iter(pauses.take(3)), [0, 20, 40]);
    }
}
