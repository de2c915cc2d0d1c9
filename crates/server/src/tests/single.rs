//! Tests of a single node.

use bytes::Bytes;
use cribwork_engine::EngineError;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::node_client::NodeClient;
use cribwork_proto::cribwork::admin::{IdentifyRequest, InitRequest, StatusRequest};
use cribwork_proto::cribwork::txn::RefreshRequest;
use cribwork_proto::cribwork::txn::txn_client::TxnClient;
use cribwork_proto::etcdserverpb::cluster_client::ClusterClient;
use cribwork_proto::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcdserverpb::{MemberListRequest, RangeRequest};
use cribwork_proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::pdpb::{GetMembersRequest, SplitAndScatterRegionsRequest, SplitRegionsRequest};
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_rpc::{CODE_METADATA, ServerError};
use cribwork_types::{CodedError, key};
use futures::TryStreamExt;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

use super::harness::{TestNode, config};
use crate::RunningNode;

pub(super) async fn channel(node: &RunningNode) -> Channel {
    let url = format!("http://{}", node.grpc_addr());
    Channel::from_shared(url).unwrap().connect().await.unwrap()
}

fn context(node: &RunningNode, key: &[u8]) -> Option<Context> {
    let replica = node.multi().unwrap().replica_for_key(&key::encode(key)).unwrap();
    let descriptor = replica.descriptor();
    Some(Context {
        region_id: descriptor.id.get(),
        region_epoch: Some(descriptor.epoch.into()),
        peer: Some(descriptor.replicas[0].into()),
        ..Context::default()
    })
}

pub(super) fn put(node: &TestNode, key: &'static str, value: &'static str) {
    let context = context(node.node(), key.as_bytes());
    let request =
        RawPutRequest { context, key: key.into(), value: value.into(), ..RawPutRequest::default() };
    let answer = node.wait(node.node().kv().unwrap().execute(Cmd::RawPut(request)));
    let Answer::RawPut(answer) = answer else { panic!("{answer:?}") };
    assert_eq!((answer.region_error, &*answer.error), (None, ""));
}

fn get(node: &TestNode, key: &'static str) -> Bytes {
    let context = context(node.node(), key.as_bytes());
    let request = RawGetRequest { context, key: key.into(), ..RawGetRequest::default() };
    let answer = node.wait(node.node().kv().unwrap().execute(Cmd::RawGet(request)));
    let Answer::RawGet(answer) = answer else { panic!("{answer:?}") };
    assert_eq!((answer.region_error, &*answer.error), (None, ""));
    answer.value
}

fn assert_uninitialised<T: std::fmt::Debug>(answer: Result<T, Status>) {
    let status = answer.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("cribwork init"), "{status}");
    assert_eq!(status.metadata().get(CODE_METADATA).unwrap(), "CW-SERVER-UNINITIALISED");
}

#[test]
fn a_value_outlives_a_restart_under_another_address() {
    let dir = tempfile::tempdir().unwrap();
    let settings = config(&dir.path().join("store"));
    let node = TestNode::start(&settings);
    assert_eq!(node.init(3).unwrap(), 4, "three and the empty one on top");
    node.wait_ready();
    put(&node, "k", "v");
    let identity = node.node().identity().unwrap();
    node.shutdown();

    let node = TestNode::start(&settings);
    assert_eq!(node.node().identity(), Some(identity));
    node.wait_ready();
    assert_eq!(get(&node, "k"), "v");
    put(&node, "k", "w");
    let copy = dir.path().join("copy");
    node.kill(&copy);

    let node = TestNode::start(&config(&copy));
    node.wait_ready();
    assert_eq!(get(&node, "k"), "w", "acknowledged, so durable");
    node.shutdown();
}

