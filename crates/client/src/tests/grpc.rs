//! The gRPC channels, over loopback, against a minimal server.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{Future, Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::addressee::WRONG_CLUSTER;
use cribwork_proto::cribwork::txn::txn_server::{Txn, TxnServer};
use cribwork_proto::cribwork::{admin as adm, txn};
use cribwork_proto::pdpb::pd_server::{Pd, PdServer};
use cribwork_proto::tikvpb::batch_commands_response::Response as BatchResponse;
use cribwork_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use cribwork_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use cribwork_proto::{kvrpcpb as kv, metapb, pdpb as pd};
use cribwork_types::{ClusterId, RangeId, StoreId, Timestamp};
use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use crate::channel::endpoints::REFRESH_PERIOD;
use crate::testing::{TestRuntime, bytes};
use crate::{
    AdminClient, ChannelError, Client, ClientError, ClientOptions, Command, CommandResponse,
    Connector, GrpcConnector, UnaryRequest, UnaryResponse,
};

const CLUSTER: u64 = 42;
const REMOVED_STORE: u64 = 8;
const FORGOTTEN_STORE: u64 = 9;

type RpcFuture<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// One store and the placement driver of a cluster with one range.
#[derive(Clone, Default)]
struct Node {
    address: String,
    data: Arc<Mutex<BTreeMap<Bytes, Bytes>>>,
    /// The placement leader that it reports, if that is not itself.
    leader: Option<String>,
    /// It never responds to a request for timestamps.
    is_stuck: bool,
    fate: Arc<Mutex<Fate>>,
}

/// What has become of a node.
#[derive(Clone, Default)]
enum Fate {
    #[default]
    Member,
    /// It reports the node at this address as the only member.
    Replaced(String),
    /// A node of another cluster runs at its address.
    Stranger,
}

/// Implements a service: methods with a body return its result, the others return `Unimplemented`.
macro_rules! rpcs {
    ($($name:ident($request:ty) -> $response:ty $(= |$node:ident, $argument:ident| $body:expr)?;)*) => {$(
        fn $name<'a, 'b>(&'a self, _request: Request<$request>) -> RpcFuture<'b, $response>
        where
            'a: 'b,
            Self: 'b,
        {
            $(
                let ($node, $argument) = (self.clone(), _request.into_inner());
                return Box::pin(async move { $body });
            )?
            #[allow(unreachable_code)]
            Box::pin(async { Err(Status::unimplemented("not here")) })
        }
    )*};
}

fn ok<T>(response: T) -> Result<Response<T>, Status> {
    Ok(Response::new(response))
}

fn header() -> Option<pd::ResponseHeader> {
    Some(pd::ResponseHeader { cluster_id: CLUSTER, error: None })
}

impl Node {
    /// `None`: the store breaks the stream.
    fn execute(&self, command: Command) -> Option<CommandResponse> {
        Some(match command {
            Command::RawPut(put) if put.key == "break" => return None,
            Command::RawPut(put) => {
                self.data.lock().insert(put.key, put.value);
                CommandResponse::RawPut(Default::default())
            }
            Command::RawGet(get) => {
                let value = self.data.lock().get(&get.key).cloned();
                CommandResponse::RawGet(kv::RawGetResponse {
                    not_found: value.is_none(),
                    value: value.unwrap_or_default(),
                    ..Default::default()
                })
            }
            _ => CommandResponse::Empty(Default::default()),
        })
    }

    fn member(&self) -> pd::Member {
        let address = match self.fate.lock().clone() {
            Fate::Replaced(successor) => successor,
            _ => self.leader.clone().unwrap_or_else(|| self.address.clone()),
        };
        pd::Member { client_urls: vec![format!("http://{address}")], ..Default::default() }
    }

    fn check_cluster(&self) -> Result<(), Status> {
        if !matches!(*self.fate.lock(), Fate::Stranger) {
            return Ok(());
        }
        let mut status = Status::failed_precondition("this is another cluster");
        status.metadata_mut().insert("cribwork-code", WRONG_CLUSTER.parse().unwrap());
        Err(status)
    }

    fn region(&self) -> pd::GetRegionResponse {
        let leader = metapb::Peer { id: 1, store_id: 1, ..Default::default() };
        pd::GetRegionResponse {
            header: header(),
            region: Some(metapb::Region {
                id: 1,
                region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
                peers: vec![leader],
                ..Default::default()
            }),
            leader: Some(leader),
            ..Default::default()
        }
    }

    async fn serve() -> String {
        Node::default().listen().await
    }

    async fn listen(self) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = Node { address: address.clone(), ..self };
        let server = Server::builder()
            .add_service(TikvServer::new(node.clone()))
            .add_service(PdServer::new(node.clone()))
            .add_service(TxnServer::new(node.clone()))
            .add_service(adm::admin_server::AdminServer::new(node))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        address
    }
}

