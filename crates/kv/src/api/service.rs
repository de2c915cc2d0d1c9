//! The gRPC service traits, and the entry point for commands in process.

use std::sync::Arc;

use cribwork_proto::cribwork::txn::txn_server::Txn;
use cribwork_proto::cribwork::txn::{
    RefreshRequest, RefreshResponse, TracesRequest, TracesResponse,
};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_proto::tikvpb::tikv_server::Tikv;
use cribwork_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use cribwork_rpc::dialect::Dialect;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response as Answered, Status, Streaming};

use crate::api::batch::Starter;
use crate::api::gateway::{Prepared, Via};
use crate::api::outgoing::{Charged, Outgoing};
use crate::api::stream::{MESSAGES_QUEUED_MAX, Pump};
use crate::parts::KvParts;
use crate::request::call::Command;
use crate::request::checks;
use crate::request::failure::Failure;
use crate::request::response::{Answer, failed, memory};
use crate::scheduler::Core;
use crate::scheduler::budget::Disconnect;
use crate::scheduler::relay::is_relayed;

/// A unary response up to this size is not charged to the response budget: its HTTP/2 stream takes more memory.
const UNCHARGED_BYTES: usize = 4 << 10;

/// `tikvpb.Tikv` and `cribwork.txn.Txn` over the local replicas. Cheap to clone.
#[derive(Clone)]
pub struct KvService {
    pub core: Arc<Core>,
}

impl KvService {
    /// Builds the service. It spawns no task before the first request.
    pub fn new(parts: KvParts) -> Self {
        Self { core: Core::new(parts) }
    }

    /// Serves one batch stream command in process. A command that holds latches runs to completion even if the returned
    /// future is dropped.
    pub async fn execute(&self, cmd: Cmd) -> Reply {
        let mut answered = None;
        let run = Starter::detached(&self.core, &cmd).start(cmd, |answer| answered = Some(answer));
        let answer = match run {
            Some(run) => Some(run.await),
            None => answered,
        };
        answer
            .and_then(|answer| answer.reply)
            .expect("our own client gets a reply to every command")
    }

    async fn unary<C: Command>(&self, request: Request<C>) -> Result<Answered<C::Answer>, Status> {
        let (metadata, mut extensions, command) = request.into_parts();
        let dialect = match Dialect::of_call(&metadata) {
            // `cribwork-client` reads rows over the batch stream only.
            Dialect::Cribwork if C::Answer::default().rows().is_some() => Dialect::Tikv,
            _ if is_relayed(command.context()) => Dialect::Tikv,
            dialect => dialect,
        };
        let outcome = self.core.serve_detached(command, dialect).await;
        let mut answer =
            outcome.or_else(|failure| failed::<C::Answer>(C::KIND, dialect, failure))?;
        let bytes = memory(answer.weight(), answer.rows().map_or(0, |rows| rows.len()));
        let Some(via) = extensions.remove::<Via>().filter(|_| bytes > UNCHARGED_BYTES) else {
            return Ok(Answered::new(answer));
        };
        let charge = self.core.answers.recipient(via.disconnect()).charge(bytes);
        let mut response = Answered::new(C::Answer::default());
        response.extensions_mut().insert(Prepared::new(Outgoing::unary(answer, charge)));
        Ok(response)
    }

    /// Spawns the task that serves a batch stream, and returns its response messages.
    pub(crate) fn pump<S>(
        &self,
        input: S,
        dialect: Dialect,
        disconnect: Disconnect,
    ) -> mpsc::Receiver<Result<Charged, Status>>
    where
        S: futures::Stream<Item = Result<BatchCommandsRequest, Status>> + Send + Unpin + 'static,
    {
        let (output, answers) = mpsc::channel(MESSAGES_QUEUED_MAX);
        let recipient = self.core.answers.recipient(disconnect);
        let pump = Pump::new(self.core.clone(), dialect, input, output, &recipient);
        self.core.runtime.spawn(Box::pin(pump.run()));
        answers
    }
}

fn unimplemented<T>(call: &str) -> Result<T, Status> {
    Err(Status::unimplemented(format!("{call} is not supported by this server")))
}

macro_rules! tikv {
    (
        served { $($call:ident($request:ty) -> $answer:ty;)* }
        missing { $($absent:ident($name:literal, $asked:ty) -> $never:ty;)* }
        $($rest:tt)*
    ) => {
        #[tonic::async_trait]
        impl Tikv for KvService {
            $(async fn $call(
                &self,
                request: Request<$request>,
            ) -> Result<Answered<$answer>, Status> {
                self.unary(request).await
            })*

            $(async fn $absent(&self, _: Request<$asked>) -> Result<Answered<$never>, Status> {
                unimplemented($name)
            })*

            $($rest)*
        }
    };
}

