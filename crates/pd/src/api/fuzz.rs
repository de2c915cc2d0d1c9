//! Fuzzes a placement leader with requests from clients and stores.

use std::cell::RefCell;

use bytes::Bytes;
use cribwork_fuzz::{Shape, target};
use cribwork_placement::IdKind;
use cribwork_proto::cribwork::admin::{
    ConfigRequest, DoubtfulReplica, HeartbeatRequest, MoveReplicaRequest, RangeReport,
    RegisterRequest,
};
use cribwork_proto::pdpb::{self, pd_server::Pd};
use cribwork_types::{RangeDescriptor, RangeId, StoreId, key};
use prost::Message;
use tonic::Request;

use crate::leader::tests::harness::{CLUSTER, TestNode};

/// The leader is replaced after this many requests, so that their effects do not accumulate.
const REQUESTS_PER_NODE: usize = 2_000;

/// Decodes a message, if the bytes are valid.
fn read<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    M::decode(Bytes::copy_from_slice(bytes)).ok()
}

/// Keeps only letters and spaces, because numbers and keys would give every response a new shape.
fn text(response: &impl std::fmt::Debug) -> String {
    let text = format!("{response:?}");
    text.chars().filter(|letter| letter.is_ascii_alphabetic() || *letter == ' ').take(300).collect()
}

/// Sends the request of the given kind. Returns `None` if the bytes do not decode as that request.
fn ask(node: &TestNode, kind: u8, bytes: &[u8]) -> Option<String> {
    let driver = &node.driver;
    let pd = node.pd();
    macro_rules! pd {
        ($method:ident) => {
            text(&node.wait(pd.$method(Request::new(read(bytes)?))).map(|it| it.into_inner()))
        };
    }
    Some(match kind % 14 {
        0 => text(&node.wait(driver.heartbeat(HeartbeatRequest {
            cluster_id: CLUSTER.get(),
            ..read::<HeartbeatRequest>(bytes)?
        }))),
        1 => text(&node.wait(driver.register(read::<RegisterRequest>(bytes)?))),
        2 => pd!(get_region),
        3 => pd!(get_prev_region),
        4 => pd!(get_region_by_id),
        5 => pd!(scan_regions),
        6 => pd!(batch_scan_regions),
        7 => pd!(get_store),
        8 => pd!(update_gc_safe_point),
        9 => pd!(update_service_gc_safe_point),
        10 => {
            let ask = read::<ConfigRequest>(bytes)?;
            text(&node.wait(driver.config(&ask.key, ask.value.as_deref())))
        }
        11 => text(&driver.move_replica(&read::<MoveReplicaRequest>(bytes)?)),
        12 => pd!(alloc_id),
        _ => {
            let ask = read::<DoubtfulReplica>(bytes)?;
            let count = ask.conf_ver as u32;
            let ids = node.wait(driver.alloc_ids(IdKind::Replica, count));
            let range = driver.explain_range(RangeId(ask.range));
            text(&(ids.err(), range.err(), driver.explain_store(StoreId(ask.replica)).err()))
        }
    })
}

fn heartbeat(node: &TestNode) -> HeartbeatRequest {
    let report = |range: &RangeDescriptor| RangeReport {
        descriptor: range.encode(),
        leader_replica: range.replicas[0].id.get(),
        term: 3,
        is_leader: true,
        size_bytes: 100,
        kept_whole: "unsplittable".into(),
        load: Some(9),
        busy_whole: "one place".into(),
        ..RangeReport::default()
    };
    HeartbeatRequest {
        cluster_id: CLUSTER.get(),
        store: 1,
        address: node.plan.stores[0].address.clone(),
        http: "h1:1".into(),
        full: true,
        ranges: node.plan.ranges.iter().map(report).collect(),
        doubtful: vec![DoubtfulReplica {
            range: 1,
            replica: 2,
            conf_ver: 1,
            version: 1,
            start: Some(Bytes::new()),
        }],
        ..HeartbeatRequest::default()
    }
}

fn seeds(node: &TestNode) -> Vec<Vec<u8>> {
    let encoded = |user: &[u8]| Bytes::from(key::encode(user));
    let span = pdpb::KeyRange { start_key: encoded(b"a"), end_key: encoded(b"m") };
    let register = RegisterRequest {
        cluster_id: CLUSTER.get(),
        address: "new:1".into(),
        http: "new:2".into(),
        instance: 9,
        ..RegisterRequest::default()
    };
    let region = pdpb::GetRegionRequest { region_key: encoded(b"b"), ..Default::default() };
    let by_id = pdpb::GetRegionByIdRequest { region_id: 1, ..Default::default() };
    let scan =
        pdpb::ScanRegionsRequest { start_key: encoded(b"a"), limit: 3, ..Default::default() };
    let scans =
        pdpb::BatchScanRegionsRequest { ranges: vec![span; 2], limit: 9, ..Default::default() };
    let service = pdpb::UpdateServiceGcSafePointRequest {
        service_id: "backup".into(),
        ttl: 9,
        safe_point: 7,
        ..Default::default()
    };
    let safe_point = pdpb::UpdateGcSafePointRequest { safe_point: 9, ..Default::default() };
    let config = ConfigRequest { key: "repair_after".into(), value: Some("90s".into()) };
    let ids = DoubtfulReplica { range: 1, replica: 2, conf_ver: 3, ..DoubtfulReplica::default() };
    let moved = MoveReplicaRequest { range: 1, from_store: 1, to_store: 2, watch: false };
    let region = region.encode_to_vec();
    let all = [
        (0, heartbeat(node).encode_to_vec()),
        (1, register.encode_to_vec()),
        (2, region.clone()),
        (3, region),
        (4, by_id.encode_to_vec()),
        (5, scan.encode_to_vec()),
        (6, scans.encode_to_vec()),
        (7, pdpb::GetStoreRequest { store_id: 2, ..Default::default() }.encode_to_vec()),
        (8, safe_point.encode_to_vec()),
        (9, service.encode_to_vec()),
        (10, config.encode_to_vec()),
        (11, moved.encode_to_vec()),
        (12, pdpb::AllocIdRequest::default().encode_to_vec()),
        (13, ids.encode_to_vec()),
    ];
    all.into_iter().map(|(kind, bytes)| [vec![kind], bytes].concat()).collect()
}

#[test]
fn placement_requests() {
    let node: RefCell<Option<(TestNode, usize)>> = RefCell::new(Some((TestNode::first(1), 0)));
    let seeds = node.borrow().as_ref().map(|(node, _)| seeds(node)).expect("it was just made");
    target("placement_requests").seeds(seeds).memory_unbounded().run(|bytes| {
        let Some((kind, bytes)) = bytes.split_first() else { return Shape::of(&0) };
        let mut node = node.borrow_mut();
        if node.as_ref().is_none_or(|(_, served)| *served >= REQUESTS_PER_NODE) {
            *node = Some((TestNode::first(1), 0));
        }
        let (node, served) = node.as_mut().expect("just made");
        *served += 1;
        let response = ask(node, *kind, bytes);
        if response.is_some() {
            // After any request, the leader still issues timestamps and its tables can be read.
            node.wait(node.driver.tso(1)).expect("a timestamp");
            node.driver
                .ranges(&cribwork_types::KeyRange::all(), usize::MAX)
                .and(node.driver.stores().map(drop))
                .expect("the tables");
        }
        Shape::of(&(kind % 14, response))
    });
}
