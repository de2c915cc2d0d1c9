//! The trait that all requests implement: response type, metric label, context and size.

use bytes::Bytes;
use cribwork_proto::keyspace::Keyed;
use cribwork_proto::kvrpcpb::{self, Context};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::BoxFuture;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::request::carried::{carried_spans, checked_keys, read_spans};
use crate::request::kind::Kind;
use crate::request::needs::Needs;
use crate::request::response::KvResponse;
use crate::request::subject::Subject;

/// Sends a request to another store as a unary RPC.
pub(crate) type Relay<R, A> =
    fn(TikvClient<Channel>, Request<R>) -> BoxFuture<Result<Response<A>, Status>>;

/// A request to one range.
pub(crate) trait Call: Keyed + Needs + Subject + Sized + Send + Sync + 'static {
    /// The response type.
    type Response: KvResponse;
    /// The RPC, for metrics and error encoding.
    const KIND: Kind;
    /// For a write, the function that relays it to another store.
    const RELAY: Option<Relay<Self, Self::Response>> = None;
    /// The store, range and replica that the request addresses.
    fn context(&self) -> Option<&Context>;

    /// The mutable context, to address the request to another replica. `None` for RPCs that TiKV's clients do not use.
    fn context_mut(&mut self) -> Option<&mut Context> {
        None
    }

    /// Approximate bytes of the request's keys and values. Zero for a request with only a key or two: the limit on the
    /// number of commands bounds their memory.
    fn weight(&self) -> usize {
        0
    }

    /// True if its transaction is known to hold locks already.
    fn holds_locks(&self) -> bool {
        false
    }
}

/// Bytes of a list, including what its elements own. For small elements, the list itself is the larger part.
pub(crate) fn list<T>(elements: &[T], held: impl Fn(&T) -> usize) -> usize {
    size_of_val(elements) + elements.iter().map(held).sum::<usize>()
}

fn mutation(mutation: &kvrpcpb::Mutation) -> usize {
    mutation.key.len() + mutation.value.len()
}

fn pair(pair: &kvrpcpb::KvPair) -> usize {
    pair.key.len() + pair.value.len()
}

fn span(span: &kvrpcpb::KeyRange) -> usize {
    span.start_key.len() + span.end_key.len()
}

macro_rules! calls {
    ($($kind:ident: $request:ident => $response:ident $([$relay:ident])? $(= $weight:expr $(, holds locks if $holds:expr)?)?;)*) => {$(
        impl Call for kvrpcpb::$request {
            type Response = kvrpcpb::$response;
            const KIND: Kind = Kind::$kind;
            $(const RELAY: Option<Relay<Self, Self::Response>> = Some(|mut client, request| {
                Box::pin(async move { client.$relay(request).await })
            });)?

            fn context_mut(&mut self) -> Option<&mut Context> {
                self.context.as_mut()
            }

            fn context(&self) -> Option<&Context> {
                self.context.as_ref()
            }

            $(fn weight(&self) -> usize {
                let weigh: fn(&Self) -> usize = $weight;
                weigh(self)
            }

            $(fn holds_locks(&self) -> bool {
                let holds: fn(&Self) -> bool = $holds;
                holds(self)
            })?)?
        }
    )*};
}

calls! {
    Get: GetRequest => GetResponse;
    BatchGet: BatchGetRequest => BatchGetResponse = |it| {
        let spans = carried_spans(it).map(|it| size_of_val(it) + span(it));
        list(&it.keys, Bytes::len) + list(checked_keys(it), Bytes::len) + spans.sum::<usize>()
    };
    Scan: ScanRequest => ScanResponse;
    Prewrite: PrewriteRequest => PrewriteResponse[kv_prewrite] = |it| {
        list(&it.mutations, mutation) + list(&it.secondaries, Bytes::len) + list(read_spans(it), span)
    }, holds locks if |it| it.for_update_ts > 0;
    PessimisticLock: PessimisticLockRequest
        => PessimisticLockResponse[kv_pessimistic_lock] = |it| {
        list(&it.mutations, mutation)
    };
    PessimisticRollback: PessimisticRollbackRequest
        => PessimisticRollbackResponse[kv_pessimistic_rollback] = |it| {
        list(&it.keys, Bytes::len)
    };
    Commit: CommitRequest => CommitResponse[kv_commit] = |it| list(&it.keys, Bytes::len);
    CheckSecondaryLocks: CheckSecondaryLocksRequest
        => CheckSecondaryLocksResponse[kv_check_secondary_locks] = |it| {
        list(&it.keys, Bytes::len)
    };
    Cleanup: CleanupRequest => CleanupResponse[kv_cleanup];
    BatchRollback: BatchRollbackRequest => BatchRollbackResponse[kv_batch_rollback] = |it| {
        list(&it.keys, Bytes::len)
    };
    CheckTxnStatus: CheckTxnStatusRequest
        => CheckTxnStatusResponse[kv_check_txn_status];
    TxnHeartBeat: TxnHeartBeatRequest => TxnHeartBeatResponse[kv_txn_heart_beat];
    ScanLock: ScanLockRequest => ScanLockResponse;
    ResolveLock: ResolveLockRequest => ResolveLockResponse[kv_resolve_lock] = |it| {
        list(&it.keys, Bytes::len) + size_of_val(it.txn_infos.as_slice())
    };
    DeleteRange: DeleteRangeRequest => DeleteRangeResponse[kv_delete_range];
    UnsafeDestroyRange: UnsafeDestroyRangeRequest => UnsafeDestroyRangeResponse;
    RawGet: RawGetRequest => RawGetResponse;
    RawBatchGet: RawBatchGetRequest => RawBatchGetResponse = |it| list(&it.keys, Bytes::len);
    RawGetKeyTtl: RawGetKeyTtlRequest => RawGetKeyTtlResponse;
    RawScan: RawScanRequest => RawScanResponse;
    RawBatchScan: RawBatchScanRequest => RawBatchScanResponse = |it| list(&it.ranges, span);
    RawChecksum: RawChecksumRequest => RawChecksumResponse = |it| list(&it.ranges, span);
    RawPut: RawPutRequest => RawPutResponse[raw_put] = |it| it.key.len() + it.value.len();
    RawBatchPut: RawBatchPutRequest
        => RawBatchPutResponse[raw_batch_put] = |it| list(&it.pairs, pair);
    RawDelete: RawDeleteRequest => RawDeleteResponse[raw_delete];
    RawBatchDelete: RawBatchDeleteRequest => RawBatchDeleteResponse[raw_batch_delete] = |it| {
        list(&it.keys, Bytes::len)
    };
    RawDeleteRange: RawDeleteRangeRequest => RawDeleteRangeResponse[raw_delete_range];
    RawCompareAndSwap: RawCasRequest => RawCasResponse[raw_compare_and_swap] = |it| {
        it.key.len() + it.value.len() + it.previous_value.len()
    };
    SplitRegion: SplitRegionRequest
        => SplitRegionResponse[split_region] = |it| list(&it.split_keys, Bytes::len);
}
