//! Operations that administrators request: moving replicas, merging, draining, decommissioning and changing settings. A
//! long operation is started by one request, and then polled until it is done.

use std::time::Duration;

use bytes::Bytes;
use cribwork_placement::{Decision, Operator, Rule, StoreState};
use cribwork_proto::cribwork::admin::{
    MergeRequest, MoveReplicaRequest, Progress, Setting, SplitRangeRequest, SplitResponse,
};
use cribwork_router::can_merge;
use cribwork_rpc::ServerError;
use cribwork_types::namespace::Name;
use cribwork_types::{Feature, RangeId, ReplicaRole, StoreId, key, mutant};

use super::PlacementDriver;
use super::forward::forwarded;
use super::meta_storage;
use super::pauses::PAUSE_PREFIX;
use super::queries::RangeSummary;
use super::settings::rule_name;
use super::state::LeaderState;

/// The scheduler name of operators that an administrator requested.
pub(super) const ORDERED: &str = "ordered";

pub(super) fn done(text: String) -> Progress {
    Progress { done: true, text, other_range: 0 }
}

pub(super) fn in_progress(text: String) -> Progress {
    Progress { done: false, text, other_range: 0 }
}

impl PlacementDriver {
    /// Starts moving a replica, or reports the progress.
    pub(crate) fn move_replica(
        &self,
        request: &MoveReplicaRequest,
    ) -> Result<Progress, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let progress = self.with_state(|state| state.move_replica(request, now, wall_ms))?;
        self.leader_changed();
        progress
    }

    /// Starts merging a range with its right neighbour, or reports the progress.
    pub(crate) fn merge(&self, request: &MergeRequest) -> Result<Progress, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let (range, watched) = (RangeId(request.range), RangeId(request.watched));
        let progress = self.with_state(|state| match request.watched {
            0 => state.begin_merge(range, now, wall_ms),
            _ => state.watch_merge(range, watched),
        })?;
        self.leader_changed();
        progress
    }

    /// Asks a range's leader to split it at `bound`.
    pub(crate) async fn request_split(
        &self,
        row: &RangeSummary,
        bound: Bytes,
    ) -> Result<SplitResponse, ServerError> {
        let range = row.descriptor.id;
        let leaderless = cribwork_multiraft::RaftError::NotLeader { range, leader: None };
        let address = self.address(row.leader.ok_or(leaderless)?.store)?;
        let mut client = self.parts().peers.node_client(&address).await?;
        let request = SplitRangeRequest {
            cluster_id: self.cluster().get(),
            range_id: range.get(),
            conf_ver: row.descriptor.epoch.conf_ver,
            version: row.descriptor.epoch.version,
            bound,
        };
        let response = client.split_range(forwarded(self.cluster(), request)).await?.into_inner();
        Ok(SplitResponse { left: response.left, right: response.right })
    }

    /// Drains a store, or returns it to service. Reports how many leaders it still has.
    #[doc(hidden)]
    pub async fn drain(&self, store: StoreId, undo: bool) -> Result<Progress, ServerError> {
        let admin_state = self.admin_state(store)?;
        if admin_state == StoreState::Decommissioned
            || (admin_state == StoreState::Decommissioning && !undo)
        {
            let why = format!("store {store} is {}", admin_state.name());
            return Err(ServerError::Invalid(why));
        }
        if undo {
            self.set_state(store, StoreState::Up).await?;
            return Ok(done(format!("store {store} is in service")));
        }
        self.set_state(store, StoreState::Draining).await?;
        // A new placement leader knows a store's leaderships only from its first full report.
        let now = self.parts().runtime.now();
        let is_known = |state: &mut LeaderState| {
            state.store_stats.get(&store).is_some_and(|stats| stats.fully_reported)
                || state.is_silent(store, now)
        };
        if !self.with_state(is_known)? && !mutant!("drained-before-report") {
            return Ok(in_progress(format!("store {store} has not reported its ranges yet")));
        }
        let led = |state: &mut LeaderState| state.directory.count(|it| it.leader() == Some(store));
        // This node is the placement leader, since it serves the request.
        let leads_placement = store == self.parts().store && self.members().len() > 1;
        Ok(match self.with_state(led)? {
            0 if leads_placement => in_progress(format!("store {store} is the placement leader")),
            0 => done(format!("store {store} leads no ranges: it can be stopped")),
            count => in_progress(format!("store {store} leads {count} ranges")),
        })
    }

    /// Starts removing a store permanently, or reports how many replicas it still has.
    pub async fn decommission(&self, store: StoreId) -> Result<Progress, ServerError> {
        let admin_state = self.admin_state(store)?;
        if admin_state == StoreState::Decommissioned {
            return Ok(done(format!("store {store} is decommissioned: it can be stopped")));
        }
        if admin_state != StoreState::Decommissioning {
            let now = self.parts().runtime.now();
            let left = |state: &mut LeaderState| {
                let remains = |info: &&cribwork_rpc::StoreInfo| {
                    info.id != store && matches!(info.state, StoreState::Up | StoreState::Draining)
                };
                (state.stores.values().filter(remains).count(), state.stores_needed(store, now))
            };
            let (left, wanted) = self.with_state(left)?;
            if left < wanted {
                let why = format!(
                    "{left} other nodes cannot hold {wanted} replicas of each range: add a node first"
                );
                return Err(ServerError::Invalid(why));
            }
            self.set_state(store, StoreState::Decommissioning).await?;
        }
        let held = self.with_state(|state| state.directory.count(|it| it.includes(store)))?;
        let group = if self.members().contains(&store) { " and is a placement member" } else { "" };
        Ok(in_progress(format!("store {store} holds {held} replicas{group}")))
    }

    fn admin_state(&self, store: StoreId) -> Result<StoreState, ServerError> {
        let known = self.with_state(|state| match state.is_removed(store) {
            true => Some(StoreState::Decommissioned),
            false => state.stores.get(&store).map(|info| info.state),
        })?;
        known.ok_or_else(|| ServerError::NotFound(format!("store {store}")))
    }

    /// Returns the setting `key`, or all settings if `key` is empty. With a `value`, changes the setting first.
    pub async fn config(
        &self,
        key: &str,
        value: Option<&str>,
    ) -> Result<Vec<Setting>, ServerError> {
        if let Some(checker) = key.strip_prefix(PAUSE_PREFIX) {
            return Ok(vec![self.checker_pause(checker, value).await?]);
        }
        if let Some(name) = rule_name(key) {
            return Ok(vec![self.rule(&name, value).await?]);
        }
        if let Some(value) = value {
            let plan = |state: &LeaderState| {
                let settings = state.settings.with(key, value)?;
                Ok((vec![meta_storage::settings(settings.stored())], settings))
            };
            let now = self.parts().runtime.now();
            self.change(plan, move |state, settings| {
                state.settings = settings.clone();
                state.schedule_at = now;
            })
            .await?;
            self.leader_changed();
        }
        self.with_state(|state| {
            let mut settings = state.settings.list(key)?;
            if key.is_empty() {
                settings.extend(state.rule_settings());
            }
            Ok(settings)
        })?
    }
}

