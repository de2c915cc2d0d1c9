//! Sends any request over any route, and classifies the answer.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::sync::LazyLock;

use bytes::{Buf, BufMut, Bytes};
use cribwork_proto::cribwork::{backups, coordinator, feed, namespaces, security, txn};
use cribwork_proto::etcd::{etcdserverpb as etcd, v3electionpb, v3lockpb};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::BatchCommandsResponse;
use cribwork_proto::{FILE_DESCRIPTOR_SET, pdpb};
use cribwork_tests::wait_until;
use prost::Message;
use prost_types::FileDescriptorSet;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use super::{LIMIT, Tenants};

pub(super) const BATCH: &str = "/tikvpb.Tikv/BatchCommands";
pub(super) const RELAY: &str = "/cribwork.relay.Relay/Exchange";
pub(super) const DENIED: &str = "CW-AUTH-DENIED";

/// The field numbers of the commands of `BatchCommands`, by name.
pub(super) static VARIANTS: LazyLock<BTreeMap<String, u32>> = LazyLock::new(|| {
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
    let mut messages = files.iter().flat_map(|file| &file.message_type);
    let batch = messages.find(|it| it.name() == "BatchCommandsRequest").unwrap();
    batch.nested_type[0].field.iter().map(|it| (it.name().to_owned(), it.number() as u32)).collect()
});

/// A request that belongs to one method.
pub(super) trait Method: Message {
    const PATH: &'static str;
    type Response: Message + Default + Debug;
}

macro_rules! methods {
    ($($service:literal { $($name:ident($request:ty) -> $response:ty;)* })*) => {$($(
        impl Method for $request {
            const PATH: &'static str = concat!("/", $service, "/", stringify!($name));
            type Response = $response;
        }
    )*)*};
}

