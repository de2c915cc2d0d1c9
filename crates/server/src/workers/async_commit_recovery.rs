//! Async commit recovery: resolves async-commit transactions whose clients have died.
//!
//! Such a transaction is committed if all of its keys are locked, so its status can only be determined by checking
//! every key. Some clients that run into its locks never do that. Once the primary lock has expired, the store that
//! receives a status check does it for them, with the same requests that a client would send to the ranges' leaders.
//!
//! Any client can use another's start timestamp, so a lock belongs to the transaction only if it also names its primary.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_kv::maintenance::DECIDED;
use cribwork_pd::{InternalKvClient, Route};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckTxnStatusRequest, Context, LockInfo, ResolveLockRequest,
    ScanLockRequest,
};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_rpc::ServerError;
use cribwork_types::{BoxFuture, key};
use tonic::Status;
use tonic::transport::Channel;

/// How long each phase of a recovery retries.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff before a request to a range is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of keys in one request.
const KEYS_MAX: usize = 1024;

/// A leader's response, with its routing error if it has one.
type RangeResponse<T> = Result<(Option<Box<errorpb::Error>>, T), Status>;

/// Recovers async commits through the leaders of their ranges, on any store.
pub(crate) struct AsyncCommitRecovery {
    client: InternalKvClient,
}

impl AsyncCommitRecovery {
    pub(crate) fn new(client: InternalKvClient) -> Self {
        Self { client }
    }

    /// Determines the status of the transaction with the lock `primary`, and resolves its locks.
    pub(crate) async fn finish(&self, primary: LockInfo) -> Result<(), ServerError> {
        // Only the primary's own lock lists all keys.
        if primary.key != primary.primary_lock {
            return Ok(());
        }
        let start_version = primary.lock_version;
        let mut keys = primary.secondaries.clone();
        keys.push(primary.primary_lock.clone());
        keys.sort_unstable();
        keys.dedup();
        let check =
            |mut client: TikvClient<Channel>, context, keys| -> BoxFuture<RangeResponse<_>> {
                let request = CheckSecondaryLocksRequest { context, keys, start_version };
                Box::pin(async move {
                    let response = client.kv_check_secondary_locks(request).await?.into_inner();
                    Ok((response.region_error.clone(), response))
                })
            };
        let (mut committed, mut locks) = (0, Vec::new());
        for response in self.send_to_leaders(&keys, check).await? {
            committed = committed.max(response.commit_ts);
            locks.extend(response.locks);
        }
        let commit_version = match (committed, async_commit_ts(&primary, &locks)) {
            (0, None) => self.decide_at_primary(&primary).await?,
            (0, Some(commit_ts)) | (commit_ts, _) => commit_ts,
        };
        if own_keys(&primary, &keys, &locks).len() < keys.len() {
            // A range that knows the outcome lists no locks. Readers resolve any that the scan misses.
            locks.extend(self.scan_locks(&keys, start_version).await.unwrap_or_default());
        }
        let resolve = |mut client: TikvClient<Channel>,
                       context: Option<Context>,
                       keys|
         -> BoxFuture<RangeResponse<_>> {
            let request = ResolveLockRequest {
                context: context.map(|it| Context { request_source: DECIDED.to_owned(), ..it }),
                start_version,
                commit_version,
                keys,
                ..Default::default()
            };
            Box::pin(async move {
                let response = client.kv_resolve_lock(request).await?.into_inner();
                Ok((response.region_error, ()))
            })
        };
        self.send_to_leaders(&own_keys(&primary, &keys, &locks), resolve).await?;
        Ok(())
    }

