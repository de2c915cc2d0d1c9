//! What each request is about, for the slow-request log and for traces.

use bytes::Bytes;
use cribwork_proto::cribwork::txn;
use cribwork_proto::kvrpcpb;
use cribwork_types::Timestamp;

/// The key and the transaction by which a request is identified.
pub(crate) trait Subject {
    /// The first key that the request names, or the start of its first interval.
    fn first_key(&self) -> Option<&Bytes>;

    /// The start timestamp of its transaction, or the timestamp of its snapshot.
    fn txn_ts(&self) -> Option<Timestamp> {
        None
    }
}

macro_rules! subjects {
    ($module:ident: $($request:ident $(@$ts:ident)? => |$it:ident| $key:expr;)*) => {$(
        impl Subject for $module::$request {
            fn first_key(&self) -> Option<&Bytes> {
                let $it = self;
                $key
            }

            $(fn txn_ts(&self) -> Option<Timestamp> {
                (!matches!(self.$ts, 0 | u64::MAX)).then_some(Timestamp(self.$ts))
            })?
        }
    )*};
}

subjects! {
    txn:
    RefreshRequest @start_ts => |it| it.spans.first().map(|span| &span.start);
    TracesRequest @start_ts => |it| Some(&it.start);
}

subjects! {
    kvrpcpb:
    GetRequest @version => |it| Some(&it.key);
    BatchGetRequest @version => |it| it.keys.first();
    ScanRequest @version => |it| Some(&it.start_key);
    PrewriteRequest @start_version => |it| it.mutations.first().map(|first| &first.key);
    PessimisticLockRequest @start_version => |it| it.mutations.first().map(|first| &first.key);
    PessimisticRollbackRequest @start_version => |it| it.keys.first();
    CommitRequest @start_version => |it| it.keys.first();
    CheckSecondaryLocksRequest @start_version => |it| it.keys.first();
    CleanupRequest @start_version => |it| Some(&it.key);
    BatchRollbackRequest @start_version => |it| it.keys.first();
    CheckTxnStatusRequest @lock_ts => |it| Some(&it.primary_key);
    TxnHeartBeatRequest @start_version => |it| Some(&it.primary_lock);
    ResolveLockRequest @start_version => |it| it.keys.first();
    ScanLockRequest => |it| Some(&it.start_key);
    DeleteRangeRequest => |it| Some(&it.start_key);
    UnsafeDestroyRangeRequest => |it| Some(&it.start_key);
    RawGetRequest => |it| Some(&it.key);
    RawBatchGetRequest => |it| it.keys.first();
    RawGetKeyTtlRequest => |it| Some(&it.key);
    RawScanRequest => |it| Some(&it.start_key);
    RawBatchScanRequest => |it| it.ranges.first().map(|range| &range.start_key);
    RawChecksumRequest => |it| it.ranges.first().map(|range| &range.start_key);
    RawPutRequest => |it| Some(&it.key);
    RawBatchPutRequest => |it| it.pairs.first().map(|pair| &pair.key);
    RawDeleteRequest => |it| Some(&it.key);
    RawBatchDeleteRequest => |it| it.keys.first();
    RawDeleteRangeRequest => |it| Some(&it.start_key);
    RawCasRequest => |it| Some(&it.key);
    SplitRegionRequest => |it| it.split_keys.first().or(Some(&it.split_key));
}
