//! A node whose disk fills up and is then freed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_engine::{DiskSpace, Engine, EngineError, EngineSnapshot, MemoryEngine};
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::{Context, RawDeleteRequest, RawGetRequest, RawPutRequest};
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use cribwork_types::{Cf, KeyRange, WriteBatch, key};

use super::harness::{TestNode, config, eventually};

/// A store on a disk of 100 GiB.
struct Small {
    engine: Arc<MemoryEngine>,
    available_bytes: AtomicU64,
}

impl Engine for Small {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.engine.write(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.engine.sync()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get(cf, key)
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.engine.snapshot()
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.engine.approximate_size_bytes(cf, range)
    }

    fn used_bytes(&self) -> u64 {
        self.engine.used_bytes()
    }

    fn disk_space(&self) -> DiskSpace {
        let available_bytes = self.available_bytes.load(Ordering::SeqCst);
        DiskSpace { capacity_bytes: 100 << 30, available_bytes }
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.sync()
    }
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
    let (dir, available_bytes) = (tempfile::tempdir().unwrap(), AtomicU64::new(50 << 30));
    let disk = Arc::new(Small { engine: MemoryEngine::new(), available_bytes });
    let node = TestNode::start_over(&config(dir.path()), disk.clone());
    node.init(1).unwrap();
    node.wait_ready();
    assert_eq!(put(&node), None);

    disk.available_bytes.store(900 << 20, Ordering::SeqCst);
    let refused = || put(&node).and_then(|error| error.disk_full).is_some();
    eventually("new data is refused", refused);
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
    eventually("placement knows", says_so);
    assert_eq!(node.http("/ready").0, 200, "it serves");
    let metrics = node.http("/metrics").1;
    assert!(metrics.contains("cribwork_disk_full 1"), "{metrics}");

    disk.available_bytes.store(2 << 30, Ordering::SeqCst);
    eventually("there is room again", || put(&node).is_none());
    node.shutdown();
}
