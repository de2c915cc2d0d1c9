//! The `PD` service as clients see it.

use bytes::Bytes;
use cribwork_proto::etcdserverpb::cluster_server::Cluster;
use cribwork_proto::etcdserverpb::kv_server::Kv;
use cribwork_proto::etcdserverpb::{MemberListRequest, RangeRequest};
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::pdpb::pd_server::{Pd, PdServer};
use cribwork_proto::pdpb::{self, RequestHeader};
use cribwork_types::key;
use tokio_stream::StreamExt;
use tonic::{Code, Request};

use crate::leader::RangeSummary;
use crate::leader::tests::harness::{CLUSTER, TestNode};

fn header(cluster_id: u64) -> Option<RequestHeader> {
    Some(RequestHeader { cluster_id, sender_id: 0 })
}

fn query(key: &[u8]) -> Request<pdpb::GetRegionRequest> {
    let region_key = Bytes::copy_from_slice(key);
    Request::new(pdpb::GetRegionRequest {
        header: header(CLUSTER.get()),
        region_key,
        ..Default::default()
    })
}

#[test]
fn the_leader_is_one_of_the_members() {
    let node = TestNode::first(1);
    for cluster_id in [0, CLUSTER.get()] {
        let request = pdpb::GetMembersRequest { header: header(cluster_id) };
        let response =
            node.wait(node.pd().get_members(Request::new(request))).unwrap().into_inner();
        let head = response.header.unwrap();
        assert_eq!((head.cluster_id, head.error), (CLUSTER.get(), None));
        assert_eq!(response.members.len(), 1);
        assert_eq!(response.leader.as_ref(), response.members.first());
        let url = format!("http://{}", node.plan.stores[0].address);
        assert_eq!(response.members[0].client_urls, [url]);
    }
}

#[test]
fn another_clusters_requests_are_refused() {
    let node = TestNode::first(1);
    let pd = node.pd();
    let foreign = header(CLUSTER.get() + 1);
    let error = |head: Option<pdpb::ResponseHeader>| head.unwrap().error.unwrap().r#type();
    let request = pdpb::GetMembersRequest { header: foreign };
    let response = node.wait(pd.get_members(Request::new(request))).unwrap().into_inner();
    assert_eq!(error(response.header), pdpb::ErrorType::Unknown);
    assert!(response.members.is_empty());
    let request = pdpb::GetRegionRequest { header: foreign, ..Default::default() };
    let response = node.wait(pd.get_region(Request::new(request))).unwrap().into_inner();
    assert_eq!(error(response.header), pdpb::ErrorType::Unknown);
    assert!(response.region.is_none());
    let request = pdpb::AllocIdRequest { header: foreign };
    let response = node.wait(pd.alloc_id(Request::new(request))).unwrap().into_inner();
    assert_eq!((error(response.header), response.id), (pdpb::ErrorType::Unknown, 0));
}

#[test]
fn lookups_at_the_bounds() {
    let node = TestNode::first(4);
    let pd = node.pd();
    let ranges = node.plan.ranges.clone();
    for (at, range) in ranges.iter().enumerate() {
        let found = node.wait(pd.get_region(query(&range.span.start))).unwrap().into_inner();
        let region = found.region.unwrap();
        assert_eq!((region.id, region.start_key), (range.id.get(), range.span.start.clone()));
        assert!(region.region_epoch.is_some());
        let before = node.wait(pd.get_prev_region(query(&range.span.start))).unwrap().into_inner();
        let wanted = at.checked_sub(1).map(|at| ranges[at].id.get());
        assert_eq!(before.region.map(|region| region.id), wanted);
        let mut below = range.span.start.to_vec();
        if let Some(last) = below.last_mut() {
            *last -= 1;
            let found = node.wait(pd.get_region(query(&below))).unwrap().into_inner();
            assert_eq!(found.region.map(|region| region.id), wanted, "just below the bound");
        }
    }
    let last = node.wait(pd.get_region(query(&[0xFF; 30]))).unwrap().into_inner().region.unwrap();
    assert_eq!((last.id, last.start_key), (ranges[4].id.get(), key::top_bound()));

    let scan = |start: &Bytes, end: &Bytes, limit| {
        let request = pdpb::ScanRegionsRequest {
            start_key: start.clone(),
            end_key: end.clone(),
            limit,
            header: None,
        };
        let response = node.wait(pd.scan_regions(Request::new(request))).unwrap().into_inner();
        assert_eq!(response.regions.len(), response.region_metas.len());
        assert_eq!(response.regions.len(), response.leaders.len());
        response.region_metas.into_iter().map(|region| region.id).collect::<Vec<_>>()
    };
    let (none, third) = (Bytes::new(), ranges[2].span.start.clone());
    assert_eq!(scan(&none, &none, 0), [1, 2, 3, 4, 5]);
    assert_eq!(scan(&none, &none, 2), [1, 2]);
    assert_eq!(scan(&none, &third, -1), [1, 2], "the end is outside");
    assert_eq!(scan(&third, &none, 10), [3, 4, 5]);
}