impl LeaderState {
    /// How many other stores must remain if `leaving` is decommissioned. The removal of a dead store costs no
    /// redundancy, so the ranges need only keep the voters that they have.
    fn stores_needed(&self, leaving: StoreId, now: Duration) -> usize {
        let of_rules = self.directory.rules().all().iter().map(Rule::voter_count);
        let wanted = of_rules.fold(self.settings.replication_factor().get(), usize::max);
        if !self.is_silent(leaving, now) {
            return wanted;
        }
        let of_ranges = self.directory.layouts().map(|(layout, _)| layout.voters().len());
        let of_group = self.group.iter().map(|group| group.descriptor.voters().count());
        of_ranges.chain(of_group).max().map_or(wanted, |most| most.min(wanted))
    }

    fn move_replica(
        &mut self,
        request: &MoveReplicaRequest,
        now: Duration,
        wall_ms: u64,
    ) -> Result<Progress, ServerError> {
        let (id, from, to) =
            (RangeId(request.range), StoreId(request.from_store), StoreId(request.to_store));
        let missing = || ServerError::NotFound(format!("range {id}"));
        let entry = self.directory.map().get_by_id(id).ok_or_else(missing)?;
        let voter = entry.descriptor.replica_on(to).filter(|it| it.role == ReplicaRole::Voter);
        let leaves = entry.descriptor.replica_on(from).is_some();
        let operator = Operator::ChangeReplicas { range: id, add: Some(to), remove: Some(from) };
        if let Some(running) = self.operators.iter().find(|it| it.operator.range() == id) {
            return match running.operator == operator {
                true => Ok(in_progress(format!("range {id}: {}", running.last_step))),
                false if request.watch => {
                    Ok(in_progress(format!("range {id}: waiting for another operator")))
                }
                false => Err(ServerError::Busy { what: "the operator queue of this range" }),
            };
        }
        if voter.is_some() && !leaves {
            return Ok(done(format!("range {id}: replica moved from store {from} to store {to}")));
        }
        if request.watch {
            let why = self.last_result(operator);
            return Err(ServerError::Invalid(format!("the replica did not move: {why}")));
        }
        if voter.is_some() || !leaves {
            let why = match leaves {
                true => format!("store {to} already holds a replica of range {id}"),
                false => format!("store {from} holds no replica of range {id}"),
            };
            return Err(ServerError::Invalid(why));
        }
        let is_learner = entry.descriptor.voters().all(|it| it.store != from);
        if is_learner && self.directory.rules().of(&entry.descriptor).is_some() {
            let why = format!("the replica on store {from} does not vote: change its rule instead");
            return Err(ServerError::Invalid(why));
        }
        if self.store_state(to, now) != StoreState::Up {
            let why = format!("store {to} is {}", self.store_state(to, now).name());
            return Err(ServerError::Invalid(why));
        }
        let decision = Decision {
            subject: id,
            scheduler: ORDERED,
            operator: Some(operator),
            chosen: Some(to),
            candidates: Vec::new(),
            summary: format!(
                "range {id}: move replica from store {from} to store {to}, on request"
            ),
        };
        self.begin(decision, now, wall_ms);
        self.schedule_at = now;
        Ok(in_progress(format!("range {id}: started")))
    }

