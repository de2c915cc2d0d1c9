//! `cribwork explain`: the recent decisions about a range or store, and what each scheduler would do now.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_placement::{Candidate, Decision, LEADER_BALANCE, Operator, REPAIR, SCATTER};
use cribwork_proto::cribwork::admin::{CandidateInfo, DecisionInfo, ExplainResponse};
use cribwork_rpc::ServerError;
use cribwork_types::{RangeId, StoreId, namespace};

use super::PlacementDriver;
use super::state::{LeaderState, RunningOperator};

/// The scheduler name under which `explain` shows when this leader's history begins.
const LEADERSHIP: &str = "placement";

impl PlacementDriver {
    /// The recent decisions about a range, and each scheduler's current assessment of it. Blocks while a
    /// scheduling pass runs.
    pub fn explain_range(&self, range: RangeId) -> Result<ExplainResponse, ServerError> {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let (view, policy) = self.current_view()?;
        let (group, inconsistent) = self.with_state(|state| {
            let found = state.inconsistent.get(&range).cloned();
            (state.group.clone(), found.zip(Some(state.settings.replaces_inconsistent())))
        })?;
        let thoughts = match (&group, range) {
            (Some(group), RangeId::PLACEMENT) => vec![view.placement_members(group, &policy)],
            _ => view.explain_range(&policy, range),
        };
        let heal = inconsistent
            .map(|(found, replaces)| view.replace_inconsistent(&policy, &found, replaces));
        let decisions = self.with_state(|state| {
            let record = state.history.iter().filter(|record| record.concerns(range));
            let mut decisions = vec![state.about_history(self.parts().store, now, wall_ms)];
            decisions.extend(record.map(|record| decision(record.at_ms, &record.decision)));
            decisions.extend(
                state.in_flight(wall_ms, |it| it.operator.ranges().any(|other| other == range)),
            );
            decisions.extend(state.describe_rule(range).map(|it| about("rule", it, wall_ms)));
            let known = !thoughts.is_empty();
            let restarting = self.restarting_stores(state);
            decisions.extend(
                thoughts
                    .iter()
                    .filter(|it| !is_delayed(it, &restarting))
                    .map(|it| decision(wall_ms, it)),
            );
            if view
                .range(range)
                .is_some_and(|it| namespace::is_namespace_range(&it.descriptor.span))
            {
                let summary = "not split by size or load: its etcd namespace splits its own ranges";
                decisions.push(about("split", summary.to_owned(), wall_ms));
            } else if range != RangeId::PLACEMENT {
                decisions.push(state.about_size(range, wall_ms));
                decisions.push(state.about_load(range, wall_ms));
            }
            decisions.extend(heal.iter().map(|it| decision(wall_ms, it)));
            let has_replica = |store: &StoreId| {
                view.range(range).is_some_and(|it| it.descriptor.replica_on(*store).is_some())
            };
            let restarting = restarting.into_iter().filter(has_replica);
            decisions.extend(restarting.map(|store| about_restart(store, wall_ms)));
            if state.scattering.moves(range) {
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
        let ((view, policy), group) =
            (self.current_view()?, self.with_state(|it| it.group.clone())?);
        let notes = view.explain_store(&policy, group.as_ref(), store);
        let decisions = self.with_state(|state| {
            let record = state.history.iter().filter(|record| record.stores.contains(&store));
            let mut decisions = vec![state.about_history(self.parts().store, now, wall_ms)];
            decisions.extend(record.map(|record| decision(record.at_ms, &record.decision)));
            decisions.extend(state.in_flight(wall_ms, |it| it.stores.contains(&store)));
            let known = !notes.is_empty();
            decisions.extend(notes.into_iter().map(|note| DecisionInfo {
                time_ms: wall_ms,
                scheduler: note.scheduler.to_owned(),
                summary: note.summary,
                ..DecisionInfo::default()
            }));
            if state.restart_loops.current(now).contains_key(&store) {
                let summary = format!("store {store} keeps restarting, and counts as down");
                decisions.push(about(REPAIR, summary, wall_ms));
            } else if state.absences(now).contains_key(&store) {
                let summary = format!("store {store} has no space for entries, and counts as down");
                decisions.push(about(REPAIR, summary, wall_ms));
            } else if self.restarting_stores(state).contains(&store) {
                decisions.push(about_restart(store, wall_ms));
            }
            known.then_some(decisions)
        })?;
        let decisions = decisions.ok_or_else(|| ServerError::NotFound(format!("store {store}")))?;
        Ok(ExplainResponse { subject: format!("store {store}"), decisions })
    }
}

impl LeaderState {
    /// States when the history begins. It is in the memory of `leader`, which is this store, and nowhere else.
    fn about_history(&self, leader: StoreId, now: Duration, wall_ms: u64) -> DecisionInfo {
        let age = now.saturating_sub(self.took_over_at).as_millis() as u64;
        let summary =
            format!("store {leader} became the placement leader: earlier decisions are not known");
        about(LEADERSHIP, summary, wall_ms.saturating_sub(age))
    }

    /// Explains whether a range will be split by size.
    fn about_size(&self, range: RangeId, wall_ms: u64) -> DecisionInfo {
        let Some(size) = self.size(range) else {
            return about("split", "its size is not known yet".to_owned(), wall_ms);
        };
        let (bytes_max, rows_max) = (self.settings.split_size_bytes(), self.settings.split_rows());
        let (bytes, rows) = (size.bytes, size.rows);
        let size =
            format!("{bytes} bytes, threshold {bytes_max}; {rows} rows, threshold {rows_max}");
        let summary = match self.unsplittable_by_size.get(&range) {
            _ if bytes <= bytes_max && rows <= rows_max => format!("not split: {size}"),
            None => format!("its leader will split it: {size}"),
            Some(why) => format!("not split despite {size}: {why}"),
        };
        about("split", summary, wall_ms)
    }

    /// Explains whether a range will be split by load.
    fn about_load(&self, range: RangeId, wall_ms: u64) -> DecisionInfo {
        let load = self.loads.get(&range).copied().unwrap_or_default();
        let summary = match (self.settings.split_load(), self.unsplittable_by_load.get(&range)) {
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

    /// The running operators, formatted as decisions.
    fn in_flight(
        &self,
        wall_ms: u64,
        concerns: impl Fn(&RunningOperator) -> bool,
    ) -> Vec<DecisionInfo> {
        let running = self.operators.iter().filter(|running| concerns(running));
        let info = |running: &RunningOperator| DecisionInfo {
            time_ms: wall_ms,
            scheduler: running.scheduler.to_owned(),
            summary: format!(
                "range {}: in progress: {}",
                running.operator.range(),
                running.last_step
            ),
            ..DecisionInfo::default()
        };
        running.map(info).collect()
    }
}

/// True for a leadership transfer to one of the `restarting` stores.
fn is_delayed(decision: &Decision, restarting: &BTreeSet<StoreId>) -> bool {
    matches!(decision.operator, Some(Operator::TransferLeader { to, .. }) if restarting.contains(&to))
}

fn about_restart(store: StoreId, time_ms: u64) -> DecisionInfo {
    let why = "leadership transfers to it wait until clients have had time to reconnect";
    about(LEADER_BALANCE, format!("store {store} has just stopped or restarted: {why}"), time_ms)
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
