//! What nodes ask of placement: time, ids, registration, heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use cribwork_placement::{IdKind, Operator, Reported};
use cribwork_proto::cribwork::admin::{self, AllocIdsRequest, HeartbeatRequest, HeartbeatResponse};
use cribwork_proto::pdpb;
use cribwork_types::{FeatureLevel, RangeDescriptor, RangeId, ReplicaId, StoreId, Timestamp};

use super::Place;
use super::forward::forwarded;
use super::lead::{Heard, Lead, Running};
use super::rows;
use cribwork_rpc::{ServerError, StoreInfo};

fn wire_kind(kind: IdKind) -> admin::IdKind {
    match kind {
        IdKind::Store => admin::IdKind::Store,
        IdKind::Range => admin::IdKind::Range,
        IdKind::Replica => admin::IdKind::Replica,
    }
}

impl Place {
    /// Allocates `count` timestamps within one millisecond, and returns the last.
    ///
    /// # Errors
    /// [`ServerError::Placement`] if `count` is zero or too large; [`ServerError`] if there is no placement leader for
    /// too long.
    pub async fn tso(&self, count: u32) -> Result<Timestamp, ServerError> {
        self.serve_tso(count, false).await
    }

    pub(crate) async fn serve_tso(
        &self,
        count: u32,
        passed_on: bool,
    ) -> Result<Timestamp, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (place, cluster) = (self.clone(), self.cluster().get());
            Box::pin(async move {
                let mut client = place.parts().peers.pd_client(&address).await?;
                let header = Some(pdpb::RequestHeader { cluster_id: cluster, sender_id: 0 });
                let ask = pdpb::TsoRequest { header, count, dc_location: String::new() };
                let request = forwarded(tokio_stream::once(ask));
                let mut answers = client.tso(request).await?.into_inner();
                let answer = answers.message().await?.and_then(|answer| answer.timestamp);
                let lost = ServerError::NotPlacementLeader { leader: None };
                let ts = answer.ok_or(lost)?;
                Ok(Timestamp::new(ts.physical as u64, ts.logical as u64))
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let place = self.clone();
            Box::pin(async move { place.take_timestamps(count).await })
        };
        let ts = self.route(passed_on, local, remote).await?;
        self.parts().clock.observe(ts);
        Ok(ts)
    }

    /// Allocates `count` consecutive ids that were never used, and returns the first.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader for too long.
    pub async fn alloc_ids(&self, kind: IdKind, count: u32) -> Result<u64, ServerError> {
        self.serve_alloc_ids(kind, count, false).await
    }

    /// Serves the `AllocIds` RPC, as [`Self::alloc_ids`]. A request that was already forwarded is not forwarded again.
    pub async fn serve_alloc_ids(
        &self,
        kind: IdKind,
        count: u32,
        passed_on: bool,
    ) -> Result<u64, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let place = self.clone();
            let cluster_id = self.cluster().get();
            let ask = AllocIdsRequest { cluster_id, kind: wire_kind(kind).into(), count };
            Box::pin(async move {
                let mut client = place.parts().peers.node_client(&address).await?;
                Ok(client.alloc_ids(forwarded(ask)).await?.into_inner().first)
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let place = self.clone();
            Box::pin(async move { place.reserve_ids(kind, count).await })
        };
        self.route(passed_on, local, remote).await
    }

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
        passed_on: bool,
    ) -> Result<HeartbeatResponse, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (place, ask) = (self.clone(), request.clone());
            Box::pin(async move {
                let mut client = place.parts().peers.node_client(&address).await?;
                Ok(client.heartbeat(forwarded(ask)).await?.into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (place, request) = (self.clone(), request.clone());
            Box::pin(async move { place.heartbeat_here(&request).await })
        };
        self.route(passed_on, local, remote).await
    }

    async fn heartbeat_here(
        &self,
        request: &HeartbeatRequest,
    ) -> Result<HeartbeatResponse, ServerError> {
        self.parts().metrics.heartbeats.inc();
        let store = StoreId(request.store);
        let known = self.with_lead(|lead| lead.stores.get(&store).cloned())?;
        let known = known.ok_or_else(|| ServerError::NotFound(format!("store {store}")))?;
        self.with_lead(|lead| lead.check_build(FeatureLevel(request.feature_level)))??;
        let info = StoreInfo {
            id: store,
            address: request.address.clone(),
            http: request.http.clone(),
            zone: request.zone.clone(),
            state: known.state,
        };
        if known != info {
            self.note_store(info).await?;
        }
        if self.with_lead(|lead| !lead.newcomers.contains_key(&store))? {
            self.note_arrival(store).await?;
        }
        let (now, wall_ms) = (self.parts().runtime.now(), self.parts().runtime.wall_ms());
        let changed = self.with_lead(|lead| {
            let full = request.full || lead.heard.get(&store).is_some_and(|heard| heard.full);
            let heard = Heard {
                at: now,
                leaders: request.leaders,
                replicas: request.replicas,
                used_bytes: request.used_bytes,
                capacity_bytes: request.capacity_bytes,
                disk_full: request.disk_full,
                sync_ms: request.sync_ms,
                wrong_clock: request.wrong_clock,
                features: FeatureLevel(request.feature_level),
                full,
            };
            lead.heard.insert(store, heard);
            lead.recall_differing(&request.differing);
            take_reports(lead, request, now, wall_ms)
        })??;
        if !changed.is_empty() {
            let rows = |_: &Lead| Ok((changed.iter().map(|it| rows::range(it)).collect(), ()));
            self.change(rows, |_, ()| {}).await?;
        }
        self.agree_on_features().await?;
        let time_ms = self.time_ms();
        self.with_lead(|lead| HeartbeatResponse {
            placement_leader_store: self.parts().store.get(),
            stores: lead.stores.values().map(Into::into).collect(),
            operators: operators_for(lead, store),
            want_full: !lead.heard.get(&store).is_some_and(|heard| heard.full),
            tso_physical_ms: lead.tso.physical_ms(),
            time_ms,
            gone: gone(lead, &request.doubtful),
            merged: merged(lead, &request.doubtful),
            full_stores: full_stores(lead),
            disk_reserve_bytes: lead.settings.disk_reserve_bytes(),
            feature_level: lead.features.0,
            split_size_bytes: lead.settings.split_size_bytes(),
            split_load: Some(lead.settings.split_load()),
            cold_after_ms: Some(lead.settings.cold_after().as_millis() as u64),
            placement_members: self.members().into_iter().map(StoreId::get).collect(),
            gc_wanted_ts: lead.safe_point,
            gc_safe_point: lead.unlocked.everywhere().get(),
            differing: lead.all_differing(),
        })
    }
}

