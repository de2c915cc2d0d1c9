//! Keeps the schedulers' view of the cluster up to date. It receives only the ranges that have changed, a few for each
//! time that it holds the lock of the leader's state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{
    IndexedView, PlacementPolicy, RangeView, STRAY_LEARNER_MS, StoreState, StoreView,
};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{RangeId, StoreId, mutant};
use parking_lot::Mutex;

use super::PlacementDriver;
use super::plan::Planner;
use super::state::{LeaderState, StoreStats};

/// A store without a heartbeat for this long is down.
pub(super) const DOWN_AFTER: Duration = Duration::from_secs(3);
/// How many changed ranges are copied each time that the lock is held.
const CHANGES_PER_LOCK: usize = 256;

/// A changed range with its number of rows, or `None` if it no longer exists.
type Change = (RangeId, Option<(RangeView, Option<u64>)>);

fn apply(view: &mut IndexedView, changes: Vec<Change>, seen_at: Duration) {
    for (id, change) in changes {
        match change {
            Some((range, rows)) => view.put(range, rows, seen_at.as_millis() as u64),
            None => view.remove(id),
        }
    }
}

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

    /// The state that the schedulers see. An [absent](Self::absences) store is down even while it runs.
    pub(super) fn scheduling_state(
        &self,
        store: StoreId,
        is_absent: bool,
        now: Duration,
    ) -> StoreState {
        match self.store_state(store, now) {
            StoreState::Up | StoreState::Draining if is_absent => StoreState::Down,
            state => state,
        }
    }

    /// The stores that count as down although they send heartbeats, each with the time for which it has done so. Such a
    /// store is in a restart loop, or has had no space for its ranges' entries for `repair_after`.
    pub(super) fn absences(&self, now: Duration) -> BTreeMap<StoreId, Duration> {
        let repair_after = Duration::from_millis(self.policy().repair_after_ms);
        let spent_for = |(store, stats): (&StoreId, &StoreStats)| {
            Some((*store, now.saturating_sub(stats.spent_since?)))
        };
        let mut absences: BTreeMap<_, _> = self.store_stats.iter().filter_map(spent_for).collect();
        // If most disks are full, the ranges need those stores for their quorums.
        if 2 * absences.len() > self.store_stats.len() || mutant!("spent-store-counts-as-up") {
            absences.clear();
        }
        absences.retain(|_, length| *length > repair_after);
        absences.extend(self.restart_loops.current(now));
        absences
    }

    /// `absent_for` is the length of the store's [absence](Self::absences), if it has one.
    fn store_view(
        &self,
        info: &StoreInfo,
        absent_for: Option<Duration>,
        now: Duration,
    ) -> StoreView {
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
            state: self.scheduling_state(info.id, absent_for.is_some(), now),
            heartbeat_age_ms: match absent_for {
                // A decommissioning store stays live, so that it can hand over its only copies.
                Some(length) if info.state != StoreState::Decommissioning => {
                    (length.as_millis() as u64).max(not_yet)
                }
                _ if self.store_stats.contains_key(&info.id) => age_ms,
                _ => age_ms.max(not_yet),
            },
            leaders: stats.leaders,
            replicas: stats.replicas,
            used_bytes: stats.used_bytes,
            capacity_bytes: stats.capacity_bytes,
            disk_full: stats.disk_full,
            sync_ms: stats.sync_ms,
            slow_for_ms: stats.resigned_for_ms.saturating_sub(age_ms),
            wrong_clock: stats.wrong_clock,
        }
    }

    /// A range as the schedulers see it.
    pub(super) fn range_view(&self, id: RangeId, now: Duration) -> Option<RangeView> {
        let entry = self.directory.map().get_by_id(id)?;
        let changed = self.changed_at.get(&id).copied().unwrap_or(self.took_over_at);
        let cut = self.split_at.get(&id).copied().unwrap_or(self.took_over_at);
        let mut unchanged_ms = now.saturating_sub(changed).as_millis() as u64;
        // A split copies the learner of a running move into ranges that have no operator to promote it. They cannot be
        // balanced until it is gone, so it counts as stray at once.
        if self.split_at.get(&id) == Some(&changed)
            && entry.descriptor.replicas.iter().any(|replica| !replica.role.votes())
        {
            unchanged_ms = unchanged_ms.max(STRAY_LEARNER_MS);
        }
        Some(RangeView {
            descriptor: entry.descriptor.clone(),
            leader: entry.leader,
            term: entry.term,
            size_bytes: self.sizes.get(&id).copied().unwrap_or_default(),
            load: self.loads.get(&id).copied().unwrap_or_default(),
            unchanged_ms,
            uncut_ms: now.saturating_sub(cut).as_millis() as u64,
        })
    }

    fn take_changes(&mut self, now: Duration) -> Vec<Change> {
        let changed = self.directory.take_changed(CHANGES_PER_LOCK);
        let current = |id| self.range_view(id, now).map(|it| (it, self.rows.get(&id).copied()));
        changed.into_iter().map(|id| (id, current(id))).collect()
    }

    /// Updates all of `view` but its ranges.
    pub(super) fn update_view(&mut self, view: &mut IndexedView, now: Duration) {
        let absences = self.absences(now);
        let store_view =
            |info: &StoreInfo| self.store_view(info, absences.get(&info.id).copied(), now);
        view.stores = self.stores.values().map(store_view).collect();
        view.absent_but_running =
            absences.into_keys().filter(|it| self.store_is_live(*it, now)).collect();
        view.catching_up = self.findings.catching_up();
        view.operators = self.operators.iter().map(|running| running.operator).collect();
        view.recently_moved = self.recently_moved(now);
        view.differing =
            self.inconsistent.values().map(|it| (it.range, it.replica.store)).collect();
        view.extra = self.extra_policy();
        view.set_rules(self.directory.rules());
    }
}

impl PlacementDriver {
    /// Brings `view`, which belongs to `planner`, up to date. Then runs `f` under the same hold of the lock, so that
    /// the view and the state agree.
    pub(super) fn with_current<T>(
        &self,
        planner: &Arc<Mutex<Planner>>,
        view: &mut IndexedView,
        f: impl FnOnce(&mut LeaderState, &mut IndexedView, Duration) -> T,
    ) -> Result<T, ServerError> {
        let (runtime, mut f) = (&self.parts().runtime, Some(f));
        // Copies the ranges now, outside the lock, if an explanation still reads them.
        view.set_time(runtime.now().as_millis() as u64);
        loop {
            let step = self.with_state_of(planner, |state| {
                let now = runtime.now();
                let changes = state.take_changes(now);
                let Some(f) = f.take_if(|_| changes.len() < CHANGES_PER_LOCK) else {
                    return Err((changes, now));
                };
                apply(view, changes, now);
                view.set_time(now.as_millis() as u64);
                state.update_view(view, now);
                let stores = state.stores.keys().copied();
                view.suspects =
                    stores.filter(|it| !self.parts().multi.store_is_staying(*it)).collect();
                Ok(f(state, view, now))
            })?;
            match step {
                Ok(result) => return Ok(result),
                Err((changes, seen_at)) => apply(view, changes, seen_at),
            }
        }
    }

    /// The schedulers' current inputs. Blocks while a pass runs.
    pub(super) fn current_view(&self) -> Result<(IndexedView, PlacementPolicy), ServerError> {
        let planner = self.planner()?;
        let view = &mut planner.lock().view;
        let policy = self.with_current(&planner, view, |state, _, _| state.policy())?;
        view.prepare(&policy);
        Ok((view.clone(), policy))
    }
}
