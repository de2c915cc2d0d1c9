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
use cribwork_rpc::admission::{Admission, Disconnect, UNCHARGED_BYTES};
use cribwork_rpc::dialect::{Dialect, accepts_raw_bounds};
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::api::batch::Dispatcher;
use crate::api::extensions::{Prepared, Via};
use crate::api::outgoing::{Charged, Outgoing};
use crate::api::stream::{MESSAGES_QUEUED_MAX, StreamTask};
use crate::latency::Latencies;
use crate::parts::{KvParts, MessageLimits};
use crate::request::checks;
use crate::request::failure::Failure;
use crate::request::origin::Origin;
use crate::request::response::{KvResponse, failed, memory};
use crate::scheduler::Scheduler;
use crate::scheduler::command::Command;
use crate::scheduler::one_round::RemoteReads;
use crate::scheduler::relay::is_relayed;
use crate::trace::Tracer;

/// `tikvpb.Tikv` and `cribwork.txn.Txn` over the local replicas. Cheap to clone.
#[derive(Clone)]
pub struct KvService {
    pub(crate) scheduler: Arc<Scheduler>,
}

impl KvService {
    /// Builds the service. It spawns no task before the first request.
    pub fn new(parts: KvParts) -> Self {
        Self::with_message_limits(parts, MessageLimits::default())
    }

    /// As [`KvService::new`], with other limits on messages.
    pub fn with_message_limits(parts: KvParts, limits: MessageLimits) -> Self {
        let (runtime, metrics) = (parts.runtime.clone(), parts.metrics.responses.clone());
        let admission = Admission::with_metrics(parts.limits.admission(limits), runtime, metrics);
        Self::with_admission(parts, limits, admission)
    }

    /// As [`KvService::with_message_limits`], under the admission control that a node's services share.
    #[doc(hidden)]
    pub fn with_admission(
        parts: KvParts,
        limits: MessageLimits,
        admission: Arc<Admission>,
    ) -> Self {
        Self { scheduler: Scheduler::new(parts, limits, admission) }
    }

    /// Lets this store's leaders have reads checked in other ranges. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_remote_reads(&self, remote: Arc<dyn RemoteReads>) {
        self.scheduler.remote_reads.get_or_init(|| remote);
    }

    /// Serves one batch stream command in process. A command that holds latches runs to completion even if the returned
    /// future is dropped.
    pub async fn execute(&self, cmd: Cmd) -> Reply {
        let mut responded = None;
        let run = Dispatcher::detached(&self.scheduler, &cmd)
            .start(cmd, |response| responded = Some(response));
        let response = match run {
            Some(run) => Some(run.await),
            None => responded,
        };
        response
            .and_then(|response| response.reply)
            .expect("our own client gets a reply to every command")
    }

    /// The slow-request log, and the source of traces.
    pub fn tracer(&self) -> &Arc<Tracer> {
        &self.scheduler.tracer
    }

    /// The numbers and latencies of the requests served so far.
    pub fn latencies(&self) -> Latencies {
        self.scheduler.metrics.latencies()
    }

    async fn unary<C: Command>(
        &self,
        request: Request<C>,
    ) -> Result<Response<C::Response>, Status> {
        let (metadata, mut extensions, command) = request.into_parts();
        let dialect = match Dialect::of_call(&metadata) {
            // `cribwork-client` reads rows over the batch stream only.
            Dialect::Cribwork if C::Response::default().rows().is_some() => Dialect::Tikv,
            _ if is_relayed(command.context()) => Dialect::Tikv,
            dialect => dialect,
        };
        let mut origin = Origin::new(dialect, extensions.get());
        origin.requester = extensions.remove().unwrap_or_default();
        origin.accepts_raw_bounds = accepts_raw_bounds(&metadata);
        origin.parent = self.scheduler.tracer.parent_of(&metadata);
        let outcome = self.scheduler.serve_detached(command, origin).await;
        let mut response =
            outcome.or_else(|failure| failed::<C::Response>(C::KIND, dialect, failure))?;
        let bytes = memory(response.weight(), response.rows().map_or(0, |rows| rows.len()));
        let Some(via) = extensions.remove::<Via>().filter(|_| bytes > UNCHARGED_BYTES) else {
            return Ok(Response::new(response));
        };
        let charge = self.scheduler.admission.responses().recipient(via.disconnect()).charge(bytes);
        let mut wrapper = Response::new(C::Response::default());
        wrapper.extensions_mut().insert(Prepared::new(Outgoing::unary(response, charge)));
        Ok(wrapper)
    }

    /// Spawns the task that serves a batch stream, and returns its response messages.
    pub(crate) fn spawn_stream<S>(
        &self,
        input: S,
        dialect: Dialect,
        extensions: &tonic::Extensions,
        disconnect: Disconnect,
    ) -> mpsc::Receiver<Result<Charged, Status>>
    where
        S: futures::Stream<Item = Result<BatchCommandsRequest, Status>> + Send + Unpin + 'static,
    {
        let (output, responses) = mpsc::channel(MESSAGES_QUEUED_MAX);
        let recipient = self.scheduler.admission.responses().recipient(disconnect);
        let task =
            StreamTask::new(self.scheduler.clone(), dialect, extensions, input, output, &recipient);
        self.scheduler.runtime.spawn_request(Box::pin(task.run()));
        responses
    }
}

