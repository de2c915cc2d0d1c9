//! Decides when a store believes that the cluster's feature level is 0.
//!
//! A new cluster has level 0 until its last store has sent a heartbeat. A store that adopted that level would refuse
//! requests, and tell its clients to upgrade the nodes. While the level is unknown, the node is not ready instead.

use std::sync::OnceLock;
use std::time::Duration;

use cribwork_types::FeatureLevel;

/// How long a store waits for a level above 0. The wait must end, because a planned store may never start.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A store's wait for the first feature level of a new cluster.
#[derive(Default)]
pub(super) struct FirstLevel {
    /// When the placement leader first reported level 0, by the runtime clock.
    waiting_since: OnceLock<Duration>,
}

impl FirstLevel {
    /// True if the store adopts `level`, which the placement leader has just reported.
    pub(super) fn accepts(&self, level: FeatureLevel, now: Duration) -> bool {
        level > FeatureLevel(0) || now >= *self.waiting_since.get_or_init(|| now) + WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_level_0_waits_and_only_until_the_limit() {
        let (first, start) = (FirstLevel::default(), Duration::from_secs(60));
        assert!(!first.accepts(FeatureLevel(0), start));
        assert!(first.accepts(FeatureLevel(3), start));
        assert!(!first.accepts(FeatureLevel(0), start + WAIT_MAX / 2));
        assert!(first.accepts(FeatureLevel(0), start + WAIT_MAX));
    }
}
