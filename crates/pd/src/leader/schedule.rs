//! The scheduling pass: periodically builds a view of the cluster, runs the pure schedulers of `cribwork-placement` on
//! it, and passes their operators to the [operator controller](super::operator_controller).

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_placement::{
    ClusterView, Decision, Operator, PlacementPolicy, RangeView, StoreState, StoreView,
    decommissioned_stores, placement_leader_transfer, placement_members, schedule_during_restarts,
};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{RangeId, StoreId, mutant};

use super::PlacementDriver;
use super::meta_storage;
use super::operator_controller::StepRequest;
use super::state::{HistoryRecord, LeaderState, RunningOperator};

/// Interval between scheduling passes.
pub(super) const PERIOD: Duration = Duration::from_millis(500);
/// The interval after a pass that found nothing to do.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// A store without a heartbeat for this long is down.
pub(super) const DOWN_AFTER: Duration = Duration::from_secs(3);

impl LeaderState {
    /// True if a store has sent a heartbeat recently, whatever its administrative state.
    pub(super) fn store_is_live(&self, store: StoreId, now: Duration) -> bool {
        let stats = self.store_stats.get(&store);
        stats.is_some_and(|stats| now.saturating_sub(stats.at) < DOWN_AFTER)
    }

    /// A store's effective state. Decommissioning continues while the store is silent, but a drained store is down once
    /// it stops.
    pub(super) fn store_state(&self, store: StoreId, now: Duration) -> StoreState {
        let admin_state = self.stores.get(&store).map(|info| info.state).unwrap_or_default();
        match admin_state {
            StoreState::Decommissioning | StoreState::Decommissioned => admin_state,
            _ if !self.store_is_live(store, now) => StoreState::Down,
            admin_state => admin_state,
        }
    }

    fn store_view(&self, info: &StoreInfo, now: Duration) -> StoreView {
        let stats = self.store_stats.get(&info.id).copied().unwrap_or_default();
        // This leader cannot know about silence before it took over.
        let age = now.saturating_sub(stats.at.max(self.took_over_at));
        // A store that has not sent this leader a heartbeat is not live, however recent the takeover.
        let not_yet = DOWN_AFTER.as_millis() as u64 + 1;
        let age_ms = age.as_millis() as u64;
        StoreView {
            id: info.id,
            address: info.address.clone(),
            http: info.http.clone(),
            zone: info.zone.clone(),
            state: self.store_state(info.id, now),
            heartbeat_age_ms: match self.store_stats.contains_key(&info.id) {
                true => age_ms,
                false => age_ms.max(not_yet),
            },
            leaders: stats.leaders,
            replicas: stats.replicas,
            used_bytes: stats.used_bytes,
            capacity_bytes: stats.capacity_bytes,
            disk_full: stats.disk_full,
            sync_ms: stats.sync_ms,
            slow_for_ms: 0,
            wrong_clock: stats.wrong_clock,
        }
    }

    pub(super) fn view(&mut self, now: Duration) -> ClusterView {
        let stores = self.stores.values().map(|info| self.store_view(info, now));
        let (mut stores, policy) = (stores.collect::<Vec<_>>(), self.policy());
        self.slow_disks.update(&mut stores, &policy, now);
        let ranges = self.directory.map().iter().map(|entry| {
            let id = entry.descriptor.id;
            let changed = self.changed_at.get(&id).copied().unwrap_or(self.took_over_at);
            let cut = self.split_at.get(&id).copied().unwrap_or(self.took_over_at);
            RangeView {
                descriptor: entry.descriptor.clone(),
                leader: entry.leader,
                term: entry.term,
                size_bytes: self.sizes.get(&id).copied().unwrap_or_default(),
                load: self.loads.get(&id).copied().unwrap_or_default(),
                unchanged_ms: now.saturating_sub(changed).as_millis() as u64,
                uncut_ms: now.saturating_sub(cut).as_millis() as u64,
            }
        });
        let ranges = ranges.collect();
        let operators = self.operators.iter().map(|running| running.operator).collect();
        let recently_moved = self.recently_moved(now);
        let differing = self.inconsistent.values().map(|it| (it.range, it.replica.store)).collect();
        ClusterView { stores, ranges, operators, recently_moved, differing }
    }

