//! Operations that administrators request: moving replicas, merging, draining, decommissioning and changing settings. A
//! long operation is started by one request, and then polled until it is done.

use std::time::Duration;

use cribwork_placement::{
    Candidate, Decision, Operator, SCATTER, StoreState, explain_range, explain_store, heal,
    placement_members,
};
use cribwork_proto::cribwork::admin::{
    CandidateInfo, DecisionInfo, ExplainResponse, MergeRequest, MoveReplicaRequest, Progress,
    Setting,
};
use cribwork_types::{Feature, RangeId, ReplicaRole, StoreId, key};

use super::Place;
use super::lead::{Lead, Running};
use super::rows;
use cribwork_rpc::ServerError;

/// The scheduler name of operators that an administrator requested.
const ORDERED: &str = "ordered";
/// The scheduler name under which `explain` shows when this leader's history begins.
const LEADERSHIP: &str = "placement";

pub(super) fn done(text: String) -> Progress {
    Progress { done: true, text, other_range: 0 }
}

pub(super) fn under_way(text: String) -> Progress {
    Progress { done: false, text, other_range: 0 }
}

impl Place {
    /// Starts moving a replica, or reports the progress.
    pub(crate) fn move_replica(&self, ask: &MoveReplicaRequest) -> Result<Progress, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let progress = self.with_lead(|lead| lead.move_replica(ask, now, wall_ms))?;
        self.leader_changed();
        progress
    }

    /// Starts merging a range with its right neighbour, or reports the progress.
    pub(crate) fn merge(&self, ask: &MergeRequest) -> Result<Progress, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let (range, watched) = (RangeId(ask.range), RangeId(ask.watched));
        let progress = self.with_lead(|lead| match ask.watched {
            0 => lead.begin_merge(range, now, wall_ms),
            _ => lead.watch_merge(range, watched),
        })?;
        self.leader_changed();
        progress
    }

    /// Drains a store, or returns it to service. Reports how many leaders it still has.
    pub(crate) async fn drain(&self, store: StoreId, undo: bool) -> Result<Progress, ServerError> {
        let told = self.told(store)?;
        if told == StoreState::Decommissioned || (told == StoreState::Decommissioning && !undo) {
            let why = format!("store {store} is {}", told.name());
            return Err(ServerError::Invalid(why));
        }
        if undo {
            self.set_state(store, StoreState::Up).await?;
            return Ok(done(format!("store {store} is in service")));
        }
        self.set_state(store, StoreState::Draining).await?;
        let led = |lead: &mut Lead| {
            let entries = lead.directory.map().iter();
            entries.filter(|it| it.leader.is_some_and(|it| it.store == store)).count()
        };
        // This node is the placement leader, since it serves the request.
        let leads_placement = store == self.parts().store && self.members().len() > 1;
        Ok(match self.with_lead(led)? {
            0 if leads_placement => under_way(format!("store {store} is the placement leader")),
            0 => done(format!("store {store} leads no ranges: it can be stopped")),
            count => under_way(format!("store {store} leads {count} ranges")),
        })
    }

    /// Starts removing a store permanently, or reports how many replicas it still has.
    pub async fn decommission(&self, store: StoreId) -> Result<Progress, ServerError> {
        let told = self.told(store)?;
        if told == StoreState::Decommissioned {
            return Ok(done(format!("store {store} is decommissioned: it can be stopped")));
        }
        if told != StoreState::Decommissioning {
            let left = |lead: &mut Lead| {
                let stays = |info: &&cribwork_rpc::StoreInfo| {
                    info.id != store && matches!(info.state, StoreState::Up | StoreState::Draining)
                };
                let wanted = lead.settings.replication_factor().get();
                (lead.stores.values().filter(stays).count(), wanted)
            };
            let (left, wanted) = self.with_lead(left)?;
            if left < wanted {
                let why = format!(
                    "{left} other nodes cannot hold {wanted} replicas of each range: add a node first"
                );
                return Err(ServerError::Invalid(why));
            }
            self.set_state(store, StoreState::Decommissioning).await?;
        }
        let held = |lead: &mut Lead| {
            let entries = lead.directory.map().iter();
            entries.filter(|entry| entry.descriptor.replica_on(store).is_some()).count()
        };
        let held = self.with_lead(held)?;
        let group = if self.members().contains(&store) { " and is a placement member" } else { "" };
        Ok(under_way(format!("store {store} holds {held} replicas{group}")))
    }

    fn told(&self, store: StoreId) -> Result<StoreState, ServerError> {
        let known = self.with_lead(|lead| lead.stores.get(&store).map(|info| info.state))?;
        known.ok_or_else(|| ServerError::NotFound(format!("store {store}")))
    }

    /// Returns the setting `key`, or all settings if `key` is empty. With a `value`, changes the setting first.
    pub async fn config(
        &self,
        key: &str,
        value: Option<&str>,
    ) -> Result<Vec<Setting>, ServerError> {
        if let Some(value) = value {
            let plan = |lead: &Lead| {
                let settings = lead.settings.with(key, value)?;
                Ok((vec![rows::settings(settings.stored())], settings))
            };
            let now = self.parts().runtime.now();
            self.change(plan, |lead, settings| {
                lead.settings = settings.clone();
                lead.schedule_at = now;
            })
            .await?;
            self.leader_changed();
        }
        self.with_lead(|lead| lead.settings.list(key))?
    }

    /// The recent decisions about a range, and each scheduler's current assessment of it.
    pub fn explain_range(&self, range: RangeId) -> Result<ExplainResponse, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let decisions = self.with_lead(|lead| {
            let (view, policy) = lead.decide_by(now);
            let past = lead.history.iter().filter(|past| past.concerns(range));
            let mut decisions = vec![lead.about_history(self.parts().store, now, wall_ms)];
            decisions.extend(past.map(|past| decision(past.at_ms, &past.decision)));
            decisions.extend(
                lead.in_flight(wall_ms, |it| it.operator.ranges().any(|other| other == range)),
            );
            let thoughts = match (&lead.group, range) {
                (Some(group), RangeId::PLACEMENT) => {
                    vec![placement_members(&view, group, &policy)]
                }
                _ => explain_range(&view, &policy, range),
            };
            let known = !thoughts.is_empty();
            decisions.extend(thoughts.iter().map(|it| decision(wall_ms, it)));
            if range != RangeId::PLACEMENT {
                decisions.push(lead.about_size(range, wall_ms));
                decisions.push(lead.about_load(range, wall_ms));
            }
            if let Some(found) = lead.differing.get(&range) {
                let replaces = lead.settings.replaces_differing();
                decisions.push(decision(wall_ms, &heal(&view, &policy, found, replaces)));
            }
            if lead.scattering.moves(range) {
                let summary =
                    "is being scattered: the balance schedulers skip it until that is done";
                decisions.push(about(SCATTER, format!("range {range}: {summary}"), wall_ms));
            }
            known.then_some(decisions)
        })?;
        let decisions = decisions.ok_or_else(|| ServerError::NotFound(format!("range {range}")))?;
        Ok(ExplainResponse { subject: format!("range {range}"), decisions })
    }

    /// The recent decisions that involve a store, and each scheduler's current assessment of it.
    pub(crate) fn explain_store(&self, store: StoreId) -> Result<ExplainResponse, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let decisions = self.with_lead(|lead| {
            let (view, policy) = lead.decide_by(now);
            let past = lead.history.iter().filter(|past| past.stores.contains(&store));
            let mut decisions = vec![lead.about_history(self.parts().store, now, wall_ms)];
            decisions.extend(past.map(|past| decision(past.at_ms, &past.decision)));
            decisions.extend(lead.in_flight(wall_ms, |it| it.stores.contains(&store)));
            let notes = explain_store(&view, &policy, lead.group.as_ref(), store);
            let known = !notes.is_empty();
            decisions.extend(notes.into_iter().map(|note| DecisionInfo {
                time_ms: wall_ms,
                scheduler: note.scheduler.to_owned(),
                summary: note.summary,
                ..DecisionInfo::default()
            }));
            known.then_some(decisions)
        })?;
        let decisions = decisions.ok_or_else(|| ServerError::NotFound(format!("store {store}")))?;
        Ok(ExplainResponse { subject: format!("store {store}"), decisions })
    }
}

