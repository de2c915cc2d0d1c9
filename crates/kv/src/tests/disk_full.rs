//! A full disk: writes of new data are refused, and all other requests succeed.

use cribwork_multiraft::DiskUsage;
use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::*;

use crate::testing::{LOW, Node};

fn ts(physical_ms: u64) -> u64 {
    physical_ms << 18
}

fn put(node: &Node, opt: DiskFullOpt) -> RawPutRequest {
    let mut context = node.context(LOW).unwrap();
    context.disk_full_opt = opt.into();
    RawPutRequest {
        context: Some(context),
        key: "k".into(),
        value: "v".into(),
        ..Default::default()
    }
}

fn prewrite(node: &Node, op: Op, key: &'static str, start: u64) -> PrewriteRequest {
    let mutation = Mutation { op: op.into(), key: key.into(), ..Default::default() };
    PrewriteRequest {
        context: node.context(LOW),
        primary_lock: key.into(),
        mutations: vec![mutation],
        start_version: start,
        lock_ttl: 3000,
        ..Default::default()
    }
}

fn refused(error: Option<Box<errorpb::Error>>) {
    let full = error.and_then(|error| error.disk_full).expect("a full disk");
    assert_eq!(full.store_id, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_refuses_only_new_data() {
    let node = Node::single().await;
    let usual = DiskFullOpt::NotAllowedOnFull;
    assert_eq!(node.call(put(&node, usual)).await, RawPutResponse::default());
    for (key, start) in [("a", 10), ("b", 11), ("c", 12)] {
        let response = node.call(prewrite(&node, Op::Put, key, ts(start))).await;
        assert_eq!(response, PrewriteResponse::default());
    }

    node.multi.set_disk_usage(DiskUsage::Reserve);
    let context = || node.context(LOW);
    refused(node.call(put(&node, usual)).await.region_error);
    let pair = KvPair { key: "k".into(), ..Default::default() };
    let several =
        RawBatchPutRequest { context: context(), pairs: vec![pair], ..Default::default() };
    refused(node.call(several).await.region_error);
    let swap = RawCasRequest { context: context(), key: "k".into(), ..Default::default() };
    refused(node.call(swap).await.region_error);
    refused(node.call(prewrite(&node, Op::Put, "d", ts(13))).await.region_error);
    refused(node.call(prewrite(&node, Op::Insert, "d", ts(13))).await.region_error);

    let (start_version, commit_version) = (ts(10), ts(20));
    let keys = vec!["a".into()];
    let commit = CommitRequest { context: context(), start_version, keys, commit_version };
    assert_eq!(node.call(commit).await.region_error, None);
    let (start_version, keys) = (ts(11), vec!["b".into()]);
    let rollback = BatchRollbackRequest { context: context(), start_version, keys };
    assert_eq!(node.call(rollback).await, BatchRollbackResponse::default());
    let resolve =
        ResolveLockRequest { context: context(), start_version: ts(12), ..Default::default() };
    assert_eq!(node.call(resolve).await, ResolveLockResponse::default());
    let response = node.call(prewrite(&node, Op::Del, "a", ts(30))).await;
    assert_eq!(response, PrewriteResponse::default(), "a transaction that only deletes");
    let get = RawGetRequest { context: context(), key: "k".into(), ..Default::default() };
    assert_eq!(node.call(get).await.value, "v");
    let delete = RawDeleteRequest { context: context(), key: "k".into(), ..Default::default() };
    assert_eq!(node.call(delete).await, RawDeleteResponse::default());
    let span = RawDeleteRangeRequest { context: context(), ..Default::default() };
    assert_eq!(node.call(span).await, RawDeleteRangeResponse::default());
    let urgent = DiskFullOpt::AllowedOnAlmostFull;
    assert_eq!(node.call(put(&node, urgent)).await, RawPutResponse::default(), "uses the reserve");

    node.multi.set_disk_usage(DiskUsage::Spent);
    refused(node.call(put(&node, urgent)).await.region_error);
    node.multi.set_disk_usage(DiskUsage::Enough);
    assert_eq!(node.call(put(&node, usual)).await, RawPutResponse::default());
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_has_no_effect() {
    let node = Node::single().await;
    node.multi.set_disk_usage(DiskUsage::Reserve);
    refused(node.call(put(&node, DiskFullOpt::NotAllowedOnFull)).await.region_error);
    let get = RawGetRequest { context: node.context(LOW), key: "k".into(), ..Default::default() };
    assert!(node.call(get).await.not_found, "a write that was refused for a full disk took effect");
}
