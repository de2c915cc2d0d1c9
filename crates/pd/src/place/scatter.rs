//! Ranges that people and clients want apart from each other, before load comes to them.
//!
//! Clients name ranges of one table one after the other, so those that have come to rest are remembered
//! for a while, and counted with the next ones. Until a range has come to rest, nobody moves it for the sake
//! of balance: that counts other ranges, and would undo it. All this is in memory only; after a change
//! of placement's leader, whoever waits asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{
    ClusterView, Decision, HOT_RANGES, LEADER_BALANCE, Operator, PlacementPolicy, REPLICA_BALANCE,
    SCATTER, scatter,
};
use cribwork_proto::cribwork::admin::{Progress, ScatterRequest};
use cribwork_types::RangeId;

use super::Place;
use super::lead::Lead;
use super::orders::{done, under_way};
use cribwork_rpc::ServerError;

/// How long a range is on the list: for what is not at rest by then, there is no room.
const PATIENCE: Duration = Duration::from_secs(600);
/// Ranges on the list.
const RANGES_MAX: usize = 65_536;
/// Bytes of a group's name.
const GROUP_BYTES_MAX: usize = 256;
/// Groups that one look is about: each costs a walk over all ranges.
const GROUPS_AT_ONCE: usize = 4;
/// The group of what people order. They have one: a later order takes the place of the one before.
const PEOPLE: &str = "ordered by people";

/// A range on the list.
#[derive(Debug)]
struct Asked {
    /// Ranges of one group are counted together.
    group: Arc<str>,
    /// Runtime clock.
    until: Duration,
    /// It has come to rest, and is only counted.
    rests: bool,
}

/// The list.
#[derive(Debug, Default)]
pub(super) struct Scattering {
    ranges: BTreeMap<RangeId, Asked>,
    /// The group that was looked at last.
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
            let why = format!("the name of a group has more than {GROUP_BYTES_MAX} bytes");
            return Err(ServerError::Invalid(why));
        }
        self.ranges.retain(|_, asked| asked.until > now);
        let new = ranges.iter().filter(|range| !self.ranges.contains_key(range)).count();
        if self.ranges.len() + new > RANGES_MAX {
            return Err(ServerError::Busy { what: "the list of ranges to be scattered" });
        }
        let group: Arc<str> = group.into();
        for range in ranges {
            let asked = Asked { group: group.clone(), until: now + PATIENCE, rests: false };
            self.ranges.insert(*range, asked);
        }
        Ok(())
    }

    /// True if `range` is on its way, or is about to be.
    pub(super) fn moves(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_some_and(|asked| !asked.rests)
    }

    /// True if a decision would move a range for the sake of balance that is being scattered.
    pub(super) fn forbids(&self, decision: &Decision) -> bool {
        let balances = [REPLICA_BALANCE, LEADER_BALANCE, HOT_RANGES];
        balances.contains(&decision.scheduler) && self.moves(decision.subject)
    }

    /// Some groups with ranges that are not at rest, in turns.
    fn next_groups(&mut self) -> Vec<Arc<str>> {
        let moving = self.ranges.values().filter(|asked| !asked.rests);
        let groups: BTreeSet<Arc<str>> = moving.map(|asked| asked.group.clone()).collect();
        let later = groups.iter().filter(|group| **group > self.last);
        let earlier = groups.iter().filter(|group| **group <= self.last);
        let next: Vec<_> = later.chain(earlier).take(GROUPS_AT_ONCE).cloned().collect();
        if let Some(last) = next.last() {
            self.last = last.clone();
        }
        next
    }

    /// Ranges of a group: those that are at rest, or the others.
    fn of(&self, group: &Arc<str>, rests: bool) -> BTreeSet<RangeId> {
        let ranges = self.ranges.iter();
        let wanted = ranges.filter(|(_, asked)| asked.group == *group && asked.rests == rests);
        wanted.map(|(range, _)| *range).collect()
    }
}

