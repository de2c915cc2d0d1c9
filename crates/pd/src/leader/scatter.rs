//! Tracks the ranges that administrators and clients want scattered across the stores before load arrives.
//!
//! Clients submit the ranges of one table one after another, so ranges that have settled are remembered for a while and
//! counted together with later ones. Until a range has settled, the balance schedulers do not move it: they count all
//! ranges, and would undo the scatter. This state is in memory only. After a change of placement leader, callers must
//! repeat their requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{
    COPYSETS, Decision, HOT_RANGES, LEADER_BALANCE, REPLICA_BALANCE, SCATTER,
};
use cribwork_proto::cribwork::admin::{Progress, ScatterRequest};
use cribwork_rpc::ServerError;
use cribwork_types::RangeId;

use super::PlacementDriver;
use super::admin_ops::{done, in_progress};
use super::plan::ScatterGroup;
use super::state::LeaderState;

/// How long a range stays on the list. A range that has not settled by then has nowhere to go.
const ENTRY_TTL: Duration = Duration::from_secs(600);
/// Maximum number of ranges that clients have put on the list. The directory bounds those of [`ADMIN_GROUP`].
const RANGES_MAX: usize = 65_536;
/// Maximum length of a group's name, in bytes.
const GROUP_BYTES_MAX: usize = 256;
/// Maximum number of groups per scheduling pass. Each costs a scan of the list.
const GROUPS_PER_PASS: usize = 4;
/// The single group for admin requests. A later request replaces the earlier one.
const ADMIN_GROUP: &str = "ordered by people";

/// A range on the list.
#[derive(Debug)]
struct Entry {
    /// Ranges of one group are counted together.
    group: Arc<str>,
    /// When the entry expires, by the runtime clock.
    until: Duration,
    /// The range has settled: it is counted, but no longer moved.
    settled: bool,
}

/// The ranges that are being scattered, or recently were.
#[derive(Debug, Default)]
pub(super) struct Scattering {
    ranges: BTreeMap<RangeId, Entry>,
    /// The group that was scheduled last.
    last: Arc<str>,
}

impl Scattering {
    fn add(
        &mut self,
        group: &str,
        ranges: &BTreeSet<RangeId>,
        now: Duration,
    ) -> Result<(), ServerError> {
        if group.len() > GROUP_BYTES_MAX {
            let why = format!("the group name is longer than {GROUP_BYTES_MAX} bytes");
            return Err(ServerError::Invalid(why));
        }
        self.ranges.retain(|_, entry| entry.until > now);
        let new = ranges.iter().filter(|range| !self.ranges.contains_key(range)).count();
        let of_clients = self.ranges.values().filter(|entry| &*entry.group != ADMIN_GROUP).count();
        if group != ADMIN_GROUP && of_clients + new > RANGES_MAX {
            return Err(ServerError::Busy { what: "the list of ranges to be scattered" });
        }
        let group: Arc<str> = group.into();
        for range in ranges {
            let entry = Entry { group: group.clone(), until: now + ENTRY_TTL, settled: false };
            self.ranges.insert(*range, entry);
        }
        Ok(())
    }

    /// True if `range` is on the list and has not settled.
    pub(super) fn moves(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_some_and(|entry| !entry.settled)
    }

    /// True if a balance scheduler's decision would move a range that is being scattered.
    pub(super) fn forbids(&self, decision: &Decision) -> bool {
        let balances = [REPLICA_BALANCE, LEADER_BALANCE, HOT_RANGES, COPYSETS];
        balances.contains(&decision.scheduler) && self.moves(decision.subject)
    }

    /// The next groups with unsettled ranges, in round-robin order.
    fn next_groups(&mut self) -> Vec<Arc<str>> {
        let moving = self.ranges.values().filter(|entry| !entry.settled);
        let groups: BTreeSet<Arc<str>> = moving.map(|entry| entry.group.clone()).collect();
        let later = groups.iter().filter(|group| **group > self.last);
        let earlier = groups.iter().filter(|group| **group <= self.last);
        let next: Vec<_> = later.chain(earlier).take(GROUPS_PER_PASS).cloned().collect();
        if let Some(last) = next.last() {
            self.last = last.clone();
        }
        next
    }

    /// The settled or the unsettled ranges of a group.
    fn of(&self, group: &Arc<str>, settled: bool) -> BTreeSet<RangeId> {
        let ranges = self.ranges.iter();
        let wanted = ranges.filter(|(_, entry)| entry.group == *group && entry.settled == settled);
        wanted.map(|(range, _)| *range).collect()
    }