impl Txn for Node {
    rpcs! {
        refresh(txn::RefreshRequest) -> txn::RefreshResponse = |_node, request| {
            let abort = format!("{} to {}", request.start_ts, request.to);
            let errors = vec![kv::KeyError { abort, ..Default::default() }];
            ok(txn::RefreshResponse { errors, ..Default::default() })
        };
        traces(txn::TracesRequest) -> txn::TracesResponse = |_node, request| {
            ok(txn::TracesResponse { next: request.start, ..Default::default() })
        };
    }
}

impl Tikv for Node {
    type BatchCommandsStream = Streamed<BatchCommandsResponse>;

    fn batch_commands<'a, 'b>(
        &'a self,
        request: Request<Streaming<BatchCommandsRequest>>,
    ) -> RpcFuture<'b, Self::BatchCommandsStream>
    where
        'a: 'b,
        Self: 'b,
    {
        let node = self.clone();
        let responses = request.into_inner().map(move |batch| {
            let batch = batch?;
            let mut response = BatchCommandsResponse::default();
            for (id, request) in batch.request_ids.into_iter().zip(batch.requests).rev() {
                let cmd = node.execute(request.cmd.unwrap());
                let cmd = Some(cmd.ok_or_else(|| Status::internal("broken"))?);
                response.request_ids.push(id);
                response.responses.push(BatchResponse { cmd });
            }
            Ok(response)
        });
        Box::pin(async { ok(responses.boxed()) })
    }

    rpcs! {
        kv_get(kv::GetRequest) -> kv::GetResponse;
        kv_scan(kv::ScanRequest) -> kv::ScanResponse;
        kv_prewrite(kv::PrewriteRequest) -> kv::PrewriteResponse;
        kv_pessimistic_lock(kv::PessimisticLockRequest) -> kv::PessimisticLockResponse;
        kv_pessimistic_rollback(kv::PessimisticRollbackRequest) -> kv::PessimisticRollbackResponse;
        kv_txn_heart_beat(kv::TxnHeartBeatRequest) -> kv::TxnHeartBeatResponse;
        kv_check_txn_status(kv::CheckTxnStatusRequest) -> kv::CheckTxnStatusResponse;
        kv_check_secondary_locks(kv::CheckSecondaryLocksRequest) -> kv::CheckSecondaryLocksResponse;
        kv_commit(kv::CommitRequest) -> kv::CommitResponse;
        kv_cleanup(kv::CleanupRequest) -> kv::CleanupResponse;
        kv_batch_get(kv::BatchGetRequest) -> kv::BatchGetResponse;
        kv_batch_rollback(kv::BatchRollbackRequest) -> kv::BatchRollbackResponse;
        kv_scan_lock(kv::ScanLockRequest) -> kv::ScanLockResponse;
        kv_resolve_lock(kv::ResolveLockRequest) -> kv::ResolveLockResponse;
        kv_gc(kv::GcRequest) -> kv::GcResponse;
        kv_delete_range(kv::DeleteRangeRequest) -> kv::DeleteRangeResponse;
        raw_get(kv::RawGetRequest) -> kv::RawGetResponse;
        raw_batch_get(kv::RawBatchGetRequest) -> kv::RawBatchGetResponse;
        raw_put(kv::RawPutRequest) -> kv::RawPutResponse;
        raw_batch_put(kv::RawBatchPutRequest) -> kv::RawBatchPutResponse;
        raw_delete(kv::RawDeleteRequest) -> kv::RawDeleteResponse;
        raw_batch_delete(kv::RawBatchDeleteRequest) -> kv::RawBatchDeleteResponse;
        raw_scan(kv::RawScanRequest) -> kv::RawScanResponse;
        raw_delete_range(kv::RawDeleteRangeRequest) -> kv::RawDeleteRangeResponse;
        raw_batch_scan(kv::RawBatchScanRequest) -> kv::RawBatchScanResponse;
        raw_get_key_ttl(kv::RawGetKeyTtlRequest) -> kv::RawGetKeyTtlResponse =
            |_node, _request| ok(kv::RawGetKeyTtlResponse { ttl: 7, ..Default::default() });
        raw_compare_and_swap(kv::RawCasRequest) -> kv::RawCasResponse;
        raw_checksum(kv::RawChecksumRequest) -> kv::RawChecksumResponse;
        raw_coprocessor(kv::RawCoprocessorRequest) -> kv::RawCoprocessorResponse;
        unsafe_destroy_range(kv::UnsafeDestroyRangeRequest) -> kv::UnsafeDestroyRangeResponse;
        split_region(kv::SplitRegionRequest) -> kv::SplitRegionResponse;
        read_index(kv::ReadIndexRequest) -> kv::ReadIndexResponse;
        mvcc_get_by_key(kv::MvccGetByKeyRequest) -> kv::MvccGetByKeyResponse;
        get_store_safe_ts(kv::StoreSafeTsRequest) -> kv::StoreSafeTsResponse;
    }
}

