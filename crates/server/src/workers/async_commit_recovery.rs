//! Async commit recovery: resolves async-commit transactions whose clients have died.
//!
//! Such a transaction is committed if all of its keys are locked, so its status can only be determined by checking
//! every key. Some clients that run into its locks never do that. Once the primary lock has expired, the store that
//! receives a status check does it for them, with the same requests that a client would send to the ranges' leaders.

use std::time::Duration;

use bytes::Bytes;
use cribwork_pd::{InternalKvClient, Route};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckTxnStatusRequest, Context, LockInfo, ResolveLockRequest,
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
        let (mut committed, mut min_commit_ts, mut plain) = (0, 0, false);
        for response in self.send_to_leaders(&keys, check).await? {
            committed = committed.max(response.commit_ts);
            plain |= response.locks.iter().any(|lock| !lock.use_async_commit);
            let of_locks = response.locks.iter().map(|lock| lock.min_commit_ts).max();
            min_commit_ts = min_commit_ts.max(of_locks.unwrap_or_default());
        }
        let commit_version = match (committed, plain) {
            // Some key has a lock that is not an async-commit lock, so the primary decides.
            (0, true) => self.decide_at_primary(&primary).await?,
            (0, false) => min_commit_ts,
            (commit_ts, _) => commit_ts,
        };
        let resolve =
            |mut client: TikvClient<Channel>, context, keys| -> BoxFuture<RangeResponse<_>> {
                let request = ResolveLockRequest {
                    context,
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
        self.send_to_leaders(&keys, resolve).await?;
        Ok(())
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
