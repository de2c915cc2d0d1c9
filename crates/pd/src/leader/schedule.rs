//! The scheduling pass: periodically builds a view of the cluster, runs the pure schedulers of `cribwork-placement` on
//! it, and passes their operators to the [operator controller](super::operator_controller).

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_placement::{
    ClusterView, Decision, Operator, PlacementPolicy, RangeView, StoreState, StoreView,
    decommissioned_stores, placement_handover, placement_members, schedule,
};
use cribwork_types::{RangeId, StoreId};

use super::Place;
use super::carry::Order;
use super::lead::{Lead, Past, Running};
use super::rows;
use cribwork_rpc::{ServerError, StoreInfo};

/// Interval between scheduling passes.
pub(super) const PERIOD: Duration = Duration::from_millis(500);
/// The interval after a pass that found nothing to do.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// A store without a heartbeat for this long is down.
pub(super) const DOWN_AFTER: Duration = Duration::from_secs(3);

impl Lead {
    /// True if a store has sent a heartbeat recently, whatever its administrative state.
    pub(super) fn hears(&self, store: StoreId, now: Duration) -> bool {
        let heard = self.heard.get(&store);
        heard.is_some_and(|heard| now.saturating_sub(heard.at) < DOWN_AFTER)
    }

    /// A store's effective state. Decommissioning continues while the store is silent, but a drained store is down once
    /// it stops.
    pub(super) fn state(&self, store: StoreId, now: Duration) -> StoreState {
        let told = self.stores.get(&store).map(|info| info.state).unwrap_or_default();
        match told {
            StoreState::Decommissioning | StoreState::Decommissioned => told,
            _ if !self.hears(store, now) => StoreState::Down,
            told => told,
        }
    }

    fn store_view(&self, info: &StoreInfo, now: Duration) -> StoreView {
        let heard = self.heard.get(&info.id).copied().unwrap_or_default();
        // This leader cannot know about silence before it took over.
        let age = now.saturating_sub(heard.at.max(self.since));
        // A store that has not sent this leader a heartbeat is not live, however recent the takeover.
        let not_yet = DOWN_AFTER.as_millis() as u64 + 1;
        let age_ms = age.as_millis() as u64;
        StoreView {
            id: info.id,
            address: info.address.clone(),
            http: info.http.clone(),
            zone: info.zone.clone(),
            state: self.state(info.id, now),
            heartbeat_age_ms: match self.heard.contains_key(&info.id) {
                true => age_ms,
                false => age_ms.max(not_yet),
            },
            leaders: heard.leaders,
            replicas: heard.replicas,
            used_bytes: heard.used_bytes,
            capacity_bytes: heard.capacity_bytes,
            disk_full: heard.disk_full,
            sync_ms: heard.sync_ms,
            slow_for_ms: 0,
            wrong_clock: heard.wrong_clock,
        }
    }

