//! A node whose disk fills up and is then freed.

use cribwork_engine::testing::HookedEngine;
use cribwork_engine::{DiskSpace, EngineOptions, MemoryEngine, RocksEngine};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{Context, RawDeleteRequest, RawGetRequest, RawPutRequest};
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::key;

use super::harness::{TestNode, config};

/// A disk of 100 GiB with `available_bytes` free.
fn space(available_bytes: u64) -> DiskSpace {
    DiskSpace { capacity_bytes: 100 << 30, available_bytes }
}

fn execute(node: &TestNode, command: impl FnOnce(Option<Context>) -> Cmd) -> Answer {
    let replica = node.node().multi().unwrap().replica_for_key(&key::encode(b"k")).unwrap();
    let range = replica.descriptor();
    let context = Context {
        region_id: range.id.get(),
        region_epoch: Some(range.epoch.into()),
        peer: Some(range.replicas[0].into()),
        ..Context::default()
    };
    node.wait(node.node().kv().unwrap().execute(command(Some(context))))
}

fn put(node: &TestNode) -> Option<Box<errorpb::Error>> {
    let put = |context| {
        let (key, value) = ("k".into(), "v".into());
        Cmd::RawPut(RawPutRequest { context, key, value, ..Default::default() })
    };
    match execute(node, put) {
        Answer::RawPut(answer) => answer.region_error,
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn a_disk_that_fills_up_stops_new_data_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let disk = HookedEngine::new(MemoryEngine::new());
    disk.set_disk_space(space(50 << 30));
    let node = TestNode::start_over(&config(dir.path()), disk.clone());
    node.init(1).unwrap();
    node.wait_ready();
    assert_eq!(put(&node), None);

    disk.set_disk_space(space(900 << 20));
    let refused = || put(&node).and_then(|error| error.disk_full).is_some();
    wait_until_blocking("new data is refused", refused);
    let get =
        |context| Cmd::RawGet(RawGetRequest { context, key: "k".into(), ..Default::default() });
    assert!(matches!(execute(&node, get), Answer::RawGet(answer) if answer.value == "v"));
    let delete = |context| {
        Cmd::RawDelete(RawDeleteRequest { context, key: "k".into(), ..Default::default() })
    };
    match execute(&node, delete) {
        Answer::RawDelete(answer) => assert_eq!((answer.region_error, &*answer.error), (None, "")),
        answer => panic!("{answer:?}"),
    }
    let says_so = || node.node().place().unwrap().stores().unwrap()[0].disk_full;
    wait_until_blocking("placement knows", says_so);
    assert_eq!(node.http("/ready").0, 200, "it serves");
    let metrics = node.http("/metrics").1;
    assert!(metrics.contains("cribwork_disk_full 1"), "{metrics}");

    disk.set_disk_space(space(2 << 30));
    wait_until_blocking("there is room again", || put(&node).is_none());
    node.shutdown();
}

#[test]
fn new_data_is_refused_above_the_reserve_if_the_engine_needs_the_space() {
    let (dir, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let disk = HookedEngine::new(RocksEngine::open(store.path(), EngineOptions::small()).unwrap());
    disk.set_disk_space(space(50 << 30));
    let node = TestNode::start_over(&config(dir.path()), disk.clone());
    node.init(1).unwrap();
    node.wait_ready();
    assert_eq!(put(&node), None);

    // The reserve of this disk is 8 MiB.
    disk.set_disk_space(DiskSpace { capacity_bytes: 32 << 20, available_bytes: 16 << 20 });
    let refused = || put(&node).and_then(|error| error.disk_full).is_some();
    wait_until_blocking("new data is refused", refused);
    node.shutdown();
}
