//! Store heartbeats: the statistics and range reports that stores send, and the placement leader's response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{Operator, Reported, StoreState};
use cribwork_proto::cribwork::admin::{self, HeartbeatRequest, HeartbeatResponse, RangeReport};
use cribwork_rpc::{ServerError, StoreInfo};
use cribwork_types::{
    FeatureLevel, RangeDescriptor, RangeId, ReplicaId, RuntimeExt, StoreId, Timestamp,
};

use super::PlacementDriver;
use super::forward::forwarded;
use super::meta_storage;
use super::sizes;
use super::state::{LeaderState, RunningOperator, StoreStats};

/// How many range reports are applied each time that the lock is held. A heartbeat with more runs on the blocking pool.
const REPORTS_PER_LOCK: usize = 256;

impl PlacementDriver {
    /// Processes a store heartbeat. The response has the store's operators, the cluster settings and the store list.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader for too long.
    pub async fn heartbeat(
        &self,
        request: HeartbeatRequest,
    ) -> Result<HeartbeatResponse, ServerError> {
        self.serve_heartbeat(request, false).await
    }

    /// Serves the `Heartbeat` RPC, as [`Self::heartbeat`]. A request that was already forwarded is not forwarded again.
    pub async fn serve_heartbeat(
        &self,
        request: HeartbeatRequest,
        was_forwarded: bool,
    ) -> Result<HeartbeatResponse, ServerError> {
        let request = Arc::new(request);
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move {
                let mut client = driver.parts().peers.node_client(&address).await?;
                Ok(client
                    .heartbeat(forwarded(driver.cluster(), HeartbeatRequest::clone(&request)))
                    .await?
                    .into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move { driver.heartbeat_here(&request).await })
        };
        let response = self.route(was_forwarded, local, remote).await;
        if !was_forwarded {
            let has_reached = !response.as_ref().is_err_and(ServerError::is_transient);
            self.inner.contact.record(has_reached, self.parts().runtime.now());
        }
        response
    }

    async fn heartbeat_here(
        &self,
        request: &Arc<HeartbeatRequest>,
    ) -> Result<HeartbeatResponse, ServerError> {
        self.parts().metrics.heartbeats.inc();
        let store = StoreId(request.store);
        // A removed store learns its state and drops its replicas, but nothing that it reports counts.
        if self.with_state(|state| state.is_removed(store))? {
            return self.heartbeat_response(request);
        }
        let known = self.with_state(|state| state.stores.get(&store).cloned())?;
        let known = known.ok_or_else(|| ServerError::NotFound(format!("store {store}")))?;
        self.with_state(|state| state.check_build(FeatureLevel(request.feature_level)))??;
        let info = StoreInfo {
            id: store,
            address: request.address.clone(),
            http: request.http.clone(),
            zone: request.zone.clone(),
            state: known.state,
        };
        if known != info {
            self.update_store(info).await?;
        }
        if self.with_state(|state| !state.registered_by.contains_key(&store))? {
            self.mark_initialised(store).await?;
        }
        if request.ranges.len().max(request.served.len()) <= REPORTS_PER_LOCK {
            self.store_descriptors(self.record_heartbeat(request)?).await?;
        } else {
            let (driver, request) = (self.clone(), request.clone());
            self.detached(Box::pin(async move {
                let (runtime, recorder) = (&driver.parts().runtime, driver.clone());
                let changed = runtime.blocking(move || recorder.record_heartbeat(&request)).await?;
                driver.store_descriptors(changed).await
            }))
            .await?;
        }
        self.raise_feature_level().await?;
        if let Some(copy) = &request.policy {
            self.adopt_policy(copy).await?;
        }
        self.heartbeat_response(request)
    }

