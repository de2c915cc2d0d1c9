//! Lookups of ranges and stores in the placement leader's state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{Layout, Rule, StoreState};
use cribwork_proto::cribwork::monitor::PlacementFigures;
use cribwork_router::RangeEntry;
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{
    KeyRange, RangeDescriptor, RangeId, ReplicaDescriptor, StoreId, Timestamp, key,
};

use super::PlacementDriver;
use super::state::LeaderState;
use super::view::DOWN_AFTER;

/// The ranges that a listing reads each time that it holds the lock.
const RANGES_PER_LOCK: usize = 512;

/// How long the same voter is suggested as leader of a leaderless range, in seconds.
const FALLBACK_ROTATION_S: u64 = 2;

/// How long a new leader waits for a store that store liveness does not report as live: a little over one heartbeat
/// period.
const FIRST_HEARTBEAT_WITHIN: Duration = Duration::from_millis(1200);
/// Pause between two checks for those heartbeats.
const HEARTBEAT_POLL: Duration = Duration::from_millis(20);

/// A store that lags in this many ranges is catching up. A few replicas may be stuck for reasons of their own.
const CATCHING_UP_RANGES_MIN: usize = 8;

/// What the placement leader found by polling the stores. It affects status reports, and delays leader balance.
#[derive(Debug, Default)]
pub struct PollFindings {
    /// Stores that send heartbeats, but do not respond at their advertised addresses.
    pub unreachable: BTreeSet<StoreId>,
    /// Voters that lag behind their leaders.
    pub lagging: BTreeSet<(RangeId, StoreId)>,
}

impl PollFindings {
    pub(super) fn catching_up(&self) -> BTreeSet<StoreId> {
        let mut counts = BTreeMap::<StoreId, usize>::new();
        for (_, store) in &self.lagging {
            *counts.entry(*store).or_default() += 1;
        }
        counts.retain(|_, count| *count >= CATCHING_UP_RANGES_MIN);
        counts.into_keys().collect()
    }
}

/// A range's entry in the directory, with its health.
#[derive(Clone, Debug)]
pub(crate) struct RangeSummary {
    pub(crate) descriptor: Arc<RangeDescriptor>,
    /// The leader, if it is on a live store.
    pub(crate) leader: Option<ReplicaDescriptor>,
    /// If there is no leader, a voter on a live store to send clients to. A request makes its range campaign first.
    pub(crate) fallback: Option<ReplicaDescriptor>,
    pub(crate) size_bytes: u64,
    /// The number of unhealthy voters, plus the voters missing from the replication factor.
    pub(crate) missing: usize,
}

impl RangeSummary {
    /// The replica that clients are told is the leader. They need one, so a range whose leader is missing or has just
    /// crashed names another voter, which holds their requests until the election ends.
    pub(crate) fn first_contact(
        &self,
        has_crashed: impl Fn(StoreId) -> bool,
    ) -> Option<ReplicaDescriptor> {
        let preferred = self.leader.or(self.fallback)?;
        let mut candidates = std::iter::once(preferred).chain(self.descriptor.voters());
        candidates.find(|it| !has_crashed(it.store)).or(Some(preferred))
    }

    /// The state as shown by the admin API.
    pub(crate) fn state(&self) -> &'static str {
        match (self.leader, self.missing) {
            (None, _) => "leaderless",
            (Some(_), 0) => "ok",
            (Some(_), _) => "under_replicated",
        }
    }
}

/// A store's registration, with its statistics.
#[derive(Clone, Debug)]
pub struct StoreSummary {
    pub(crate) info: StoreInfo,
    /// A heartbeat arrived recently.
    pub(crate) is_live: bool,
    /// The store is live, but does not respond at its address.
    pub(crate) is_unreachable: bool,
    pub(crate) leaders: u64,
    pub(crate) replicas: u64,
    pub(crate) used_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// The store rejects new data because its disk is full.
    pub disk_full: bool,
}

