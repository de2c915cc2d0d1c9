//! The resolve-locks phase: clears a range of old locks before the GC safe point can advance.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_kv::maintenance::{MaintenanceError, View, txn_span};
use cribwork_multiraft::Replica;
use cribwork_mvcc::{LockInfo, LockKind, scan_locks};
use cribwork_pd::TxnStatus;
use cribwork_proto::kvrpcpb::PessimisticRollbackRequest;
use cribwork_rpc::ServerError;
use cribwork_types::mutant;
use cribwork_types::{RuntimeExt, Timestamp, key};

use super::Collector;

/// Maximum number of locks per scan.
const LOCKS_MAX: usize = 256;

/// What a scan for old locks has found.
pub(super) enum OldLocks {
    /// No lock, at this epoch version of the range.
    None { version: u64 },
    /// Some locks. Those of live transactions stay, and the oldest of these began at `live`.
    Found { live: Option<Timestamp> },
}

impl Collector {
    /// Looks for locks with a start timestamp at or below `ts`, and resolves those of finished transactions.
    ///
    /// The scan sees every lock that such a transaction takes before it commits: the leader's snapshot is current, and
    /// any commit timestamp computed on this store from now on is above `ts`.
    pub(super) async fn resolve_old_locks(
        &self,
        replica: &Arc<Replica>,
        ts: Timestamp,
    ) -> Result<OldLocks, MaintenanceError> {
        self.parts.kv.fence_writes(replica.range_id(), ts).await?;
        let handle = replica.read().await?;
        let (range, version) = (&handle.descriptor, handle.descriptor.epoch.version);
        let span = txn_span(range);
        let snapshot = handle.snapshot.clone();
        let scan = move || scan_locks(&View(&*snapshot), &span, ts, LOCKS_MAX);
        let locks = self.parts.runtime.blocking(scan).await?;
        if locks.is_empty() || mutant!("locks-left-behind") {
            return Ok(OldLocks::None { version });
        }
        let context = self.parts.kv.context(&handle);
        drop(handle);
        // Group by primary too: a pessimistic lock may name a primary that its transaction has since abandoned, and
        // any client can use another's start timestamp. One primary's status says nothing about the locks of another.
        let mut txns: BTreeMap<(Timestamp, Bytes, bool), Vec<LockInfo>> = BTreeMap::new();
        for lock in locks {
            let is_pessimistic = lock.kind == LockKind::Pessimistic;
            txns.entry((lock.lock_version, lock.primary.clone(), is_pessimistic))
                .or_default()
                .push(lock);
        }
        let now = self.parts.client.now().await?;
        let mut live = None;
        for ((start_ts, _, is_pessimistic), locks) in txns {
            let status = self.parts.client.check_txn_status(&locks[0], now, false).await?;
            let TxnStatus::Decided(commit_ts) = status else {
                live.get_or_insert(start_ts);
                continue;
            };
            let count = locks.len() as u64;
            if is_pessimistic {
                self.release_pessimistic(&locks).await?;
            } else {
                let keys = locks.into_iter().map(|lock| lock.key).collect();
                self.parts.kv.resolve_locks(&context, start_ts, commit_ts, keys).await?;
            }
            self.parts.metrics.locks.inc_by(count);
        }
        Ok(OldLocks::Found { live })
    }

    /// Removes pessimistic locks of one transaction in one range.
    ///
    /// `ResolveLock` is not safe for them: since the scan, a prewrite may have replaced one with a lock that names
    /// another primary, which may have committed.
    async fn release_pessimistic(&self, locks: &[LockInfo]) -> Result<(), ServerError> {
        let Some(newest) = locks.iter().max_by_key(|lock| lock.for_update_ts) else {
            return Ok(());
        };
        let client = &self.parts.client;
        let call = async {
            let leader = client.leader(&key::encode(&newest.key).into()).await?;
            let request = PessimisticRollbackRequest {
                context: None,
                start_version: newest.lock_version.get(),
                for_update_ts: newest.for_update_ts.get(),
                keys: locks.iter().map(|lock| lock.key.clone()).collect(),
            };
            leader.send(request).await.map(drop)
        };
        client.with_timeout(call).await
    }
}
