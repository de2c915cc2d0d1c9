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
/// The longest round trip to a near peer. Its response time does not show that it is near, because on a busy machine a
/// response waits for a CPU several times (docs/decisions/0079).
const NEAR: Duration = Duration::from_millis(1);
/// How long one such round trip counts. The transport measures one frame in several, and under load most are slower.
const NEAR_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct RoundTrips(RwLock<BTreeMap<StoreId, Peer>>);

#[derive(Default)]
struct Peer {
    estimate: RecentMinimum,
    fresh_until: Duration,
    near_until: Duration,
}

impl RoundTrips {
    /// Records a round trip that has waited for no disk.
    pub(crate) fn record(&self, peer: StoreId, took: Duration, now: Duration) {
        let mut peers = self.0.write();
        let peer = peers.entry(peer).or_default();
        peer.estimate.record(took, now, PERIOD);
        peer.fresh_until = now + FRESH_FOR;
        if took <= NEAR {
            peer.near_until = now + NEAR_FOR;
        }
    }

    pub(crate) fn forget(&self, peer: StoreId) {
        self.0.write().remove(&peer);
    }

    pub(crate) fn to(&self, peer: StoreId, now: Duration) -> Option<RecentMinimum> {
        self.0.read().get(&peer).filter(|it| now < it.fresh_until).map(|it| it.estimate)
    }

    /// True if a peer that has just taken `response` to acknowledge entries is near.
    pub(crate) fn is_near(&self, peer: StoreId, response: Duration, now: Duration) -> bool {
        response <= NEAR || self.0.read().get(&peer).is_some_and(|it| now < it.near_until)
    }

    fn longest(&self, now: Duration) -> Duration {
        let peers = self.0.read();
        let fresh = peers.values().filter(|it| now < it.fresh_until);
        fresh.map(|it| it.estimate.get()).max().unwrap_or_default()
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

    #[test]
    fn a_slow_peer_is_near_for_a_while_after_its_own_short_round_trip() {
        let (trips, now, slow) = (RoundTrips::default(), Duration::from_secs(1), NEAR * 20);
        trips.record(StoreId(2), NEAR, now);
        trips.record(StoreId(2), slow, now);
        trips.record(StoreId(3), NEAR * 2, now);
        assert_eq!([2, 3, 4].map(|id| trips.is_near(StoreId(id), slow, now)), [true, false, false]);
        assert!(!trips.is_near(StoreId(2), slow, now + NEAR_FOR));
        assert!(trips.is_near(StoreId(4), NEAR, now), "a quick response suffices");
    }
}
