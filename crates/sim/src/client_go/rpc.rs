//! The commands that the model sends, each paired with its response.

use std::fmt::Debug;

use cribwork_client::{Command, CommandResponse};
use cribwork_proto::{errorpb, kvrpcpb};

/// A request that travels on a `BatchCommands` stream.
pub(crate) trait Rpc: Clone + Send + Sync {
    type Response: Debug + Send;

    fn context(&mut self) -> &mut kvrpcpb::Context;

    fn into_command(self) -> Command;

    /// The response or its region error; `None` if `answer` belongs to another command.
    fn response(response: CommandResponse) -> Option<Result<Self::Response, Box<errorpb::Error>>>;
}

macro_rules! rpcs {
    ($($variant:ident: $request:ident -> $response:ident,)+) => {$(
        impl Rpc for kvrpcpb::$request {
            type Response = kvrpcpb::$response;

            fn context(&mut self) -> &mut kvrpcpb::Context {
                self.context.get_or_insert_default()
            }

            fn into_command(self) -> Command {
                Command::$variant(self)
            }

            fn response(response: CommandResponse) -> Option<Result<Self::Response, Box<errorpb::Error>>> {
                let CommandResponse::$variant(mut response) = response else { return None };
                Some(response.region_error.take().map_or(Ok(response), Err))
            }
        }
    )+};
}

rpcs! {
    Get: GetRequest -> GetResponse,
    BatchGet: BatchGetRequest -> BatchGetResponse,
    Scan: ScanRequest -> ScanResponse,
    Prewrite: PrewriteRequest -> PrewriteResponse,
    Commit: CommitRequest -> CommitResponse,
    BatchRollback: BatchRollbackRequest -> BatchRollbackResponse,
    PessimisticLock: PessimisticLockRequest -> PessimisticLockResponse,
    PessimisticRollback: PessimisticRollbackRequest -> PessimisticRollbackResponse,
    TxnHeartBeat: TxnHeartBeatRequest -> TxnHeartBeatResponse,
    CheckTxnStatus: CheckTxnStatusRequest -> CheckTxnStatusResponse,
    CheckSecondaryLocks: CheckSecondaryLocksRequest -> CheckSecondaryLocksResponse,
    ResolveLock: ResolveLockRequest -> ResolveLockResponse,
    Cleanup: CleanupRequest -> CleanupResponse,
    ScanLock: ScanLockRequest -> ScanLockResponse,
    RawGet: RawGetRequest -> RawGetResponse,
    RawBatchGet: RawBatchGetRequest -> RawBatchGetResponse,
    RawPut: RawPutRequest -> RawPutResponse,
    RawBatchPut: RawBatchPutRequest -> RawBatchPutResponse,
    RawBatchDelete: RawBatchDeleteRequest -> RawBatchDeleteResponse,
    RawDeleteRange: RawDeleteRangeRequest -> RawDeleteRangeResponse,
    RawScan: RawScanRequest -> RawScanResponse,
}