#[test]
fn a_fresh_node_serves_health_identity_and_init_only() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(&config(dir.path()));
    node.wait(async {
        let channel = channel(node.node()).await;
        let mut tikv = TikvClient::new(channel.clone());
        assert_uninitialised(tikv.raw_get(RawGetRequest::default()).await);
        let mut txn = TxnClient::new(channel.clone());
        assert_uninitialised(txn.refresh(RefreshRequest::default()).await);
        let mut pd = PdClient::new(channel.clone());
        assert_uninitialised(pd.get_members(GetMembersRequest::default()).await);
        let mut etcd = ClusterClient::new(channel.clone());
        assert_uninitialised(etcd.member_list(MemberListRequest {}).await);
        let mut admin = AdminClient::new(channel.clone());
        assert_uninitialised(admin.status(StatusRequest {}).await);
        let mut health = HealthClient::new(channel.clone());
        let checked = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
        assert_eq!(checked.status().as_str_name(), "SERVING");
        let mut peers = NodeClient::new(channel.clone());
        let answer = peers.identify(IdentifyRequest { cluster_id: 0 }).await.unwrap().into_inner();
        assert_eq!((answer.cluster_id, answer.store_id), (0, 0));
        assert_eq!(answer.address, node.node().grpc_addr().to_string());

        // The same connections see the node become a member.
        let made = admin.init(InitRequest { ranges: 0 }).await.unwrap().into_inner();
        assert_eq!((made.stores, made.ranges), (1, 2));
        let answer = peers.identify(IdentifyRequest { cluster_id: 0 }).await.unwrap().into_inner();
        assert_eq!((answer.cluster_id, answer.store_id), (made.cluster_id, 1));
        let strange = peers.identify(IdentifyRequest { cluster_id: 7 }).await.unwrap_err();
        assert_eq!(strange.code(), Code::FailedPrecondition);
        assert_eq!(strange.metadata().get(CODE_METADATA).unwrap(), "CW-SERVER-WRONG-CLUSTER");
        node.node().wait_ready().await;
        pd.get_members(GetMembersRequest::default()).await.unwrap();
        etcd.member_list(MemberListRequest {}).await.unwrap();
        let key = "/tidb/store/gcworker/saved_safe_point".into();
        KvClient::new(channel).range(RangeRequest { key, ..Default::default() }).await.unwrap();
        tikv.raw_get(RawGetRequest::default()).await.unwrap();
        let answer = txn.refresh(RefreshRequest::default()).await.unwrap().into_inner();
        assert!(answer.region_error.unwrap().region_not_found.is_some(), "it names no range");
    });
    node.shutdown();
}

#[test]
fn the_placement_driver_splits_ranges_at_many_keys() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 2);
    let encoded = |plain: &[u8]| Bytes::from(key::encode(plain));
    node.wait(async {
        let mut pd = PdClient::new(channel(node.node()).await);
        // A raw client sends "c" unencoded. The last key lies in another range.
        let mut split_keys = vec![encoded(b"b"), encoded(b"a"), "c".into(), encoded(b"\xF0")];
        let split = SplitRegionsRequest { split_keys: split_keys.clone(), header: None };
        let done = loop {
            // A slow machine may need more than one call.
            let done = pd.split_regions(split.clone()).await.unwrap().into_inner();
            if done.finished_percentage == 100 {
                break done;
            }
        };
        assert_eq!(done.regions_id.len(), 4);
        let multi = node.node().multi().unwrap();
        for (plain, id) in [&b"a"[..], b"b", b"c", b"\xF0"].into_iter().zip(done.regions_id) {
            let range = multi.replica_for_key(&encoded(plain)).unwrap().descriptor();
            assert_eq!((range.id.get(), &range.span.start), (id, &encoded(plain)));
        }

        split_keys.push(encoded(b"d"));
        let scatter = SplitAndScatterRegionsRequest { split_keys, ..Default::default() };
        let done = loop {
            let done = pd.split_and_scatter_regions(scatter.clone()).await.unwrap().into_inner();
            if done.split_finished_percentage == 100 {
                break done;
            }
        };
        assert_eq!((done.scatter_finished_percentage, done.regions_id.len()), (100, 5));
        let nowhere = SplitRegionsRequest { split_keys: vec![Bytes::new()], header: None };
        assert_eq!(pd.split_regions(nowhere).await.unwrap_err().code(), Code::InvalidArgument);
    });
    node.shutdown();
}

