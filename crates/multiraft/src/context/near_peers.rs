//! [`NearPeers`]: whether a store's followers are near. No I/O.
//!
//! A follower is *near* if the network's round trip to it is short. Its response time does not show that, because on a
//! busy machine a response waits for a CPU several times (docs/decisions/0079).

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::StoreId;

/// The longest round trip to a near peer.
pub(crate) const NEAR: Duration = Duration::from_millis(1);
/// How long one such round trip counts. The transport measures one frame in several, and under load most are slower.
const ROUND_TRIP_FOR: Duration = Duration::from_secs(60);
/// How long the followers count as near after the last response of a near one.
const RESPONSE_FOR: Duration = Duration::from_secs(2);

/// What a store has measured. All times are by its runtime's clock.
#[derive(Default)]
pub(crate) struct NearPeers {
    /// Until when each peer is near. Expired peers are removed when a new one is added.
    near_until: BTreeMap<StoreId, Duration>,
    followers_near_until: Duration,
}

impl NearPeers {
    /// Records a round trip to `peer` that has waited for no disk.
    pub(crate) fn note_round_trip(&mut self, peer: StoreId, took: Duration, now: Duration) {
        if took <= NEAR && self.near_until.insert(peer, now + ROUND_TRIP_FOR).is_none() {
            self.near_until.retain(|_, until| now < *until);
        }
    }

    /// Records that a follower on `peer` has acknowledged entries, `took` after they were sent.
    pub(crate) fn note_response(&mut self, peer: StoreId, took: Duration, now: Duration) {
        if took <= NEAR || self.near_until.get(&peer).is_some_and(|until| now < *until) {
            self.followers_near_until = now + RESPONSE_FOR;
        }
    }

    /// True if a near follower has responded lately.
    pub(crate) fn are_followers_near(&self, now: Duration) -> bool {
        now < self.followers_near_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: StoreId = StoreId(2);
    const OTHER: StoreId = StoreId(3);
    const NOW: Duration = Duration::from_secs(1);
    const SLOW: Duration = Duration::from_millis(20);

    #[test]
    fn a_slow_follower_is_near_if_its_own_round_trip_is_short() {
        for (peer, round_trip, is_near) in
            [(PEER, NEAR, true), (PEER, NEAR * 2, false), (OTHER, NEAR, false)]
        {
            let mut peers = NearPeers::default();
            peers.note_round_trip(peer, round_trip, NOW);
            assert!(!peers.are_followers_near(NOW), "no follower has responded");
            peers.note_response(PEER, SLOW, NOW);
            assert_eq!(peers.are_followers_near(NOW), is_near, "{peer}, {round_trip:?}");
        }
    }

    #[test]
    fn old_measurements_are_forgotten() {
        let mut peers = NearPeers::default();
        peers.note_round_trip(PEER, NEAR, NOW);
        peers.note_response(PEER, SLOW, NOW);
        assert!(!peers.are_followers_near(NOW + RESPONSE_FOR));
        let later = NOW + ROUND_TRIP_FOR;
        peers.note_response(PEER, SLOW, later);
        assert!(!peers.are_followers_near(later));
        peers.note_round_trip(OTHER, NEAR, later);
        assert!(peers.near_until.keys().eq([&OTHER]));
    }
}
