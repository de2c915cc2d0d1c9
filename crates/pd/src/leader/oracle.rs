//! The state of the timestamp oracle. It has its own lock, so that a timestamp never waits for work on the rest of the
//! leader's state. That state holds a handle too; a thread that needs both locks takes the oracle's last.

use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{Batch, Tso, TsoError};
use cribwork_types::Timestamp;
use parking_lot::Mutex;

/// Minimum interval between two advances of an oracle that is ahead of the clock. A shorter step would be lost to
/// rounding.
const ADVANCE_PERIOD: Duration = Duration::from_millis(20);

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
        if elapsed >= ADVANCE_PERIOD {
            state.advanced_at = now;
            state.tso.advance(elapsed.as_millis() as u64, wall_ms);
        }
        self
    }

    pub(super) fn take(&self, count: u32, wall_ms: u64) -> Result<Batch, TsoError> {
        self.state.lock().tso.take(count, wall_ms)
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

    pub(super) fn floor(&self) -> Timestamp {
        self.state.lock().tso.floor()
    }
}
