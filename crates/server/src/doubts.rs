//! The stale replica check (replica GC): chooses the replicas whose membership a heartbeat asks the placement leader to
//! confirm.
//!
//! A leader notifies a removed replica only once, and that message can be lost. A replica of an idle range, even a
//! deposed leader, may then receive nothing for hours. So heartbeats check two sets:
//!
//! - *Suspect* replicas have no leader or no data. They are checked in every heartbeat from the second one on; an
//!   election finishes sooner.
//! - All other replicas get a *routine* check, a few per heartbeat, in round-robin order.
//!
//! A store with many replicas checks in only some heartbeats, and checks more replicas each time.

use std::collections::BTreeSet;
use std::ops::Bound;

use cribwork_types::RangeId;

/// Maximum number of suspect replicas per heartbeat. The rest wait until these are destroyed or find a leader.
pub(crate) const LOST_MAX: usize = 1024;
/// Minimum and maximum number of routine checks per heartbeat.
const QUIET_MIN: usize = 64;
const QUIET_MAX: usize = 1024;
/// Within those bounds, a heartbeat checks the number of replicas divided by this. With a check every ten seconds,
/// 10,000 replicas take under three minutes.
const QUIET_PART: usize = 16;

/// The check's state between heartbeats.
#[derive(Debug)]
pub(crate) struct Doubts {
    /// The replicas that were suspect at the previous heartbeat.
    lost: BTreeSet<RangeId>,
    /// The round-robin cursor: the last replica that had a routine check.
    turn: RangeId,
}

impl Default for Doubts {
    fn default() -> Self {
        Self { lost: BTreeSet::new(), turn: RangeId(0) }
    }
}

impl Doubts {
    /// Returns the replicas that the next heartbeat checks. `suspect` are those without a leader or without data now,
    /// and `routine` are all others.
    pub(crate) fn next(
        &mut self,
        lost: BTreeSet<RangeId>,
        quiet: &BTreeSet<RangeId>,
    ) -> BTreeSet<RangeId> {
        let before = std::mem::replace(&mut self.lost, lost);
        let long = self.lost.intersection(&before).copied().take(LOST_MAX);
        let after = quiet.range((Bound::Excluded(self.turn), Bound::Unbounded));
        let most = (quiet.len() / QUIET_PART).clamp(QUIET_MIN, QUIET_MAX);
        let turns: Vec<RangeId> = after.take(most).copied().collect();
        // A short batch ends the round.
        self.turn = match turns.len() == most {
            true => turns.last().copied().unwrap_or(RangeId(0)),
            false => RangeId(0),
        };
        long.chain(turns).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<RangeId> {
        ids.into_iter().map(RangeId).collect()
    }

    #[test]
    fn what_is_lost_for_two_heartbeats_is_asked_about_each_time() {
        let mut doubts = Doubts::default();
        assert_eq!(doubts.next(ids([1, 2]), &ids([])), ids([]));
        assert_eq!(doubts.next(ids([2, 3]), &ids([])), ids([2]));
        assert_eq!(doubts.next(ids([2, 3]), &ids([])), ids([2, 3]));
        assert_eq!(doubts.next(ids([]), &ids([])), ids([]));
    }

    #[test]
    fn every_follower_has_its_turn() {
        let mut doubts = Doubts::default();
        let all = ids(1..=150);
        assert_eq!(doubts.next(ids([]), &all), ids(1..=64));
        assert_eq!(doubts.next(ids([]), &all), ids(65..=128));
        assert_eq!(doubts.next(ids([]), &all), ids(129..=150));
        assert_eq!(doubts.next(ids([]), &all), ids(1..=64));
        let many = ids(1..=10_000);
        assert_eq!(doubts.next(ids([]), &many), ids(65..=689));
    }
}