    pub(super) fn view(&mut self, now: Duration) -> ClusterView {
        let stores = self.stores.values().map(|info| self.store_view(info, now));
        let (mut stores, policy) = (stores.collect::<Vec<_>>(), self.policy());
        self.slow_disks.look(&mut stores, &policy, now);
        let ranges = self.directory.map().iter().map(|entry| {
            let id = entry.descriptor.id;
            let changed = self.changed.get(&id).copied().unwrap_or(self.since);
            let cut = self.cut.get(&id).copied().unwrap_or(self.since);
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
        let operators = self.running.iter().map(|running| running.operator).collect();
        let recently_moved = Place::recently_moved(self, now);
        let differing = self.differing.values().map(|it| (it.range, it.replica.store)).collect();
        ClusterView { stores, ranges, operators, recently_moved, differing }
    }

    /// Runs one pass: advances the running operators and starts new ones. Returns the steps to send, and the stores
    /// whose decommissioning is complete.
    fn look(&mut self, now: Duration, wall_ms: u64) -> (Vec<Order>, Vec<StoreId>) {
        let policy = self.policy();
        let mut view = self.view(now);
        let mut orders = self.advance(&view, &policy, now, wall_ms, false);
        view.operators = self.running.iter().map(|running| running.operator).collect();
        view.recently_moved = Place::recently_moved(self, now);
        let group = self.group.iter().flat_map(|group| {
            let handover = placement_handover(&view, group);
            [handover.unwrap_or_else(|| placement_members(&view, group, &policy))]
        });
        let mut decisions: Vec<Decision> = group.filter(|it| it.operator.is_some()).collect();
        decisions.extend(self.heal(&mut view, &policy));
        // Requested scatters come before routine scheduling, but leave half of the operator budget to repairs.
        decisions.extend(self.scatter(&mut view, &policy, now));
        let planned = schedule(&view, &policy).into_iter();
        decisions.extend(planned.filter(|decision| !self.scattering.forbids(decision)));
        for decision in decisions {
            self.begin(decision, now, wall_ms);
        }
        orders.extend(self.advance(&view, &policy, now, wall_ms, true));
        let quiet = self.running.is_empty() && self.moved.is_empty();
        self.schedule_at = now + if quiet { QUIET_PERIOD } else { PERIOD };
        let mut gone = decommissioned_stores(&view);
        let holds =
            |store| self.group.as_ref().is_some_and(|it| it.descriptor.replica_on(store).is_some());
        gone.retain(|store| !holds(*store));
        (orders, gone)
    }

    /// Updates the schedulers' view of the placement group, which is not in the directory.
    fn see_group(&mut self, holder: &Replica, now: Duration) {
        let (id, descriptor) = (RangeId::PLACEMENT, holder.descriptor());
        let view = holder.leader();
        if self.group.as_ref().is_none_or(|group| group.descriptor != descriptor) {
            self.changed.insert(id, now);
        }
        let changed = self.changed.get(&id).copied().unwrap_or(now);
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
            self.running.push(Running::new(operator, stores.clone(), decision.scheduler, now));
        }
        self.remember(Past { at_ms: wall_ms, decision, operator, stores });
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
    pub(super) fn decide_by(&mut self, now: Duration) -> (ClusterView, PlacementPolicy) {
        (self.view(now), self.policy())
    }
}

impl Place {
    /// Runs a scheduling pass if one is due, and sends the resulting steps.
    pub(super) async fn schedule(&self) {
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let (holder, metrics) = (self.holder(), &self.parts().metrics);
        let looked = self.with_lead(|lead| match now < lead.schedule_at {
            true => (Vec::new(), Vec::new()),
            false => {
                if let Some(holder) = &holder {
                    lead.see_group(holder, now);
                }
                let looked = lead.look(now, wall_ms);
                metrics.slow_disks.set(lead.slow_disks.count(now) as i64);
                metrics.differing_replaced.inc_by(std::mem::take(&mut lead.replacements));
                looked
            }
        });
        let (orders, gone) = looked.unwrap_or_default();
        orders.into_iter().for_each(|order| self.carry_out(order));
        for store in gone {
            if let Err(error) = self.set_state(store, StoreState::Decommissioned).await {
                self.log_failure(&format!("cannot mark store {store} as decommissioned"), &error);
            }
        }
    }

    /// Persists a store's administrative state.
    pub(super) async fn set_state(
        &self,
        store: StoreId,
        state: StoreState,
    ) -> Result<(), ServerError> {
        let plan = |lead: &Lead| {
            let missing = || ServerError::NotFound(format!("store {store}"));
            let known = lead.stores.get(&store).ok_or_else(missing)?;
            let info = StoreInfo { state, ..known.clone() };
            let row = (*known != info).then(|| rows::store(&info));
            Ok((row.into_iter().collect(), info))
        };
        let now = self.parts().runtime.now();
        let keep = |lead: &mut Lead, info: &StoreInfo| {
            lead.stores.insert(store, info.clone());
            lead.schedule_at = now;
        };
        self.change(plan, keep).await?;
        self.leader_changed();
        Ok(())
    }
}
