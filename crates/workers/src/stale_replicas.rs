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
pub(crate) const SUSPECT_MAX: usize = 1024;
/// Minimum and maximum number of routine checks per heartbeat.
const ROUTINE_MIN: usize = 64;
const ROUTINE_MAX: usize = 1024;
/// Within those bounds, a heartbeat checks the number of replicas divided by this. With a check every ten seconds,
/// 10,000 replicas take under three minutes.
const ROUTINE_DIVISOR: usize = 16;

/// The check's state between heartbeats.
#[derive(Debug)]
pub(crate) struct StaleReplicaCheck {
    /// The replicas that were suspect at the previous heartbeat.
    suspect: BTreeSet<RangeId>,
    /// The round-robin cursor: the last replica that had a routine check.
    cursor: RangeId,
}

impl Default for StaleReplicaCheck {
    fn default() -> Self {
        Self { suspect: BTreeSet::new(), cursor: RangeId(0) }
    }
}

impl StaleReplicaCheck {
    /// Returns the replicas that the next heartbeat checks. `suspect` are those without a leader or without data now,
    /// and `routine` are all others.
    pub(crate) fn next(
        &mut self,
        suspect: BTreeSet<RangeId>,
        routine: &BTreeSet<RangeId>,
    ) -> BTreeSet<RangeId> {
        let before = std::mem::replace(&mut self.suspect, suspect);
        let still_suspect = self.suspect.intersection(&before).copied().take(SUSPECT_MAX);
        let after = routine.range((Bound::Excluded(self.cursor), Bound::Unbounded));
        let batch_size = (routine.len() / ROUTINE_DIVISOR).clamp(ROUTINE_MIN, ROUTINE_MAX);
        let batch: Vec<RangeId> = after.take(batch_size).copied().collect();
        // A short batch ends the round.
        self.cursor = match batch.len() == batch_size {
            true => batch.last().copied().unwrap_or(RangeId(0)),
            false => RangeId(0),
        };
        still_suspect.chain(batch).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<RangeId> {
        ids.into_iter().map(RangeId).collect()
    }

    #[test]
    fn a_replica_suspect_for_two_heartbeats_is_checked_every_time() {
        let mut check = StaleReplicaCheck::default();
        assert_eq!(check.next(ids([1, 2]), &ids([])), ids([]));
        assert_eq!(check.next(ids([2, 3]), &ids([])), ids([2]));
        assert_eq!(check.next(ids([2, 3]), &ids([])), ids([2, 3]));
        assert_eq!(check.next(ids([]), &ids([])), ids([]));
    }

    #[test]
    fn routine_checks_cover_all_replicas_in_round_robin() {
        let mut check = StaleReplicaCheck::default();
        let all = ids(1..=150);
        assert_eq!(check.next(ids([]), &all), ids(1..=64));
        assert_eq!(check.next(ids([]), &all), ids(65..=128));
        assert_eq!(check.next(ids([]), &all), ids(129..=150));
        assert_eq!(check.next(ids([]), &all), ids(1..=64));
        let many = ids(1..=10_000);
        assert_eq!(check.next(ids([]), &many), ids(65..=689));
    }
}