#[test]
fn clients_are_not_sent_to_a_store_that_has_crashed() {
    let descriptor = std::sync::Arc::new(TestNode::first(1).plan.ranges[0].clone());
    let voters: Vec<_> = descriptor.voters().collect();
    let stores: Vec<_> = voters.iter().map(|it| it.store).collect();
    for (leader, fallback) in [(Some(voters[1]), None), (None, Some(voters[1]))] {
        let descriptor = descriptor.clone();
        let row = RangeSummary { descriptor, leader, fallback, size_bytes: 0, missing: 0 };
        let named = |crashed: &[_]| row.first_contact(|store| crashed.contains(&store));
        assert_eq!(named(&[]), Some(voters[1]));
        assert_eq!(named(&stores[1..2]), Some(voters[0]));
        assert_eq!(named(&stores[..2]), Some(voters[2]));
        assert_eq!(named(&stores), Some(voters[1]), "client-go fails on a range without a leader");
    }
}

/// These ranges have no leaders, so they do not move.
#[test]
fn a_scatter_is_running_until_its_ranges_have_settled() {
    let node = TestNode::first(4);
    let pd = node.pd();
    let scatter = |group: String, regions_id: Vec<u64>| {
        let request = pdpb::ScatterRegionRequest { group, regions_id, ..Default::default() };
        node.wait(pd.scatter_region(Request::new(request))).map(|it| it.into_inner())
    };
    let done_to = |region_id| {
        let request = pdpb::GetOperatorRequest { region_id, ..Default::default() };
        let response = node.wait(pd.get_operator(Request::new(request))).unwrap().into_inner();
        (response.desc.clone(), response.status())
    };
    assert_eq!(done_to(1), (Bytes::new(), pdpb::OperatorStatus::Success));
    // Range 77 may be about to be reported.
    let response = scatter("table 5".to_owned(), vec![1, 2, 77]).unwrap();
    assert_eq!(response.finished_percentage, 100);
    let scattered = (Bytes::from_static(b"scatter-region"), pdpb::OperatorStatus::Running);
    assert_eq!([done_to(1), done_to(2)], [scattered.clone(), scattered]);
    assert_eq!(done_to(3).1, pdpb::OperatorStatus::Success);
    assert_eq!(done_to(77).1, pdpb::OperatorStatus::Success);
    let refused = scatter("x".repeat(257), vec![1]).unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    let refused = scatter(String::new(), (1..70_000).collect()).unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
}

#[test]
fn the_number_of_replicas_is_the_one_that_is_set() {
    let node = TestNode::first(1);
    let reported = || {
        let request = pdpb::GetClusterConfigRequest { header: header(CLUSTER.get()) };
        let response = node.wait(node.pd().get_cluster_config(Request::new(request)));
        let cluster = response.unwrap().into_inner().cluster.unwrap();
        (cluster.id, cluster.max_peer_count)
    };
    assert_eq!(reported(), (CLUSTER.get(), 3));
    node.wait(node.driver.config("replication_factor", Some("5"))).unwrap();
    assert_eq!(reported(), (CLUSTER.get(), 5));
}