methods! {
    "tikvpb.Tikv" {
        KvGet(GetRequest) -> GetResponse;
        KvBatchGet(BatchGetRequest) -> BatchGetResponse;
        KvScan(ScanRequest) -> ScanResponse;
        KvScanLock(ScanLockRequest) -> ScanLockResponse;
        KvPrewrite(PrewriteRequest) -> PrewriteResponse;
        KvPessimisticLock(PessimisticLockRequest) -> PessimisticLockResponse;
        KVPessimisticRollback(PessimisticRollbackRequest) -> PessimisticRollbackResponse;
        KvTxnHeartBeat(TxnHeartBeatRequest) -> TxnHeartBeatResponse;
        KvCheckTxnStatus(CheckTxnStatusRequest) -> CheckTxnStatusResponse;
        KvCheckSecondaryLocks(CheckSecondaryLocksRequest) -> CheckSecondaryLocksResponse;
        KvCommit(CommitRequest) -> CommitResponse;
        KvCleanup(CleanupRequest) -> CleanupResponse;
        KvBatchRollback(BatchRollbackRequest) -> BatchRollbackResponse;
        KvResolveLock(ResolveLockRequest) -> ResolveLockResponse;
        KvDeleteRange(DeleteRangeRequest) -> DeleteRangeResponse;
        UnsafeDestroyRange(UnsafeDestroyRangeRequest) -> UnsafeDestroyRangeResponse;
        RawGet(RawGetRequest) -> RawGetResponse;
        RawBatchGet(RawBatchGetRequest) -> RawBatchGetResponse;
        RawGetKeyTTL(RawGetKeyTtlRequest) -> RawGetKeyTtlResponse;
        RawScan(RawScanRequest) -> RawScanResponse;
        RawBatchScan(RawBatchScanRequest) -> RawBatchScanResponse;
        RawChecksum(RawChecksumRequest) -> RawChecksumResponse;
        RawPut(RawPutRequest) -> RawPutResponse;
        RawBatchPut(RawBatchPutRequest) -> RawBatchPutResponse;
        RawDelete(RawDeleteRequest) -> RawDeleteResponse;
        RawBatchDelete(RawBatchDeleteRequest) -> RawBatchDeleteResponse;
        RawDeleteRange(RawDeleteRangeRequest) -> RawDeleteRangeResponse;
        RawCompareAndSwap(RawCasRequest) -> RawCasResponse;
        SplitRegion(SplitRegionRequest) -> SplitRegionResponse;
    }
    "cribwork.txn.Txn" {
        Refresh(txn::RefreshRequest) -> txn::RefreshResponse;
        Traces(txn::TracesRequest) -> txn::TracesResponse;
    }
    "cribwork.coordinator.Coordinator" {
        Read(coordinator::ReadRequest) -> coordinator::ReadResponse;
        Commit(coordinator::CommitRequest) -> coordinator::CommitResponse;
        Wait(coordinator::WaitRequest) -> coordinator::WaitResponse;
        Apply(coordinator::ApplyRequest) -> coordinator::ApplyResponse;
    }
    "cribwork.feed.Feed" {
        Follow(feed::FollowRequest) -> feed::FollowResponse;
        Status(feed::StatusRequest) -> feed::StatusResponse;
    }
    "cribwork.backups.Backups" {
        Record(backups::RecordRequest) -> backups::RecordResponse;
        List(backups::ListRequest) -> backups::ListResponse;
    }
    "cribwork.feed.Cursors" {
        Open(feed::OpenRequest) -> feed::Cursor;
        Commit(feed::CommitRequest) -> feed::Cursor;
        List(feed::ListRequest) -> feed::ListResponse;
        Delete(feed::DeleteRequest) -> feed::DeleteResponse;
        RecordRestore(feed::RecordRestoreRequest) -> feed::RecordRestoreResponse;
    }
    "cribwork.namespaces.Namespaces" {
        List(namespaces::ListRequest) -> namespaces::ListResponse;
        Export(namespaces::ExportRequest) -> namespaces::ExportResponse;
        History(namespaces::HistoryRequest) -> namespaces::HistoryResponse;
        Leases(namespaces::LeasesRequest) -> namespaces::LeasesResponse;
        Import(namespaces::ImportRequest) -> namespaces::Summary;
    }
    "cribwork.security.Security" {
        GetPolicy(security::GetPolicyRequest) -> security::Policy;
        Change(security::ChangeRequest) -> security::Policy;
    }
    "etcdserverpb.KV" {
        Range(etcd::RangeRequest) -> etcd::RangeResponse;
        Put(etcd::PutRequest) -> etcd::PutResponse;
        DeleteRange(etcd::DeleteRangeRequest) -> etcd::DeleteRangeResponse;
        Txn(etcd::TxnRequest) -> etcd::TxnResponse;
        Compact(etcd::CompactionRequest) -> etcd::CompactionResponse;
    }
    "etcdserverpb.Watch" {
        Watch(etcd::WatchRequest) -> etcd::WatchResponse;
    }
    "etcdserverpb.Lease" {
        LeaseGrant(etcd::LeaseGrantRequest) -> etcd::LeaseGrantResponse;
        LeaseRevoke(etcd::LeaseRevokeRequest) -> etcd::LeaseRevokeResponse;
        LeaseTimeToLive(etcd::LeaseTimeToLiveRequest) -> etcd::LeaseTimeToLiveResponse;
    }
    "etcdserverpb.Maintenance" {
        HashKV(etcd::HashKvRequest) -> etcd::HashKvResponse;
    }
    "etcdserverpb.Auth" {
        AuthEnable(etcd::AuthEnableRequest) -> etcd::AuthEnableResponse;
        AuthDisable(etcd::AuthDisableRequest) -> etcd::AuthDisableResponse;
        AuthStatus(etcd::AuthStatusRequest) -> etcd::AuthStatusResponse;
        Authenticate(etcd::AuthenticateRequest) -> etcd::AuthenticateResponse;
        UserAdd(etcd::AuthUserAddRequest) -> etcd::AuthUserAddResponse;
        UserGet(etcd::AuthUserGetRequest) -> etcd::AuthUserGetResponse;
        UserList(etcd::AuthUserListRequest) -> etcd::AuthUserListResponse;
        UserDelete(etcd::AuthUserDeleteRequest) -> etcd::AuthUserDeleteResponse;
        UserChangePassword(etcd::AuthUserChangePasswordRequest) -> etcd::AuthUserChangePasswordResponse;
        UserGrantRole(etcd::AuthUserGrantRoleRequest) -> etcd::AuthUserGrantRoleResponse;
        UserRevokeRole(etcd::AuthUserRevokeRoleRequest) -> etcd::AuthUserRevokeRoleResponse;
        RoleAdd(etcd::AuthRoleAddRequest) -> etcd::AuthRoleAddResponse;
        RoleGet(etcd::AuthRoleGetRequest) -> etcd::AuthRoleGetResponse;
        RoleList(etcd::AuthRoleListRequest) -> etcd::AuthRoleListResponse;
        RoleDelete(etcd::AuthRoleDeleteRequest) -> etcd::AuthRoleDeleteResponse;
        RoleGrantPermission(etcd::AuthRoleGrantPermissionRequest) -> etcd::AuthRoleGrantPermissionResponse;
        RoleRevokePermission(etcd::AuthRoleRevokePermissionRequest) -> etcd::AuthRoleRevokePermissionResponse;
    }
    "v3lockpb.Lock" {
        Lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
        Unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
    }
    "v3electionpb.Election" {
        Campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse;
        Proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse;
        Leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse;
        Resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
    }
    "pdpb.PD" {
        Tso(pdpb::TsoRequest) -> pdpb::TsoResponse;
        AllocID(pdpb::AllocIdRequest) -> pdpb::AllocIdResponse;
        GetRegion(pdpb::GetRegionRequest) -> pdpb::GetRegionResponse;
        GetGCState(pdpb::GetGcStateRequest) -> pdpb::GetGcStateResponse;
        DeleteGCBarrier(pdpb::DeleteGcBarrierRequest) -> pdpb::DeleteGcBarrierResponse;
        UpdateServiceGCSafePoint(pdpb::UpdateServiceGcSafePointRequest) -> pdpb::UpdateServiceGcSafePointResponse;
    }
}

