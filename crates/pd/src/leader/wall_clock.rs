//! The placement driver's time, on a node whose wall clock may be wrong.
//!
//! The node's [`HybridClock`](cribwork_rpc::HybridClock) keeps running without a wrong wall clock. The node then logs
//! an error and reports the problem in its heartbeats. If it is the placement leader, it transfers leadership to a
//! member whose clock is correct (`cribwork_placement::placement_leader_transfer`).

use std::time::Duration;

use cribwork_types::{StoreId, Timestamp};

use super::PlacementDriver;

/// Minimum interval between two logged errors.
const LOG_PERIOD: Duration = Duration::from_secs(60);

impl PlacementDriver {
    /// Unix time in milliseconds, even if the wall clock is wrong.
    pub(super) fn time_ms(&self) -> u64 {
        self.parts().clock.checked_ms()
    }

    /// How long ago `ts` was, by the wall clock or the newest timestamp that this node has seen.
    #[doc(hidden)]
    pub fn age_of(&self, ts: Timestamp) -> Duration {
        Duration::from_millis(self.parts().clock.now_ms().saturating_sub(ts.physical_ms()))
    }

    /// Records the placement leader's time in Unix milliseconds; 0 if its build does not send it. For a store without
    /// replicas, or among older builds, this is the only reading of another node's clock.
    pub fn observe_leader_time(&self, leader: StoreId, time_ms: u64) {
        if time_ms > 0 && leader != self.parts().store {
            self.parts().clock.observe_peer(leader, time_ms);
        }
    }

    /// True if the wall clock has jumped, or disagrees with the peers' clocks.
    pub fn has_wrong_clock(&self) -> bool {
        self.parts().clock.check().own_clock_is_wrong
    }

    /// Checks the wall clock, and logs an error if it is wrong.
    pub(super) fn check_clock(&self) {
        let time = self.parts().clock.check();
        if !time.own_clock_is_wrong {
            return;
        }
        let (runtime, metrics) = (&self.parts().runtime, &self.parts().metrics);
        metrics.clock_refused.inc();
        let (now, mut log_at) = (runtime.now(), self.inner.clock_error_at.lock());
        if now >= *log_at {
            *log_at = now + LOG_PERIOD;
            tracing::error!(
                wall_ms = runtime.wall_ms(),
                earliest_ms = time.earliest_ms,
                latest_ms = time.latest_ms,
                "the wall clock of this node disagrees with the other nodes or has jumped, and is not \
                 used: synchronise the clocks; if all jumped to the right time, restart one node"
            );
        }
    }
}