    /// Drops the expired entries, and returns the groups for this pass.
    pub(super) fn due(&mut self, now: Duration) -> Vec<ScatterGroup> {
        self.ranges.retain(|_, entry| entry.until > now);
        let groups = self.next_groups();
        let ranges = |it| ScatterGroup { moving: self.of(it, false), settled: self.of(it, true) };
        groups.iter().map(ranges).collect()
    }

    /// Records that these ranges have settled.
    pub(super) fn settle(&mut self, ranges: &[RangeId]) {
        for range in ranges {
            if let Some(entry) = self.ranges.get_mut(range) {
                entry.settled = true;
            }
        }
    }
}

impl LeaderState {
    fn begin_scatter(&mut self, ranges: &[u64], now: Duration) -> Result<Progress, ServerError> {
        let map = self.directory.map();
        let ranges: BTreeSet<RangeId> = match ranges {
            [] => map.iter().map(|entry| entry.descriptor.id).collect(),
            ranges => ranges.iter().copied().map(RangeId).collect(),
        };
        if let Some(range) = ranges.iter().find(|range| map.get_by_id(**range).is_none()) {
            return Err(ServerError::NotFound(format!("range {range}")));
        }
        let listed = &mut self.scattering.ranges;
        listed.retain(|range, entry| &*entry.group != ADMIN_GROUP || ranges.contains(range));
        self.scattering.add(ADMIN_GROUP, &ranges, now)?;
        self.schedule_at = now;
        Ok(in_progress(format!("ranges to be scattered: {}", ranges.len())))
    }

    fn watch_scatter(&self) -> Result<Progress, ServerError> {
        let entry = self.scattering.ranges.iter().filter(|(_, entry)| &*entry.group == ADMIN_GROUP);
        let entry: Vec<_> = entry.collect();
        if entry.is_empty() {
            let why = "nothing is being scattered any more: the request timed out, or the \
                       placement leader changed";
            return Err(ServerError::Invalid(why.to_owned()));
        }
        // A range that was merged away in the meantime never settles.
        let there = |range: &RangeId| self.directory.map().get_by_id(*range).is_some();
        match entry.iter().filter(|(range, entry)| !entry.settled && there(range)).count() {
            0 => Ok(done("the ranges are spread as evenly as possible".to_owned())),
            left => Ok(in_progress(format!("ranges still being scattered: {left}"))),
        }
    }
}

impl PlacementDriver {
    /// Starts scattering ranges, or reports the progress.
    pub(crate) fn scatter(&self, request: &ScatterRequest) -> Result<Progress, ServerError> {
        let now = self.parts().runtime.now();
        let progress = self.with_state(|state| match request.watch {
            true => state.watch_scatter(),
            false => state.begin_scatter(&request.ranges, now),
        })?;
        self.leader_changed();
        progress
    }

    /// Lists ranges to be scattered away from each other and from the earlier ranges of `group`. They need not be in
    /// the directory yet.
    pub(crate) fn scatter_group(
        &self,
        group: &str,
        ranges: &BTreeSet<RangeId>,
    ) -> Result<(), ServerError> {
        let now = self.parts().runtime.now();
        self.with_state(|state| {
            state.schedule_at = now;
            state.scattering.add(group, ranges, now)
        })??;
        self.leader_changed();
        Ok(())
    }

    /// The scatter scheduler if the range is being scattered, or else the scheduler whose operator is changing it.
    pub(crate) fn changed_by(&self, range: RangeId) -> Result<Option<&'static str>, ServerError> {
        self.with_state(|state| {
            if state.scattering.moves(range) && state.directory.map().get_by_id(range).is_some() {
                return Some(SCATTER);
            }
            let mut running = state.operators.iter();
            let found = running.find(|it| it.operator.ranges().any(|changed| changed == range));
            found.map(|running| running.scheduler)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_are_limited_in_the_number_of_ranges() {
        let (mut list, now) = (Scattering::default(), Duration::ZERO);
        let ranges = |ids: std::ops::Range<u64>| ids.map(RangeId).collect::<BTreeSet<_>>();
        list.add(ADMIN_GROUP, &ranges(0..100_000), now).unwrap();
        list.add("table", &ranges(100_000..100_010), now).unwrap();
        let refused = list.add("table", &ranges(200_000..300_000), now);
        assert!(matches!(refused, Err(ServerError::Busy { .. })));
    }
}