    /// Runs one pass: advances the running operators and starts new ones. Returns the steps to send, and the stores
    /// whose decommissioning is complete.
    fn run_pass(
        &mut self,
        restarting: &BTreeSet<StoreId>,
        now: Duration,
        wall_ms: u64,
    ) -> (Vec<StepRequest>, Vec<StoreId>) {
        let policy = self.policy();
        let mut view = self.view(now);
        let mut requests = self.advance(&view, &policy, now, wall_ms, false);
        view.operators = self.operators.iter().map(|running| running.operator).collect();
        view.recently_moved = self.recently_moved(now);
        let group = self.group.iter().flat_map(|group| {
            let handover = placement_leader_transfer(&view, group);
            [handover.unwrap_or_else(|| placement_members(&view, group, &policy))]
        });
        let mut decisions: Vec<Decision> = group.filter(|it| it.operator.is_some()).collect();
        decisions.extend(self.replace_inconsistent(&mut view, &policy));
        // Requested scatters come before routine scheduling, but leave half of the operator budget to repairs.
        decisions.extend(self.scatter(&mut view, &policy, now));
        let planned = schedule_during_restarts(&view, &policy, restarting).into_iter();
        decisions.extend(planned.filter(|decision| !self.scattering.forbids(decision)));
        for decision in decisions {
            self.begin(decision, now, wall_ms);
        }
        requests.extend(self.advance(&view, &policy, now, wall_ms, true));
        let quiet =
            self.operators.is_empty() && self.cool_downs.is_empty() && restarting.is_empty();
        self.schedule_at = now + if quiet { IDLE_PERIOD } else { PERIOD };
        let mut decommissioned = decommissioned_stores(&view);
        let holds =
            |store| self.group.as_ref().is_some_and(|it| it.descriptor.replica_on(store).is_some());
        decommissioned.retain(|store| !holds(*store));
        (requests, decommissioned)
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

    /// The inputs of the schedulers.
    pub(super) fn scheduler_inputs(&mut self, now: Duration) -> (ClusterView, PlacementPolicy) {
        (self.view(now), self.policy())
    }
}

impl PlacementDriver {
    /// Runs a scheduling pass if one is due, and sends the resulting steps.
    pub(super) async fn schedule(&self) {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let (group_replica, metrics) = (self.group_replica(), &self.parts().metrics);
        let outcome = self.with_state(|state| match now < state.schedule_at {
            true => (Vec::new(), Vec::new()),
            false => {
                if let Some(group_replica) = &group_replica {
                    state.update_group(group_replica, now);
                }
                let outcome = state.run_pass(&self.restarting_stores(state), now, wall_ms);
                metrics.slow_disks.set(state.slow_disks.count(now) as i64);
                metrics.differing_replaced.inc_by(std::mem::take(&mut state.replacements));
                outcome
            }
        });
        let (requests, decommissioned) = outcome.unwrap_or_default();
        requests.into_iter().for_each(|request| self.dispatch(request));
        for store in decommissioned {
            if let Err(error) = self.set_state(store, StoreState::Decommissioned).await {
                self.log_failure(&format!("cannot mark store {store} as decommissioned"), &error);
            }
        }
    }

    /// The stores that get no leaders for now, because their clients may not have reconnected.
    pub(super) fn restarting_stores(&self, state: &LeaderState) -> BTreeSet<StoreId> {
        let (stores, multi) = (state.stores.keys().copied(), &self.parts().multi);
        stores.filter(|it| multi.store_is_restarting(*it) && !mutant!(LeadersReturnEarly)).collect()
    }

    /// The operators in flight, each with the name of its scheduler. Empty unless this node is the placement leader.
    pub fn operators(&self) -> Vec<(&'static str, Operator)> {
        let state = self.inner.state.lock();
        let running = state.iter().flat_map(|state| &state.operators);
        running.map(|it| (it.scheduler, it.operator)).collect()
    }

    /// Persists a store's administrative state.
    pub(super) async fn set_state(
        &self,
        store: StoreId,
        new_state: StoreState,
    ) -> Result<(), ServerError> {
        let plan = |state: &LeaderState| {
            let missing = || ServerError::NotFound(format!("store {store}"));
            let known = state.stores.get(&store).ok_or_else(missing)?;
            let info = StoreInfo { state: new_state, ..known.clone() };
            let row = (*known != info).then(|| meta_storage::store(&info));
            Ok((row.into_iter().collect(), info))
        };
        let now = self.parts().runtime.now();
        let keep = move |state: &mut LeaderState, info: &StoreInfo| {
            state.stores.insert(store, info.clone());
            state.schedule_at = now;
        };
        self.change(plan, keep).await?;
        self.leader_changed();
        Ok(())
    }
}
