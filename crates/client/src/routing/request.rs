//! What every request to a range has in common, so that routing, repair and retries are written
//! once.

use cribwork_proto::cribwork::txn;
use cribwork_proto::{errorpb, kvrpcpb};
use futures::{FutureExt, TryFutureExt};

use crate::channel::{Answer, ChannelError, Command, StoreChannel, UnaryAnswer, UnaryRequest};
use crate::error::key_in_doubt;

/// What a repetition of a request may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Changes nothing.
    Read,
    /// A second execution finds the work done and changes nothing.
    Idempotent,
    /// A second execution may undo what somebody else wrote in between: never sent again unless it
    /// certainly had no effect.
    Once,
}

/// A request on its way.
pub(crate) enum Wire {
    Command(Command),
    Unary(UnaryRequest),
}

/// An answer on its way.
pub(crate) enum WireAnswer {
    Command(Answer),
    Unary(UnaryAnswer),
}

impl Wire {
    /// No `async fn`, which would keep room for the request in each future around it.
    pub(crate) fn send(
        self,
        channel: &dyn StoreChannel,
    ) -> impl Future<Output = Result<WireAnswer, ChannelError>> + Send {
        match self {
            Wire::Command(command) => {
                channel.call(command).map_ok(WireAnswer::Command).left_future()
            }
            Wire::Unary(request) => channel.unary(request).map_ok(WireAnswer::Unary).right_future(),
        }
    }
}

/// A request to one range.
pub(crate) trait RangeRequest: Clone + Send + Sync + 'static {
    type Response: Send + 'static;
    const EFFECT: Effect;

    fn context(&mut self) -> &mut Option<kvrpcpb::Context>;
    fn into_wire(self) -> Wire;
    /// `None` if the answer is one to another request.
    fn from_wire(answer: WireAnswer) -> Option<Self::Response>;
    fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>>;
    /// Why the store does not know what became of the request, if it says so of its keys: such an answer is as good
    /// as a lost one.
    fn doubt(_: &Self::Response) -> Option<String> {
        None
    }
}

macro_rules! range_requests {
    ($wire:ident($commands:ident, $answers:ident) of $package:ident:
     $($effect:ident $name:ident: $request:ident => $response:ident $(($errors:ident))?;)*) => {$(
        impl RangeRequest for $package::$request {
            type Response = $package::$response;
            const EFFECT: Effect = Effect::$effect;

            fn context(&mut self) -> &mut Option<kvrpcpb::Context> {
                &mut self.context
            }

            fn into_wire(self) -> Wire {
                Wire::$wire($commands::$name(self))
            }

            fn from_wire(answer: WireAnswer) -> Option<Self::Response> {
                match answer {
                    WireAnswer::$wire($answers::$name(response)) => Some(response),
                    _ => None,
                }
            }

            fn take_region_error(response: &mut Self::Response) -> Option<Box<errorpb::Error>> {
                response.region_error.take()
            }

            $(fn doubt(response: &Self::Response) -> Option<String> {
                response.$errors.iter().find_map(|error| key_in_doubt(error))
            })?
        }
    )*};
}

range_requests! { Command(Command, Answer) of kvrpcpb:
    Read Get: GetRequest => GetResponse;
    Read BatchGet: BatchGetRequest => BatchGetResponse;
    Read Scan: ScanRequest => ScanResponse;
    Idempotent Prewrite: PrewriteRequest => PrewriteResponse(errors);
    Idempotent PessimisticLock: PessimisticLockRequest => PessimisticLockResponse(errors);
    Idempotent PessimisticRollback: PessimisticRollbackRequest => PessimisticRollbackResponse(errors);
    Idempotent Commit: CommitRequest => CommitResponse(error);
    Idempotent BatchRollback: BatchRollbackRequest => BatchRollbackResponse(error);
    Idempotent CheckTxnStatus: CheckTxnStatusRequest => CheckTxnStatusResponse(error);
    Idempotent CheckSecondaryLocks: CheckSecondaryLocksRequest => CheckSecondaryLocksResponse(error);
    Idempotent ResolveLock: ResolveLockRequest => ResolveLockResponse(error);
    Idempotent TxnHeartBeat: TxnHeartBeatRequest => TxnHeartBeatResponse(error);
    Read RawGet: RawGetRequest => RawGetResponse;
    Read RawBatchGet: RawBatchGetRequest => RawBatchGetResponse;
    Read RawScan: RawScanRequest => RawScanResponse;
    Once RawPut: RawPutRequest => RawPutResponse;
    Once RawBatchPut: RawBatchPutRequest => RawBatchPutResponse;
    Once RawDelete: RawDeleteRequest => RawDeleteResponse;
    Once RawBatchDelete: RawBatchDeleteRequest => RawBatchDeleteResponse;
    Once RawDeleteRange: RawDeleteRangeRequest => RawDeleteRangeResponse;
}

range_requests! { Unary(UnaryRequest, UnaryAnswer) of kvrpcpb:
    Once RawCompareAndSwap: RawCasRequest => RawCasResponse;
    Read RawGetKeyTtl: RawGetKeyTtlRequest => RawGetKeyTtlResponse;
    Read RawChecksum: RawChecksumRequest => RawChecksumResponse;
    Idempotent SplitRegion: SplitRegionRequest => SplitRegionResponse(errors);
}

range_requests! { Unary(UnaryRequest, UnaryAnswer) of txn:
    Read Refresh: RefreshRequest => RefreshResponse;
    Read Traces: TracesRequest => TracesResponse;
}
