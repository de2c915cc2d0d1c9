//! The scheduling pass: runs the pure schedulers of `cribwork-placement`, and passes their operators to the
//! [operator controller](super::operator_controller).
//!
//! A pass runs on the blocking pool, and holds the lock of the leader's state only at its beginning and its end:
//!
//! 1. It updates its [view](super::view), and advances the running operators.
//! 2. It [plans](super::plan), without the lock.
//! 3. It starts the operators whose ranges and stores have not changed meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_placement::{Decision, HEAL, IndexedView, Operator, RangeView, StoreState};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{FeatureLevel, RangeId, RuntimeExt, StoreId, mutant};
use parking_lot::Mutex;

use super::PlacementDriver;
use super::meta_storage;
use super::operator_controller::StepRequest;
use super::plan::{Inputs, Plan, Planner, plan};
use super::state::{HistoryRecord, LeaderState, RunningOperator};

/// Interval between scheduling passes.
pub(super) const PERIOD: Duration = Duration::from_millis(500);
/// The interval after a pass that found nothing to do.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// After a pass that took longer, the next one waits for as long. Passes then use at most half of a core.
const SHORT_PASS: Duration = Duration::from_millis(10);

impl LeaderState {
    /// True if `operator` would be planned on the same ranges and stores now, and no other one has started on them.
    fn still_holds(&self, plan: &Plan, operator: Operator, now: Duration) -> bool {
        let is_same_range = |id: RangeId| {
            let current = match id {
                RangeId::PLACEMENT => self.group.as_ref().map(|it| (it.descriptor.epoch, it.term)),
                id => self.directory.map().get_by_id(id).map(|it| (it.descriptor.epoch, it.term)),
            };
            let mut busy = self.operators.iter().flat_map(|running| running.operator.ranges());
            current.as_ref() == plan.ranges.get(&id) && !busy.any(|range| range == id)
        };
        let absences = self.absences(now);
        let is_same_store = |store| {
            let state = self.scheduling_state(store, absences.contains_key(&store), now);
            plan.stores.get(&store).is_none_or(|was| *was == state)
        };
        (operator.ranges().all(is_same_range) && operator.stores().all(is_same_store))
            || mutant!("stale-plan-started")
    }

    /// Starts the operators of a plan. Drops those that are out of date, and plans again soon.
    fn start(&mut self, mut plan: Plan, now: Duration, wall_ms: u64) {
        let is_same_policy =
            plan.policy == self.planning_policy(wall_ms) && plan.rules == *self.directory.rules();
        for decision in std::mem::take(&mut plan.decisions) {
            let operator = decision.operator.filter(|_| !self.scattering.forbids(&decision));
            let operator = operator.filter(|_| !self.is_paused(decision.scheduler, wall_ms));
            let Some(operator) = operator else { continue };
            if !is_same_policy || !self.still_holds(&plan, operator, now) {
                self.schedule_soon(now);
                continue;
            }
            let is_change = matches!(operator, Operator::ChangeReplicas { .. });
            self.replacements += u64::from(decision.scheduler == HEAL && is_change);
            self.begin(decision, now, wall_ms);
        }
        self.scattering.settle(&plan.settled);
    }

    /// Updates the schedulers' view of the placement group, which is not in the directory.
    fn update_group(&mut self, group_replica: &Replica, now: Duration) {
        let (id, descriptor) = (RangeId::PLACEMENT, group_replica.descriptor());
        let view = group_replica.leader();
        if self.group.as_ref().is_none_or(|group| group.descriptor != descriptor) {
            self.changed_at.insert(id, now);
        }
        let changed = self.changed_at.get(&id).copied().unwrap_or(now);
        self.group = Some(RangeView {
            descriptor,
            leader: view.leader,
            term: view.term,
            size_bytes: 0,
            load: 0,
            unchanged_ms: now.saturating_sub(changed).as_millis() as u64,
            uncut_ms: 0,
        });
    }