impl Pd for Node {
    type TsoStream = Streamed<pd::TsoResponse>;
    type QueryRegionStream = Streamed<pd::QueryRegionResponse>;

    fn tso<'a, 'b>(
        &'a self,
        request: Request<Streaming<pd::TsoRequest>>,
    ) -> RpcFuture<'b, Self::TsoStream>
    where
        'a: 'b,
        Self: 'b,
    {
        let mut requests = request.into_inner();
        Box::pin(async move {
            self.check_cluster()?;
            if self.is_stuck {
                std::future::pending::<()>().await;
            }
            // Like some servers, send nothing before the first request, not even headers.
            let first = requests.next().await.ok_or_else(|| Status::internal("no request"))?;
            let mut last = 0;
            let responses = stream::iter([first]).chain(requests).map(move |request| {
                let count = request?.count;
                last += i64::from(count);
                let timestamp = Some(pd::Timestamp { physical: 5, logical: last, suffix_bits: 0 });
                Ok(pd::TsoResponse { header: header(), count, timestamp })
            });
            ok(responses.boxed() as Self::TsoStream)
        })
    }

    rpcs! {
        get_cluster_info(pd::GetClusterInfoRequest) -> pd::GetClusterInfoResponse;
        get_members(pd::GetMembersRequest) -> pd::GetMembersResponse = |node, _request| {
            node.check_cluster()?;
            let member = node.member();
            ok(pd::GetMembersResponse {
                header: header(),
                members: vec![member.clone()],
                leader: Some(member),
                etcd_leader: None,
            })
        };
        get_min_ts(pd::GetMinTsRequest) -> pd::GetMinTsResponse;
        is_bootstrapped(pd::IsBootstrappedRequest) -> pd::IsBootstrappedResponse;
        alloc_id(pd::AllocIdRequest) -> pd::AllocIdResponse;
        get_store(pd::GetStoreRequest) -> pd::GetStoreResponse = |node, request| {
            assert_eq!(request.header.unwrap().cluster_id, CLUSTER);
            let mut store =
                metapb::Store { id: request.store_id, address: node.address, ..Default::default() };
            match store.id {
                REMOVED_STORE => store.set_state(metapb::StoreState::Tombstone),
                FORGOTTEN_STORE => return Err(Status::not_found("invalid store ID 9, not found")),
                _ => {}
            }
            ok(pd::GetStoreResponse { header: header(), store: Some(store) })
        };
        get_all_stores(pd::GetAllStoresRequest) -> pd::GetAllStoresResponse;
        get_region(pd::GetRegionRequest) -> pd::GetRegionResponse =
            |node, _request| ok(node.region());
        get_prev_region(pd::GetRegionRequest) -> pd::GetRegionResponse;
        get_region_by_id(pd::GetRegionByIdRequest) -> pd::GetRegionResponse;
        scan_regions(pd::ScanRegionsRequest) -> pd::ScanRegionsResponse;
        batch_scan_regions(pd::BatchScanRegionsRequest) -> pd::BatchScanRegionsResponse;
        scatter_region(pd::ScatterRegionRequest) -> pd::ScatterRegionResponse;
        get_operator(pd::GetOperatorRequest) -> pd::GetOperatorResponse;
        get_cluster_config(pd::GetClusterConfigRequest) -> pd::GetClusterConfigResponse;
        get_gc_safe_point(pd::GetGcSafePointRequest) -> pd::GetGcSafePointResponse;
        query_region(Streaming<pd::QueryRegionRequest>) -> Self::QueryRegionStream;
        get_all_keyspaces_gc_states(pd::GetAllKeyspacesGcStatesRequest)
            -> pd::GetAllKeyspacesGcStatesResponse;
        advance_txn_safe_point(pd::AdvanceTxnSafePointRequest) -> pd::AdvanceTxnSafePointResponse;
        advance_gc_safe_point(pd::AdvanceGcSafePointRequest) -> pd::AdvanceGcSafePointResponse;
        set_gc_barrier(pd::SetGcBarrierRequest) -> pd::SetGcBarrierResponse;
        delete_gc_barrier(pd::DeleteGcBarrierRequest) -> pd::DeleteGcBarrierResponse;
        set_global_gc_barrier(pd::SetGlobalGcBarrierRequest) -> pd::SetGcBarrierResponse;
        delete_global_gc_barrier(pd::DeleteGlobalGcBarrierRequest) -> pd::DeleteGcBarrierResponse;
        get_gc_state(pd::GetGcStateRequest) -> pd::GetGcStateResponse;
        update_gc_safe_point(pd::UpdateGcSafePointRequest) -> pd::UpdateGcSafePointResponse;
        update_service_gc_safe_point(pd::UpdateServiceGcSafePointRequest)
            -> pd::UpdateServiceGcSafePointResponse;
        set_external_timestamp(pd::SetExternalTimestampRequest)
            -> pd::SetExternalTimestampResponse;
        get_external_timestamp(pd::GetExternalTimestampRequest)
            -> pd::GetExternalTimestampResponse;
        split_regions(pd::SplitRegionsRequest) -> pd::SplitRegionsResponse;
        split_and_scatter_regions(pd::SplitAndScatterRegionsRequest)
            -> pd::SplitAndScatterRegionsResponse;
    }
}