impl Lead {
    /// States when the history begins. It is in the memory of `leader`, which is this store, and nowhere else.
    fn about_history(&self, leader: StoreId, now: Duration, wall_ms: u64) -> DecisionInfo {
        let age = now.saturating_sub(self.since).as_millis() as u64;
        let summary = format!(
            "store {leader} became the placement leader: earlier decisions are not known"
        );
        about(LEADERSHIP, summary, wall_ms.saturating_sub(age))
    }

    /// Explains whether a range will be split by size.
    fn about_size(&self, range: RangeId, wall_ms: u64) -> DecisionInfo {
        let limit = self.settings.split_size_bytes();
        let size = self.sizes.get(&range).copied().unwrap_or_default();
        let summary = match self.kept_whole.get(&range) {
            _ if size <= limit => format!("not split: {size} bytes, threshold {limit}"),
            None => format!("its leader will split it: {size} bytes, threshold {limit}"),
            Some(why) => format!("not split despite {size} bytes, threshold {limit}: {why}"),
        };
        about("split", summary, wall_ms)
    }

    /// Explains whether a range will be split by load.
    fn about_load(&self, range: RangeId, wall_ms: u64) -> DecisionInfo {
        let load = self.loads.get(&range).copied().unwrap_or_default();
        let summary = match (self.settings.split_load(), self.busy_whole.get(&range)) {
            (0, _) => format!("not split: {load} requests/s, but load-based splits are off"),
            (limit, Some(why)) => {
                format!("not split despite more than {limit} requests/s: {why}")
            }
            (limit, None) if load > limit => {
                format!(
                    "its leader will split it if the load persists: {load} requests/s, threshold {limit}"
                )
            }
            (limit, None) => format!("not split: {load} requests/s, threshold {limit}"),
        };
        about("load-split", summary, wall_ms)
    }

