//! [`FollowerTimes`]: whether a store's followers are near, and how long they take to respond. No I/O.
//!
//! A follower is *near* if the network's round trip to it is short. Its response time does not show that, because on a
//! busy machine a response waits for a CPU several times. So a slow response from a near follower means that the
//! machines are the limit, and that larger groups help (docs/decisions/0079).

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::{StoreId, mutant};

/// The longest round trip to a near peer.
pub(crate) const NEAR: Duration = Duration::from_millis(1);
/// How long one such round trip counts. The transport measures one frame in several, and under load most are slower.
const ROUND_TRIP_FOR: Duration = Duration::from_secs(60);
/// How long the responses of near followers count after the last one.
const RESPONSE_FOR: Duration = Duration::from_secs(2);
/// A response has a weight of one in this many in the average.
const AVERAGE_OVER: u32 = 16;
/// The most that one response counts for, so that the average recovers quickly after a pause.
const SAMPLE_MAX: Duration = Duration::from_millis(100);

/// What a store has measured. All times are by its runtime's clock.
#[derive(Default)]
pub(crate) struct FollowerTimes {
    /// Until when each peer is near. Expired peers are removed when a new one is added.
    near_until: BTreeMap<StoreId, Duration>,
    /// The moving average of the near followers' response times, and when it expires.
    average: Duration,
    average_until: Duration,
}

impl FollowerTimes {
    /// Records a round trip to `peer` that has waited for no disk.
    pub(crate) fn note_round_trip(&mut self, peer: StoreId, took: Duration, now: Duration) {
        if took <= NEAR && self.near_until.insert(peer, now + ROUND_TRIP_FOR).is_none() {
            self.near_until.retain(|_, until| now < *until);
        }
    }

    /// Records that a follower on `peer` has acknowledged entries, `took` after they were sent.
    pub(crate) fn note_response(&mut self, peer: StoreId, took: Duration, now: Duration) {
        let is_near = self.near_until.get(&peer).is_some_and(|until| now < *until);
        let is_near = is_near && !mutant!("off-round-trip");
        if is_near || took <= NEAR {
            let old = self.near_response(now).unwrap_or_default();
            self.average = old - old / AVERAGE_OVER + took.min(SAMPLE_MAX) / AVERAGE_OVER;
            self.average_until = now + RESPONSE_FOR;
        }
    }

    /// The average response time of the near followers, or `None` if none has responded lately.
    pub(crate) fn near_response(&self, now: Duration) -> Option<Duration> {
        (now < self.average_until).then_some(self.average)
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
            let mut times = FollowerTimes::default();
            times.note_round_trip(peer, round_trip, NOW);
            assert_eq!(times.near_response(NOW), None, "no follower has responded");
            times.note_response(PEER, SLOW, NOW);
            assert_eq!(times.near_response(NOW).is_some(), is_near, "{peer}, {round_trip:?}");
        }
    }

    #[test]
    fn the_average_follows_near_followers_only() {
        let mut times = FollowerTimes::default();
        times.note_round_trip(PEER, NEAR, NOW);
        let mut average_ms = |peer, took, count| {
            (0..count).for_each(|_| times.note_response(peer, took, NOW));
            times.near_response(NOW).unwrap().as_millis()
        };
        assert_eq!(average_ms(PEER, NEAR, 1), 0);
        assert_eq!(average_ms(OTHER, SLOW, 100), 0);
        assert_eq!(average_ms(PEER, SLOW, 100), 19);
        assert_eq!(average_ms(PEER, Duration::from_secs(60), 1), 24, "one pause counts little");
    }

    #[test]
    fn old_measurements_are_forgotten() {
        let mut times = FollowerTimes::default();
        times.note_round_trip(PEER, NEAR, NOW);
        (0..100).for_each(|_| times.note_response(PEER, SLOW, NOW));
        assert_eq!(times.near_response(NOW + RESPONSE_FOR), None);
        times.note_response(PEER, SLOW, NOW + RESPONSE_FOR);
        assert_eq!(times.near_response(NOW + RESPONSE_FOR), Some(SLOW / AVERAGE_OVER));
        let later = NOW + ROUND_TRIP_FOR;
        times.note_response(PEER, SLOW, later);
        assert_eq!(times.near_response(later), None);
        times.note_round_trip(OTHER, NEAR, later);
        assert!(times.near_until.keys().eq([&OTHER]));
    }
}
