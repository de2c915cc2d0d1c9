//! A common interface for all requests to a range, so that routing and retries are written once.

use cribwork_proto::cribwork::txn;
use cribwork_proto::{errorpb, kvrpcpb};
use futures_util::{FutureExt, TryFutureExt};

use crate::channel::{
    ChannelError, Command, CommandResponse, StoreChannel, UnaryRequest, UnaryResponse,
};
use crate::error::undetermined_key_error;

/// Whether a request is safe to send again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Changes nothing.
    Read,
    /// A second execution has no further effect.
    Idempotent,
    /// A second execution may overwrite another client's write. The request is retried only if it is known to have had
    /// no effect.
    Once,
}

/// How a request is treated under overload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// New work.
    Ordinary,
    /// It may wait in the store for a lock. Only its bytes count in the window, or waiters could keep out the holder.
    MayWait,
    /// Its transaction holds locks, so it is the first to enter the window.
    HoldsLocks,
    /// It finishes a transaction, keeps one alive or splits a range. It bypasses the window and the retry budget, and
    /// has no deadline in the store.
    Exempt,
}

fn exempt<R>(_: &R) -> Class {
    Class::Exempt
}

fn may_wait<R>(_: &R) -> Class {
    Class::MayWait
}

fn batch_get_class(request: &kvrpcpb::BatchGetRequest) -> Class {
    match &request.reservation {
        Some(reservation) if reservation.waiter_ts != 0 => Class::MayWait,
        // A transaction checks its reads while it holds locks.
        None if request.check.as_ref().is_some_and(|it| it.waiter.is_none()) => Class::Exempt,
        None if request.poll.is_some() => Class::Exempt,
        _ => Class::Ordinary,
    }
}

fn prewrite_class(request: &kvrpcpb::PrewriteRequest) -> Class {
    match (request.one_shot.is_some(), request.for_update_ts) {
        (true, _) => Class::MayWait,
        (false, 0) => Class::Ordinary,
        (false, _) => Class::HoldsLocks,
    }
}

/// A request in the form that a channel accepts.
pub(crate) enum Wire {
    Command(Command),
    Unary(UnaryRequest),
}

/// A response in the form that a channel returns.
pub(crate) enum WireResponse {
    Command(CommandResponse),
    Unary(UnaryResponse),
}

impl Wire {
    /// Not an `async fn`, which would reserve space for the request in every enclosing future.
    pub(crate) fn send(
        self,
        channel: &dyn StoreChannel,
    ) -> impl Future<Output = Result<WireResponse, ChannelError>> + Send {
        match self {
            Wire::Command(command) => {
                channel.call(command).map_ok(WireResponse::Command).left_future()
            }
            Wire::Unary(request) => {
                channel.unary(request).map_ok(WireResponse::Unary).right_future()
            }
        }
    }
}

/// A request to one range.
pub(crate) trait RangeRequest: prost::Message + Clone + Send + Sync + 'static {
    type Response: Send + 'static;
    const EFFECT: Effect;

    fn context(&mut self) -> &mut Option<kvrpcpb::Context>;
    fn into_wire(self) -> Wire;
    /// Returns `None` if the response is of the wrong type.
    fn from_wire(response: WireResponse) -> Option<Self::Response>;
    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>>;
    /// Returns the reason if a key error reports an unknown outcome. Such a response is handled like a lost one.
    fn undetermined_reason(_: &Self::Response) -> Option<String> {
        None
    }
    fn class(&self) -> Class {
        Class::Ordinary
    }
}

macro_rules! range_requests {
    ($wire:ident($commands:ident, $responses:ident) of $package:ident:
     $($effect:ident $name:ident: $request:ident => $response:ident $(($errors:ident))? $(as $class:ident)?;)*) => {$(
        impl RangeRequest for $package::$request {
            type Response = $package::$response;
            const EFFECT: Effect = Effect::$effect;

            fn context(&mut self) -> &mut Option<kvrpcpb::Context> {
                &mut self.context
            }

            fn into_wire(self) -> Wire {
                Wire::$wire($commands::$name(self))
            }

            fn from_wire(response: WireResponse) -> Option<Self::Response> {
                match response {
                    WireResponse::$wire($responses::$name(response)) => Some(response),
                    _ => None,
                }
            }

            fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
                response.region_error.take()
            }

            $(fn undetermined_reason(response: &Self::Response) -> Option<String> {
                response.$errors.iter().find_map(|error| undetermined_key_error(error))
            })?

            $(fn class(&self) -> Class {
                $class(self)
            })?
        }
    )*};
}

range_requests! { Command(Command, CommandResponse) of kvrpcpb:
    Read Get: GetRequest => GetResponse;
    Read BatchGet: BatchGetRequest => BatchGetResponse as batch_get_class;
    Read Scan: ScanRequest => ScanResponse;
    Idempotent Prewrite: PrewriteRequest => PrewriteResponse(errors) as prewrite_class;
    Idempotent PessimisticLock: PessimisticLockRequest => PessimisticLockResponse(errors) as may_wait;
    Idempotent PessimisticRollback: PessimisticRollbackRequest => PessimisticRollbackResponse(errors) as exempt;
    Idempotent Commit: CommitRequest => CommitResponse(error) as exempt;
    Idempotent BatchRollback: BatchRollbackRequest => BatchRollbackResponse(error) as exempt;
    Idempotent CheckTxnStatus: CheckTxnStatusRequest => CheckTxnStatusResponse(error) as exempt;
    Idempotent CheckSecondaryLocks: CheckSecondaryLocksRequest => CheckSecondaryLocksResponse(error) as exempt;
    Idempotent ResolveLock: ResolveLockRequest => ResolveLockResponse(error) as exempt;
    Idempotent TxnHeartBeat: TxnHeartBeatRequest => TxnHeartBeatResponse(error) as exempt;
    Read RawGet: RawGetRequest => RawGetResponse;
    Read RawBatchGet: RawBatchGetRequest => RawBatchGetResponse;
    Read RawScan: RawScanRequest => RawScanResponse;
    Once RawPut: RawPutRequest => RawPutResponse;
    Once RawBatchPut: RawBatchPutRequest => RawBatchPutResponse;
    Once RawDelete: RawDeleteRequest => RawDeleteResponse;
    Once RawBatchDelete: RawBatchDeleteRequest => RawBatchDeleteResponse;
    Once RawDeleteRange: RawDeleteRangeRequest => RawDeleteRangeResponse;
}

range_requests! { Unary(UnaryRequest, UnaryResponse) of kvrpcpb:
    Once RawCompareAndSwap: RawCasRequest => RawCasResponse;
    Read RawGetKeyTtl: RawGetKeyTtlRequest => RawGetKeyTtlResponse;
    Read RawChecksum: RawChecksumRequest => RawChecksumResponse;
    Idempotent SplitRegion: SplitRegionRequest => SplitRegionResponse(errors) as exempt;
}

range_requests! { Unary(UnaryRequest, UnaryResponse) of txn:
    Read Refresh: RefreshRequest => RefreshResponse as exempt;
    Read Traces: TracesRequest => TracesResponse;
}