    fn begin_merge(
        &mut self,
        range: RangeId,
        now: Duration,
        wall_ms: u64,
    ) -> Result<Progress, ServerError> {
        let missing = || ServerError::NotFound(format!("range {range}"));
        let map = self.directory.map();
        let left = map.get_by_id(range).ok_or_else(missing)?;
        let end = &left.descriptor.span.end;
        let right = map.get(end).filter(|it| !end.is_empty() && it.descriptor.span.start == *end);
        let Some(right) = right.map(|it| it.descriptor.id) else {
            return Err(ServerError::Invalid(format!("range {range} has no right neighbour")));
        };
        if *end == key::top_bound() {
            let why = format!("range {range} is the last range with user keys");
            return Err(ServerError::Invalid(why));
        }
        if map.get(end).is_some_and(|it| !can_merge(&left.descriptor.span, &it.descriptor.span)) {
            let why = format!(
                "range {range} holds only raw keys, and range {right} may hold transactional ones: \
                 merge range {range} into its left neighbour first"
            );
            return Err(ServerError::Invalid(why));
        }
        for (id, start) in [(range, &left.descriptor.span.start), (right, end)] {
            if let Some(name) = Name::of_head(start) {
                let why =
                    format!("range {id} is the head of etcd namespace {name}, and is never merged");
                return Err(ServerError::Invalid(why));
            }
        }
        if let Some(why) = self.directory.rules().merge_blocker(end) {
            return Err(ServerError::Invalid(format!("ranges {range} and {right}: {why}")));
        }
        self.check_feature(Feature::Merge)?;
        let concerned = |it: &Operator| it.ranges().any(|it| it == range || it == right);
        if self.operators.iter().any(|it| concerned(&it.operator)) {
            return Err(ServerError::Busy { what: "the operator queue of these ranges" });
        }
        let decision = Decision {
            subject: right,
            scheduler: ORDERED,
            operator: Some(Operator::Merge { range: right, into: range }),
            chosen: None,
            candidates: Vec::new(),
            summary: format!("range {right}: merge into range {range}, on request"),
        };
        self.begin(decision, now, wall_ms);
        self.schedule_at = now;
        Ok(Progress { other_range: right.get(), ..in_progress(format!("range {right}: started")) })
    }

    fn watch_merge(&self, range: RangeId, right: RangeId) -> Result<Progress, ServerError> {
        let merging = Operator::Merge { range: right, into: range };
        if let Some(running) = self.operators.iter().find(|it| it.operator == merging) {
            return Ok(in_progress(format!("range {right}: {}", running.last_step)));
        }
        if self.directory.map().get_by_id(right).is_none() {
            return Ok(done(format!("range {right} was merged into range {range}")));
        }
        let why = self.last_result(merging);
        Err(ServerError::Invalid(format!("the ranges were not merged: {why}")))
    }
}
