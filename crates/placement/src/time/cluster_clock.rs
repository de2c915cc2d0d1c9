//! The time according to the majority of the wall clocks that a node knows: its own and its peers'.
//!
//! A node uses its own wall clock while that agrees with the median. Otherwise it uses the median, so one wrong clock
//! among three changes nothing. Between two clocks that disagree the time is an interval, and callers take the end that
//! is safe for them.
//!
//! Each node votes with its [`CheckedClock`], so a time server that makes all clocks jump far does not move the time.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::StoreId;
use cribwork_types::mutant;

use crate::CheckedClock;

/// How far a wall clock may be from the median, milliseconds.
const OFFSET_MAX_MS: u64 = 5_000;
/// A delayed reading makes a peer's clock look slow, so the highest reading of the last two such periods counts.
const PERIOD: Duration = Duration::from_secs(2);
/// A peer is silent once the newest reading of another peer is this much newer than its own.
const SILENT_AFTER: Duration = Duration::from_secs(5);
/// How long a reading counts at all: the peer may never return.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// One peer's wall clock, as offsets from this node's monotonic clock in milliseconds.
#[derive(Clone, Copy, Debug)]
struct PeerClock {
    current: i128,
    previous: i128,
    period_began: Duration,
    received_at: Duration,
}

impl PeerClock {
    fn time_ms(&self, now: Duration) -> u64 {
        let time = self.current.max(self.previous) + now.as_millis() as i128;
        u64::try_from(time.max(0)).unwrap_or(u64::MAX)
    }
}

/// The current time in Unix milliseconds. The two bounds differ only while the known clocks are split evenly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterTime {
    /// The lower bound. Use it for timestamps and for expiring values, neither of which can be undone.
    pub earliest_ms: u64,
    /// The upper bound. Use it to set an expiry time, which must not be too early.
    pub latest_ms: u64,
    /// The node's own wall clock has jumped, or disagrees with at least half of the known clocks.
    pub own_clock_is_wrong: bool,
}

/// A node's wall clock, checked against its monotonic clock and its peers' wall clocks.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    own: CheckedClock,
    peers: BTreeMap<StoreId, PeerClock>,
    /// When the last reading from any peer arrived. Silence is measured against this and not against the present, so
    /// that a node that is partitioned from all peers keeps their verdict on its clock.
    newest: Duration,
}

impl ClusterClock {
    /// Starts from the current wall clock, in Unix milliseconds. `now` is the monotonic clock.
    pub const fn new(wall_ms: u64, now: Duration) -> Self {
        Self { own: CheckedClock::new(wall_ms, now), peers: BTreeMap::new(), newest: now }
    }

    /// Records a reading of a peer's clock, in Unix milliseconds, that arrived at `now`.
    pub fn observe_peer(&mut self, peer: StoreId, time_ms: u64, now: Duration) {
        if mutant!("clock-unchecked") {
            return;
        }
        let offset = i128::from(time_ms) - now.as_millis() as i128;
        let first =
            PeerClock { current: offset, previous: offset, period_began: now, received_at: now };
        let clock = self.peers.entry(peer).or_insert(first);
        *clock = match now < clock.period_began + PERIOD {
            true => PeerClock { current: clock.current.max(offset), received_at: now, ..*clock },
            false => PeerClock { previous: clock.current, ..first },
        };
        self.newest = now;
    }

    /// Drops the readings of a peer that has left the cluster.
    #[doc(hidden)]
    pub fn forget_peer(&mut self, peer: StoreId) {
        self.peers.remove(&peer);
    }

    /// This node's vote, for its peers: the wall clock, unless that has made a jump which no peer confirms.
    pub fn own_ms(&mut self, wall_ms: u64, now: Duration) -> u64 {
        self.peers.retain(|_, clock| now < clock.received_at + FORGOTTEN_AFTER);
        let confirms =
            |clock: &PeerClock| !self.is_silent(clock) && agree(clock.time_ms(now), wall_ms);
        if self.peers.values().any(confirms) {
            // If the clock has jumped, it was corrected, or the machine was suspended.
            self.own = CheckedClock::new(wall_ms, now);
        }
        self.own.read(wall_ms, now)
    }

    fn is_silent(&self, clock: &PeerClock) -> bool {
        self.newest >= clock.received_at + SILENT_AFTER
    }

    /// The time, given the wall clock in Unix milliseconds and the monotonic clock.
    pub fn read(&mut self, wall_ms: u64, now: Duration) -> ClusterTime {
        let own_ms = self.own_ms(wall_ms, now);
        let mut times = vec![own_ms];
        for clock in self.peers.values() {
            // A silent peer's clock may have been corrected since, so it can support this node but not outvote it.
            let counts = |time_ms: &u64| !self.is_silent(clock) || agree(*time_ms, own_ms);
            times.extend(Some(clock.time_ms(now)).filter(counts));
        }
        times.sort_unstable();
        let medians = [times[(times.len() - 1) / 2], times[times.len() / 2]];
        let own_clock_is_wrong = !medians.iter().all(|median| agree(*median, wall_ms));
        let [earliest_ms, latest_ms] =
            medians.map(|median| if agree(median, wall_ms) { wall_ms } else { median });
        ClusterTime { earliest_ms, latest_ms, own_clock_is_wrong }
    }
}