fn row(state: &LeaderState, entry: &RangeEntry, now: Duration) -> RangeSummary {
    let up = |store| state.store_is_live(store, now);
    let descriptor = entry.descriptor.clone();
    let broken =
        descriptor.voters().filter(|it| !state.works(descriptor.id, it.store, now)).count();
    let rule = state.directory.rules().of(&descriptor);
    let missing = broken + state.lacking(descriptor.voters().count(), rule);
    let size_bytes = state.sizes.get(&descriptor.id).copied().unwrap_or_default();
    let leader = entry.leader.filter(|leader| up(leader.store));
    let fallback = match leader {
        Some(_) => None,
        // Rotate over time, because a voter may be unable to win. Offset by range, so that no store gets all ranges.
        None => {
            let mut live: Vec<_> = descriptor.voters().filter(|it| up(it.store)).collect();
            // A new placement leader has no heartbeats yet, and client-go fails on a scan without any leader.
            if live.is_empty() && now < state.took_over_at + DOWN_AFTER {
                live = descriptor.voters().collect();
            }
            let turn = (now.as_secs() / FALLBACK_ROTATION_S).wrapping_add(descriptor.id.get())
                as usize
                % live.len().max(1);
            live.get(turn).copied()
        }
    };
    RangeSummary { descriptor, leader, fallback, size_bytes, missing }
}

impl LeaderState {
    /// True if the replica of `range` on `store` is healthy.
    fn works(&self, range: RangeId, store: StoreId, now: Duration) -> bool {
        let differs = self.inconsistent.get(&range).is_some_and(|it| it.replica.store == store);
        self.store_is_live(store, now)
            && !self.findings.unreachable.contains(&store)
            && !self.findings.lagging.contains(&(range, store))
            && !differs
    }

    /// How many more voters a range with `voters` voters needs under `rule`.
    fn lacking(&self, voters: usize, rule: Option<&Rule>) -> usize {
        let remains = |info: &&StoreInfo| info.state != StoreState::Decommissioned;
        let stores = self.stores.values().filter(remains).count();
        let factor = self.settings.replication_factor().get();
        wanted_voters(factor.max(rule.map_or(0, Rule::voter_count)), stores).saturating_sub(voters)
    }
}

/// The replication factor, limited by the number of stores. Two stores on the way to a higher factor get one voter,
/// because two voters lose quorum twice as often as one.
fn wanted_voters(factor: usize, stores: usize) -> usize {
    match factor.min(stores) {
        2 if factor > 2 => 1,
        voters => voters,
    }
}

impl PlacementDriver {
    fn query<T>(&self, f: impl FnOnce(&LeaderState, Duration) -> T) -> Result<T, ServerError> {
        let now = self.parts().runtime.now();
        self.with_state(|state| f(state, now))
    }

    /// The range that contains an encoded key. The empty key gives the first range.
    ///
    /// # Errors
    /// [`ServerError::DirectoryGap`], briefly, while the range is being split.
    pub(crate) fn range_of(&self, encoded_key: &[u8]) -> Result<RangeSummary, ServerError> {
        let f = |state: &LeaderState, now| {
            state.directory.map().get(encoded_key).map(|entry| row(state, entry, now))
        };
        self.query(f)?.ok_or(ServerError::DirectoryGap)
    }

    /// The range before the one that contains a key.
    pub(crate) fn range_before(
        &self,
        encoded_key: &[u8],
    ) -> Result<Option<RangeSummary>, ServerError> {
        self.query(|state, now| {
            state.directory.map().previous(encoded_key).map(|entry| row(state, entry, now))
        })
    }

    /// The range with this id.
    pub(crate) fn range_by_id(&self, id: RangeId) -> Result<Option<RangeSummary>, ServerError> {
        self.query(|state, now| {
            state.directory.map().get_by_id(id).map(|entry| row(state, entry, now))
        })
    }

    /// Ranges that overlap `span`, in key order, at most `limit`.
    pub(crate) fn ranges(
        &self,
        span: &KeyRange,
        limit: usize,
    ) -> Result<Vec<RangeSummary>, ServerError> {
        let mut ranges: Vec<RangeSummary> = Vec::new();
        self.visit_ranges(span, limit, |range| {
            // A merge since the last batch may have absorbed its last ranges.
            let start = &range.descriptor.span.start;
            while ranges.pop_if(|last| last.descriptor.span.end > *start).is_some() {}
            ranges.push(range);
        })?;
        Ok(ranges)
    }