impl adm::admin_server::Admin for Node {
    rpcs! {
        init(adm::InitRequest) -> adm::InitResponse = |_node, _request| {
            let mut status = Status::failed_precondition("already initialised");
            status.metadata_mut().insert("cribwork-code", "CW-SERVER-DONE".parse().unwrap());
            Err(status)
        };
        status(adm::StatusRequest) -> adm::StatusResponse = |node, _request| {
            node.check_cluster()?;
            ok(adm::StatusResponse { cluster_id: CLUSTER, ..Default::default() })
        };
        nodes(adm::NodesRequest) -> adm::NodesResponse;
        ranges(adm::RangesRequest) -> adm::RangesResponse;
        get_range(adm::GetRangeRequest) -> adm::GetRangeResponse;
        split(adm::SplitRequest) -> adm::SplitResponse;
        transfer_leader(adm::TransferLeaderRequest) -> adm::TransferLeaderResponse;
        move_replica(adm::MoveReplicaRequest) -> adm::Progress;
        merge(adm::MergeRequest) -> adm::Progress;
        scatter(adm::ScatterRequest) -> adm::Progress;
        drain(adm::DrainRequest) -> adm::Progress;
        decommission(adm::DecommissionRequest) -> adm::Progress;
        explain(adm::ExplainRequest) -> adm::ExplainResponse;
        config(adm::ConfigRequest) -> adm::ConfigResponse;
        verify_range(adm::VerifyRangeRequest) -> adm::VerifyRangeResponse;
    }
}

