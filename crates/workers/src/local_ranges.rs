//! Operations on local ranges for the key-value service and other nodes: splits, merge steps, leadership transfers and
//! conf changes. Ids and timestamps come from the placement driver.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_kv::RangeOps;
use cribwork_multiraft::{
    MergePart, MultiRaft, NewRange, RaftError, Replica, ReplicaChange, SnapshotProgress,
};
use cribwork_pd::{InternalKvClient, KeyspaceService, PlacementDriver, check_split_bound};
use cribwork_placement::{IdKind, Wait};
use cribwork_proto::cribwork::admin::{MergeStepKind, MergeStepRequest};
use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::keyspace::Scope;
use cribwork_proto::kvrpcpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, LockInfo, ReadIndexRequest, ReadIndexResponse,
};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_router::{Route, with_guards};
use cribwork_rpc::ServerError;
use cribwork_types::{
    KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor, ReplicaId, Runtime, StoreId,
    Timestamp,
};
use tonic::transport::Channel;

use super::async_commit_recovery::AsyncCommitRecovery;
use super::destroy_range::destroy;

/// The most splits in one step. Applying them delays the store's other ranges by some tens of milliseconds.
const SPLITS_AT_ONCE_MAX: usize = 1024;
/// Attempts at a split while the range keeps changing.
const SPLIT_ATTEMPTS: u32 = 5;
/// Backoff between those attempts.
const SPLIT_PAUSE: Duration = Duration::from_millis(20);

/// Whether `change` may have to wait for `member` to catch up. It waits for the new voters, or, if there are none, for
/// a quorum of the remaining voters. An empty change waits for the learners.
fn waits_for(change: &ReplicaChange, member: &ReplicaDescriptor) -> bool {
    match change {
        ReplicaChange::AddLearner { .. } => false,
        ReplicaChange::Members { promote, remove } if promote.is_empty() && remove.is_empty() => {
            !member.role.votes()
        }
        ReplicaChange::Members { promote, remove } if promote.is_empty() => {
            member.role.votes() && !remove.contains(&member.id)
        }
        ReplicaChange::Members { promote, .. } => promote.contains(&member.id),
    }
}

/// The ranges of this store.
pub struct LocalRanges {
    store: StoreId,
    multi: MultiRaft,
    pd: PlacementDriver,
    runtime: Arc<dyn Runtime>,
}

impl LocalRanges {
    pub fn new(
        store: StoreId,
        multi: MultiRaft,
        pd: PlacementDriver,
        runtime: Arc<dyn Runtime>,
    ) -> Arc<Self> {
        Arc::new(Self { store, multi, pd, runtime })
    }

    /// The local replica of a range of user keys.
    pub fn replica(&self, range: RangeId) -> Result<Arc<Replica>, ServerError> {
        let missing = RaftError::RangeNotFound { range, store: self.store };
        // The placement group holds no user keys, so it cannot be split or merged.
        let found = self.multi.replica(range).filter(|_| range != RangeId::PLACEMENT);
        found.ok_or(ServerError::Raft(missing))
    }