#[test]
fn reflection_lists_services_and_describes_them() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(&config(dir.path()));
    let request = |message| ServerReflectionRequest {
        message_request: Some(message),
        ..ServerReflectionRequest::default()
    };
    let requests = [
        request(MessageRequest::ListServices(String::new())),
        request(MessageRequest::FileContainingSymbol("pdpb.PD".to_owned())),
    ];
    let answers: Vec<ServerReflectionResponse> = node.wait(async {
        let mut client = ServerReflectionClient::new(channel(node.node()).await);
        let requests = futures::stream::iter(requests);
        let answers = client.server_reflection_info(requests).await.unwrap().into_inner();
        answers.try_collect().await.unwrap()
    });
    let answers: Vec<_> = answers.into_iter().filter_map(|it| it.message_response).collect();
    let [
        MessageResponse::ListServicesResponse(list),
        MessageResponse::FileDescriptorResponse(files),
    ] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    for name in ["tikvpb.Tikv", "pdpb.PD", "cribwork.admin.Admin"] {
        assert!(list.service.iter().any(|service| service.name == name), "{name} in {list:?}");
    }
    assert!(!files.file_descriptor_proto.is_empty());
    node.shutdown();
}

#[test]
fn the_http_port_tells_health_from_readiness() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(&config(dir.path()));
    assert_eq!(node.http("/health").0, 200);
    let (status, body) = node.http("/ready");
    assert_eq!(status, 503);
    assert!(body.contains("cribwork init"), "{body}");
    node.init(1).unwrap();
    node.wait_ready();
    assert_eq!(node.http("/ready").0, 200);
    let (status, metrics) = node.http("/metrics");
    assert_eq!(status, 200);
    for name in ["process_cpu_seconds_total", "process_open_fds", "cribwork_raft_rounds_total"] {
        assert!(metrics.contains(name), "{name} in {metrics}");
    }
    assert!(node.http("/").1.contains("\"store\":1"));
    assert_eq!(node.http("/nothing").0, 404);
    node.shutdown();
}

#[test]
fn every_metric_is_documented() {
    let documented = include_str!("../../../../docs/reference/metrics.md");
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::alone(dir.path(), 1);
    let (_, metrics) = node.http("/metrics");
    let declared = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let declared: Vec<_> = declared.filter_map(|line| line.split_once(' ')).collect();
    assert!(declared.len() > 50, "{metrics}");
    for (name, kind) in declared {
        let total = if kind == "counter" { "_total" } else { "" };
        assert!(
            documented.contains(&format!("`{name}{total}`")),
            "{name} in docs/reference/metrics.md"
        );
    }
    node.shutdown();
}

#[test]
fn init_works_once_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(&config(dir.path()));
    node.init(1).unwrap();
    let again = node.init(1).unwrap_err();
    assert!(matches!(again, ServerError::AlreadyInitialised { .. }), "{again}");
    node.shutdown();
    let node = TestNode::start(&config(dir.path()));
    let again = node.init(1).unwrap_err();
    assert_eq!(again.code(), "CW-SERVER-ALREADY-INITIALISED");
    node.shutdown();
}

#[test]
fn a_directory_that_is_foreign_or_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("thesis.tex"), "years of work").unwrap();
    let error = TestNode::try_start(&config(dir.path())).err().unwrap();
    assert!(matches!(error, ServerError::Engine(EngineError::ForeignDirectory { .. })), "{error}");

    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start(&config(dir.path()));
    let error = TestNode::try_start(&config(dir.path())).err().unwrap();
    assert!(matches!(error, ServerError::Engine(EngineError::Locked { .. })), "{error}");
    let mut taken = config(dir.path());
    let other = tempfile::tempdir().unwrap();
    taken.data_dir = other.path().to_owned();
    taken.listen = node.node().grpc_addr().to_string();
    let error = TestNode::try_start(&taken).err().unwrap();
    assert!(matches!(error, ServerError::Listen { .. }), "{error}");
    node.shutdown();
}