async fn connect() -> Client {
    // The first endpoint refuses connections: its port is reserved, but nothing listens on it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoints = [closed.local_addr().unwrap().to_string(), Node::serve().await];
    // Keep the port reserved: the client may try it again later.
    std::mem::forget(closed);
    Client::connect(ClientOptions::new(endpoints), TestRuntime::new()).await.unwrap()
}

#[tokio::test]
async fn one_call_connects_on_the_current_tokio_runtime() {
    let address = Node::serve().await;
    let client = Client::connect_to([&address]).await.unwrap();
    client.raw().put("k", "v").await.unwrap();
    assert_eq!(client.raw().get("k").await, Ok(Some(bytes("v"))));
    client.set_deadline(Some(client.now()));
    let late = client.raw().get("k").await;
    assert!(matches!(late, Err(ClientError::Timeout { .. })), "{late:?}");

    let admin = AdminClient::from_endpoints([&address]).unwrap();
    assert_eq!(admin.status().await.unwrap().cluster_id, CLUSTER);
    let late = admin.with_deadline(Some(admin.now())).status().await;
    assert!(matches!(late, Err(ClientError::Timeout { .. })), "{late:?}");
}

#[test]
fn connecting_outside_a_tokio_runtime_is_an_error() {
    let client = futures::executor::block_on(Client::connect_to(Vec::<String>::new()));
    let admin = AdminClient::from_endpoints(Vec::<String>::new());
    for error in [client.err().unwrap(), admin.err().unwrap()] {
        assert!(error.to_string().contains("inside a tokio runtime"), "{error}");
    }
}

#[tokio::test]
async fn commands_share_the_batch_stream() {
    let client = connect().await;
    let raw = client.raw();
    let puts = (0..200).map(|i| raw.put(format!("k{i}"), format!("v{i}")));
    futures::future::try_join_all(puts).await.unwrap();
    assert_eq!(raw.get("k7").await, Ok(Some(bytes("v7"))));
    assert_eq!(raw.get("absent").await, Ok(None));
    assert_eq!(raw.get_ttl("k7").await.unwrap().unwrap().as_secs(), 7);
    assert_eq!(client.cluster_id().await, Ok(ClusterId(CLUSTER)));
}

#[tokio::test]
async fn extension_rpcs_use_their_own_service() {
    let limit = Duration::from_secs(10);
    let connector = GrpcConnector::new(TestRuntime::new(), limit, limit);
    let store = connector.connect_store(&Node::serve().await).await.unwrap();
    let request = txn::RefreshRequest { start_ts: 3, to: 5, ..Default::default() };
    let response = store.unary(UnaryRequest::Refresh(request)).await;
    let Ok(UnaryResponse::Refresh(response)) = response else { panic!("{response:?}") };
    assert_eq!(response.errors[0].abort, "3 to 5");
    let request = txn::TracesRequest { start: bytes("here"), ..Default::default() };
    let response = store.unary(UnaryRequest::Traces(request)).await;
    let Ok(UnaryResponse::Traces(response)) = response else { panic!("{response:?}") };
    assert_eq!(response.next, "here");
}

#[tokio::test]
async fn a_broken_stream_is_opened_again() {
    let raw = connect().await.raw();
    raw.put("k", "v").await.unwrap();
    let outcome = raw.put("break", "v").await;
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
    assert_eq!(raw.get("k").await, Ok(Some(bytes("v"))));
}

#[tokio::test]
async fn timestamps_come_in_order() {
    let client = connect().await;
    let first = client.timestamp().await.unwrap();
    let stamps = futures::future::try_join_all((0..50).map(|_| client.timestamp())).await.unwrap();
    assert!(stamps.iter().all(|ts| *ts > first));
    assert_eq!(stamps.iter().max(), Some(&Timestamp::new(5, 51)));
}

