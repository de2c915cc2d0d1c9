//! The operations that garbage collection uses.

use std::pin::pin;

use cribwork_proto::kvrpcpb::*;
use cribwork_types::{Cf, RangeId, Timestamp};

use crate::concurrency::latches::slot;
use crate::maintenance::Maintenance;
use crate::request::origin::Origin;
use crate::testing::{LOW, Node};

const START: Timestamp = Timestamp::new(10, 0);

fn prewrite(node: &Node, key: &'static str) -> PrewriteRequest {
    PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { key: key.into(), value: "v".into(), ..Default::default() }],
        primary_lock: key.into(),
        start_version: START.get(),
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_fence_needs_earlier_writes_to_finish_and_pushes_later_commits() {
    let node = Node::single().await;
    let (maintenance, scheduler) = (Maintenance::new(&node.service), &node.service.scheduler);
    let ts = Timestamp::new(2000, 0);
    let held = scheduler.latches.acquire(vec![slot(Cf::Lock, b"a")], || ()).await.unwrap();
    let mut write = pin!(scheduler.serve(prewrite(&node, "a"), Origin::local()));
    assert!(futures::poll!(write.as_mut()).is_pending());
    assert!(!maintenance.fence_writes(LOW, ts).await.unwrap_err().is_persistent());
    drop(held);
    assert_eq!(write.await.unwrap().errors, []);
    maintenance.fence_writes(LOW, ts).await.unwrap();
    let one_phase = PrewriteRequest { try_one_pc: true, ..prewrite(&node, "b") };
    assert_eq!(node.call(one_phase).await.one_pc_commit_ts, ts.next().get());
}

#[tokio::test(start_paused = true)]
async fn locks_are_resolved_only_in_the_epoch_in_which_they_were_read() {
    let node = Node::single().await;
    let maintenance = Maintenance::new(&node.service);
    assert_eq!(node.call(prewrite(&node, "a")).await.errors, []);
    let replica = node.multi.replica(LOW).unwrap();
    let context = async || maintenance.context(&replica.read().await.unwrap());
    let commit = async |context: Context| {
        maintenance.resolve_locks(&context, START, Some(START.next()), vec!["a".into()]).await
    };
    let before_split = context().await;
    let split_keys = vec!["c".into()];
    let split = SplitRegionRequest { context: node.context(LOW), split_keys, ..Default::default() };
    assert_eq!(node.call(split).await.region_error, None);
    assert!(commit(before_split).await.unwrap_err().to_string().contains("has changed"));
    commit(context().await).await.unwrap();
    let (context, version) = (node.context(LOW), START.next().get());
    let get = GetRequest { context, key: "a".into(), version, ..Default::default() };
    assert_eq!(node.call(get).await.value, "v");
}

#[tokio::test(start_paused = true)]
async fn only_ranges_without_a_local_replica_are_forgotten() {
    let node = Node::single().await;
    let (max_ts, departed) = (&node.service.scheduler.max_ts, RangeId(99));
    let closed = &node.service.scheduler.read_indexes.closed;
    for range in [LOW, departed] {
        max_ts.mark_synced(range, (1, 1), START);
        closed.lock().entry(range).or_default();
    }
    Maintenance::new(&node.service).forget_departed_ranges();
    assert!(max_ts.is_synced(LOW, (1, 1)) && !max_ts.is_synced(departed, (1, 1)));
    assert_eq!(closed.lock().keys().collect::<Vec<_>>(), [&LOW]);
}
