//! The abort of a transaction by an administrator.

use bytes::Bytes;
use cribwork_proto::cribwork::inspect::inspect_client::InspectClient;
use cribwork_proto::cribwork::inspect::{AbortTransactionRequest, AbortTransactionResponse};
use cribwork_proto::kvrpcpb::{
    CommitRequest, Mutation, Op, PessimisticLockRequest, PrewriteRequest,
};
use cribwork_types::Cf;

use super::client::Client;
use super::harness::TestNode;

/// Keys of different ranges.
const PRIMARY: &str = "\u{1}primary";
const SECONDARY: &str = "z";

/// Begins a transaction over both keys, and prewrites `keys` with locks that last long.
fn prewrite(client: &mut Client<'_>, keys: &[&'static str], use_async_commit: bool) -> u64 {
    let (node, start_version) = (client.node, client.now());
    for &key in keys {
        let lists_keys = use_async_commit && key == PRIMARY;
        let request = PrewriteRequest {
            context: client.context(key),
            mutations: vec![Mutation {
                key: key.into(),
                value: "new".into(),
                ..Default::default()
            }],
            primary_lock: PRIMARY.into(),
            secondaries: if lists_keys { vec![Bytes::from(SECONDARY)] } else { Vec::new() },
            start_version,
            lock_ttl: 600_000,
            use_async_commit,
            ..PrewriteRequest::default()
        };
        let response = node.wait(client.tikv.kv_prewrite(request)).unwrap().into_inner();
        assert!(response.errors.is_empty() && response.region_error.is_none(), "{response:?}");
    }
    start_version
}

fn abort(node: &TestNode, start_ts: u64) -> AbortTransactionResponse {
    let (connector, address) = (&node.node().state().connector, node.node().advertised());
    let channel = node.wait(async { connector.connect(address).await }).unwrap();
    let mut client = InspectClient::new(channel);
    node.wait(client.abort_transaction(AbortTransactionRequest { start_ts })).unwrap().into_inner()
}

#[test]
fn an_undecided_transaction_is_rolled_back() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let mut client = Client::of(&node);
    for (keys, is_async) in [
        (&[PRIMARY, SECONDARY][..], false),
        (&[SECONDARY][..], false),
        (&[PRIMARY][..], true),
        (&[SECONDARY][..], true),
    ] {
        let start_version = prewrite(&mut client, keys, is_async);
        let response = abort(&node, start_version);
        assert!(response.aborted && response.released == keys.len() as u64, "{response:?}");
        assert_eq!(client.rows(Cf::Lock), 0);
        assert_ne!(client.prewrite(start_version, PRIMARY, "late", PRIMARY).errors, []);
        let (context, commit_version) = (client.context(PRIMARY), client.now());
        let keys = vec![Bytes::from(PRIMARY)];
        let commit = CommitRequest { context, start_version, keys, commit_version };
        assert!(node.wait(client.tikv.kv_commit(commit)).unwrap().into_inner().error.is_some());
        assert_eq!(abort(&node, start_version), AbortTransactionResponse::default());
    }
    drop(client);
    node.shutdown();
}

#[test]
fn a_committed_transaction_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let mut client = Client::of(&node);
    let start_ts = prewrite(&mut client, &[PRIMARY, SECONDARY], false);
    let commit_ts = client.commit(start_ts, PRIMARY);
    let committed = AbortTransactionResponse { commit_ts, ..Default::default() };
    assert_eq!(abort(&node, start_ts), committed);
    client.commit(start_ts, SECONDARY);

    let start_ts = prewrite(&mut client, &[PRIMARY, SECONDARY], true);
    let response = abort(&node, start_ts);
    assert!(!response.aborted && response.commit_ts > 0, "an async commit was rolled back");
    assert_eq!(client.rows(Cf::Lock), 2);
    drop(client);
    node.shutdown();
}

#[test]
fn a_stale_pessimistic_lock_does_not_prove_a_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let mut client = Client::of(&node);
    let (start_version, op) = (client.now(), Op::PessimisticLock.into());
    let request = PessimisticLockRequest {
        context: client.context(SECONDARY),
        mutations: vec![Mutation { op, key: SECONDARY.into(), ..Default::default() }],
        primary_lock: SECONDARY.into(),
        start_version,
        for_update_ts: start_version,
        lock_ttl: 600_000,
        ..PessimisticLockRequest::default()
    };
    let response = node.wait(client.tikv.kv_pessimistic_lock(request)).unwrap().into_inner();
    assert!(response.errors.is_empty() && response.region_error.is_none(), "{response:?}");
    // The client has missed that response, and commits with another primary.
    assert_eq!(client.prewrite(start_version, PRIMARY, "new", PRIMARY).errors, []);
    let commit_ts = client.commit(start_version, PRIMARY);

    let released = AbortTransactionResponse { released: 1, ..Default::default() };
    assert_eq!(abort(&node, start_version), released);
    assert_eq!(client.rows(Cf::Lock), 0);
    assert_eq!(client.get(PRIMARY, commit_ts).value, "new");
    drop(client);
    node.shutdown();
}

#[test]
fn locks_that_name_each_other_are_released() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 4);
    let mut client = Client::of(&node);
    let start_ts = client.now();
    assert_eq!(client.prewrite(start_ts, PRIMARY, "new", SECONDARY).errors, []);
    assert_eq!(client.prewrite(start_ts, SECONDARY, "new", PRIMARY).errors, []);
    assert_eq!((abort(&node, start_ts).released, client.rows(Cf::Lock)), (2, 0));
    drop(client);
    node.shutdown();
}