#[test]
fn the_safe_point_only_rises() {
    let node = TestNode::first(1);
    // Left to itself, the safe point is far behind this.
    let ts = recent();
    let raise = |node: &TestNode, safe_point: u64| {
        let request = pdpb::UpdateGcSafePointRequest { header: None, safe_point: ts + safe_point };
        let response = node.wait(node.pd().update_gc_safe_point(Request::new(request)));
        response.unwrap().into_inner().new_safe_point - ts
    };
    assert_eq!([raise(&node, 5), raise(&node, 3), raise(&node, 9)], [5, 5, 9]);
    let node = node.crash();
    assert_eq!(raise(&node, 1), 9);
    let service = |service: &'static [u8], ttl, safe_point: u64| {
        let (service_id, safe_point) = (Bytes::from_static(service), ts + safe_point);
        let request =
            pdpb::UpdateServiceGcSafePointRequest { header: None, service_id, ttl, safe_point };
        let response = node.wait(node.pd().update_service_gc_safe_point(Request::new(request)));
        response.unwrap().into_inner().min_safe_point - ts
    };
    assert_eq!(service(b"backup", 60, 20), 20);
    assert_eq!(service(b"cdc", 60, 15), 15);
    assert_eq!(service(b"late", 60, 8), 9, "what it wants to keep may be gone");
    assert_eq!(raise(&node, 30), 15, "held back");
    assert_eq!(service(b"cdc", 0, 15), 20, "removed");
    let asked = pdpb::GetGcStateRequest::default();
    let state = node.wait(node.pd().get_gc_state(Request::new(asked))).unwrap().into_inner();
    let state = state.gc_state.unwrap();
    assert_eq!((state.txn_safe_point, state.gc_safe_point), (ts + 15, 0), "no range has reported");
    let barriers: Vec<_> =
        state.gc_barriers.iter().map(|it| (&*it.barrier_id, it.barrier_ts)).collect();
    assert_eq!(barriers, [("backup", ts + 20)]);
    assert_eq!(service(b"backup", 0, 0), 15, "no service holds it back");
    let far = raise(&node, 1 << 50);
    assert!(far < 1 << 40, "future timestamps stay above it: {far}");
}

/// A timestamp from a second ago.
fn recent() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    (now.as_millis() as u64 - 1000) << 18
}

#[test]
fn clients_that_look_into_etcd_find_the_safe_point_and_the_members() {
    let node = TestNode::first(1);
    let ts = recent();
    let request = pdpb::UpdateGcSafePointRequest { header: None, safe_point: ts };
    node.wait(node.pd().update_gc_safe_point(Request::new(request))).unwrap();
    let range = |key: &'static str, range_end: &'static str| {
        let request = RangeRequest { key: key.into(), range_end: range_end.into() };
        let response = node.wait(node.pd().range(Request::new(request))).unwrap().into_inner();
        assert_eq!(response.count, response.kvs.len() as i64);
        response.kvs.into_iter().map(|it| (it.key, it.value)).collect::<Vec<_>>()
    };
    let saved = "/tidb/store/gcworker/saved_safe_point";
    let found = [(Bytes::from(saved), Bytes::from(ts.to_string()))];
    assert_eq!(range(saved, ""), found);
    assert_eq!(range("/tidb/store/", "/tidb/store0"), found, "as a prefix");
    assert_eq!(range("/", "\0"), found, "from there on");
    for (key, end) in [("/tidb/store/gcworker", ""), ("/a", saved), ("/tj", "\0"), ("", "")] {
        assert!(range(key, end).is_empty(), "{key:?} to {end:?}");
    }
    let members = node.wait(node.pd().member_list(Request::new(MemberListRequest {}))).unwrap();
    let members = members.into_inner().members;
    let url = format!("http://{}", node.plan.stores[0].address);
    assert_eq!(members.len(), 1);
    assert_eq!(members[0].client_urls, [url]);
    assert!(!members[0].name.is_empty(), "clients skip members without a name");
}