/// The stores whose last heartbeat reported a full disk.
fn full_stores(lead: &Lead) -> Vec<u64> {
    let full = lead.heard.iter().filter(|(_, heard)| heard.disk_full);
    full.map(|(store, _)| store.get()).collect()
}

/// The stale peer check: returns the current descriptor for each of the given replicas that was removed from its range.
fn gone(lead: &Lead, doubtful: &[admin::DoubtfulReplica]) -> Vec<bytes::Bytes> {
    let now = |it: &admin::DoubtfulReplica| {
        let now = match (RangeId(it.range), &lead.group) {
            (RangeId::PLACEMENT, group) => &group.as_ref()?.descriptor,
            (range, _) => &lead.directory.map().get_by_id(range)?.descriptor,
        };
        let gone = now.epoch.conf_ver > it.conf_ver && now.replica(ReplicaId(it.replica)).is_none();
        gone.then(|| now.encode())
    };
    doubtful.iter().filter_map(now).collect()
}

/// For each of the given replicas whose range was merged away, the range that now has its first key. Only a merge takes
/// a range's first key from it.
fn merged(lead: &Lead, doubtful: &[admin::DoubtfulReplica]) -> Vec<admin::MergedRange> {
    let now = |it: &admin::DoubtfulReplica| {
        let newer = &lead.directory.map().get(it.start.as_ref()?)?.descriptor;
        let merged = newer.id.get() != it.range && newer.epoch.version > it.version;
        (merged && it.range != RangeId::PLACEMENT.get())
            .then(|| admin::MergedRange { range: it.range, descriptor: newer.encode() })
    };
    doubtful.iter().filter_map(now).collect()
}

/// Applies a heartbeat's range reports to the directory, and returns the descriptors that changed.
fn take_reports(
    lead: &mut Lead,
    request: &HeartbeatRequest,
    now: std::time::Duration,
    wall_ms: u64,
) -> Result<Vec<Arc<RangeDescriptor>>, ServerError> {
    let mut changed = Vec::new();
    for report in &request.ranges {
        let descriptor = Arc::new(RangeDescriptor::decode(report.descriptor.clone())?);
        let id = descriptor.id;
        // Only a leader's report of the leadership counts, because a follower may be behind.
        let leader = match report.is_leader {
            true => descriptor.replica(ReplicaId(report.leader_replica)),
            false => None,
        };
        let term = if report.is_leader { report.term } else { 0 };
        let before = lead.directory.map().get_by_id(id).map(|entry| entry.descriptor.clone());
        let reported = lead.directory.report(descriptor.clone(), leader, term);
        // A stale replica may still report a range that was merged away.
        if report.is_leader && !matches!(reported, Reported::Stale | Reported::Refused) {
            lead.sizes.insert(id, report.size_bytes);
            if let Some(load) = report.load {
                lead.loads.insert(id, load);
            }
            note(&mut lead.kept_whole, id, &report.kept_whole);
            note(&mut lead.busy_whole, id, &report.busy_whole);
            lead.unlocked.report(id, descriptor.epoch.version, Timestamp(report.unlocked_ts));
        }
        match reported {
            Reported::Changed { descriptor: true, .. } => {
                lead.changed.insert(id, now);
                if before.is_none_or(|before| !descriptor.span.covers(&before.span)) {
                    lead.cut.insert(id, now);
                }
                lead.look_soon(now);
                changed.push(descriptor);
            }
            Reported::Changed { .. } => {
                settle(lead, id, leader.map(|leader| leader.store), wall_ms);
            }
            _ => {}
        }
    }
    Ok(changed)
}

/// Stores a reason, or removes it if it is empty.
fn note(reasons: &mut BTreeMap<RangeId, String>, range: RangeId, why: &str) {
    match why {
        "" => reasons.remove(&range),
        why => reasons.insert(range, why.to_owned()),
    };
}

/// Ends the leadership transfers of `range` whose target is now the leader.
fn settle(lead: &mut Lead, range: RangeId, leader: Option<StoreId>, wall_ms: u64) {
    let is_done = |running: &Running| match running.operator {
        Operator::TransferLeader { range: moving, to, .. } => moving == range && leader == Some(to),
        Operator::ChangeReplicas { .. } | Operator::Merge { .. } => false,
    };
    let running = std::mem::take(&mut lead.running).into_iter();
    let (done, left): (Vec<Running>, Vec<Running>) = running.partition(is_done);
    lead.running = left;
    done.iter().for_each(|running| lead.remember_end(running, "done", wall_ms));
}

fn operators_for(lead: &Lead, store: StoreId) -> Vec<admin::Operator> {
    let mut operators = Vec::new();
    for running in &lead.running {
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
