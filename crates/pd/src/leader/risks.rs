//! What the placement leader knows about future trouble, for the health check: zones that hold a quorum, holds that
//! block garbage collection, cursors that have lapsed, drains and restart loops.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_placement::{Layout, StoreState};
use cribwork_proto::cribwork::monitor::{
    BlockingHold, CriticalZone, LapsedCursor, NodeReport, StoreAge,
};
use cribwork_types::feed::is_chain_cursor;
use cribwork_types::{RangeDescriptor, StoreId, Timestamp};

use super::PlacementDriver;
use super::state::LeaderState;

/// Maximum number of lapsed cursors in a report. Those of backups come first.
const LAPSED_MAX: usize = 64;

/// The zones without which a range has no quorum. A range with one voter has no redundancy to lose.
fn critical_zones<'z>(layout: &Layout, zones: &BTreeMap<StoreId, &'z str>) -> BTreeSet<&'z str> {
    let mut critical = BTreeSet::new();
    // During a conf change, the old and the new voters each need a quorum.
    for voters in layout.configurations() {
        let in_zones = || voters.iter().filter_map(|voter| zones.get(voter).copied());
        let all = voters.len();
        let holds_half = |zone: &&str| in_zones().filter(|it| it == zone).count() * 2 >= all;
        critical.extend(in_zones().filter(|zone| all > 1 && holds_half(zone)));
    }
    critical
}

impl LeaderState {
    fn critical_zones(&self, placement: Option<&RangeDescriptor>) -> Vec<CriticalZone> {
        let zoned = self.stores.values().filter(|store| !store.zone.is_empty());
        let zones: BTreeMap<StoreId, &str> = zoned.map(|it| (it.id, it.zone.as_str())).collect();
        if zones.is_empty() {
            return Vec::new();
        }
        let mut found = BTreeMap::<&str, (u64, bool)>::new();
        for (layout, ranges) in self.directory.layouts() {
            for zone in critical_zones(layout, &zones) {
                found.entry(zone).or_default().0 += ranges;
            }
        }
        for zone in
            placement.into_iter().flat_map(|group| critical_zones(&Layout::of(group, None), &zones))
        {
            found.entry(zone).or_default().1 = true;
        }
        let row = |(zone, (ranges, placement)): (&str, _)| CriticalZone {
            zone: zone.to_owned(),
            ranges,
            placement,
        };
        found.into_iter().map(row).collect()
    }

    fn drains(&self, now_ms: u64) -> Vec<StoreAge> {
        // A drained node that returns without its data leaves a store that is being decommissioned.
        let drained = self.stores.values().filter(|it| it.state == StoreState::Draining);
        let age = |store: StoreId| {
            let age_ms = now_ms.saturating_sub(*self.drained_ms.get(&store)?);
            Some(StoreAge { store: store.get(), age_ms })
        };
        drained.filter_map(|it| age(it.id)).collect()
    }

    fn lapsed_cursors(&self, now_ms: u64) -> Vec<LapsedCursor> {
        let all = self.cursors.iter().map(|(name, row)| self.describe(name, row, now_ms));
        let mut lapsed: Vec<_> = all
            .filter(|it| it.expired || it.lag_ms > it.max_lag_ms)
            .map(|it| LapsedCursor {
                name: it.name,
                lag_ms: it.lag_ms,
                max_lag_ms: it.max_lag_ms,
                expired: it.expired,
            })
            .collect();
        lapsed.sort_by_key(|it| !is_chain_cursor(&it.name));
        lapsed.truncate(LAPSED_MAX);
        lapsed
    }
}

impl PlacementDriver {
    /// Adds the risks to `report`, if this node is the placement leader.
    #[doc(hidden)]
    pub fn report_risks(&self, report: &mut NodeReport) {
        let Some(gc) = self.gc_status() else { return };
        let now_ms = self.time_ms();
        let blocking = gc.holds.into_iter().filter(|hold| hold.blocking);
        report.blocking_holds = blocking
            .map(|hold| BlockingHold {
                age_ms: now_ms.saturating_sub(Timestamp(hold.ts).physical_ms()),
                kind: hold.kind,
                name: hold.name,
                expires_in_ms: hold.expires_in_ms,
            })
            .collect();
        let placement = self.group_replica().map(|replica| replica.descriptor());
        let found = self.with_state(|state| {
            (state.critical_zones(placement.as_deref()), state.lapsed_cursors(now_ms))
        });
        (report.critical_zones, report.lapsed_cursors) = found.unwrap_or_default();
        report.drains = self.with_state(|state| state.drains(now_ms)).unwrap_or_default();
        let now = self.parts().runtime.now();
        let loops = self.with_state(|state| state.restart_loops.current(now)).unwrap_or_default();
        for (store, length) in loops {
            let age_ms = length.as_millis() as u64;
            report.restart_loops.push(StoreAge { store: store.get(), age_ms });
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::ReplicaRole::{Incoming, Learner, Outgoing, Voter};
    use cribwork_types::{ReplicaDescriptor, ReplicaId, ReplicaRole};

    use super::*;

    /// The critical zones of a range with these replicas. An empty zone is none.
    fn critical(replicas: &[(&'static str, ReplicaRole)]) -> Vec<&'static str> {
        let (mut range, mut zones) = (RangeDescriptor::default(), BTreeMap::new());
        for (id, (zone, role)) in (1..).zip(replicas) {
            let store = StoreId(id);
            range.replicas.push(ReplicaDescriptor { id: ReplicaId(id), store, role: *role });
            zones.extend((!zone.is_empty()).then_some((store, *zone)));
        }
        critical_zones(&Layout::of(&range, None), &zones).into_iter().collect()
    }

    #[test]
    fn a_zone_is_critical_with_half_of_the_voters() {
        let of_voters = |zones: &[&'static str]| {
            critical(&zones.iter().map(|zone| (*zone, Voter)).collect::<Vec<_>>())
        };
        assert_eq!(of_voters(&["a", "b", "c"]), [""; 0]);
        assert_eq!(of_voters(&["a", "a", "b"]), ["a"]);
        assert_eq!(of_voters(&["a", "a", "b", "b"]), ["a", "b"]);
        assert_eq!(of_voters(&["a", "a", "b", "b", "c"]), [""; 0]);
        assert_eq!(of_voters(&["", "", "b"]), [""; 0]);
        assert_eq!(of_voters(&["a"]), [""; 0]);
    }

    #[test]
    fn a_move_within_a_zone_does_not_make_it_critical() {
        let others = [("b", Voter), ("c", Voter)];
        for moving in [[("a", Voter), ("a", Learner)], [("a", Outgoing), ("a", Incoming)]] {
            assert_eq!(critical(&[others, moving].concat()), [""; 0], "{moving:?}");
        }
        assert_eq!(critical(&[others, [("a", Outgoing), ("b", Incoming)]].concat()), ["b"]);
    }
}