    fn move_replica(
        &mut self,
        ask: &MoveReplicaRequest,
        now: Duration,
        wall_ms: u64,
    ) -> Result<Progress, ServerError> {
        let (id, from, to) = (RangeId(ask.range), StoreId(ask.from_store), StoreId(ask.to_store));
        let missing = || ServerError::NotFound(format!("range {id}"));
        let entry = self.directory.map().get_by_id(id).ok_or_else(missing)?;
        let voter = entry.descriptor.replica_on(to).filter(|it| it.role == ReplicaRole::Voter);
        let leaves = entry.descriptor.replica_on(from).is_some();
        let operator = Operator::ChangeReplicas { range: id, add: Some(to), remove: Some(from) };
        if let Some(running) = self.running.iter().find(|it| it.operator.range() == id) {
            return match running.operator == operator {
                true => Ok(under_way(format!("range {id}: {}", running.last))),
                false if ask.watch => {
                    Ok(under_way(format!("range {id}: waiting for another operator")))
                }
                false => Err(ServerError::Busy { what: "the operator queue of this range" }),
            };
        }
        if voter.is_some() && !leaves {
            return Ok(done(format!("range {id}: replica moved from store {from} to store {to}")));
        }
        if ask.watch {
            let why = self.last_end(operator);
            return Err(ServerError::Invalid(format!("the replica did not move: {why}")));
        }
        if voter.is_some() || !leaves {
            let why = match leaves {
                true => format!("store {to} already holds a replica of range {id}"),
                false => format!("store {from} holds no replica of range {id}"),
            };
            return Err(ServerError::Invalid(why));
        }
        if self.state(to, now) != StoreState::Up {
            let why = format!("store {to} is {}", self.state(to, now).name());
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
        Ok(under_way(format!("range {id}: started")))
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
        self.check_feature(Feature::Merge)?;
        let concerned = |it: &Operator| it.ranges().any(|it| it == range || it == right);
        if self.running.iter().any(|it| concerned(&it.operator)) {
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
        Ok(Progress { other_range: right.get(), ..under_way(format!("range {right}: started")) })
    }

    fn watch_merge(&self, range: RangeId, right: RangeId) -> Result<Progress, ServerError> {
        let merging = Operator::Merge { range: right, into: range };
        if let Some(running) = self.running.iter().find(|it| it.operator == merging) {
            return Ok(under_way(format!("range {right}: {}", running.last)));
        }
        if self.directory.map().get_by_id(right).is_none() {
            return Ok(done(format!("range {right} was merged into range {range}")));
        }
        let why = self.last_end(merging);
        Err(ServerError::Invalid(format!("the ranges were not merged: {why}")))
    }

    /// The running operators, formatted as decisions.
    fn in_flight(&self, wall_ms: u64, concerns: impl Fn(&Running) -> bool) -> Vec<DecisionInfo> {
        let running = self.running.iter().filter(|running| concerns(running));
        let info = |running: &Running| DecisionInfo {
            time_ms: wall_ms,
            scheduler: running.scheduler.to_owned(),
            summary: format!("range {}: in progress: {}", running.operator.range(), running.last),
            ..DecisionInfo::default()
        };
        running.map(info).collect()
    }
}

fn about(scheduler: &str, summary: String, time_ms: u64) -> DecisionInfo {
    DecisionInfo { time_ms, scheduler: scheduler.to_owned(), summary, ..DecisionInfo::default() }
}

fn decision(time_ms: u64, decision: &Decision) -> DecisionInfo {
    let candidate = |candidate: &Candidate| CandidateInfo {
        store: candidate.store.get(),
        score: candidate.score,
        rejected_because: candidate.rejected_because.clone().unwrap_or_default(),
    };
    DecisionInfo {
        time_ms,
        scheduler: decision.scheduler.to_owned(),
        chosen_store: decision.chosen.map_or(0, StoreId::get),
        candidates: decision.candidates.iter().map(candidate).collect(),
        summary: decision.summary.clone(),
    }
}