    /// Calls `visit` with the ranges that overlap `span`, in key order, at most `limit` times. It holds the lock for one
    /// batch at a time, and not during `visit`, so the directory may change in between.
    pub(crate) fn visit_ranges(
        &self,
        span: &KeyRange,
        mut limit: usize,
        mut visit: impl FnMut(RangeSummary),
    ) -> Result<(), ServerError> {
        let mut rest = span.clone();
        loop {
            let batch: Vec<RangeSummary> = self.query(|state, now| {
                let entries = state.directory.map().scan(&rest, limit.min(RANGES_PER_LOCK));
                entries.map(|entry| row(state, entry, now)).collect()
            })?;
            limit -= batch.len();
            let end = batch.get(RANGES_PER_LOCK - 1).map(|last| last.descriptor.span.end.clone());
            batch.into_iter().for_each(&mut visit);
            match end.filter(|end| !end.is_empty() && rest.contains(end)) {
                Some(end) if limit > 0 => rest.start = end,
                _ => return Ok(()),
            }
        }
    }

    /// The load of the busiest ranges, and the size at which a range is split.
    pub(crate) fn hottest_and_split_size(&self) -> Result<(BTreeMap<u64, u64>, u64), ServerError> {
        self.query(|state, _| {
            let loads = state.heat.hottest().iter().map(|(range, load)| (range.get(), *load));
            (loads.collect(), state.settings.split_size_bytes())
        })
    }

    /// The numbers of all ranges, of the under-replicated ones, and of the leaderless ones.
    pub(crate) fn range_counts(&self) -> Result<(u64, u64, u64), ServerError> {
        self.query(|state, now| {
            let (directory, findings) = (&state.directory, &state.findings);
            let is_live = |store| state.store_is_live(store, now);
            let is_short = |layout: &Layout| {
                let fails =
                    |store: &StoreId| !is_live(*store) || findings.unreachable.contains(store);
                let rule = layout.rule().map(|at| &directory.rules().all()[at]);
                layout.voters().iter().any(fails) || state.lacking(layout.voters().len(), rule) > 0
            };
            // Only these ranges can be worse off than their layouts.
            let lagging = findings.lagging.iter().map(|(range, _)| range);
            let suspects: BTreeSet<&RangeId> = lagging.chain(state.inconsistent.keys()).collect();
            let suspects = suspects.into_iter().filter_map(|id| directory.map().get_by_id(*id));
            let worse = suspects.filter(|entry| {
                row(state, entry, now).missing > 0
                    && !is_short(&Layout::under(directory.rules(), &entry.descriptor, None))
            });
            let under_replicated = directory.count(is_short) + worse.count() as u64;
            let leaderless = directory.count(|layout| !layout.leader().is_some_and(is_live));
            (directory.map().len() as u64, under_replicated, leaderless)
        })
    }

    /// The address and administrative state of each store, ordered by id. The cost is independent of the number of
    /// ranges, which matters because every client calls this when a store dies.
    pub fn store_infos(&self) -> Result<Vec<StoreInfo>, ServerError> {
        self.query(|state, _| state.stores.values().cloned().collect())
    }

    /// All stores with their statistics, ordered by id.
    pub fn stores(&self) -> Result<Vec<StoreSummary>, ServerError> {
        self.query(|state, now| {
            let mut led = BTreeMap::<StoreId, u64>::new();
            for (layout, ranges) in state.directory.layouts() {
                if let Some(leader) = layout.leader().filter(|it| state.store_is_live(*it, now)) {
                    *led.entry(leader).or_default() += ranges;
                }
            }
            let store = |info: &StoreInfo| {
                let stats = state.store_stats.get(&info.id).copied().unwrap_or_default();
                let info = StoreInfo { state: state.store_state(info.id, now), ..info.clone() };
                let is_live = state.store_is_live(info.id, now);
                StoreSummary {
                    is_live,
                    is_unreachable: is_live && state.findings.unreachable.contains(&info.id),
                    leaders: led.get(&info.id).copied().unwrap_or_default(),
                    replicas: stats.replicas,
                    used_bytes: stats.used_bytes,
                    capacity_bytes: stats.capacity_bytes,
                    disk_full: stats.disk_full,
                    info,
                }
            };
            state.stores.values().map(store).collect()
        })
    }

