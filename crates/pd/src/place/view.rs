//! Looking things up in the leader's tables.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::StoreState;
use cribwork_proto::cribwork::monitor::PlacementFigures;
use cribwork_router::RangeEntry;
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, ReplicaDescriptor, StoreId, key};

use super::Place;
use super::lead::Lead;
use super::schedule::DOWN_AFTER;
use cribwork_rpc::{ServerError, StoreInfo};

/// For how long the same voter is named for a range without a leader, seconds.
const HEIR_TURN_S: u64 = 2;

/// How long a new leader waits for a store that it does not hear otherwise: a little over one heartbeat period.
const FIRST_HEARTBEAT_WITHIN: Duration = Duration::from_millis(1200);
/// Pause between two checks for those heartbeats.
const HEARTBEAT_POLL: Duration = Duration::from_millis(20);

/// What the leader has found by asking the stores. It changes what is reported, not what is scheduled.
#[derive(Debug, Default)]
pub struct Findings {
    /// Stores that send heartbeats, but do not answer at their addresses.
    pub(crate) unreachable: BTreeSet<StoreId>,
    /// Voters that do not keep up with their leaders.
    pub(crate) lagging: BTreeSet<(RangeId, StoreId)>,
}

/// A range as the directory knows it.
#[derive(Clone, Debug)]
pub struct RangeRow {
    pub(crate) descriptor: Arc<RangeDescriptor>,
    /// On a live store, or none.
    pub(crate) leader: Option<ReplicaDescriptor>,
    /// Without a leader: a voter on a live store, which campaigns first for whom somebody asks.
    pub(crate) heir: Option<ReplicaDescriptor>,
    pub(crate) size_bytes: u64,
    /// Voters that do not work, and voters that there should be.
    pub(crate) missing: usize,
}

impl RangeRow {
    /// The word shown to people and scripts.
    pub(crate) fn state(&self) -> &'static str {
        match (self.leader, self.missing) {
            (None, _) => "leaderless",
            (Some(_), 0) => "ok",
            (Some(_), _) => "under_replicated",
        }
    }
}

/// A store as the registry knows it.
#[derive(Clone, Debug)]
pub struct StoreRow {
    pub(crate) info: StoreInfo,
    /// It was heard of a moment ago.
    pub(crate) is_live: bool,
    /// It is live, but does not answer at its address.
    pub(crate) is_unreachable: bool,
    pub(crate) leaders: u64,
    pub(crate) replicas: u64,
    pub(crate) used_bytes: u64,
    pub(crate) capacity_bytes: u64,
    pub disk_full: bool,
}

fn row(lead: &Lead, entry: &RangeEntry, now: Duration) -> RangeRow {
    let up = |store| lead.hears(store, now);
    let descriptor = entry.descriptor.clone();
    let broken = descriptor.voters().filter(|it| !lead.works(descriptor.id, it.store, now)).count();
    let missing = broken + lead.lacking(descriptor.voters().count());
    let size_bytes = lead.sizes.get(&descriptor.id).copied().unwrap_or_default();
    let leader = entry.leader.filter(|leader| up(leader.store));
    let heir = match leader {
        Some(_) => None,
        // In turns: one may be unable to win. By range, too, so that no store gets them all.
        None => {
            let mut live: Vec<_> = descriptor.voters().filter(|it| up(it.store)).collect();
            // A new placement leader has heard no store yet, and client-go fails on a scan without any leader.
            if live.is_empty() && now < lead.since + DOWN_AFTER {
                live = descriptor.voters().collect();
            }
            let turn = (now.as_secs() / HEIR_TURN_S).wrapping_add(descriptor.id.get()) as usize
                % live.len().max(1);
            live.get(turn).copied()
        }
    };
    RangeRow { descriptor, leader, heir, size_bytes, missing }
}

impl Lead {
    /// True if a range can count on its replica on `store`.
    fn works(&self, range: RangeId, store: StoreId, now: Duration) -> bool {
        let differs = self.differing.get(&range).is_some_and(|it| it.replica.store == store);
        self.hears(store, now)
            && !self.findings.unreachable.contains(&store)
            && !self.findings.lagging.contains(&(range, store))
            && !differs
    }

    /// How many voters a range lacks that has `voters`.
    fn lacking(&self, voters: usize) -> usize {
        let gone = |info: &&StoreInfo| info.state != StoreState::Decommissioned;
        let stores = self.stores.values().filter(gone).count();
        wanted_voters(self.settings.replication_factor().get(), stores).saturating_sub(voters)
    }
}

/// No more than there are stores, and not two on the way to more: two voters fail twice as often as one.
fn wanted_voters(factor: usize, stores: usize) -> usize {
    match factor.min(stores) {
        2 if factor > 2 => 1,
        voters => voters,
    }
}

impl Place {
    fn look<T>(&self, find: impl FnOnce(&Lead, Duration) -> T) -> Result<T, ServerError> {
        let now = self.parts().runtime.now();
        self.with_lead(|lead| find(lead, now))
    }

    /// The range that holds an encoded key (the first one for the empty key).
    ///
    /// # Errors
    /// [`ServerError::DirectoryGap`] for a moment while the range is split.
    pub(crate) fn range_of(&self, encoded_key: &[u8]) -> Result<RangeRow, ServerError> {
        let find = |lead: &Lead, now| {
            lead.directory.map().get(encoded_key).map(|entry| row(lead, entry, now))
        };
        self.look(find)?.ok_or(ServerError::DirectoryGap)
    }

