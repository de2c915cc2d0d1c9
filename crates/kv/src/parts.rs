//! What the service is made of, and its limits.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_multiraft::MultiRaft;
use cribwork_placement::Wait;
use cribwork_proto::kvrpcpb::{LockInfo, ReadIndexRequest, ReadIndexResponse};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::limits::ENTRY_BYTES_MAX;
use cribwork_types::{ClusterId, KeyRange, RangeDescriptor, RangeId, Runtime, StoreId, Timestamp};
use tonic::transport::Channel;

use crate::{KvMetrics, LockWaits};
use cribwork_rpc::{HybridClock, ServerError};

/// What a range needs from the rest of the node, and through it from placement.
#[async_trait]
pub trait RangeOps: Send + Sync {
    /// Splits a range that this store leads at `bound` (encoded): takes ids from placement, then
    /// proposes the split. Gives left and right.
    ///
    /// # Errors
    /// [`ServerError`] from placement or from the replica.
    async fn split_here(
        &self,
        range: RangeId,
        bound: Bytes,
    ) -> Result<(RangeDescriptor, RangeDescriptor), ServerError>;

    /// Deletes everything that transactions have written to `keys` (plain), in all ranges.
    ///
    /// # Errors
    /// [`ServerError`] if a range has no leader for long.
    async fn destroy(&self, keys: KeyRange) -> Result<(), ServerError>;

    /// Takes `count` timestamps; gives the last.
    ///
    /// # Errors
    /// [`ServerError`] if placement does not answer.
    async fn tso(&self, count: u32) -> Result<Timestamp, ServerError>;

    /// A transaction waits for another one, for at most `limit`: until this is dropped. Gives the waits that lead
    /// back to it as soon as it has to give way to them, and none if nobody can tell.
    ///
    /// # Errors
    /// [`ServerError`] if placement does not answer.
    async fn begin_wait(&self, wait: Wait, limit: Duration) -> Result<Vec<Wait>, ServerError>;

    /// Asks `store`, which leads the range that the request names, how far others have to have applied it.
    ///
    /// # Errors
    /// [`ServerError`] if the store does not answer.
    async fn read_index(
        &self,
        store: StoreId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError>;

    /// Finds out how the async commit ended whose primary is locked as in `primary`, and finishes its locks.
    ///
    /// # Errors
    /// [`ServerError`] if a range does not answer for long.
    async fn finish(&self, primary: LockInfo) -> Result<(), ServerError>;

    /// A client of another store's key-value service. Without one, followers relay no writes.
    ///
    /// # Errors
    /// [`ServerError`] if the store is unknown or cannot be reached.
    async fn store_client(&self, store: StoreId) -> Result<TikvClient<Channel>, ServerError> {
        Err(ServerError::NotFound(format!("the address of store {store}")))
    }
}

/// Bounds of the service. Over each of them a request is answered `server_is_busy`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvLimits {
    /// Commands of all clients that may be under way.
    pub commands_in_flight_max: usize,
    /// Bytes of keys and values that these may hold together. Below that, one more of any size may begin.
    pub bytes_in_flight_max: usize,
    /// Commands of one batch stream that may be under way.
    pub stream_commands_max: usize,
    /// Commands that may wait for latches.
    pub latch_waiters_max: usize,
    /// What a refused client is told to wait, milliseconds.
    pub busy_backoff_ms: u64,
    /// Bytes of memory that one answer may take. A read that needs more is refused.
    pub answer_bytes_max: usize,
    /// Bytes of memory that all answers may take until they are sent. At least twice `answer_bytes_max`.
    pub answer_memory_max: usize,
    /// Bytes of one `BatchCommands` message, and of all large ones that are arriving. A larger one ends its stream.
    pub batch_bytes_max: usize,
}

impl Default for KvLimits {
    fn default() -> Self {
        Self {
            commands_in_flight_max: 16_384,
            bytes_in_flight_max: 512 << 20,
            stream_commands_max: 4096,
            latch_waiters_max: 8192,
            busy_backoff_ms: 100,
            // The largest `split_size` and a quarter more.
            answer_bytes_max: 320 << 20,
            answer_memory_max: 640 << 20,
            // client-go packs up to 128 commands, and each may be as large as a log entry.
            batch_bytes_max: 128 * ENTRY_BYTES_MAX,
        }
    }
}

/// What the service is made of.
pub struct KvParts {
    /// This node's store.
    pub store: StoreId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The local replicas.
    pub multi: MultiRaft,
    /// Clock and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// By which raw values expire.
    pub clock: Arc<HybridClock>,
    /// Splits, timestamps, deadlocks.
    pub ranges: Arc<dyn RangeOps>,
    /// Also told of changes to ranges, by whoever observes them.
    pub lock_waits: Arc<LockWaits>,
    /// Bounds.
    pub limits: KvLimits,
    /// Registered by the caller.
    pub metrics: KvMetrics,
}
