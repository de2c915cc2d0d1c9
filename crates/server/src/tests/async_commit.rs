//! A node's recovery of an abandoned async commit.

use cribwork_pd::InternalKvClient;
use cribwork_proto::kvrpcpb::{Mutation, PrewriteRequest};
use cribwork_types::{Cf, WriteBatch, key};
use cribwork_workers::async_commit_recovery::AsyncCommitRecovery;

use super::client::Client;
use super::harness::TestNode;

/// Keys of different ranges.
const PRIMARY: &str = "\u{1}primary";
const SECONDARY: &str = "z";

#[test]
fn recovery_decides_nothing_while_a_secondary_cannot_be_checked() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let mut client = Client::of(&node);
    let prewrite = PrewriteRequest {
        context: client.context(PRIMARY),
        mutations: vec![Mutation {
            key: PRIMARY.into(),
            value: "new".into(),
            ..Default::default()
        }],
        primary_lock: PRIMARY.into(),
        secondaries: vec![SECONDARY.into()],
        start_version: client.now(),
        lock_ttl: 600_000,
        use_async_commit: true,
        ..PrewriteRequest::default()
    };
    assert_ne!(node.wait(client.tikv.kv_prewrite(prewrite)).unwrap().get_ref().min_commit_ts, 0);
    let mut lock = client.get(PRIMARY, client.now()).error.unwrap().locked.unwrap();
    lock.secondaries = vec![SECONDARY.into()];
    let recovery = AsyncCommitRecovery::new(InternalKvClient::new(node.node().place().unwrap()));

    let mut batch = WriteBatch::new();
    batch.put(Cf::Lock, key::encode(SECONDARY.as_bytes()), "not a lock record");
    node.node().state().engine.write(&batch).unwrap();
    let recovered = node.wait(recovery.finish(lock.clone()));
    let read = client.get(PRIMARY, client.now());
    assert_eq!(read.value, "", "half of the transaction is committed");
    assert!(recovered.is_err() && read.error.unwrap().locked.is_some());

    batch.delete(Cf::Lock, key::encode(SECONDARY.as_bytes()));
    node.node().state().engine.write(&batch).unwrap();
    node.wait(recovery.finish(lock)).unwrap();
    let read = client.get(PRIMARY, client.now());
    assert_eq!((read.not_found, read.error), (true, None));
    drop((client, recovery));
    node.shutdown();
}