    /// Records a decision in the history and starts its operator.
    pub(super) fn begin(&mut self, decision: Decision, now: Duration, wall_ms: u64) {
        let operator = decision.operator;
        let stores = operator.map(|operator| self.stores_of(&operator)).unwrap_or_default();
        if let Some(operator) = operator {
            self.operators.push(RunningOperator::new(
                operator,
                stores.clone(),
                decision.scheduler,
                now,
            ));
        }
        self.record_history(HistoryRecord { at_ms: wall_ms, decision, operator, stores });
    }

    /// The stores involved in an operator. For a merge, those are all stores with a replica of either range.
    fn stores_of(&self, operator: &Operator) -> Vec<StoreId> {
        if !matches!(operator, Operator::Merge { .. }) {
            return operator.stores().collect();
        }
        let ranges = operator.ranges().filter_map(|range| self.directory.map().get_by_id(range));
        let members = ranges.flat_map(|entry| &entry.descriptor.replicas);
        let stores: BTreeSet<StoreId> = members.map(|member| member.store).collect();
        stores.into_iter().collect()
    }
}

impl PlacementDriver {
    /// Starts a scheduling pass in its own task, if one is due and none is running.
    pub(super) fn schedule(&self) {
        let now = self.parts().runtime.now();
        let due = self.with_state(|state| {
            let is_due = !state.is_planning && now >= state.schedule_at;
            state.is_planning |= is_due;
            is_due.then(|| state.planner.clone())
        });
        if let Ok(Some(planner)) = due {
            self.parts().runtime.spawn(Box::pin(self.clone().run_pass(planner)));
        }
    }

    async fn run_pass(self, planner: Arc<Mutex<Planner>>) {
        let (runtime, driver, shared) = (&self.parts().runtime, self.clone(), planner.clone());
        let began = runtime.now();
        // An error means that this node is no longer the placement leader.
        let decommissioned = runtime.blocking(move || driver.pass(&shared)).await;
        let took = runtime.now().saturating_sub(began);
        if let Ok(emptied) = decommissioned
            && let Err(error) = self.remove_stores(&emptied).await
        {
            self.log_failure("cannot mark stores as decommissioned", &error);
        }
        if took > SHORT_PASS {
            runtime.sleep(took.min(PERIOD)).await;
        }
        let has_work = self.with_state_of(&planner, |state| {
            state.is_planning = false;
            !state.operators.is_empty() || runtime.now() >= state.schedule_at
        });
        if has_work.unwrap_or(false) {
            self.leader_changed();
        }
    }

    /// Runs one pass, and sends its steps. Returns the stores whose decommissioning is complete.
    fn pass(&self, shared: &Arc<Mutex<Planner>>) -> Result<Vec<StoreId>, ServerError> {
        let mut planner = shared.lock();
        let (requests, inputs) = self.begin_pass(shared, &mut planner.view)?;
        requests.into_iter().for_each(|request| self.dispatch(request));
        let planned = plan(&mut planner.view, inputs);
        let (requests, decommissioned) = self.end_pass(shared, &mut planner.view, planned)?;
        requests.into_iter().for_each(|request| self.dispatch(request));
        self.advance_heat(shared, &mut planner)?;
        Ok(decommissioned)
    }

    /// Advances the running operators. Returns their steps, and the inputs for planning.
    pub(super) fn begin_pass(
        &self,
        planner: &Arc<Mutex<Planner>>,
        view: &mut IndexedView,
    ) -> Result<(Vec<StepRequest>, Inputs), ServerError> {
        let (group_replica, wall_ms) = (self.group_replica(), self.parts().runtime.wall_ms());
        self.with_current(planner, view, |state, view, now| {
            // Events during the pass bring this forward.
            state.schedule_at = now + IDLE_PERIOD;
            if let Some(group_replica) = &group_replica {
                state.update_group(group_replica, now);
            }
            let policy = state.policy();
            let requests = state.advance(view, &policy, now, wall_ms, false);
            state.forget_replaced();
            state.update_view(view, now);
            let is_replacing = state.operators.iter().any(|running| running.scheduler == HEAL);
            let inputs = Inputs {
                policy: state.planning_policy(wall_ms),
                restarting: self.restarting_stores(state),
                group: state.group.clone(),
                inconsistent: state.inconsistent.values().cloned().collect(),
                replaces: state.settings.replaces_inconsistent() && !is_replacing,
                scatters: state.scattering.due(now),
            };
            (requests, inputs)
        })
    }