    /// Splits as [`RangeOps::split_here`], if the range still has `epoch`.
    pub async fn split_at_epoch(
        &self,
        range: RangeId,
        epoch: RangeEpoch,
        bound: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError> {
        let current = self.replica(range)?.descriptor();
        if current.epoch != epoch {
            let error = RaftError::EpochChanged {
                range,
                epoch: current.epoch,
                current: vec![(*current).clone()],
            };
            return Err(error.into());
        }
        self.split_here(range, bound).await
    }

    /// The local replica of any Raft group, including the placement group.
    pub(crate) fn group(&self, range: RangeId) -> Result<Arc<Replica>, ServerError> {
        let missing = RaftError::RangeNotFound { range, store: self.store };
        self.multi.replica(range).ok_or(ServerError::Raft(missing))
    }

    /// Transfers the leadership of a range to the replica on `to`.
    pub async fn transfer_leader(&self, range: RangeId, to: StoreId) -> Result<(), ServerError> {
        Ok(self.group(range)?.transfer_leader(to).await?)
    }

    /// Runs a conf change on a range that this store leads, and returns the resulting descriptor. If the change is
    /// waiting for a member that is receiving a snapshot, returns the unchanged descriptor and the snapshot's progress.
    pub async fn change_replicas(
        &self,
        range: RangeId,
        change: ReplicaChange,
    ) -> Result<(Arc<RangeDescriptor>, Option<SnapshotProgress>), ServerError> {
        let replica = self.group(range)?;
        let changed = replica.change_replicas(change.clone()).await;
        // Snapshots to other members are no progress for this change.
        match (changed, replica.snapshot_progress(|member| waits_for(&change, member))) {
            (Err(RaftError::ChangeFailed { .. }), Some(progress)) => {
                Ok((replica.descriptor(), Some(progress)))
            }
            // It catches up from the log, which is progress without a snapshot's bytes.
            (Err(error), None) if error.is_catching_up() => {
                Ok((replica.descriptor(), Some(SnapshotProgress::default())))
            }
            (changed, _) => Ok((changed?, None)),
        }
    }

    /// Runs one step of a merge, and returns the resulting descriptor.
    pub async fn merge_step(
        &self,
        step: MergeStepRequest,
    ) -> Result<Arc<RangeDescriptor>, ServerError> {
        let replica = self.replica(RangeId(step.range_id))?;
        let planned = RangeEpoch { conf_ver: step.conf_ver, version: step.version };
        let (merge, with) = (step.merge, RangeId(step.with_range));
        let part = MergePart { merge, planned, with, with_version: step.with_version };
        match step.kind() {
            MergeStepKind::Freeze => return Ok(replica.prepare_merge_source(part).await?),
            MergeStepKind::Pin => return Ok(replica.prepare_merge_target(part).await?),
            MergeStepKind::Ready => replica.check_merge_prepared(merge).await?,
            MergeStepKind::Absorb => {
                let right = RangeDescriptor::decode(step.right)?;
                return Ok(replica.commit_merge(merge, planned, right).await?);
            }
            MergeStepKind::Abandon => replica.rollback_merge(merge, planned).await?,
            MergeStepKind::Unspecified => {
                return Err(ServerError::Invalid("the merge step is not specified".to_owned()));
            }
        }
        Ok(replica.descriptor())
    }

    /// Splits a range that this store leads at a bound of an etcd namespace, which all other splits refuse.
    pub async fn split_namespace(&self, range: RangeId, bound: Bytes) -> Result<(), ServerError> {
        self.split_unchecked(range, &[bound]).await.map(drop)
    }

    /// Splits as [`RangeOps::split_many_here`], also inside the area of the namespaces.
    async fn split_unchecked(
        &self,
        range: RangeId,
        bounds: &[Bytes],
    ) -> Result<Vec<(RangeDescriptor, RangeDescriptor)>, ServerError> {
        let replica = self.replica(range)?;
        let bounds = &bounds[..bounds.len().min(SPLITS_AT_ONCE_MAX)];
        let is_inside = || bounds.iter().all(|bound| replica.descriptor().span.contains(bound));
        let mut attempt = 1;
        loop {
            match self.try_split(&replica, bounds).await {
                // Another split or a new term intervened. The retry allocates new ids.
                Err(ServerError::Raft(RaftError::EpochChanged { .. } | RaftError::Busy { .. }))
                    if attempt < SPLIT_ATTEMPTS && is_inside() =>
                {
                    attempt += 1;
                    self.runtime.sleep(SPLIT_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn try_split(
        &self,
        replica: &Arc<Replica>,
        bounds: &[Bytes],
    ) -> Result<Vec<(RangeDescriptor, RangeDescriptor)>, ServerError> {
        // Check leadership first, so that a follower allocates no ids.
        let token = replica.token().await?;
        let range = replica.descriptor();
        let stores: Vec<StoreId> = range.replicas.iter().map(|replica| replica.store).collect();
        let mut bounds = with_guards(bounds, &range.span.end);
        bounds.truncate(SPLITS_AT_ONCE_MAX);
        let count = bounds.len() as u32;
        let ranges = (self.pd.alloc_ids(IdKind::Range, count).await?..).map(RangeId);
        let first = self.pd.alloc_ids(IdKind::Replica, count * stores.len() as u32).await?;
        let mut replicas = (first..).map(ReplicaId);
        let splits = bounds.iter().zip(ranges).map(|(bound, id)| {
            let replicas = stores.iter().copied().zip(&mut replicas).collect();
            (bound.clone(), NewRange { id, replicas })
        });
        Ok(replica.split_many(&token, splits.collect()).await?)
    }
}

#[async_trait]
impl RangeOps for LocalRanges {
    async fn split_here(
        &self,
        range: RangeId,
        bound: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError> {
        // The split at a raw bound follows that at its guard.
        let mut made = self.split_many_here(range, &[bound]).await?;
        Ok(made.swap_remove(made.len() - 1))
    }

    async fn split_many_here(
        &self,
        range: RangeId,
        bounds: &[Bytes],
    ) -> Result<Vec<(RangeDescriptor, RangeDescriptor)>, ServerError> {
        bounds.iter().try_for_each(|bound| check_split_bound(bound))?;
        self.split_unchecked(range, bounds).await
    }

    async fn destroy(&self, keys: KeyRange) -> Result<(), ServerError> {
        self.destroy_in(Scope::V1, keys).await
    }

    async fn destroy_in(&self, scope: Scope, keys: KeyRange) -> Result<(), ServerError> {
        destroy(&InternalKvClient::new(self.pd.clone()), keys, scope).await
    }

    async fn keyspaces(&self) -> Result<Vec<Keyspace>, ServerError> {
        KeyspaceService::new(self.pd.clone()).all().await
    }

    async fn ensure_keyspace(&self, name: &str) -> Result<(), ServerError> {
        KeyspaceService::new(self.pd.clone()).create_named(name).await.map(drop)
    }

    async fn tso(&self, count: u32) -> Result<Timestamp, ServerError> {
        self.pd.tso(count).await
    }

    async fn begin_wait(&self, wait: Wait, limit: Duration) -> Result<Vec<Wait>, ServerError> {
        self.pd.begin_wait(wait, limit).await
    }

    #[allow(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    async fn read_index(
        &self,
        store: StoreId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError> {
        InternalKvClient::new(self.pd.clone()).read_index(store, request).await
    }

    async fn finish(&self, primary: LockInfo) -> Result<(), ServerError> {
        AsyncCommitRecovery::new(InternalKvClient::new(self.pd.clone())).finish(primary).await
    }

    #[allow(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    async fn check_status(
        &self,
        request: CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, ServerError> {
        InternalKvClient::new(self.pd.clone()).send_status_check(request).await
    }

    #[allow(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    async fn store_client(&self, store: StoreId) -> Result<TikvClient<Channel>, ServerError> {
        InternalKvClient::new(self.pd.clone()).client(store).await
    }

    async fn find_range(&self, key: Bytes, previous: bool) -> Result<Route, ServerError> {
        let client = InternalKvClient::new(self.pd.clone());
        client.with_timeout(client.find(key, previous)).await
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::ReplicaRole;

    use super::*;

    #[test]
    fn a_conf_change_waits_for_its_new_or_remaining_voters() {
        let member = |id, role| ReplicaDescriptor { id: ReplicaId(id), store: StoreId(id), role };
        let voters = [1, 2, 3].map(|id| member(id, ReplicaRole::Voter));
        let range: Vec<_> =
            voters.into_iter().chain([4, 5].map(|id| member(id, ReplicaRole::Learner))).collect();
        let awaited = |change: ReplicaChange| {
            let members = range.iter().filter(|member| waits_for(&change, member));
            members.map(|member| member.id.get()).collect::<Vec<_>>()
        };
        let members = |promote: &[u64], remove: &[u64]| ReplicaChange::Members {
            promote: promote.iter().copied().map(ReplicaId).collect(),
            remove: remove.iter().copied().map(ReplicaId).collect(),
        };
        assert_eq!(awaited(members(&[4], &[3])), [4]);
        assert_eq!(awaited(members(&[], &[3])), [1, 2]);
        assert_eq!(awaited(members(&[], &[])), [4, 5]);
        let add = ReplicaChange::AddLearner { id: ReplicaId(6), store: StoreId(6) };
        assert!(awaited(add).is_empty());
    }
}
