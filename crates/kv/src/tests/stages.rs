//! Where the time of a request is reported. Each test holds a request in one stage. It asserts only lower bounds and
//! unused stages, which a slow machine cannot change.

use std::pin::pin;
use std::time::Duration;

use cribwork_engine::testing::Operation;
use cribwork_proto::kvrpcpb::{
    self, Op, PessimisticLockRequest, PrewriteRequest, RawGetRequest, RawPutRequest, RawPutResponse,
};
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::tikv_server::Tikv;
use cribwork_testkit::wait_for;
use cribwork_types::{Cf, Mutation, Timestamp};
use tokio::time::sleep;
use tonic::Request;

use crate::request::origin::Origin;
use crate::testing::{LOW, Node};
use crate::trace::{RequestTrace, Stage, TraceParent};

/// How long a request is held, and the threshold of the log.
const HOLD: Duration = Duration::from_millis(40);

fn put(node: &Node) -> RawPutRequest {
    RawPutRequest {
        context: node.context(LOW),
        key: "k".into(),
        for_cas: true,
        ..Default::default()
    }
}

fn get(node: &Node) -> RawGetRequest {
    RawGetRequest { context: node.context(LOW), key: "k".into(), ..Default::default() }
}

fn lock(node: &Node, start_version: u64) -> PessimisticLockRequest {
    let op = Op::PessimisticLock.into();
    PessimisticLockRequest {
        context: node.context(LOW),
        mutations: vec![kvrpcpb::Mutation { op, key: "k".into(), ..Default::default() }],
        primary_lock: "k".into(),
        start_version,
        for_update_ts: start_version,
        lock_ttl: 20_000,
        ..Default::default()
    }
}

/// A node that has served one write, and has logged nothing.
async fn serving(threshold: Duration) -> Node {
    let node = Node::single_in_real_time().await;
    node.service.tracer().set_slow_threshold(Duration::ZERO);
    assert_eq!(node.call(put(&node)).await, RawPutResponse::default());
    node.service.tracer().set_slow_threshold(threshold);
    node
}

/// Checks that the last slow request was held in `stage`, and returns it.
fn held_in(node: &Node, stage: Stage) -> RequestTrace {
    let request = node.service.tracer().slow_requests().pop().unwrap().request;
    assert!(request.stages.get(stage) >= HOLD, "{request}");
    assert_eq!(request.stages.total(), request.took);
    for other in [Stage::Admission, Stage::Latches, Stage::LockWait] {
        assert!(other == stage || request.stages.get(other).is_zero(), "{request}");
    }
    request
}

#[tokio::test]
async fn flow_control_is_admission() {
    let node = Node::single_in_real_time().await;
    let scheduler = &node.service.scheduler;
    node.service.tracer().set_slow_threshold(HOLD);
    // At this pressure, the first write uses up almost a second.
    node.engine.set_write_pressure(0.95);
    let large = |bytes| RawPutRequest { value: vec![0; bytes].into(), ..put(&node) };
    let mut first = pin!(scheduler.serve(large(120 << 10), Origin::local()));
    let mut second = pin!(scheduler.serve(large(8 << 10), Origin::local()));
    assert!(futures::poll!(first.as_mut()).is_pending());
    assert!(futures::poll!(second.as_mut()).is_pending());
    node.engine.set_write_pressure(0.0);
    first.await.unwrap();
    second.await.unwrap();
    held_in(&node, Stage::Admission);
}

#[tokio::test]
async fn a_wait_for_a_latch_is_logged_and_counted() {
    let node = serving(HOLD).await;
    let latch = node.hold_raw_latch(b"k").await;
    let mut write = pin!(node.service.scheduler.serve(put(&node), Origin::local()));
    assert!(futures::poll!(write.as_mut()).is_pending());
    sleep(HOLD).await;
    drop(latch);
    write.await.unwrap();
    let request = held_in(&node, Stage::Latches);
    assert_eq!((request.call, request.range, request.outcome), ("raw_put", LOW, "ok"));
    assert_eq!(node.service.scheduler.metrics.slow_requests.get(), 1);
}