    /// Starts the planned operators. Returns their first steps, and the stores whose decommissioning is complete.
    pub(super) fn end_pass(
        &self,
        planner: &Arc<Mutex<Planner>>,
        view: &mut IndexedView,
        planned: Plan,
    ) -> Result<(Vec<StepRequest>, Vec<StoreId>), ServerError> {
        let (group_replica, wall_ms) = (self.group_replica(), self.parts().runtime.wall_ms());
        self.with_current(planner, view, |state, view, now| {
            if let Some(group_replica) = &group_replica {
                state.update_group(group_replica, now);
            }
            state.start(planned, now, wall_ms);
            state.update_view(view, now);
            let requests = state.advance(view, &state.policy(), now, wall_ms, true);
            let is_quiet = state.operators.is_empty() && state.cool_downs.is_empty();
            if !is_quiet || !self.restarting_stores(state).is_empty() {
                state.schedule_at = state.schedule_at.min(now + PERIOD);
            }
            let metrics = &self.parts().metrics;
            metrics
                .slow_disks
                .set(view.stores.iter().filter(|it| it.slow_for_ms > 0).count() as i64);
            metrics.differing_replaced.inc_by(std::mem::take(&mut state.replacements));
            let mut decommissioned = view.decommissioned_stores();
            let group = state.group.as_ref();
            decommissioned
                .retain(|store| group.is_none_or(|it| it.descriptor.replica_on(*store).is_none()));
            (requests, decommissioned)
        })
    }

    /// The stores that get no leaders for now, because their clients may not have reconnected.
    pub(super) fn restarting_stores(&self, state: &LeaderState) -> BTreeSet<StoreId> {
        let (stores, multi) = (state.stores.keys().copied(), &self.parts().multi);
        stores
            .filter(|it| multi.store_is_restarting(*it) && !mutant!("leaders-return-early"))
            .collect()
    }

    /// The operators in flight, each with the name of its scheduler. Empty unless this node is the placement leader.
    pub fn operators(&self) -> Vec<(&'static str, Operator)> {
        let state = self.inner.state.lock();
        let running = state.iter().flat_map(|state| &state.operators);
        running.map(|it| (it.scheduler, it.operator)).collect()
    }

    /// Persists the administrative state of a store that has not been removed.
    pub(super) async fn set_state(
        &self,
        store: StoreId,
        new_state: StoreState,
    ) -> Result<(), ServerError> {
        let drained_ms = (new_state == StoreState::Draining).then(|| self.time_ms());
        let plan = |state: &LeaderState| {
            let missing = || ServerError::NotFound(format!("store {store}"));
            let known = state.stores.get(&store).ok_or_else(missing)?;
            // A pass may have removed the store since the caller checked.
            if known.is_decommissioned() {
                return Err(ServerError::Invalid(format!("store {store} is decommissioned")));
            }
            let info = StoreInfo { state: new_state, ..known.clone() };
            let is_changed = *known != info;
            let mut rows = Vec::new();
            if is_changed {
                rows.push(meta_storage::store(&info));
            }
            if is_changed && state.features >= FeatureLevel::HISTORY {
                rows.push(meta_storage::drained(store, drained_ms));
            }
            Ok((rows, info))
        };
        let now = self.parts().runtime.now();
        let keep = move |state: &mut LeaderState, info: &StoreInfo| {
            match drained_ms {
                Some(at_ms) => _ = state.drained_ms.entry(store).or_insert(at_ms),
                None => _ = state.drained_ms.remove(&store),
            }
            state.stores.insert(store, info.clone());
            state.schedule_at = now;
        };
        self.change(plan, keep).await?;
        self.leader_changed();
        Ok(())
    }
}
