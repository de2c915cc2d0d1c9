//! Finishes async commits whose clients have died.
//!
//! Such a transaction is committed if all its keys are locked. Only a look at each of them can tell, and some
//! clients that meet its locks never take it. So the store that is asked about the primary takes it for them, once
//! the lock there has expired: the same questions, to the same leaders, as a client would ask.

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

/// How long one transaction is worked on.
const PATIENCE: Duration = Duration::from_secs(10);
/// Pause before a range is asked again.
const PAUSE: Duration = Duration::from_millis(50);
/// Most keys in one request.
const KEYS_MAX: usize = 1024;

/// A leader's answer, or why the range did not serve.
type Answer<T> = Result<(Option<Box<errorpb::Error>>, T), Status>;

/// Asks ranges wherever they are.
pub(crate) struct Finisher {
    leaders: Leaders,
}

impl Finisher {
    pub(crate) fn new(leaders: Leaders) -> Self {
        Self { leaders }
    }

    /// Decides about the transaction whose primary is locked as in `primary`, and finishes its locks.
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
            // A key is not locked, or not for an async commit: then the primary decides.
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

    /// Ends the transaction at its primary: where it committed, or 0.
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

    /// Asks the leaders of `keys` (plain, in order), each for its keys, until all have answered.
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