#[test]
fn the_external_timestamp_only_rises_and_outlives_its_leader() {
    let node = TestNode::first(1);
    let set = |node: &TestNode, timestamp: u64| {
        let request = pdpb::SetExternalTimestampRequest { header: None, timestamp };
        let response = node.wait(node.pd().set_external_timestamp(Request::new(request)));
        response.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    let get = |node: &TestNode| {
        let request = Request::new(pdpb::GetExternalTimestampRequest::default());
        let response = node.wait(node.pd().get_external_timestamp(request));
        response.unwrap().into_inner().timestamp
    };
    assert_eq!(get(&node), 0);
    let ts = recent();
    assert_eq!([set(&node, ts), set(&node, ts + 5), set(&node, ts + 5)], [Code::Ok; 3]);
    assert_eq!(set(&node, ts), Code::InvalidArgument, "back");
    assert_eq!(set(&node, ts + (60_000 << 18)), Code::InvalidArgument, "not issued yet");
    let node = node.crash();
    assert_eq!(get(&node), ts + 5);
    let settings = node.wait(node.driver.config("", None)).unwrap();
    assert!(settings.iter().all(|it| it.key != "external_ts"), "{settings:?}");
}

#[test]
fn services_that_hold_back_the_safe_point_are_bounded() {
    let node = TestNode::first(1);
    let ask = |node: &TestNode, service_id: Bytes| {
        let (ttl, safe_point) = (600, recent());
        let request =
            pdpb::UpdateServiceGcSafePointRequest { header: None, service_id, ttl, safe_point };
        node.wait(node.pd().update_service_gc_safe_point(Request::new(request)))
    };
    // The longest id would make a row that the engine rejects, which would stop every replica that applies it.
    for length in [0, 257, 20_000] {
        let refused = ask(&node, Bytes::from(vec![b's'; length])).unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{length}: {refused}");
    }
    for number in 0..256 {
        ask(&node, Bytes::from(format!("service {number}"))).unwrap();
    }
    let refused = ask(&node, Bytes::from_static(b"one more")).unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    ask(&node, Bytes::from_static(b"service 7")).unwrap();
    let node = node.crash();
    ask(&node, Bytes::from_static(b"service 7")).unwrap();
}

#[test]
fn every_timestamp_request_gets_one_response_with_its_count() {
    let node = TestNode::first(1);
    node.wait(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        let serving = tonic::transport::Server::builder().add_service(PdServer::new(node.pd()));
        tokio::spawn(serving.serve_with_incoming(incoming));
        let mut client = PdClient::connect(url).await.unwrap();
        let ask = |count| pdpb::TsoRequest {
            header: header(CLUSTER.get()),
            count,
            dc_location: String::new(),
        };
        let counts = [1, 64, 3, 1 << 18, 1];
        let requests = tokio_stream::iter(counts.map(ask));
        let mut responses = client.tso(requests).await.unwrap().into_inner();
        let mut last = 0;
        for count in counts {
            let response = responses.next().await.unwrap().unwrap();
            let ts = response.timestamp.unwrap();
            assert_eq!((response.count, response.header.unwrap().error), (count, None));
            assert!(ts.logical + 1 >= i64::from(count) && ts.logical < 1 << 18);
            let value = (ts.physical as u64) << 18 | ts.logical as u64;
            assert!(value - u64::from(count) >= last, "strictly rising");
            last = value;
        }
        assert!(responses.next().await.is_none());
        let mut responses = client.tso(tokio_stream::iter([ask(0)])).await.unwrap().into_inner();
        assert_eq!(responses.next().await.unwrap().unwrap_err().code(), Code::InvalidArgument);
    });
}

#[test]
fn a_query_finds_regions_by_key_previous_key_and_id() {
    let node = TestNode::first(4);
    node.wait(node.driver.tso(1)).unwrap();
    let ranges = &node.plan.ranges;
    let (id, start) = (|at: usize| ranges[at].id.get(), |at: usize| ranges[at].span.start.clone());
    let request = pdpb::QueryRegionRequest {
        keys: vec![start(1), Bytes::new(), start(1)],
        prev_keys: vec![Bytes::new(), start(2)],
        ids: vec![id(3), 999],
        header: None,
    };
    let response = super::lookups::query(&node.driver, &request).unwrap();
    assert_eq!(
        (response.key_id_map, response.prev_key_id_map),
        (vec![id(1), id(0), id(1)], vec![0, id(1)])
    );
    let named =
        |entry: &pdpb::RegionById| (entry.id, entry.region.clone().unwrap().region.unwrap().id);
    let named: Vec<_> = response.regions_by_id.iter().map(named).collect();
    assert_eq!(named, [0, 1, 3].map(|at| (id(at), id(at))));
}