    /// The range before the one that holds a key.
    pub(crate) fn range_before(&self, encoded_key: &[u8]) -> Result<Option<RangeRow>, ServerError> {
        self.look(|lead, now| {
            lead.directory.map().previous(encoded_key).map(|entry| row(lead, entry, now))
        })
    }

    /// The range with this id.
    pub(crate) fn range_by_id(&self, id: RangeId) -> Result<Option<RangeRow>, ServerError> {
        self.look(|lead, now| lead.directory.map().get_by_id(id).map(|entry| row(lead, entry, now)))
    }

    /// Ranges that overlap `span`, in key order, at most `limit`.
    pub(crate) fn ranges(
        &self,
        span: &KeyRange,
        limit: usize,
    ) -> Result<Vec<RangeRow>, ServerError> {
        self.look(|lead, now| {
            let entries = lead.directory.map().scan(span, limit);
            entries.map(|entry| row(lead, entry, now)).collect()
        })
    }

    /// Ranges of the whole key space.
    pub(crate) fn all_ranges(&self) -> Result<Vec<RangeRow>, ServerError> {
        self.ranges(&KeyRange::all(), usize::MAX)
    }

    /// Where each store is and what it was told to do, by id. Costs the same for any number of ranges: every client asks
    /// when a store has died.
    pub fn store_infos(&self) -> Result<Vec<StoreInfo>, ServerError> {
        self.look(|lead, _| lead.stores.values().cloned().collect())
    }

    /// All stores, by id, with what they hold.
    pub fn stores(&self) -> Result<Vec<StoreRow>, ServerError> {
        self.look(|lead, now| {
            let mut led = std::collections::BTreeMap::<StoreId, u64>::new();
            for entry in lead.directory.map().iter() {
                if let Some(leader) = entry.leader.filter(|it| lead.hears(it.store, now)) {
                    *led.entry(leader.store).or_default() += 1;
                }
            }
            let store = |info: &StoreInfo| {
                let heard = lead.heard.get(&info.id).copied().unwrap_or_default();
                let info = StoreInfo { state: lead.state(info.id, now), ..info.clone() };
                let is_live = lead.hears(info.id, now);
                StoreRow {
                    is_live,
                    is_unreachable: is_live && lead.findings.unreachable.contains(&info.id),
                    leaders: led.get(&info.id).copied().unwrap_or_default(),
                    replicas: heard.replicas,
                    used_bytes: heard.used_bytes,
                    capacity_bytes: heard.capacity_bytes,
                    disk_full: heard.disk_full,
                    info,
                }
            };
            lead.stores.values().map(store).collect()
        })
    }

    /// True if this node leads placement and gets the heartbeats of `store`.
    pub fn hears(&self, store: StoreId) -> bool {
        self.look(|lead, now| lead.hears(store, now)).unwrap_or(false)
    }

    /// Returns once a new leader has had the time to hear all stores, and at once on other nodes. Before that,
    /// its tables would show running stores as down and their ranges as leaderless.
    pub async fn await_heartbeats(&self) {
        let is_awaited = |lead: &Lead, info: &StoreInfo, now| {
            let has_reported = lead.heard.get(&info.id).is_some_and(|heard| heard.full);
            let is_live = self.parts().multi.store_is_live(info.id);
            let limit = if is_live { DOWN_AFTER } else { FIRST_HEARTBEAT_WITHIN };
            // A store that has just registered is no more down than those of a new leader are.
            let since = lead.arrived.get(&info.id).copied().unwrap_or(lead.since);
            !has_reported && info.state != StoreState::Decommissioned && now < since + limit
        };
        let waits = |lead: &Lead, now| lead.stores.values().any(|it| is_awaited(lead, it, now));
        let runtime = &self.parts().runtime;
        let deadline = runtime.now() + DOWN_AFTER;
        while runtime.now() < deadline && self.look(waits).unwrap_or(false) {
            runtime.sleep(HEARTBEAT_POLL).await;
        }
    }

    /// Replaces what the last poll of the stores found.
    pub fn set_findings(&self, findings: Findings) -> Result<(), ServerError> {
        self.with_lead(|lead| lead.findings = findings)
    }

    /// The leader's part of a node's report.
    pub fn figures(&self) -> Result<PlacementFigures, ServerError> {
        self.look(|lead, now| {
            let factor = lead.settings.replication_factor().get();
            let mut figures = PlacementFigures {
                replication_factor: factor as u32,
                slow_sync_ms: lead.policy().slow_sync_ms,
                ..PlacementFigures::default()
            };
            for RangeEntry { descriptor, .. } in lead.directory.map().iter() {
                let voters = descriptor.voters().count();
                let heard = descriptor.voters().filter(|it| lead.hears(it.store, now)).count();
                figures.below_factor += u64::from(voters < factor);
                figures.without_quorum += u64::from(heard * 2 <= voters);
            }
            figures
        })
    }

    /// How many replicas each range shall have.
    pub(crate) fn replication_factor(&self) -> Result<usize, ServerError> {
        self.look(|lead, _| lead.settings.replication_factor().get())
    }

    /// Operators under way, and the physical part of the newest timestamp.
    pub(crate) fn running(&self) -> Result<(u64, u64), ServerError> {
        self.look(|lead, _| (lead.running.len() as u64, lead.tso.physical_ms()))
    }

    /// The garbage collection safe point.
    pub(crate) fn safe_point(&self) -> Result<u64, ServerError> {
        self.look(|lead, _| lead.safe_point)
    }
}

/// The encoded form of a user's key.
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