    /// True if this node is the placement leader and has a recent heartbeat from `store`.
    pub fn store_is_live(&self, store: StoreId) -> bool {
        self.query(|state, now| state.store_is_live(store, now)).unwrap_or(false)
    }

    /// Waits until a new leader has had time to receive a heartbeat from every store. Until then, it would show running
    /// stores as down and their ranges as leaderless, and cancel orders that need them. Returns at once on other nodes.
    pub async fn await_heartbeats(&self) {
        let is_awaited = |state: &LeaderState, info: &StoreInfo, now| {
            let has_reported =
                state.store_stats.get(&info.id).is_some_and(|stats| stats.fully_reported);
            let is_live = self.parts().multi.store_is_live(info.id);
            let limit = if is_live { DOWN_AFTER } else { FIRST_HEARTBEAT_WITHIN };
            // A newly registered store gets the same grace period.
            let since = state.registered_at.get(&info.id).copied().unwrap_or(state.took_over_at);
            !has_reported && info.state != StoreState::Decommissioned && now < since + limit
        };
        let waits =
            |state: &LeaderState, now| state.stores.values().any(|it| is_awaited(state, it, now));
        let runtime = &self.parts().runtime;
        let deadline = runtime.now() + DOWN_AFTER;
        while runtime.now() < deadline && self.query(waits).unwrap_or(false) {
            runtime.sleep(HEARTBEAT_POLL).await;
        }
    }

    /// Replaces the results of the last poll of the stores.
    pub fn set_findings(&self, findings: PollFindings) -> Result<(), ServerError> {
        self.with_state(|state| state.findings = findings)
    }

    /// The placement leader's part of a node's health report.
    pub fn figures(&self) -> Result<PlacementFigures, ServerError> {
        let now_ms = self.parts().clock.now_ms();
        self.query(|state, now| {
            let factor = state.settings.replication_factor().get();
            let mut figures = PlacementFigures {
                replication_factor: factor as u32,
                slow_sync_ms: state.policy().slow_sync_ms,
                safe_point_age_ms: match Timestamp(state.safe_point).physical_ms() {
                    0 => 0,
                    at_ms => state.tso.physical_ms().saturating_sub(at_ms),
                },
                gc_life_time_ms: state.life_time(now, now_ms).as_millis() as u64,
                ..PlacementFigures::default()
            };
            for (layout, ranges) in state.directory.layouts() {
                let voters = layout.voters().len();
                let live =
                    layout.voters().iter().filter(|it| state.store_is_live(**it, now)).count();
                figures.below_factor += ranges * u64::from(voters < factor);
                figures.without_quorum += ranges * u64::from(live * 2 <= voters);
            }
            figures
        })
    }

    /// The configured number of replicas per range.
    pub(crate) fn replication_factor(&self) -> Result<usize, ServerError> {
        self.query(|state, _| state.settings.replication_factor().get())
    }

    /// The number of running operators, and the physical part of the newest timestamp.
    pub(crate) fn running(&self) -> Result<(u64, u64), ServerError> {
        self.query(|state, _| (state.operators.len() as u64, state.tso.physical_ms()))
    }

    /// The GC safe point.
    pub(crate) fn safe_point(&self) -> Result<u64, ServerError> {
        self.query(|state, _| state.safe_point)
    }
}

/// Encodes a user key.
pub(crate) fn encoded(user_key: &[u8]) -> bytes::Bytes {
    bytes::Bytes::from(key::encode(user_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_wants_the_factor_as_far_as_the_stores_allow_but_never_two_of_three() {
        let wanted = |factor| [1, 2, 3, 4, 6].map(|stores| wanted_voters(factor, stores));
        assert_eq!(wanted(1), [1, 1, 1, 1, 1]);
        assert_eq!(wanted(3), [1, 1, 3, 3, 3]);
        assert_eq!(wanted(5), [1, 1, 3, 4, 5]);
    }
}
