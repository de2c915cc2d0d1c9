//! `ranges/ID/log`: the Raft state and the newest entries of each replica.

use std::time::Duration;

use cribwork_proto::cribwork::admin::{GetRangeResponse, RangeInfo};
use cribwork_proto::cribwork::inspect::{
    Follower, LogEntry, ReplicaResponse, ReplicaStatus, SnapshotProgress,
};
use serde_json::{Value, json};

use super::answer::{Answer, Meta, unavailable};
use crate::api::sources::{Cluster, Reading, Readings, recency};
use crate::error::ApiError;
use crate::extract::Path;
use crate::shapes::Id;

/// Together they are shorter than the 200 ms between a page's polls, so a hung node does not stall the other lanes.
const PLACEMENT_WAIT: Duration = Duration::from_millis(50);
const REPLICA_WAIT: Duration = Duration::from_millis(120);

/// A range as the placement leader and its replicas see it.
pub(super) struct RangeViews {
    pub(super) listed: Reading<GetRangeResponse>,
    pub(super) replicas: Readings<ReplicaResponse>,
}

fn is_member(range: &RangeInfo, store: u64) -> bool {
    range.replicas.iter().any(|it| it.store == store)
}

fn status_of(reading: &Reading<ReplicaResponse>) -> Option<&ReplicaStatus> {
    reading.current()?.replica.as_ref()
}

impl RangeViews {
    /// Asks the members that the placement leader lists, or else all nodes.
    pub(super) async fn read(
        cluster: &Cluster,
        id: u64,
        listed: Reading<GetRangeResponse>,
    ) -> Self {
        let mut targets = cluster.targets();
        if let Some(range) = listed.current().and_then(|it| it.range.as_ref()) {
            targets.retain(|it| is_member(range, it.store));
        }
        let replicas = cluster.each(targets, move |it, at| it.replica(at, id));
        Self { listed, replicas: replicas.await }
    }

    /// The newest descriptor that a responding replica has, or else the last one from the placement leader.
    pub(super) fn descriptor(&self, id: u64) -> Result<&RangeInfo, ApiError> {
        let statuses = self.replicas.iter().filter_map(|(_, reading)| status_of(reading));
        let views = statuses.filter_map(|it| Some((it.range.as_ref()?, it.term)));
        let views = views.filter(|(range, _)| !range.replicas.is_empty());
        let newest = views.max_by_key(|(range, term)| recency(range, *term)).map(|it| it.0);
        newest.or_else(|| self.listed.last.as_ref()?.range.as_ref()).ok_or_else(|| {
            let is_incomplete = self.replicas.iter().any(|(_, it)| it.error.is_some());
            if self.listed.error.is_some() && is_incomplete {
                return unavailable(&self.listed);
            }
            let hint = "it may have been merged; `cribwork ranges` lists the ranges";
            ApiError::not_found(format!("range {id} not found"), hint)
        })
    }
}

pub(crate) async fn log(cluster: Cluster, Path(id): Path<u64>) -> Answer {
    let listed = cluster.within(PLACEMENT_WAIT).range(id).await;
    let mut views = RangeViews::read(&cluster.within(REPLICA_WAIT), id, listed).await;
    if views.replicas.iter().all(|(_, reading)| status_of(reading).is_none()) {
        // There is no lane to keep moving, so the request may use the rest of its time.
        let listed = cluster.range(id).await;
        views = RangeViews::read(&cluster, id, listed).await;
    }
    let range = views.descriptor(id)?;
    let (mut meta, mut lanes, mut leader) = (Meta::new(&cluster), Vec::new(), None);
    for (target, reading) in &views.replicas {
        let status = status_of(reading);
        if status.is_none() && !is_member(range, target.store) {
            continue;
        }
        let leading = status.filter(|it| it.role == "leader").map(|it| (it.term, target.store));
        leader = leading.max(leader);
        let last = meta.of_node(target, reading);
        lanes.push(json!({
            "store": Id(target.store),
            "missing": reading.error.is_some(),
            "age_ms": last.and(Some(reading.age.as_millis() as u64)),
            "replica": last.and_then(|it| it.replica.as_ref()).map(replica),
        }));
    }
    let leader = leader.map(|(_, store)| Id(store));
    meta.with(json!({ "range": Id(id), "leader_store": leader, "lanes": lanes }))
}

fn replica(it: &ReplicaStatus) -> Value {
    let installed = it.last_snapshot.as_ref();
    let installed =
        installed.map(|it| json!({ "time_ms": it.time_ms, "index": it.index, "term": it.term }));
    json!({
        "id": Id(it.id),
        "role": it.role,
        "term": it.term,
        "quiesced": it.quiesced,
        "has_lease": it.has_lease,
        "first_index": it.first_index,
        "last_index": it.last_index,
        "committed_index": it.committed_index,
        "applied_index": it.applied_index,
        "entries": it.entries.iter().map(entry).collect::<Value>(),
        "followers": it.followers.iter().map(follower).collect::<Value>(),
        "incoming_snapshot": it.incoming_snapshot.as_ref().map(progress),
        "last_snapshot": installed,
    })
}

fn entry(it: &LogEntry) -> Value {
    json!({ "index": it.index, "term": it.term, "kind": it.kind, "bytes": it.bytes })
}

fn follower(it: &Follower) -> Value {
    json!({
        "replica": Id(it.replica),
        "store": Id(it.store),
        "match_index": it.match_index,
        "deferred": it.deferred,
        "snapshot": it.snapshot.as_ref().map(progress),
    })
}

fn progress(it: &SnapshotProgress) -> Value {
    json!({ "bytes": it.bytes, "total_bytes": it.total_bytes })
}
