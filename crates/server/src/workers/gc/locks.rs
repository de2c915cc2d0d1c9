//! The resolve-locks phase: clears a range of old locks before the GC safe point can advance.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_multiraft::Replica;
use cribwork_mvcc::{LockInfo, scan_locks};
use cribwork_proto::kvrpcpb::ResolveLockRequest;
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{KeyRange, Timestamp};

use super::Collector;
use cribwork_kv::context::{as_read, txn_span};
use cribwork_kv::failure::Failure;
use cribwork_kv::view::View;
use cribwork_pd::pd::leaders::Fate;
use cribwork_rpc::dialect::Dialect;

/// Maximum number of locks per scan.
const LOCKS_MAX: usize = 256;

impl Collector {
    /// Returns the range's epoch version if it has no lock with a start timestamp at or below `ts`. Otherwise resolves
    /// the locks of finished transactions, and returns `None`.
    ///
    /// The scan sees every lock that such a transaction takes before it commits: the leader's snapshot is current, and
    /// any commit timestamp computed on this store from now on is above `ts`.
    pub(super) async fn resolve_old_locks(
        &self,
        replica: &Arc<Replica>,
        ts: Timestamp,
    ) -> Result<Option<u64>, Failure> {
        let core = &self.parts.kv.core;
        core.note_read(ts).await?;
        core.drain(replica.range_id()).await?;
        let handle = replica.read().await?;
        let (range, version) = (&handle.descriptor, handle.descriptor.epoch.version);
        let span = txn_span(range, &KeyRange::all());
        let locks = scan_locks(&View(&*handle.snapshot), &span, ts, LOCKS_MAX)?;
        if locks.is_empty() || has(Bug::LocksLeftBehind) {
            return Ok(Some(version));
        }
        let context = as_read(&handle, self.parts.store);
        drop(handle);
        // Group by primary too: a pessimistic lock may name a primary that its transaction has since abandoned, whose
        // status says nothing about the other locks.
        let mut txns: BTreeMap<(Timestamp, Bytes), Vec<LockInfo>> = BTreeMap::new();
        for lock in locks {
            txns.entry((lock.lock_version, lock.primary.clone())).or_default().push(lock);
        }
        let now = self.parts.leaders.now().await?;
        for ((start_ts, _), locks) in txns {
            let Fate::Decided(commit_ts) = self.parts.leaders.fate(&locks[0], now).await? else {
                continue;
            };
            let count = locks.len() as u64;
            let keys: Vec<Bytes> = locks.into_iter().map(|lock| lock.key).collect();
            let request = ResolveLockRequest {
                context: context.clone(),
                start_version: start_ts.get(),
                commit_version: commit_ts.unwrap_or_default().get(),
                keys,
                ..ResolveLockRequest::default()
            };
            core.serve_detached(request, Dialect::Cribwork).await?;
            self.parts.metrics.locks.inc_by(count);
        }
        Ok(None)
    }
}