const fn agree(a_ms: u64, b_ms: u64) -> bool {
    a_ms.abs_diff(b_ms) <= OFFSET_MAX_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;
    const DAY: u64 = 86_400_000;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Both ends of the time, and whether the own clock is wrong.
    fn read(clock: &mut ClusterClock, wall_ms: u64, ms: u64) -> (u64, u64, bool) {
        let time = clock.read(wall_ms, at(ms));
        (time.earliest_ms, time.latest_ms, time.own_clock_is_wrong)
    }

    fn among(own: u64, peers: &[u64]) -> ClusterClock {
        let mut clock = ClusterClock::new(own, at(0));
        (2..).zip(peers).for_each(|(store, time)| clock.observe_peer(StoreId(store), *time, at(0)));
        clock
    }

    #[test]
    fn one_wrong_clock_among_three_changes_nothing() {
        for wrong in [NOW + DAY, NOW - DAY, NOW + 60_000, 0, u64::MAX] {
            assert_eq!(
                read(&mut among(wrong, &[NOW, NOW]), wrong, 0),
                (NOW, NOW, true),
                "the node trusted its clock against both peers"
            );
            assert_eq!(read(&mut among(NOW, &[wrong, NOW + 9]), NOW, 0), (NOW, NOW, false));
        }
    }

    #[test]
    fn two_clocks_that_disagree_give_an_interval() {
        for (own, peer) in [(NOW, NOW + DAY), (NOW + DAY, NOW)] {
            assert_eq!(read(&mut among(own, &[peer]), own, 0), (NOW, NOW + DAY, true));
        }
    }

    #[test]
    fn a_lone_node_trusts_its_clock_until_it_jumps() {
        let mut clock = among(NOW, &[]);
        assert_eq!(read(&mut clock, NOW + 10, 10), (NOW + 10, NOW + 10, false));
        assert_eq!(read(&mut clock, NOW + DAY, 20), (NOW + 20, NOW + 20, true));
    }

    #[test]
    fn a_corrected_clock_is_trusted_again() {
        for (wrong, peers) in
            [(NOW + DAY, &[NOW, NOW][..]), (NOW + DAY, &[NOW]), (NOW - DAY, &[NOW])]
        {
            let mut clock = among(wrong, peers);
            assert!(read(&mut clock, wrong, 0).2);
            assert_eq!(read(&mut clock, NOW + 107, 100), (NOW + 107, NOW + 107, false));
        }
    }

    #[test]
    fn a_jump_of_all_clocks_counts_only_once_a_node_has_restarted_with_it() {
        let mut clock = among(NOW, &[NOW, NOW]);
        assert_eq!(clock.own_ms(NOW + DAY, at(0)), NOW, "as the peers vote too");
        assert_eq!(read(&mut clock, NOW + DAY, 0), (NOW, NOW, true));
        clock.observe_peer(StoreId(2), NOW + DAY, at(0));
        assert_eq!(read(&mut clock, NOW + DAY, 0), (NOW + DAY, NOW + DAY, false));
    }

    #[test]
    fn a_node_that_is_cut_off_keeps_the_verdict_for_a_while() {
        let mut clock = among(NOW + DAY, &[NOW, NOW]);
        let (soon, late) = (NOW + 60_000, NOW + 2 * DAY);
        assert_eq!(read(&mut clock, soon + DAY, 60_000), (soon, soon, true));
        assert_eq!(read(&mut clock, late, DAY), (late, late, false));
    }

    #[test]
    fn delayed_readings_do_not_set_the_time_back() {
        let mut clock = among(NOW, &[NOW]);
        for sent in (500..30_000).step_by(500) {
            clock.observe_peer(StoreId(2), NOW + sent, at(30_000));
            assert_eq!(read(&mut clock, NOW + 30_000, 30_000), (NOW + 30_000, NOW + 30_000, false));
        }
    }

    #[test]
    fn a_silent_peer_can_support_this_node_but_not_outvote_it() {
        for (silent, latest, is_wrong) in [(NOW, NOW, false), (NOW + DAY, NOW + DAY, true)] {
            let mut clock = among(NOW, &[silent]);
            clock.observe_peer(StoreId(9), NOW + DAY + 9_000, at(9_000));
            let time = read(&mut clock, NOW + 9_000, 9_000);
            assert_eq!(time, (NOW + 9_000, latest + 9_000, is_wrong));
        }
    }
}
