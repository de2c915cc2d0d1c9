//! Requests from a node to the leaders of ranges. Every error field of a response becomes an `Err`.
//!
//! `clippy.toml` forbids the calls that return unchecked responses, so a node's own work has no other way to a store.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::keyspace::{Scope, set_scope};
use cribwork_proto::kvrpcpb::{self, Context};
use cribwork_proto::response::{CheckErrors, ResponseError};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_proto::txn_status::PrimaryStatus;
use cribwork_rpc::ServerError;
use cribwork_types::{BoxFuture, key, mutant, quirk};
use tonic::Status;
use tonic::transport::Channel;

use super::kv_client::{InternalKvClient, Route};

/// How long [`InternalKvClient::send_by_range`] retries.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff before a request to a range is retried.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of keys in one request.
const KEYS_MAX: usize = 1024;

/// The outcome of the call, and within it that of the request.
type Sent<T> = Result<Result<T, ResponseError>, Status>;

/// A request that a node sends to a range's leader.
#[doc(hidden)]
pub trait InternalRequest: Send {
    /// The response, without its errors.
    type Output: Send;

    /// Sends the request with `context`. Of its own context, only the request source is kept.
    fn send(self, client: TikvClient<Channel>, context: Context) -> BoxFuture<Sent<Self::Output>>;
}

macro_rules! internal_requests {
    ($($request:ident: $method:ident, $check:path => $output:ty;)+) => {$(
        impl InternalRequest for kvrpcpb::$request {
            type Output = $output;

            fn send(mut self, mut client: TikvClient<Channel>, context: Context) -> BoxFuture<Sent<$output>> {
                let request_source = self.context.take().unwrap_or_default().request_source;
                self.context = Some(Context { request_source, ..context });
                Box::pin(async move { Ok($check(client.$method(self).await?.into_inner())) })
            }
        }
    )+};
}

internal_requests! {
    CheckSecondaryLocksRequest: kv_check_secondary_locks, CheckErrors::check_errors => kvrpcpb::CheckSecondaryLocksResponse;
    CheckTxnStatusRequest: kv_check_txn_status, PrimaryStatus::of => PrimaryStatus;
    DeleteRangeRequest: kv_delete_range, CheckErrors::check_errors => kvrpcpb::DeleteRangeResponse;
    PessimisticRollbackRequest: kv_pessimistic_rollback, CheckErrors::check_errors => kvrpcpb::PessimisticRollbackResponse;
    PrewriteRequest: kv_prewrite, CheckErrors::check_errors => kvrpcpb::PrewriteResponse;
    ResolveLockRequest: kv_resolve_lock, CheckErrors::check_errors => kvrpcpb::ResolveLockResponse;
    ScanLockRequest: kv_scan_lock, CheckErrors::check_errors => kvrpcpb::ScanLockResponse;
    ScanRequest: kv_scan, CheckErrors::check_errors => kvrpcpb::ScanResponse;
    SplitRegionRequest: split_region, CheckErrors::check_errors => kvrpcpb::SplitRegionResponse;
}

/// A connection to the leader of one range.
#[doc(hidden)]
pub struct RangeLeader(Route);

impl RangeLeader {
    /// Makes its requests see the keys of `scope`, instead of all keys.
    #[must_use]
    pub fn in_scope(mut self, scope: Scope) -> Self {
        set_scope(&mut self.0.context, scope);
        self
    }

    /// The range's encoded end key; empty for the last range.
    pub fn end(&self) -> &Bytes {
        &self.0.end
    }

    /// True if the range ends after the key, which is not encoded.
    pub(super) fn ends_after(&self, plain: &[u8]) -> bool {
        self.end().is_empty() || key::encode(plain)[..] < self.end()[..]
    }

    /// Sends `request` once.
    ///
    /// # Errors
    /// [`ServerError`] if the call fails, or the response carries an error.
    pub async fn send<R: InternalRequest>(&self, request: R) -> Result<R::Output, ServerError> {
        Ok(self.call(request).await??)
    }

    pub(super) async fn call<R: InternalRequest>(&self, request: R) -> Sent<R::Output> {
        if quirk::fires("internal-key-error", 8) {
            return Ok(Err(ResponseError::abort("an injected key error")));
        }
        request.send(self.0.client.clone(), self.0.context.clone()).await
    }
}

#[doc(hidden)]
impl InternalKvClient {
    /// Finds the leader of the range that contains the encoded key `bound`.
    ///
    /// # Errors
    /// [`ServerError`] if the leader is unknown or cannot be reached.
    #[expect(clippy::disallowed_methods, reason = "`RangeLeader` checks every response")]
    pub async fn leader(&self, bound: &Bytes) -> Result<RangeLeader, ServerError> {
        self.route(bound).await.map(RangeLeader)
    }

    /// Sends each leader of `keys` (sorted, not encoded) the request for its own keys, which must be idempotent.
    /// Returns the responses, each with its number of keys.
    ///
    /// # Errors
    /// [`ServerError`] at the first key error, or if a range stays unavailable for ten seconds.
    pub async fn send_by_range<R: InternalRequest>(
        &self,
        mut keys: &[Bytes],
        request: impl Fn(Vec<Bytes>) -> R + Sync,
    ) -> Result<Vec<(usize, R::Output)>, ServerError> {
        let deadline = self.runtime().now() + TOTAL_TIMEOUT;
        let mut responses = Vec::new();
        while let Some((first, rest)) = keys.split_first() {
            let attempt = async {
                let leader = self.leader(&key::encode(first).into()).await?;
                let count = (1 + rest.partition_point(|key| leader.ends_after(key))).min(KEYS_MAX);
                match leader.call(request(keys[..count].to_vec())).await? {
                    Err(error @ ResponseError::Routing(_)) => Err(error.into()),
                    response => Ok((count, response)),
                }
            };
            match self.with_timeout(attempt).await {
                Ok((count, Err(_))) if mutant!("key-error-ignored") => keys = &keys[count..],
                Ok((count, response)) => {
                    responses.push((count, response?));
                    keys = &keys[count..];
                }
                Err(error) if self.runtime().now() >= deadline => return Err(error),
                Err(_) => self.runtime().sleep(RETRY_BACKOFF).await,
            }
        }
        Ok(responses)
    }
}