#[tokio::test]
async fn a_wait_for_a_lock_names_its_transaction() {
    let node = serving(HOLD).await;
    assert_eq!(node.call(lock(&node, 10)).await.errors, []);
    node.call(lock(&node, 20)).await;
    let request = held_in(&node, Stage::LockWait);
    assert_eq!((request.outcome, request.start_ts), ("locked", Some(Timestamp(20))));
}

#[tokio::test]
async fn a_slow_read_is_evaluation_whether_or_not_it_is_inline() {
    let node = serving(HOLD).await;
    node.engine.set_hook(|operation| {
        if matches!(operation, Operation::Get(Cf::Raw, _)) {
            std::thread::sleep(HOLD);
        }
        Ok(())
    });
    node.call(get(&node)).await;
    held_in(&node, Stage::Evaluation);
    let metrics = &node.service.scheduler.metrics;
    wait_for("an inline read", async || {
        node.service.execute(Cmd::RawGet(get(&node))).await;
        (metrics.inline_reads.get() > 0).then_some(())
    })
    .await;
    held_in(&node, Stage::Evaluation);
    assert_eq!(metrics.slow_requests.get(), node.service.latencies().reads.count());
}

#[tokio::test]
async fn a_blocked_sync_is_replication() {
    let node = serving(HOLD).await;
    node.engine.block_syncs();
    let mut write = pin!(node.service.scheduler.serve(put(&node), Origin::local()));
    assert!(futures::poll!(write.as_mut()).is_pending());
    sleep(HOLD).await;
    node.engine.unblock_syncs();
    write.await.unwrap();
    held_in(&node, Stage::Replication);
}

#[tokio::test]
async fn a_slow_write_of_the_data_is_apply() {
    let node = serving(HOLD).await;
    node.engine.set_hook(|operation| {
        let is_data = |mutation: &Mutation| matches!(mutation, Mutation::Put { cf: Cf::Raw, .. });
        if matches!(operation, Operation::Write(batch) if batch.mutations.iter().any(is_data)) {
            std::thread::sleep(HOLD);
        }
        Ok(())
    });
    node.call(put(&node)).await;
    held_in(&node, Stage::Apply);
}

#[tokio::test]
async fn an_error_inside_a_response_is_the_outcome() {
    let node = serving(Duration::ZERO).await;
    let mut queue = node.service.tracer().start_export(1.0).unwrap();
    for start_version in [10, 20] {
        let prewrite = PrewriteRequest {
            context: node.context(LOW),
            mutations: vec![kvrpcpb::Mutation { key: "k".into(), ..Default::default() }],
            primary_lock: "k".into(),
            start_version,
            lock_ttl: 20_000,
            ..Default::default()
        };
        node.call(prewrite).await;
    }
    let traces = queue.next_batch(9).await.unwrap();
    assert_eq!(traces.iter().map(|trace| trace.outcome).collect::<Vec<_>>(), ["ok", "locked"]);
    assert!(node.service.tracer().slow_requests().is_empty());
    let all = node.service.latencies();
    assert_eq!([all.reads, all.writes, all.commits].map(|class| class.count()), [0, 1, 2]);
}

#[tokio::test]
async fn a_parent_decides_the_sampling_unless_the_request_is_slow() {
    let node = serving(Duration::ZERO).await;
    let mut queue = node.service.tracer().start_export(0.0).unwrap();
    for (flags, slow_ns) in [("00", 0), ("zz", 0), ("01", 0), ("00", 1)] {
        node.service.tracer().set_slow_threshold(Duration::from_nanos(slow_ns));
        let header = format!("00-{:032x}-{:016x}-{flags}", 7, 8);
        let mut request = Request::new(get(&node));
        request.metadata_mut().insert(TraceParent::HEADER, header.parse().unwrap());
        node.service.raw_get(request).await.unwrap();
    }
    let traces = queue.next_batch(9).await.unwrap();
    let found: Vec<_> = traces.iter().map(|trace| (trace.parent, trace.is_slow)).collect();
    let parent = |is_sampled| Some(TraceParent { trace_id: 7, span_id: 8, is_sampled });
    assert_eq!(found, [(parent(true), false), (parent(false), true)]);
}