/// True if nothing keeps these ranges from moving for now: only then does it mean something that none does.
fn is_calm(view: &ClusterView, ranges: &BTreeSet<RangeId>) -> bool {
    let disturbs = |operator: &Operator| {
        matches!(operator, Operator::ChangeReplicas { .. })
            || operator.ranges().any(|range| ranges.contains(&range))
    };
    !view.operators.iter().any(disturbs) && view.recently_moved.is_disjoint(ranges)
}

impl Lead {
    /// What brings ranges on the list further apart now; its operators are in the view afterwards.
    pub(super) fn scatter(
        &mut self,
        view: &mut ClusterView,
        policy: &PlacementPolicy,
        now: Duration,
    ) -> Vec<Decision> {
        let scattering = &mut self.scattering;
        scattering.ranges.retain(|_, asked| asked.until > now);
        let mut all = Vec::new();
        for group in scattering.next_groups() {
            let (moving, resting) = (scattering.of(&group, false), scattering.of(&group, true));
            let decisions = scatter(view, policy, &moving, &resting);
            if decisions.is_empty() && is_calm(view, &moving) {
                // One that was split off a moment ago may not have been reported yet, and without a leader
                // none moves.
                let map = self.directory.map();
                let is_led =
                    |range: &&RangeId| map.get_by_id(**range).is_some_and(|it| it.leader.is_some());
                for range in moving.iter().filter(is_led) {
                    if let Some(asked) = scattering.ranges.get_mut(range) {
                        asked.rests = true;
                    }
                }
            }
            view.operators.extend(decisions.iter().filter_map(|decision| decision.operator));
            all.extend(decisions);
        }
        all
    }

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
        listed.retain(|range, asked| &*asked.group != PEOPLE || ranges.contains(range));
        self.scattering.add(PEOPLE, &ranges, now)?;
        self.schedule_at = now;
        Ok(under_way(format!("ranges to be scattered: {}", ranges.len())))
    }

    fn watch_scatter(&self) -> Result<Progress, ServerError> {
        let asked = self.scattering.ranges.iter().filter(|(_, asked)| &*asked.group == PEOPLE);
        let asked: Vec<_> = asked.collect();
        if asked.is_empty() {
            let why = "nothing is being scattered any more: it took too long, or placement has a new \
                       leader";
            return Err(ServerError::Invalid(why.to_owned()));
        }
        // One that was merged away meanwhile never comes to rest.
        let there = |range: &RangeId| self.directory.map().get_by_id(*range).is_some();
        match asked.iter().filter(|(range, asked)| !asked.rests && there(range)).count() {
            0 => Ok(done("the ranges are as far apart as they can be".to_owned())),
            left => Ok(under_way(format!("ranges that are not at rest yet: {left}"))),
        }
    }
}

impl Place {
    /// Begins to scatter ranges, or says how far that is.
    pub(crate) fn scatter(&self, ask: &ScatterRequest) -> Result<Progress, ServerError> {
        let now = self.parts().runtime.now();
        let progress = self.with_lead(|lead| match ask.watch {
            true => lead.watch_scatter(),
            false => lead.begin_scatter(&ask.ranges, now),
        })?;
        self.leader_changed();
        progress
    }

    /// Puts ranges on the list, to go apart from each other and from what `group` had there before. Nobody
    /// has to know them yet.
    pub(crate) fn scatter_group(
        &self,
        group: &str,
        ranges: &BTreeSet<RangeId>,
    ) -> Result<(), ServerError> {
        let now = self.parts().runtime.now();
        self.with_lead(|lead| {
            lead.schedule_at = now;
            lead.scattering.add(group, ranges, now)
        })??;
        self.leader_changed();
        Ok(())
    }

    /// Whether a range is being scattered; else the scheduler whose operator changes it, if one does.
    pub(crate) fn changed_by(&self, range: RangeId) -> Result<Option<&'static str>, ServerError> {
        self.with_lead(|lead| {
            if lead.scattering.moves(range) && lead.directory.map().get_by_id(range).is_some() {
                return Some(SCATTER);
            }
            let mut running = lead.running.iter();
            let found = running.find(|it| it.operator.ranges().any(|changed| changed == range));
            found.map(|running| running.scheduler)
        })
    }
}
