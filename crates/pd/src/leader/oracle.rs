//! The state of the timestamp oracle. It has its own lock, so that a timestamp never waits for work on the rest of the
//! leader's state. That state holds a handle too; a thread that needs both locks takes the oracle's last.

use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{Batch, Tso, TsoError};
use cribwork_types::quirk::fires;
use cribwork_types::{Timestamp, mutant};
use parking_lot::Mutex;

/// Minimum interval between two advances of an oracle that is ahead of the clock. A shorter step would be lost to
/// rounding.
const ADVANCE_PERIOD: Duration = Duration::from_millis(20);
/// The same interval at a buggify site, so that requests alone advance the oracle for longer.
const LATE_ADVANCE_PERIOD: Duration = Duration::from_millis(300);
/// Timestamps that are skipped before each batch.
///
/// A store commits one above the highest timestamp that it has read at, and a client may then read at that commit. So
/// each commit can add one to the last issued timestamp, and the next batch must still lie above them all. To use up
/// the gap, this many open transactions would have to commit one after another within [`ADVANCE_PERIOD`].
const GAP: u32 = 512;

/// The oracle of one term as placement leader. Clones share it. See [`Tso`] for its methods.
#[derive(Clone)]
pub(super) struct Oracle {
    pub(super) term: u64,
    state: Arc<Mutex<State>>,
}

struct State {
    tso: Tso,
    /// Up to when elapsed time has been applied to `tso`, by the runtime clock.
    advanced_at: Duration,
}

impl Oracle {
    pub(super) fn new(term: u64, tso: Tso, now: Duration) -> Self {
        Self { term, state: Arc::new(Mutex::new(State { tso, advanced_at: now })) }
    }

    /// Advances the oracle by the elapsed time, if it is ahead of the clock.
    pub(super) fn advanced(&self, now: Duration, wall_ms: u64) -> &Self {
        let mut state = self.state.lock();
        let elapsed = now.saturating_sub(state.advanced_at);
        let period = if fires("late-oracle", 1) { LATE_ADVANCE_PERIOD } else { ADVANCE_PERIOD };
        if elapsed >= period {
            state.advanced_at = now;
            state.tso.advance(elapsed.as_millis() as u64, wall_ms);
        }
        self
    }

    /// Allocates `count` timestamps after a [`GAP`].
    pub(super) fn take(&self, count: u32, wall_ms: u64) -> Result<Batch, TsoError> {
        let tso = &mut self.state.lock().tso;
        if !mutant!("oracle-without-gap") {
            tso.take(GAP, wall_ms)?;
        }
        tso.take(count, wall_ms)
    }

    pub(super) fn window_needed(&self, wall_ms: u64) -> Option<u64> {
        self.state.lock().tso.window_needed(wall_ms)
    }

    pub(super) fn window_persisted(&self, upper_ms: u64) {
        self.state.lock().tso.window_persisted(upper_ms);
    }

    pub(super) fn physical_ms(&self) -> u64 {
        self.state.lock().tso.physical_ms()
    }

    pub(super) fn window_ms(&self) -> u64 {
        self.state.lock().tso.window_ms()
    }

    pub(super) fn floor(&self) -> Timestamp {
        self.state.lock().tso.floor()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_lies_above_commits_that_have_built_on_the_last_one() {
        let mut tso = Tso::recover(Some(9_000), 7_000);
        tso.window_persisted(12_000);
        let oracle = Oracle::new(1, tso, Duration::ZERO);
        let mut last = Timestamp::ZERO;
        for count in [1, 1, 700, 261_000, Timestamp::LOGICAL_LIMIT as u32, 1] {
            let batch = oracle.take(count, 7_000).unwrap();
            assert_eq!(batch.count, count);
            assert!(
                batch.first().get() > last.get() + 500,
                "a new transaction would miss a commit"
            );
            last = batch.last();
        }
    }
}
