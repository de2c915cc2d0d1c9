//! Old locks: finding them, finishing them, and being sure that there are none.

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

/// Locks that one look takes in.
const LOCKS_MAX: usize = 256;

impl Collector {
    /// The version of the range if it has no lock of a transaction that started at `ts` or before. Else those are
    /// finished whose transactions are over.
    ///
    /// All that such a transaction locks before it commits, this sees: its leader has read nothing older, and a
    /// commit timestamp that is computed here from now on lies above `ts`.
    pub(super) async fn unlocked(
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
        // By primary, too: a pessimistic lock may name one that its transaction has given up since, and that knows
        // nothing of the others.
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