/// An encoded request for some method.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) path: String,
    pub(super) request: Bytes,
    /// Turns the response into text.
    show: fn(Bytes) -> String,
}

fn show<A: Message + Default + Debug>(response: Bytes) -> String {
    format!("{:?}", A::decode(response).unwrap())
}

impl Call {
    pub(super) fn of<Q: Method>(request: Q) -> Self {
        Self { show: show::<Q::Response>, ..Self::untyped(Q::PATH, request) }
    }

    /// A call whose response is not decoded.
    pub(super) fn untyped(path: &str, request: impl Message) -> Self {
        let (path, request) = (path.to_owned(), request.encode_to_vec().into());
        Self { path, request, show: |response| response.escape_ascii().to_string() }
    }

    /// The command's name in a batch, if it can be part of one.
    pub(super) fn variant(&self) -> Option<&str> {
        let method = self.path.strip_prefix("/tikvpb.Tikv/")?;
        let name = method.trim_start_matches("Kv").trim_start_matches("KV");
        VARIANTS.contains_key(name).then_some(name)
    }

    /// A batch that holds only this command.
    pub(super) fn batched(&self) -> Self {
        let (mut command, mut batch) = (Vec::<u8>::new(), Vec::<u8>::new());
        prost::encoding::bytes::encode(
            VARIANTS[self.variant().unwrap()],
            &self.request,
            &mut command,
        );
        prost::encoding::bytes::encode(1, &command, &mut batch);
        prost::encoding::uint64::encode_packed(2, &[1], &mut batch);
        Self { path: BATCH.to_owned(), request: batch.into(), show: show::<BatchCommandsResponse> }
    }
}

/// How a call has ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    Succeeded,
    /// It was admitted, and failed for another reason than rights.
    Failed,
    /// It was refused for rights, inside the response.
    Denied,
    /// It was refused with this gRPC status and Cribwork code.
    Refused(Code, String),
    /// The connection failed.
    Broken,
}

impl Verdict {
    /// The refusal of a call that is not a data call.
    pub(super) fn permission_denied() -> Self {
        Self::Refused(Code::PermissionDenied, DENIED.to_owned())
    }

    pub(super) fn is_admitted(&self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

/// A response or a status, as text.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) verdict: Verdict,
    pub(super) text: String,
}

impl Answer {
    fn of_response(text: String) -> Self {
        let errors = text.replace("error: \"\"", "");
        let signs = ["error: Some(", "error: \"", "errors: [KeyError", "cmd: None"];
        let verdict = match signs.iter().any(|sign| errors.contains(sign)) {
            true if text.contains(DENIED) => Verdict::Denied,
            true => Verdict::Failed,
            false => Verdict::Succeeded,
        };
        Self { verdict, text }
    }

    fn of_status(status: &Status) -> Self {
        let code = status.metadata().get("cribwork-code").map_or("", |code| code.to_str().unwrap());
        let is_refusal = ["CW-TLS-", "CW-AUTH-"].iter().any(|prefix| code.starts_with(prefix))
            || matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied);
        let verdict = match is_refusal {
            true => Verdict::Refused(status.code(), code.to_owned()),
            false if status.source().is_some() => Verdict::Broken,
            false => Verdict::Failed,
        };
        Self { verdict, text: format!("{status:?}") }
    }
}

/// Passes encoded messages through.
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let length = buffer.remaining();
        Ok(Some(buffer.copy_to_bytes(length)))
    }
}

pub(super) type Headers<'h> = &'h [(&'static str, &'h str)];

/// A call that has been sent. On a batch stream or a `Tso` stream it can be repeated.
pub(super) struct Stream {
    call: Call,
    sender: Option<mpsc::Sender<Bytes>>,
    responses: Streaming<Bytes>,
}

