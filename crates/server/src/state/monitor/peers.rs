//! Decides when a peer counts as down, back or unstable. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_types::StoreId;

/// A peer that is silent for this long, beyond the liveness timeout, is logged as down.
const DOWN_AFTER: Duration = Duration::from_secs(2);
/// The same for a peer that has never contacted this process. It is longer, because nodes start one after another.
const NEVER_SEEN_AFTER: Duration = Duration::from_secs(30);
/// A peer that announced a stop has this long to go silent: it first transfers its leaderships.
const STOP_WITHIN: Duration = Duration::from_secs(30);
/// A peer is unstable if it went silent twice within this time.
const UNSTABLE_WITHIN: Duration = Duration::from_secs(5);

/// A change that is worth logging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerChange {
    Down,
    /// Down, as it had announced.
    Stopped,
    Back,
    /// It has a new process, and was not silent for long enough to be logged as down.
    Restarted,
}

/// All times are by the runtime clock.
#[derive(Default)]
struct Peer {
    /// The peer's last known process id.
    process: Option<u64>,
    silent_since: Option<Duration>,
    logged_down: bool,
    stop_announced: Option<Duration>,
    /// The last two times at which that process went silent, the older first.
    losses: [Option<Duration>; 2],
}

impl Peer {
    fn alive(&mut self, process: u64) -> Option<PeerChange> {
        let is_new = self.process.is_some_and(|before| before != process);
        let change = match (self.logged_down, is_new) {
            (true, _) => Some(PeerChange::Back),
            (false, true) => Some(PeerChange::Restarted),
            (false, false) => None,
        };
        if is_new {
            *self = Self::default();
        }
        (self.process, self.silent_since, self.logged_down) = (Some(process), None, false);
        change
    }

    fn silent(&mut self, now: Duration) -> Option<PeerChange> {
        if self.silent_since.is_none() && self.process.is_some() {
            self.losses = [self.losses[1], Some(now)];
        }
        let since = *self.silent_since.get_or_insert(now);
        let limit = if self.process.is_some() { DOWN_AFTER } else { NEVER_SEEN_AFTER };
        let change = match self.stop_announced.is_some_and(|at| now < at + STOP_WITHIN) {
            _ if self.logged_down => None,
            true => Some(PeerChange::Stopped),
            false => (now >= since + limit).then_some(PeerChange::Down),
        };
        self.logged_down |= change.is_some();
        change
    }
}

/// One entry for each expected peer.
#[derive(Default)]
pub(crate) struct PeerWatch {
    peers: BTreeMap<StoreId, Peer>,
}

impl PeerWatch {
    /// Takes the expected peers, each with its process or `None` if it is silent.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        expected: &[(StoreId, Option<u64>)],
    ) -> Vec<(StoreId, PeerChange)> {
        self.peers.retain(|store, _| expected.iter().any(|(other, _)| other == store));
        let check = |(store, process): &(StoreId, Option<u64>)| {
            let peer = self.peers.entry(*store).or_default();
            let change = match process {
                Some(process) => peer.alive(*process),
                None => peer.silent(now),
            };
            Some((*store, change?))
        };
        expected.iter().filter_map(check).collect()
    }

    pub(crate) fn announce_stop(&mut self, now: Duration, store: StoreId) {
        self.peers.entry(store).or_default().stop_announced = Some(now);
    }

    pub(crate) fn unstable(&self, now: Duration) -> impl Iterator<Item = StoreId> {
        let is_unstable =
            move |peer: &Peer| peer.losses[0].is_some_and(|at| now < at + UNSTABLE_WITHIN);
        self.peers.iter().filter(move |(_, peer)| is_unstable(peer)).map(|(store, _)| *store)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: StoreId = StoreId(2);

    /// Runs checks at the given seconds with the given process ids, and returns the changes with their seconds.
    fn changes(watch: &mut PeerWatch, checks: &[(u64, Option<u64>)]) -> Vec<(u64, PeerChange)> {
        let check = |(at, process): &(u64, Option<u64>)| {
            Some((*at, watch.check(Duration::from_secs(*at), &[(PEER, *process)]).pop()?.1))
        };
        checks.iter().filter_map(check).collect()
    }

    #[test]
    fn an_outage_is_logged_once_and_a_short_gap_not_at_all() {
        let checks = [(0, Some(1)), (1, None), (2, Some(1)), (10, None), (12, None), (13, None)];
        let mut watch = PeerWatch::default();
        assert_eq!(changes(&mut watch, &checks), [(12, PeerChange::Down)]);
        let checks = [(14, Some(2)), (15, Some(2)), (16, Some(3))];
        assert_eq!(
            changes(&mut watch, &checks),
            [(14, PeerChange::Back), (16, PeerChange::Restarted)]
        );
    }

    #[test]
    fn a_peer_has_time_to_start() {
        let found = changes(&mut PeerWatch::default(), &[(0, None), (29, None), (30, None)]);
        assert_eq!(found, [(30, PeerChange::Down)]);
    }

    #[test]
    fn an_announced_stop_excuses_one_outage() {
        let mut watch = PeerWatch::default();
        watch.announce_stop(Duration::ZERO, PEER);
        let checks = [(0, Some(1)), (1, None), (9, None), (10, Some(2)), (11, None), (13, None)];
        let expected = [(1, PeerChange::Stopped), (10, PeerChange::Back), (13, PeerChange::Down)];
        assert_eq!(changes(&mut watch, &checks), expected);
    }

    #[test]
    fn two_gaps_close_together_make_a_peer_unstable_for_a_while() {
        let mut watch = PeerWatch::default();
        let unstable = |watch: &PeerWatch, at| watch.unstable(Duration::from_secs(at)).count();
        changes(&mut watch, &[(0, Some(1)), (1, None), (2, Some(1))]);
        assert_eq!(unstable(&watch, 2), 0);
        changes(&mut watch, &[(3, None), (4, Some(1))]);
        assert_eq!((unstable(&watch, 5), unstable(&watch, 6)), (1, 0));
        changes(&mut watch, &[(4, Some(2))]);
        assert_eq!(unstable(&watch, 5), 0, "a new process starts afresh");
    }
}
