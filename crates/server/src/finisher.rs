//! Async commit recovery: resolves async-commit transactions whose clients have died.
//!
//! Such a transaction is committed if all of its keys are locked, so its status can only be determined by checking
//! every key. Some clients that run into its locks never do that. Once the primary lock has expired, the store that
//! receives a status check does it for them, with the same requests that a client would send to the ranges' leaders.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{
    CheckSecondaryLocksRequest, CheckTxnStatusRequest, Context, LockInfo, ResolveLockRequest,
};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::{BoxFuture, key};
use tonic::Status;
use tonic::transport::Channel;

use cribwork_pd::pd::leaders::{Leaders, Route};
use cribwork_rpc::ServerError;

/// How long each phase of a recovery retries.
const PATIENCE: Duration = Duration::from_secs(10);
/// Backoff before a request to a range is retried.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of keys in one request.
const KEYS_MAX: usize = 1024;

/// A leader's response, with its routing error if it has one.
type Answer<T> = Result<(Option<Box<errorpb::Error>>, T), Status>;

/// Recovers async commits through the leaders of their ranges, on any store.
pub(crate) struct Finisher {
    leaders: Leaders,
}

impl Finisher {
    pub(crate) fn new(leaders: Leaders) -> Self {
        Self { leaders }
    }

    /// Determines the status of the transaction with the lock `primary`, and resolves its locks.
    pub(crate) async fn finish(&self, primary: LockInfo) -> Result<(), ServerError> {
        let start_version = primary.lock_version;
        let mut keys = primary.secondaries.clone();
        keys.push(primary.primary_lock.clone());
        keys.sort_unstable();
        keys.dedup();
        let check = |mut client: TikvClient<Channel>, context, keys| -> BoxFuture<Answer<_>> {
            let ask = CheckSecondaryLocksRequest { context, keys, start_version };
            Box::pin(async move {
                let answer = client.kv_check_secondary_locks(ask).await?.into_inner();
                Ok((answer.region_error.clone(), answer))
            })
        };
        let (mut committed, mut min_commit_ts, mut plain) = (0, 0, false);
        for answer in self.ask(&keys, check).await? {
            committed = committed.max(answer.commit_ts);
            plain |= answer.locks.iter().any(|lock| !lock.use_async_commit);
            let of_locks = answer.locks.iter().map(|lock| lock.min_commit_ts).max();
            min_commit_ts = min_commit_ts.max(of_locks.unwrap_or_default());
        }
        let commit_version = match (committed, plain) {
            // Some key has a lock that is not an async-commit lock, so the primary decides.
            (0, true) => self.ask_primary(&primary).await?,
            (0, false) => min_commit_ts,
            (commit_ts, _) => commit_ts,
        };
        let resolve = |mut client: TikvClient<Channel>, context, keys| -> BoxFuture<Answer<_>> {
            let ask = ResolveLockRequest {
                context,
                start_version,
                commit_version,
                keys,
                ..Default::default()
            };
            Box::pin(async move {
                let answer = client.kv_resolve_lock(ask).await?.into_inner();
                Ok((answer.region_error, ()))
            })
        };
        self.ask(&keys, resolve).await?;
        Ok(())
    }

    /// Forces a decision at the primary. Returns the commit timestamp, or 0 for a rollback.
    async fn ask_primary(&self, primary: &LockInfo) -> Result<u64, ServerError> {
        let (key, lock_ts) = (primary.primary_lock.clone(), primary.lock_version);
        let decide = |mut client: TikvClient<Channel>, context, _| -> BoxFuture<Answer<_>> {
            let ask = CheckTxnStatusRequest {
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
                let answer = client.kv_check_txn_status(ask).await?.into_inner();
                Ok((answer.region_error, answer.commit_version))
            })
        };
        Ok(self
            .ask(std::slice::from_ref(&key), decide)
            .await?
            .into_iter()
            .max()
            .unwrap_or_default())
    }

    /// Sends `call` to the leaders of `keys` (sorted, not encoded), each with its own keys, and collects the responses.
    async fn ask<T: Send>(
        &self,
        mut keys: &[Bytes],
        call: impl Fn(TikvClient<Channel>, Option<Context>, Vec<Bytes>) -> BoxFuture<Answer<T>> + Sync,
    ) -> Result<Vec<T>, ServerError> {
        let runtime = self.leaders.runtime();
        let deadline = runtime.now() + PATIENCE;
        let mut answers = Vec::new();
        while let Some(first) = keys.first() {
            let asked = async {
                let Route { client, context, end } =
                    self.leaders.route(&key::encode(first).into()).await?;
                let inside = |plain: &&Bytes| end.is_empty() || key::encode(plain)[..] < end[..];
                let group: Vec<Bytes> =
                    keys.iter().take_while(inside).take(KEYS_MAX).cloned().collect();
                let count = group.len().max(1);
                match call(client, Some(context), group).await? {
                    (None, answer) => Ok((count, answer)),
                    (Some(error), _) => Err(ServerError::NotFound(error.message)),
                }
            };
            match self.leaders.limited(asked).await {
                Ok((count, answer)) => {
                    answers.push(answer);
                    keys = &keys[count..];
                }
                Err(error) if runtime.now() >= deadline => return Err(error),
                Err(_) => runtime.sleep(PAUSE).await,
            }
        }
        Ok(answers)
    }
}