#[tokio::test]
async fn a_stuck_placement_leader_is_left_while_it_is_still_reported() {
    let stuck = Node { is_stuck: true, ..Default::default() }.listen().await;
    let follower = Node { leader: Some(stuck.clone()), ..Default::default() }.listen().await;
    let attempt_timeout = Duration::from_secs(1);
    let options = ClientOptions { attempt_timeout, ..ClientOptions::new([stuck, follower]) };
    let client = Client::connect(options, TestRuntime::new()).await.unwrap();
    client.timestamp().await.unwrap();
}

/// Lets the clients refresh their members until `is_done`. Returns false if it does not come to hold.
async fn refresh_until(is_done: impl Fn() -> bool) -> bool {
    const REFRESHES_MAX: usize = 20;
    for _ in 0..REFRESHES_MAX {
        // A clock that stayed paused would run out the timeouts of the calls on the sockets.
        tokio::time::pause();
        tokio::time::advance(REFRESH_PERIOD).await;
        tokio::time::resume();
        let done = cribwork_testkit::wait_until("the members", &is_done);
        if tokio::time::timeout(REFRESH_PERIOD / 10, done).await.is_ok() {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn idle_clients_outlive_the_node_that_they_were_started_with() {
    let old = Node::default();
    let endpoint = old.clone().listen().await;
    let client = Client::connect_to([&endpoint]).await.unwrap();
    let admin = AdminClient::from_endpoints([&endpoint]).unwrap();
    admin.status().await.unwrap();

    let new = Node::serve().await;
    *old.fate.lock() = Fate::Replaced(new.clone());
    let expected = [endpoint, new];
    let have_learned = || [&admin, &client.admin()].iter().all(|it| it.known() == expected);
    assert!(refresh_until(have_learned).await, "a client has not learned the new node");

    *old.fate.lock() = Fate::Stranger;
    client.timestamp().await.unwrap();
    client.admin().status().await.unwrap();
    admin.status().await.unwrap();
    assert_eq!(client.core().pd.member_addresses(), expected[1..], "the old node is forgotten");
}

#[tokio::test]
async fn a_removed_store_counts_as_down() {
    let client = connect().await;
    for store in [REMOVED_STORE, FORGOTTEN_STORE] {
        let found = client.core().pd.get_store(StoreId(store)).await;
        assert_eq!(found, Err(ChannelError::Unsent(format!("store {store} has been removed"))));
    }
}

#[tokio::test]
async fn admin_calls_distinguish_rejections_from_responses() {
    let options = ClientOptions::new([Node::serve().await]);
    let admin = AdminClient::new(options, TestRuntime::new());
    assert_eq!(admin.status().await.unwrap().cluster_id, CLUSTER);
    let refused = admin.init(1).await;
    let Err(ClientError::Refused { server_code, .. }) = refused else { panic!("{refused:?}") };
    assert_eq!(server_code, "CW-SERVER-DONE");
    let refused = admin.range(RangeId(1)).await;
    assert!(matches!(refused, Err(ClientError::Refused { .. })), "{refused:?}");
}

/// A proxy that answers every call with this HTTP status and an error page.
#[derive(Clone)]
struct Refusing(u16);

impl Service<http::Request<Body>> for Refusing {
    type Response = http::Response<String>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        ready(Ok(http::Response::builder()
            .status(self.0)
            .body("<html>no</html>".to_owned())
            .unwrap()))
    }
}

#[tokio::test]
async fn a_proxys_final_refusal_has_a_known_outcome() {
    let limit = Duration::from_secs(10);
    let connector = GrpcConnector::new(TestRuntime::new(), limit, limit);
    let is_final = |error| matches!(error, ChannelError::Refused { retryable: false, .. });
    for (status, ends_call, ends_stream) in
        [(403, true, true), (413, true, false), (429, false, false), (502, false, false)]
    {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let proxy = Refusing(status);
        tokio::spawn(
            Server::builder().serve_with_incoming(proxy, TcpListenerStream::new(listener)),
        );
        let store = connector.connect_store(&address).await.unwrap();
        let call = store.unary(UnaryRequest::RawCompareAndSwap(Default::default())).await;
        assert_eq!(is_final(call.unwrap_err()), ends_call, "{status}");
        let streamed = store.call(Command::RawPut(Default::default())).await;
        assert_eq!(is_final(streamed.unwrap_err()), ends_stream, "{status}");
    }
}