impl Stream {
    pub(super) async fn open(
        channel: &Channel,
        headers: Headers<'_>,
        call: &Call,
    ) -> Result<Self, Box<Status>> {
        let (sender, receiver) = mpsc::channel(1);
        sender.try_send(call.request.clone()).unwrap();
        let stays_open = [BATCH, RELAY, pdpb::TsoRequest::PATH].contains(&call.path.as_str());
        let sender = stays_open.then_some(sender);
        let mut request = Request::new(ReceiverStream::new(receiver));
        for &(name, value) in headers {
            request.metadata_mut().insert(name, value.parse().unwrap());
        }
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
        let path: PathAndQuery = call.path.parse().unwrap();
        let responses = grpc.streaming(request, path, Encoded).await?.into_inner();
        Ok(Self { call: call.clone(), sender, responses })
    }

    pub(super) async fn message(&mut self) -> Result<Bytes, Box<Status>> {
        let message = self.responses.message().await?;
        message.ok_or_else(|| Box::new(Status::cancelled("the stream has ended")))
    }

    /// The next response, or the end of the stream.
    pub(super) async fn answer(&mut self) -> Answer {
        match self.message().await {
            Ok(response) => Answer::of_response((self.call.show)(response)),
            Err(status) => Answer::of_status(&status),
        }
    }

    /// Sends the request again.
    pub(super) async fn repeat(&mut self) -> Answer {
        // If the node has closed the stream, the answer says so.
        let _ = self.sender.as_ref().unwrap().send(self.call.request.clone()).await;
        self.answer().await
    }
}

/// Makes a call, and waits for its first response.
pub(super) async fn send(channel: &Channel, headers: Headers<'_>, call: &Call) -> Answer {
    match Stream::open(channel, headers, call).await {
        Ok(mut stream) => stream.answer().await,
        Err(status) => Answer::of_status(&status),
    }
}

/// As [`send`], but sends only the headers until the returned sender is used.
pub(super) fn send_later(
    channel: &Channel,
    headers: Headers<'_>,
    call: &Call,
) -> (mpsc::Sender<()>, impl Future<Output = Answer>) {
    let (release, released) = mpsc::channel(1);
    let request = call.request.clone();
    let answer = async move {
        let body = ReceiverStream::new(released).map(move |()| request.clone());
        let mut delayed = Request::new(body);
        for &(name, value) in headers {
            delayed.metadata_mut().insert(name, value.parse().unwrap());
        }
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.unwrap();
        match grpc.client_streaming(delayed, call.path.parse().unwrap(), Encoded).await {
            Ok(response) => Answer::of_response((call.show)(response.into_inner())),
            Err(status) => Answer::of_status(&status),
        }
    };
    (release, answer)
}

impl Tenants {
    #[track_caller]
    pub(super) fn send(&self, channel: &Channel, call: &Call) -> Answer {
        self.rig.wait(send(channel, &[], call))
    }

    #[track_caller]
    pub(super) fn answer(&self, channel: &Channel, request: impl Method) -> Answer {
        self.send(channel, &Call::of(request))
    }

    /// Repeats a call until it succeeds.
    #[track_caller]
    pub(super) fn wait_for_success(&self, channel: &Channel, call: &Call) {
        wait_until(&call.path, LIMIT, || match self.send(channel, call) {
            Answer { verdict: Verdict::Succeeded, .. } => Ok(()),
            answer => Err(answer.text),
        });
    }

    /// The first response to a request. It is repeated while the node is unavailable, or times out.
    #[track_caller]
    pub(super) fn ask<Q: Method>(&self, channel: &Channel, request: Q) -> Q::Response {
        let call = Call::of(request);
        let response = wait_until(Q::PATH, LIMIT, || {
            let first = async { Stream::open(channel, &[], &call).await?.message().await };
            match self.rig.wait(first) {
                Err(status)
                    if [Code::Unavailable, Code::DeadlineExceeded].contains(&status.code()) =>
                {
                    Err(status.to_string())
                }
                outcome => Ok(outcome),
            }
        });
        <Q::Response as Message>::decode(response.expect(Q::PATH)).unwrap()
    }

    /// As [`Tenants::ask`], and checks that the response holds no error.
    #[track_caller]
    pub(super) fn must<Q: Method>(&self, channel: &Channel, request: Q) -> Q::Response {
        let response = self.ask(channel, request);
        let answer = Answer::of_response(format!("{response:?}"));
        assert_eq!(answer.verdict, Verdict::Succeeded, "{}", answer.text);
        response
    }
}