    /// The first locks up to `max_version` between the lowest and the highest of `keys` in each range.
    async fn scan_locks(
        &self,
        keys: &[Bytes],
        max_version: u64,
    ) -> Result<Vec<LockInfo>, ServerError> {
        let scan = |mut client: TikvClient<Channel>,
                    context,
                    keys: Vec<Bytes>|
         -> BoxFuture<RangeResponse<_>> {
            let mut end_key = keys.last().map(|last| last.to_vec()).unwrap_or_default();
            end_key.push(0);
            let request = ScanLockRequest {
                context,
                max_version,
                start_key: keys.first().cloned().unwrap_or_default(),
                end_key: end_key.into(),
                limit: KEYS_MAX as u32,
            };
            Box::pin(async move {
                let response = client.kv_scan_lock(request).await?.into_inner();
                Ok((response.region_error, response.locks))
            })
        };
        let found: Vec<Vec<LockInfo>> = self.send_to_leaders(keys, scan).await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Forces a decision at the primary. Returns the commit timestamp, or 0 for a rollback.
    async fn decide_at_primary(&self, primary: &LockInfo) -> Result<u64, ServerError> {
        let (key, lock_ts) = (primary.primary_lock.clone(), primary.lock_version);
        let decide = |mut client: TikvClient<Channel>, context, _| -> BoxFuture<RangeResponse<_>> {
            let request = CheckTxnStatusRequest {
                context,
                primary_key: key.clone(),
                lock_ts,
                current_ts: u64::MAX,
                rollback_if_not_exist: true,
                force_sync_commit: true,
                verify_is_primary: true,
                ..Default::default()
            };
            Box::pin(async move {
                let response = client.kv_check_txn_status(request).await?.into_inner();
                Ok((response.region_error, response.commit_version))
            })
        };
        Ok(self
            .send_to_leaders(std::slice::from_ref(&key), decide)
            .await?
            .into_iter()
            .max()
            .unwrap_or_default())
    }

    /// Sends `call` to the leaders of `keys` (sorted, not encoded), each with its own keys, and collects the responses.
    async fn send_to_leaders<T: Send>(
        &self,
        mut keys: &[Bytes],
        call: impl Fn(TikvClient<Channel>, Option<Context>, Vec<Bytes>) -> BoxFuture<RangeResponse<T>>
        + Sync,
    ) -> Result<Vec<T>, ServerError> {
        let runtime = self.client.runtime();
        let deadline = runtime.now() + TOTAL_TIMEOUT;
        let mut responses = Vec::new();
        while let Some(first) = keys.first() {
            let attempt = async {
                let Route { client, context, end } =
                    self.client.route(&key::encode(first).into()).await?;
                let inside = |plain: &&Bytes| end.is_empty() || key::encode(plain)[..] < end[..];
                let group: Vec<Bytes> =
                    keys.iter().take_while(inside).take(KEYS_MAX).cloned().collect();
                let count = group.len().max(1);
                match call(client, Some(context), group).await? {
                    (None, response) => Ok((count, response)),
                    (Some(error), _) => Err(ServerError::NotFound(error.message)),
                }
            };
            match self.client.with_timeout(attempt).await {
                Ok((count, response)) => {
                    responses.push(response);
                    keys = &keys[count..];
                }
                Err(error) if runtime.now() >= deadline => return Err(error),
                Err(_) => runtime.sleep(RETRY_BACKOFF).await,
            }
        }
        Ok(responses)
    }
}

/// True if `lock` belongs to the transaction with the lock `primary`.
fn is_own(primary: &LockInfo, lock: &LockInfo) -> bool {
    lock.lock_version == primary.lock_version && lock.primary_lock == primary.primary_lock
}

/// The commit timestamp, if all `locks` are async-commit locks of the transaction. Otherwise the primary decides.
fn async_commit_ts(primary: &LockInfo, locks: &[LockInfo]) -> Option<u64> {
    let complete = locks.iter().all(|lock| lock.use_async_commit && is_own(primary, lock));
    complete.then(|| locks.iter().map(|lock| lock.min_commit_ts).max().unwrap_or_default())
}

/// The primary key, and those of the sorted `keys` on which `locks` has a lock of the transaction. Sorted.
fn own_keys(primary: &LockInfo, keys: &[Bytes], locks: &[LockInfo]) -> Vec<Bytes> {
    let own = locks.iter().filter(|lock| is_own(primary, lock)).map(|lock| &lock.key);
    let own: BTreeSet<&Bytes> = own.chain([&primary.primary_lock]).collect();
    keys.iter().filter(|key| own.contains(key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(key: &'static str, primary: &'static str, min_commit_ts: u64) -> LockInfo {
        LockInfo {
            key: key.into(),
            primary_lock: primary.into(),
            lock_version: 5,
            use_async_commit: true,
            min_commit_ts,
            ..LockInfo::default()
        }
    }

    #[test]
    fn a_lock_of_another_primary_neither_completes_a_commit_nor_is_resolved() {
        let (primary, keys) = (lock("a", "a", 6), ["a", "b", "c"].map(Bytes::from));
        let mut locks = [primary.clone(), lock("b", "a", 8), lock("c", "a", 7)];
        assert_eq!(async_commit_ts(&primary, &locks), Some(8));
        assert_eq!(own_keys(&primary, &keys, &locks), keys);
        locks[2] = lock("c", "z", 7);
        assert_eq!(async_commit_ts(&primary, &locks), None);
        assert_eq!(own_keys(&primary, &keys, &locks), keys[..2]);
        assert_eq!(own_keys(&primary, &keys, &[]), keys[..1]);
    }
}
