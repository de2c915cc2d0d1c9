//! [`RoundTrips`]: how far away each peer is. Timeouts grow with it (docs/decisions/0082). No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_transport::RecentMinimum;
use cribwork_types::{StoreId, mutant};
use parking_lot::RwLock;

use crate::context::StoreContext;

/// A longer round trip lengthens no timeout further.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
/// An estimate is the shortest round trip in two such periods, so a stalled process hardly changes it.
const PERIOD: Duration = Duration::from_millis(700);
/// How long an estimate counts. A working link is measured at least once a second.
const FRESH_FOR: Duration = Duration::from_secs(2);

/// For each peer, the estimate and the time of its last measurement.
#[derive(Default)]
pub(crate) struct RoundTrips(RwLock<BTreeMap<StoreId, (RecentMinimum, Duration)>>);

impl RoundTrips {
    pub(crate) fn record(&self, peer: StoreId, took: Duration, now: Duration) {
        let mut peers = self.0.write();
        let (estimate, measured_at) = peers.entry(peer).or_default();
        estimate.record(took, now, PERIOD);
        *measured_at = now;
    }

    pub(crate) fn to(&self, peer: StoreId, now: Duration) -> Option<RecentMinimum> {
        self.0.read().get(&peer).filter(|(_, at)| now < *at + FRESH_FOR).map(|it| it.0)
    }

    fn longest(&self, now: Duration) -> Duration {
        let peers = self.0.read();
        let fresh = peers.values().filter(|(_, at)| now < *at + FRESH_FOR);
        fresh.map(|(estimate, _)| estimate.get()).max().unwrap_or_default()
    }
}

impl StoreContext {
    /// The longest round trip to a peer that responds, up to [`ROUND_TRIP_MAX`].
    pub(crate) fn round_trip(&self) -> Duration {
        match mutant!("round-trip-ignored") {
            true => Duration::ZERO,
            false => self.round_trips.longest(self.runtime.now()).min(ROUND_TRIP_MAX),
        }
    }

    /// The timeout of a step that takes at most `local` among near nodes, and needs `round_trips` in sequence. Each
    /// counts twice, because the estimate is a minimum.
    pub(crate) fn timeout_for(&self, local: Duration, round_trips: u32) -> Duration {
        local.saturating_add(self.round_trip() * 2 * round_trips)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_has_stopped_responding_lengthens_no_timeout() {
        let (trips, ms) = (RoundTrips::default(), Duration::from_millis);
        trips.record(StoreId(2), ms(200), ms(0));
        trips.record(StoreId(3), ms(60), ms(1000));
        assert_eq!(trips.longest(ms(1000)), ms(200));
        assert_eq!(trips.longest(FRESH_FOR), ms(60));
        assert!(trips.to(StoreId(2), FRESH_FOR).is_none());
    }
}
