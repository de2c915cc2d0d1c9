//! The local replicas, and the log of one of them.

use std::time::Duration;

use cribwork_multiraft::{
    EntrySummary, FollowerProgress, Inspection, RangeChange, Replica, ReplicaState,
};
use cribwork_proto::cribwork::admin::RangeInfo;
use cribwork_proto::cribwork::inspect::{
    Follower, InstalledSnapshot, LocalReplica, LogEntry, ReplicaResponse, ReplicaStatus,
    ReplicasRequest, ReplicasResponse, SnapshotProgress,
};
use cribwork_rpc::ServerError;
use cribwork_types::RangeId;
use prost::Message;

use super::page_size;
use crate::state::{CachedInspection, NodeState, RunningStore, is_leaderless};

/// Limits of one page of replicas.
const PAGE_REPLICAS_MAX: usize = 16 * 1024;
const PAGE_BYTES_MAX: usize = 2 << 20;
/// An inspection that reads more than this from disk is reused for a second per that many bytes. The engine returns
/// whole entries, and one may have megabytes.
const READ_BYTES_PER_SECOND: u64 = 1 << 20;

/// Inspects the local replica of `range`. It may wait for the disk.
pub(crate) fn inspect(node: &NodeState, range: RangeId) -> Result<ReplicaResponse, ServerError> {
    let (running, now) = (node.running()?, node.runtime.now());
    let (store, time_ms) = (running.store().get(), node.runtime.wall_ms());
    let Some(replica) = running.multi.replica(range) else {
        return Ok(ReplicaResponse { store, time_ms, replica: None });
    };
    let cache = &node.inspect.inspections;
    if let Some(cached) = cache.lock().iter().find(|it| it.range == range && now < it.until) {
        return Ok(cached.response.clone());
    }
    let seen = running.multi.inspect(&replica, &*node.engine)?;
    let response =
        ReplicaResponse { store, time_ms, replica: Some(status(running, &replica, &seen)) };
    let until = now + Duration::from_secs(seen.log.read_bytes / READ_BYTES_PER_SECOND);
    if until > now {
        cache.lock().push(CachedInspection { range, until, response: response.clone() });
    }
    Ok(response)
}

/// One page of the initialised replicas, without that of the placement group.
pub(crate) fn list(running: &RunningStore, request: ReplicasRequest) -> ReplicasResponse {
    let (all, limit) = (running.multi.replicas(), page_size(request.limit, PAGE_REPLICAS_MAX));
    let first = all.partition_point(|it| it.range_id().get() < request.from_range.max(1));
    let mut page = ReplicasResponse { store: running.store().get(), ..ReplicasResponse::default() };
    let mut bytes = 0;
    for replica in all[first..].iter().filter(|replica| replica.is_initialised()) {
        if page.replicas.len() == limit || bytes >= PAGE_BYTES_MAX {
            page.next_range = replica.range_id().get();
            break;
        }
        let listed = LocalReplica {
            range: Some(range_info(running, replica)),
            term: replica.leader().term,
            quiesced: replica.state() == ReplicaState::Cold,
        };
        bytes += listed.encoded_len();
        page.replicas.push(listed);
    }
    page
}

fn range_info(running: &RunningStore, replica: &Replica) -> RangeInfo {
    let descriptor = replica.descriptor();
    let leader = replica.leader().leader.filter(|_| !is_leaderless(replica));
    RangeInfo {
        leader_store: leader.map_or(0, |leader| leader.store.get()),
        size_bytes: running.heartbeat.sizes().of(descriptor.id),
        state: leader.map_or("leaderless", |_| "ok").to_owned(),
        ..RangeInfo::from(&*descriptor)
    }
}

fn status(running: &RunningStore, replica: &Replica, seen: &Inspection) -> ReplicaStatus {
    let entry = |it: &EntrySummary| LogEntry {
        index: it.index,
        term: it.term,
        kind: it.kind.to_owned(),
        bytes: it.bytes,
    };
    let progress = |bytes, total_bytes| SnapshotProgress { bytes, total_bytes };
    let follower = |it: &FollowerProgress| Follower {
        replica: it.member.id.get(),
        store: it.member.store.get(),
        match_index: it.match_index,
        deferred: it.is_deferred,
        snapshot: it.snapshot.map(|it| progress(it.sent_bytes, it.total_bytes)),
    };
    let last_snapshot = seen.last_snapshot.and_then(|event| match event.change {
        RangeChange::Snapshot { term, index } => {
            Some(InstalledSnapshot { time_ms: event.time_ms, index, term })
        }
        _ => None,
    });
    ReplicaStatus {
        id: replica.replica_id().get(),
        range: Some(range_info(running, replica)),
        role: seen.role.to_owned(),
        term: seen.term,
        quiesced: seen.is_quiesced,
        has_lease: seen.has_lease,
        first_index: seen.log.first_index,
        last_index: seen.log.last_index,
        committed_index: seen.committed_index,
        applied_index: seen.applied_index,
        entries: seen.log.entries.iter().map(entry).collect(),
        followers: seen.followers.iter().map(follower).collect(),
        incoming_snapshot: seen.incoming_snapshot_bytes.map(|bytes| progress(bytes, 0)),
        last_snapshot,
    }
}
