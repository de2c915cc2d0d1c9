//! The dependencies and limits of the service.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_multiraft::MultiRaft;
use cribwork_placement::Wait;
use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::keyspace::Scope;
use cribwork_proto::kvrpcpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, LockInfo, ReadIndexRequest, ReadIndexResponse,
};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_router::Route;
use cribwork_rpc::admission::Limits;
use cribwork_rpc::keyspace_error::KeyspaceError;
use cribwork_rpc::{HybridClock, ServerError};
use cribwork_types::limits::ENTRY_BYTES_MAX;
use cribwork_types::{ClusterId, KeyRange, RangeDescriptor, RangeId, Runtime, StoreId, Timestamp};
use tonic::transport::Channel;

use crate::concurrency::lock_waits::LockWaits;
use crate::metrics::KvMetrics;

/// What the service needs from the rest of the node and, through it, from the placement driver.
#[async_trait]
pub trait RangeOps: Send + Sync {
    /// Splits a range that this store leads at `bound`: allocates ids from the placement driver, then
    /// proposes the split. Returns the left and the right range.
    ///
    /// # Errors
    /// [`ServerError`] from the placement driver or from the replica.
    async fn split_here(
        &self,
        range: RangeId,
        bound: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError>;

    /// Like [`Self::split_here`] for `bounds`, which descend, in one step. It may make only some of the
    /// splits, but at least one, and adds the guards that raw bounds need. Returns both sides of each.
    ///
    /// # Errors
    /// As [`Self::split_here`], if no split was made.
    async fn split_many_here(
        &self,
        range: RangeId,
        bounds: &[Bytes],
    ) -> Result<Vec<(RangeDescriptor, RangeDescriptor)>, ServerError> {
        match bounds.first() {
            Some(bound) => Ok(vec![self.split_here(range, bound.clone()).await?]),
            None => Ok(Vec::new()),
        }
    }

    /// Deletes all transactional data in `keys` (plain), in all ranges.
    ///
    /// # Errors
    /// [`ServerError`] if a range stays without a leader.
    async fn destroy(&self, keys: KeyRange) -> Result<(), ServerError>;

    /// As [`Self::destroy`], for the keys of `scope`.
    #[doc(hidden)]
    async fn destroy_in(&self, _scope: Scope, keys: KeyRange) -> Result<(), ServerError> {
        self.destroy(keys).await
    }

    /// The keyspaces by id, with every one whose creation has fenced a range before this call.
    #[doc(hidden)]
    async fn keyspaces(&self) -> Result<Vec<Keyspace>, ServerError> {
        Ok(Vec::new())
    }

    /// Creates a keyspace unless it exists. Returns once its ranges are fenced.
    #[doc(hidden)]
    async fn ensure_keyspace(&self, _name: &str) -> Result<(), ServerError> {
        Err(KeyspaceError::Unsupported.into())
    }

    /// Allocates `count` timestamps and returns the last.
    ///
    /// # Errors
    /// [`ServerError`] if the placement driver does not respond.
    async fn tso(&self, count: u32) -> Result<Timestamp, ServerError>;

    /// Registers a lock wait with the deadlock detector, for at most `limit` or until the future is dropped. Returns
    /// the other waits of the cycle as soon as this wait is chosen as a deadlock victim, or an empty list if the
    /// detector cannot track it.
    ///
    /// # Errors
    /// [`ServerError`] if the placement driver does not respond.
    async fn begin_wait(&self, wait: Wait, limit: Duration) -> Result<Vec<Wait>, ServerError>;

    /// Sends a ReadIndex request to `store`, which leads the range that the request names.
    ///
    /// # Errors
    /// [`ServerError`] if the store does not respond.
    async fn read_index(
        &self,
        store: StoreId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError>;

    /// Recovers the async commit whose primary lock is `primary`: determines its outcome and resolves its locks.
    ///
    /// # Errors
    /// [`ServerError`] if a range stays unavailable.
    async fn finish(&self, primary: LockInfo) -> Result<(), ServerError>;

    /// Sends a status check to the leader of its primary key, as a node. Without it, locks that their callers may not
    /// decide stay in place.
    ///
    /// # Errors
    /// [`ServerError`] if the leader is unknown or does not respond.
    async fn check_status(
        &self,
        _: CheckTxnStatusRequest,
    ) -> Result<CheckTxnStatusResponse, ServerError> {
        Err(ServerError::NotFound("the leader of the primary key".to_owned()))
    }

    /// A client of another store's key-value service. Without one, followers relay no writes.
    ///
    /// # Errors
    /// [`ServerError`] if the store is unknown or cannot be reached.
    async fn store_client(&self, store: StoreId) -> Result<TikvClient<Channel>, ServerError> {
        Err(ServerError::NotFound(format!("the address of store {store}")))
    }

    /// Looks up the range that contains `key`, or with `previous` the range before that one. Without it, covering
    /// regions relay nothing.
    ///
    /// # Errors
    /// [`ServerError`] if the placement driver does not respond, or has a gap there.
    #[doc(hidden)]
    async fn find_range(&self, _key: Bytes, _previous: bool) -> Result<Route, ServerError> {
        Err(ServerError::DirectoryGap)
    }
}

/// Limits of the service. A request over a limit gets `server_is_busy`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvLimits {
    /// Commands in flight, over all clients.
    pub commands_in_flight_max: usize,
    /// Bytes of keys and values of all commands in flight. Below this limit, one more command of any size is admitted.
    pub bytes_in_flight_max: usize,
    /// Commands in flight on one batch stream.
    pub stream_commands_max: usize,
    /// Commands that may wait for latches.
    pub latch_waiters_max: usize,
    /// Milliseconds that a refused client is asked to back off.
    pub busy_backoff_ms: u64,
}

impl Default for KvLimits {
    fn default() -> Self {
        let node = Limits::default();
        Self {
            commands_in_flight_max: node.requests_max,
            bytes_in_flight_max: node.request_bytes_max,
            stream_commands_max: 4096,
            latch_waiters_max: 8192,
            busy_backoff_ms: 100,
        }
    }
}

impl KvLimits {
    /// The limits of the node's admission control.
    #[doc(hidden)]
    pub fn admission(&self, messages: MessageLimits) -> Limits {
        Limits {
            requests_max: self.commands_in_flight_max,
            request_bytes_max: self.bytes_in_flight_max,
            response_bytes_max: messages.answer_bytes_max,
            response_memory_max: messages.answer_memory_max,
        }
    }
}

/// Limits on the memory of messages. They are apart from [`KvLimits`], whose fields are fixed by a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageLimits {
    /// Bytes of memory that one response may take. A read that needs more is refused.
    pub answer_bytes_max: usize,
    /// Bytes of memory that all unsent responses may take. At least twice `answer_bytes_max`.
    pub answer_memory_max: usize,
    /// Bytes of one `BatchCommands` message, and of all large messages that are being received. A larger message ends
    /// its stream.
    pub batch_bytes_max: usize,
}

impl Default for MessageLimits {
    fn default() -> Self {
        let node = Limits::default();
        Self {
            answer_bytes_max: node.response_bytes_max,
            answer_memory_max: node.response_memory_max,
            // client-go packs up to 128 commands, and each may be as large as a log entry.
            batch_bytes_max: 128 * ENTRY_BYTES_MAX,
        }
    }
}

/// The dependencies of the service.
pub struct KvParts {
    /// This node's store.
    pub store: StoreId,
    /// The cluster that the store belongs to.
    pub cluster: ClusterId,
    /// The local replicas.
    pub multi: MultiRaft,
    /// Clock and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// The clock by which raw values expire.
    pub clock: Arc<HybridClock>,
    /// Splits, timestamps and deadlock detection.
    pub ranges: Arc<dyn RangeOps>,
    /// The lock wait queues. The caller must also register them as an observer of range and leader changes.
    pub lock_waits: Arc<LockWaits>,
    /// The limits.
    pub limits: KvLimits,
    /// The metrics, registered by the caller.
    pub metrics: KvMetrics,
}