#[test]
fn a_range_that_two_spans_share_counts_once_against_the_limit() {
    let node = TestNode::first(4);
    let ranges = &node.plan.ranges;
    let inside = Bytes::from([&ranges[1].span.start[..], b"x"].concat());
    let span = |start_key, end_key| pdpb::KeyRange { start_key, end_key };
    let spans = vec![span(Bytes::new(), inside.clone()), span(inside, Bytes::new())];
    let request = pdpb::BatchScanRegionsRequest { ranges: spans, limit: 3, ..Default::default() };
    let response =
        node.wait(node.pd().batch_scan_regions(Request::new(request))).unwrap().into_inner();
    let found: Vec<_> = response.regions.into_iter().map(|it| it.region.unwrap().id).collect();
    assert_eq!(found, [0, 1, 2].map(|at| ranges[at].id.get()));
}

#[test]
fn an_unknown_store_has_the_text_that_clients_match() {
    let node = TestNode::first(1);
    let ask = |store_id| {
        let request = pdpb::GetStoreRequest { store_id, ..Default::default() };
        node.wait(node.pd().get_store(Request::new(request)))
    };
    assert!(ask(99).unwrap_err().message().contains("invalid store ID 99, not found"));
    let store = ask(1).unwrap().into_inner().store.unwrap();
    assert_eq!(store.node_state(), cribwork_proto::metapb::NodeState::Serving);
}

#[test]
fn a_barrier_holds_the_transaction_safe_point_back() {
    let node = TestNode::first(1);
    let pd = node.pd();
    let [early, barrier_ts, target] =
        [(); 3].map(|()| node.wait(node.driver.tso(1)).unwrap().get());
    node.wait(node.driver.tso(1)).unwrap();
    let set = |barrier_id: &str, barrier_ts| {
        let barrier_id = barrier_id.to_owned();
        let request = pdpb::SetGcBarrierRequest {
            barrier_id,
            barrier_ts,
            ttl_seconds: i64::MAX,
            ..Default::default()
        };
        node.wait(pd.set_gc_barrier(Request::new(request))).unwrap().into_inner()
    };
    let advance = |target| {
        let request = pdpb::AdvanceTxnSafePointRequest { target, ..Default::default() };
        let response =
            node.wait(pd.advance_txn_safe_point(Request::new(request))).unwrap().into_inner();
        (response.new_txn_safe_point, response.blocker_description)
    };
    let collect = |target| {
        let request = pdpb::AdvanceGcSafePointRequest { target, ..Default::default() };
        node.wait(pd.advance_gc_safe_point(Request::new(request))).unwrap().into_inner()
    };
    assert_eq!(set("backup", barrier_ts).new_barrier_info.unwrap().barrier_ts, barrier_ts);
    assert_eq!(advance(target), (barrier_ts, format!("GC barrier \"backup\" at {barrier_ts}")));
    assert!(
        set("late", early).header.unwrap().error.unwrap().message.contains("BehindTxnSafePoint")
    );
    assert!(collect(target).header.unwrap().error.unwrap().message.contains("ExceedsTxnSafePoint"));

    let request = pdpb::DeleteGlobalGcBarrierRequest { barrier_id: "backup".into(), header: None };
    let deleted =
        node.wait(pd.delete_global_gc_barrier(Request::new(request))).unwrap().into_inner();
    assert_eq!(deleted.deleted_barrier_info.unwrap().barrier_ts, barrier_ts);
    assert_eq!(advance(target), (target, String::new()));
    assert_eq!(advance(early), (target, String::new()), "a lower target is no error");
    assert_eq!(collect(target).new_gc_safe_point, target);
}
