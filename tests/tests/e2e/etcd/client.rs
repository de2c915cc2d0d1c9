//! A blocking etcd client.

use std::fmt::Debug;
use std::sync::LazyLock;

use bytes::Bytes;
use cribwork_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_proto::etcd::etcdserverpb::watch_client::WatchClient;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    MemberListRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, request_op,
};
use cribwork_proto::etcd::mvccpb::{Event, KeyValue};
use cribwork_tests::wait_until;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};

use super::LIMIT;

pub(super) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// As both bounds of an interval, it means all keys.
const ALL: Bytes = Bytes::from_static(b"\0");

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Waits for `work`, which must end in time.
#[track_caller]
pub(super) fn wait<T>(work: impl Future<Output = T>) -> T {
    RUNTIME.block_on(async { tokio::time::timeout(LIMIT, work).await }).expect("a response in time")
}

/// Waits for the response to a call.
#[track_caller]
pub(super) fn ask<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    wait(call).map(Response::into_inner)
}

#[track_caller]
pub(super) fn assert_refused<T: Debug>(result: Result<T, Status>, code: Code, message: &str) {
    let status = result.expect_err(message);
    assert_eq!((status.code(), status.message()), (code, message));
}

/// `bytes` bytes that depend on `seed` and do not compress.
pub(super) fn noise(seed: usize, bytes: usize) -> Bytes {
    let mut state = seed as u64;
    let word = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state ^ (state >> 32)).to_le_bytes()
    };
    (0..bytes.div_ceil(8)).flat_map(word).take(bytes).collect()
}

pub(super) fn put_of(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// A transaction that runs `operations` unconditionally.
pub(super) fn txn_of(operations: impl IntoIterator<Item = request_op::Request>) -> TxnRequest {
    let success = operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// One connection to an etcd port.
pub(super) struct Etcd(pub(super) Channel);

impl Etcd {
    pub(super) fn connect(address: &str) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        Self(wait(endpoint.connect()).unwrap())
    }

    /// Waits until the namespace has a leader.
    pub(super) fn ready(self) -> Self {
        wait_until("the namespace serves", LIMIT, || self.get("k").map_err(|it| it.to_string()));
        self
    }

    pub(super) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(super) fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.0.clone())
    }

    /// Returns the revision of the write.
    pub(super) fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<i64, Status> {
        ask(self.kv().put(put_of(key, value))).map(|it| it.header.unwrap().revision)
    }

    /// Writes `key` with a new lease of `ttl` seconds, and returns the lease's id.
    pub(super) fn put_leased(&self, key: &'static str, ttl: i64) -> i64 {
        let lease = ask(self.leases().lease_grant(LeaseGrantRequest { ttl, id: 0 })).unwrap().id;
        ask(self.kv().put(PutRequest { lease, ..put_of(key, "") })).unwrap();
        lease
    }

    pub(super) fn get(&self, key: &'static str) -> Result<Option<KeyValue>, Status> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        ask(self.kv().range(request)).map(|mut it| it.kvs.pop())
    }

    /// All pairs at `revision`; 0 is the current one.
    pub(super) fn all(&self, revision: i64) -> Result<RangeResponse, Status> {
        let request = RangeRequest { key: ALL, range_end: ALL, revision, ..Default::default() };
        ask(self.kv().range(request))
    }

    pub(super) fn delete_all(&self) -> DeleteRangeResponse {
        let request = DeleteRangeRequest { key: ALL, range_end: ALL, prev_kv: false };
        ask(self.kv().delete_range(request)).unwrap()
    }

    pub(super) fn compact(&self, revision: i64) -> Result<(), Status> {
        ask(self.kv().compact(CompactionRequest { revision, physical: false })).map(drop)
    }

    /// The client URLs of all members.
    pub(super) fn client_urls(&self) -> Vec<String> {
        let listed =
            ask(ClusterClient::new(self.0.clone()).member_list(MemberListRequest::default()));
        listed.unwrap().members.into_iter().flat_map(|member| member.client_ur_ls).collect()
    }

    /// Watches all keys, with their previous values, from `revision` on.
    pub(super) fn watch(&self, revision: i64) -> Watcher {
        self.watch_with(revision, &[])
    }

    /// As [`Etcd::watch`], with gRPC metadata.
    pub(super) fn watch_with(&self, revision: i64, metadata: &[(&'static str, &str)]) -> Watcher {
        let create = WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision: revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut request = Request::new(tokio_stream::once(create).chain(tokio_stream::pending()));
        for (name, value) in metadata {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        let mut client = WatchClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut watcher = Watcher(ask(client.watch(request)).unwrap());
        assert!(watcher.response().unwrap().created);
        watcher
    }
}

/// A watch stream with one watcher.
pub(super) struct Watcher(Streaming<WatchResponse>);

impl Watcher {
    #[track_caller]
    pub(super) fn response(&mut self) -> Result<WatchResponse, Status> {
        wait(self.0.message()).map(|response| response.expect("the stream goes on"))
    }

    /// The events of the next responses, up to that of `revision`.
    #[track_caller]
    pub(super) fn events_until(&mut self, revision: i64) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        while events.last().is_none_or(|last| pair_of(last).mod_revision < revision) {
            let response = self.response().unwrap();
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events);
        }
        events
    }
}

pub(super) fn pair_of(event: &Event) -> &KeyValue {
    event.kv.as_ref().unwrap()
}