fn unimplemented<T>(call: &str) -> Result<T, Status> {
    Err(Status::unimplemented(format!("{call} is not supported by this server")))
}

macro_rules! tikv {
    (
        served { $($call:ident($request:ty) -> $response:ty;)* }
        missing { $($absent:ident($name:literal, $asked:ty) -> $never:ty;)* }
        $($rest:tt)*
    ) => {
        #[tonic::async_trait]
        impl Tikv for KvService {
            $(async fn $call(
                &self,
                request: Request<$request>,
            ) -> Result<Response<$response>, Status> {
                self.unary(request).await
            })*

            $(async fn $absent(&self, _: Request<$asked>) -> Result<Response<$never>, Status> {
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
    ) -> Result<Response<ReadIndexResponse>, Status> {
        let response = match self.scheduler.read_index(request.into_inner()).await {
            Ok(read_index) => ReadIndexResponse { read_index, ..Default::default() },
            Err(Failure::Region(error)) => {
                ReadIndexResponse { region_error: Some(error), ..Default::default() }
            }
            Err(failure) => return Err(Status::failed_precondition(failure.into_text())),
        };
        Ok(Response::new(response))
    }

    async fn get_store_safe_ts(
        &self,
        request: Request<StoreSafeTsRequest>,
    ) -> Result<Response<StoreSafeTsResponse>, Status> {
        let keys = request.into_inner().key_range.unwrap_or_default();
        let bounds = cribwork_types::KeyRange { start: keys.start_key, end: keys.end_key };
        let safe_ts = self.scheduler.safe_ts(&bounds).await.get();
        Ok(Response::new(StoreSafeTsResponse { safe_ts }))
    }

    async fn raw_coprocessor(
        &self,
        _: Request<RawCoprocessorRequest>,
    ) -> Result<Response<RawCoprocessorResponse>, Status> {
        let outcome = checks::unsupported("RawCoprocessor");
        Ok(Response::new(outcome.unwrap_or_else(RawCoprocessorResponse::of)))
    }

    type BatchCommandsStream = BoxStream<'static, Result<BatchCommandsResponse, Status>>;

    /// For a program that mounts this service in its own server. A node's port serves the stream in its gateway.
    async fn batch_commands(
        &self,
        request: Request<Streaming<BatchCommandsRequest>>,
    ) -> Result<Response<Self::BatchCommandsStream>, Status> {
        let dialect = Dialect::of_call(request.metadata());
        let (_, extensions, input) = request.into_parts();
        let responses = self.spawn_stream(input, dialect, &extensions, Box::new(|| ()));
        let messages = ReceiverStream::new(responses).map(|next| next.map(|(message, _)| message));
        Ok(Response::new(messages.boxed()))
    }
}

#[tonic::async_trait]
impl Txn for KvService {
    async fn refresh(
        &self,
        request: Request<RefreshRequest>,
    ) -> Result<Response<RefreshResponse>, Status> {
        self.unary(request).await
    }

    async fn traces(
        &self,
        request: Request<TracesRequest>,
    ) -> Result<Response<TracesResponse>, Status> {
        self.unary(request).await
    }
}