    /// Records a store's statistics and range reports. Returns the ranges whose descriptors changed.
    fn record_heartbeat(&self, request: &HeartbeatRequest) -> Result<Vec<RangeId>, ServerError> {
        // A malformed report fails the heartbeat before the directory changes.
        let decode =
            |it: &RangeReport| RangeDescriptor::decode(it.descriptor.clone()).map(Arc::new);
        let descriptors = request.ranges.iter().map(decode).collect::<Result<Vec<_>, _>>()?;
        let (runtime, planner) = (&self.parts().runtime, self.planner()?);
        let (store, wall_ms) = (StoreId(request.store), runtime.wall_ms());
        self.with_state_of(&planner, |state| state.restore_inconsistent(&request.differing))?;
        for served in request.served.chunks(REPORTS_PER_LOCK) {
            self.with_state_of(&planner, |state| state.record_heat(served))?;
        }
        let mut changed = Vec::new();
        for reports in
            request.ranges.chunks(REPORTS_PER_LOCK).zip(descriptors.chunks(REPORTS_PER_LOCK))
        {
            let apply = |state: &mut LeaderState| {
                apply_range_reports(state, reports, runtime.now(), wall_ms)
            };
            changed.extend(self.with_state_of(&planner, apply)?);
        }
        self.with_state_of(&planner, |state| {
            // A pass may have removed the store meanwhile.
            if state.is_removed(store) {
                return;
            }
            let full = request.full
                || state.store_stats.get(&store).is_some_and(|stats| stats.fully_reported);
            let spent_before = state.store_stats.get(&store).and_then(|stats| stats.spent_since);
            let stats = StoreStats {
                at: runtime.now(),
                leaders: request.leaders,
                replicas: request.replicas,
                used_bytes: request.used_bytes,
                capacity_bytes: request.capacity_bytes,
                disk_full: request.disk_full,
                spent_since: request.disk_spent.then(|| spent_before.unwrap_or(runtime.now())),
                evict_at: state.evict_at(request, runtime.now()),
                sync_ms: request.sync_ms,
                resigned_for_ms: request.resigned_for_ms,
                wrong_clock: request.wrong_clock,
                features: FeatureLevel(request.feature_level),
                fully_reported: full,
            };
            state.store_stats.insert(store, stats);
            let repair_after = Duration::from_millis(state.policy().repair_after_ms);
            state.restart_loops.observe(store, request.incarnation, repair_after, stats.at);
        })?;
        Ok(changed)
    }

    /// Writes the directory's descriptors of `ranges` to the tables. This finishes even if the heartbeat is cancelled,
    /// because a repeated report finds the directory unchanged and writes nothing. The descriptors are read when the
    /// write is planned, so an older one never replaces a newer one.
    async fn store_descriptors(&self, ranges: Vec<RangeId>) -> Result<(), ServerError> {
        if ranges.is_empty() {
            return Ok(());
        }
        let rows = move |state: &LeaderState| {
            let known = ranges.iter().filter_map(|range| state.directory.map().get_by_id(*range));
            Ok((known.map(|entry| meta_storage::range(&entry.descriptor)).collect(), ()))
        };
        let driver = self.clone();
        self.detached(Box::pin(async move { driver.change(rows, |_, ()| {}).await })).await
    }

    fn heartbeat_response(
        &self,
        request: &HeartbeatRequest,
    ) -> Result<HeartbeatResponse, ServerError> {
        let store = StoreId(request.store);
        let time_ms = self.time_ms();
        let now = self.parts().runtime.now();
        self.with_state(|state| HeartbeatResponse {
            placement_leader_store: self.parts().store.get(),
            stores: stores_for(state, request),
            operators: operators_for(state, store),
            want_full: !state.is_removed(store)
                && !state.store_stats.get(&store).is_some_and(|stats| stats.fully_reported),
            tso_physical_ms: state.tso.physical_ms(),
            time_ms,
            gone: removed_replicas(state, &request.doubtful),
            merged: merged_ranges(state, &request.doubtful),
            full_stores: full_stores(state, now),
            disk_reserve_bytes: state.settings.disk_reserve_bytes(),
            feature_level: state.features.0,
            policy_version: state.security.version,
            policy: state.policy_after(request.policy_version),
            split_size_bytes: state.settings.split_size_bytes(),
            split_load: Some(state.settings.split_load()),
            cold_after_ms: Some(state.settings.quiesce_after().as_millis() as u64),
            etcd: Some(state.settings.etcd()),
            slow_request_ms: Some(state.settings.slow_request_ms()),
            slow_sync_ms: Some(state.policy().slow_sync_ms),
            placement_members: self.members().into_iter().map(StoreId::get).collect(),
            gc_wanted_ts: state.safe_point,
            gc_safe_point: state.resolved.ts().get(),
            differing: state.inconsistent_replicas(),
            gc_swept_ts: state.swept.ts().get(),
            split_rows: state.settings.split_rows(),
        })
    }
}

/// All stores. A removed sender whose tombstone was dropped gets a new one, so that it learns its state.
fn stores_for(state: &LeaderState, request: &HeartbeatRequest) -> Vec<admin::StoreInfo> {
    let id = StoreId(request.store);
    let tombstone = (!state.stores.contains_key(&id)).then(|| StoreInfo {
        id,
        address: request.address.clone(),
        state: StoreState::Decommissioned,
        ..StoreInfo::default()
    });
    state.stores.values().chain(&tombstone).map(Into::into).collect()
}

/// The live stores with full disks. The last report of a store that is down would otherwise apply for ever.
fn full_stores(state: &LeaderState, now: Duration) -> Vec<u64> {
    let stores = state.store_stats.iter();
    let full = stores.filter(|(id, stats)| stats.disk_full && state.store_is_live(**id, now));
    full.map(|(store, _)| store.get()).collect()
}