tikv! {
    served {
        kv_get(GetRequest) -> GetResponse;
        kv_batch_get(BatchGetRequest) -> BatchGetResponse;
        kv_scan(ScanRequest) -> ScanResponse;
        kv_prewrite(PrewriteRequest) -> PrewriteResponse;
        kv_pessimistic_lock(PessimisticLockRequest) -> PessimisticLockResponse;
        kv_pessimistic_rollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse;
        kv_commit(CommitRequest) -> CommitResponse;
        kv_cleanup(CleanupRequest) -> CleanupResponse;
        kv_batch_rollback(BatchRollbackRequest) -> BatchRollbackResponse;
        kv_check_txn_status(CheckTxnStatusRequest) -> CheckTxnStatusResponse;
        kv_check_secondary_locks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse;
        kv_txn_heart_beat(TxnHeartBeatRequest) -> TxnHeartBeatResponse;
        kv_scan_lock(ScanLockRequest) -> ScanLockResponse;
        kv_resolve_lock(ResolveLockRequest) -> ResolveLockResponse;
        kv_delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
        unsafe_destroy_range(UnsafeDestroyRangeRequest) -> UnsafeDestroyRangeResponse;
        raw_get(RawGetRequest) -> RawGetResponse;
        raw_batch_get(RawBatchGetRequest) -> RawBatchGetResponse;
        raw_get_key_ttl(RawGetKeyTtlRequest) -> RawGetKeyTtlResponse;
        raw_scan(RawScanRequest) -> RawScanResponse;
        raw_batch_scan(RawBatchScanRequest) -> RawBatchScanResponse;
        raw_checksum(RawChecksumRequest) -> RawChecksumResponse;
        raw_put(RawPutRequest) -> RawPutResponse;
        raw_batch_put(RawBatchPutRequest) -> RawBatchPutResponse;
        raw_delete(RawDeleteRequest) -> RawDeleteResponse;
        raw_batch_delete(RawBatchDeleteRequest) -> RawBatchDeleteResponse;
        raw_delete_range(RawDeleteRangeRequest) -> RawDeleteRangeResponse;
        raw_compare_and_swap(RawCasRequest) -> RawCasResponse;
        split_region(SplitRegionRequest) -> SplitRegionResponse;
    }
    missing {
        kv_gc("KvGC", GcRequest) -> GcResponse;
        mvcc_get_by_key("MvccGetByKey", MvccGetByKeyRequest) -> MvccGetByKeyResponse;
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Answered<ReadIndexResponse>, Status> {
        let answer = match self.core.read_index(request.into_inner()).await {
            Ok(read_index) => ReadIndexResponse { read_index, ..Default::default() },
            Err(Failure::Region(error)) => {
                ReadIndexResponse { region_error: Some(error), ..Default::default() }
            }
            Err(failure) => return Err(Status::failed_precondition(failure.into_text())),
        };
        Ok(Answered::new(answer))
    }

    async fn get_store_safe_ts(
        &self,
        request: Request<StoreSafeTsRequest>,
    ) -> Result<Answered<StoreSafeTsResponse>, Status> {
        let keys = request.into_inner().key_range.unwrap_or_default();
        let bounds = cribwork_types::KeyRange { start: keys.start_key, end: keys.end_key };
        let safe_ts = self.core.safe_ts(&bounds).await.get();
        Ok(Answered::new(StoreSafeTsResponse { safe_ts }))
    }

    async fn raw_coprocessor(
        &self,
        _: Request<RawCoprocessorRequest>,
    ) -> Result<Answered<RawCoprocessorResponse>, Status> {
        let outcome = checks::unsupported("RawCoprocessor");
        Ok(Answered::new(outcome.unwrap_or_else(RawCoprocessorResponse::of)))
    }

    type BatchCommandsStream = BoxStream<'static, Result<BatchCommandsResponse, Status>>;

    /// For a program that mounts this service in its own server. A node's port serves the stream in its gateway.
    async fn batch_commands(
        &self,
        request: Request<Streaming<BatchCommandsRequest>>,
    ) -> Result<Answered<Self::BatchCommandsStream>, Status> {
        let dialect = Dialect::of_call(request.metadata());
        let answers = self.pump(request.into_inner(), dialect, Box::new(|| ()));
        let messages = ReceiverStream::new(answers).map(|next| next.map(|(message, _)| message));
        Ok(Answered::new(messages.boxed()))
    }
}

#[tonic::async_trait]
impl Txn for KvService {
    async fn refresh(
        &self,
        request: Request<RefreshRequest>,
    ) -> Result<Answered<RefreshResponse>, Status> {
        self.unary(request).await
    }

    async fn traces(
        &self,
        request: Request<TracesRequest>,
    ) -> Result<Answered<TracesResponse>, Status> {
        self.unary(request).await
    }
}