/// The stale peer check: returns the current descriptor for each of the given replicas that was removed from its range.
fn removed_replicas(state: &LeaderState, doubtful: &[admin::DoubtfulReplica]) -> Vec<bytes::Bytes> {
    let now = |it: &admin::DoubtfulReplica| {
        let now = match (RangeId(it.range), &state.group) {
            (RangeId::PLACEMENT, group) => &group.as_ref()?.descriptor,
            (range, _) => &state.directory.map().get_by_id(range)?.descriptor,
        };
        let gone = now.epoch.conf_ver > it.conf_ver && now.replica(ReplicaId(it.replica)).is_none();
        gone.then(|| now.encode())
    };
    doubtful.iter().filter_map(now).collect()
}

/// For each of the given replicas whose range was merged away, the range that now has its first key. Only a merge takes
/// a range's first key from it.
fn merged_ranges(
    state: &LeaderState,
    doubtful: &[admin::DoubtfulReplica],
) -> Vec<admin::MergedRange> {
    let now = |it: &admin::DoubtfulReplica| {
        let newer = &state.directory.map().get(it.start.as_ref()?)?.descriptor;
        let merged = newer.id.get() != it.range && newer.epoch.version > it.version;
        (merged && it.range != RangeId::PLACEMENT.get())
            .then(|| admin::MergedRange { range: it.range, descriptor: newer.encode() })
    };
    doubtful.iter().filter_map(now).collect()
}

/// Applies a heartbeat's range reports to the directory, and returns the ranges whose descriptors changed.
fn apply_range_reports(
    state: &mut LeaderState,
    (reports, descriptors): (&[RangeReport], &[Arc<RangeDescriptor>]),
    now: Duration,
    wall_ms: u64,
) -> Vec<RangeId> {
    let mut changed = Vec::new();
    for (report, descriptor) in reports.iter().zip(descriptors) {
        let id = descriptor.id;
        // Only a leader's report of the leadership counts, because a follower may be behind.
        let leader = match report.is_leader {
            true => descriptor.replica(ReplicaId(report.leader_replica)),
            false => None,
        };
        let term = if report.is_leader { report.term } else { 0 };
        let before = state.directory.map().get_by_id(id).map(|entry| entry.descriptor.clone());
        let reported = state.directory.report(descriptor.clone(), leader, term);
        // A stale replica may still report a range that was merged away.
        if report.is_leader && !matches!(reported, Reported::Stale | Reported::Refused) {
            // A leader without an estimate leaves the last known size in place.
            if let Some(size) = sizes::reported(report) {
                state.set_size(id, Some(size));
            }
            if let Some(load) = report.load
                && state.loads.insert(id, load) != Some(load)
            {
                state.directory.mark_changed(id);
            }
            set_reason(&mut state.unsplittable_by_size, id, &report.kept_whole);
            set_reason(&mut state.unsplittable_by_load, id, &report.busy_whole);
            let version = descriptor.epoch.version;
            state.resolved.report(id, version, Timestamp(report.unlocked_ts));
            state.swept.report(id, version, Timestamp(report.swept_ts));
        }
        match reported {
            Reported::Changed { descriptor: true, .. } => {
                state.changed_at.insert(id, now);
                if before.is_none() {
                    state.heat.note_split(id);
                }
                if before.is_none_or(|before| !descriptor.span.covers(&before.span)) {
                    state.split_at.insert(id, now);
                }
                state.schedule_soon(now);
                changed.push(id);
            }
            Reported::Changed { .. } => {
                finish_transfers(state, id, leader.map(|leader| leader.store), wall_ms);
            }
            _ => {}
        }
    }
    changed
}

/// Stores a reason, or removes it if it is empty.
fn set_reason(reasons: &mut BTreeMap<RangeId, String>, range: RangeId, why: &str) {
    match why {
        "" => reasons.remove(&range),
        why => reasons.insert(range, why.to_owned()),
    };
}

/// Ends the leadership transfer of `range`, if its target is now the leader.
fn finish_transfers(
    state: &mut LeaderState,
    range: RangeId,
    leader: Option<StoreId>,
    wall_ms: u64,
) {
    let is_done = |running: &RunningOperator| match running.operator {
        Operator::TransferLeader { range: moving, to, .. } => moving == range && leader == Some(to),
        Operator::ChangeReplicas { .. } | Operator::Merge { .. } => false,
    };
    if let Some(index) = state.operators.iter().position(is_done) {
        let running = state.operators.remove(index);
        state.record_result(&running, "done", wall_ms);
    }
}

fn operators_for(state: &LeaderState, store: StoreId) -> Vec<admin::Operator> {
    let mut operators = Vec::new();
    for running in &state.operators {
        if let Operator::TransferLeader { range, from, to } = running.operator
            && from == store
        {
            let step = admin::TransferLeaderOperator { range: range.get(), to_store: to.get() };
            let step = Some(admin::operator::Step::TransferLeader(step));
            operators.push(admin::Operator { step });
        }
    }
    operators
}
