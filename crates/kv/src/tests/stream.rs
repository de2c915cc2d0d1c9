//! The batch stream, and commands in process.

use std::time::Duration;

use cribwork_engine::check_disk_read;
use cribwork_engine::testing::Operation;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_proto::tikvpb::{
    BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsResponse, batch_commands_request,
};
use cribwork_rpc::dialect::Dialect;
use cribwork_testkit::wait_for;
use cribwork_types::Cf;
use cribwork_types::limits::VALUE_BYTES_MAX;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::request::origin::Origin;
use crate::testing::{LOW, Node};
use crate::{KvLimits, MessageLimits};

type Responses = BoxStream<'static, Result<BatchCommandsResponse, Status>>;

struct Client {
    requests: mpsc::Sender<Result<BatchCommandsRequest, Status>>,
    responses: Responses,
}

impl Client {
    fn connect(node: &Node) -> Self {
        Self::speaking(node, Dialect::Cribwork)
    }

    fn speaking(node: &Node, dialect: Dialect) -> Self {
        let (requests, input) = mpsc::channel(4);
        let responses = node.service.spawn_stream(
            ReceiverStream::new(input),
            dialect,
            &Default::default(),
            Box::new(|| ()),
        );
        let responses = ReceiverStream::new(responses).map(|next| next.map(|(message, _)| message));
        Self { requests, responses: responses.boxed() }
    }

    async fn send(&self, cmds: Vec<(u64, Option<Cmd>)>) {
        let (request_ids, requests) =
            cmds.into_iter().map(|(id, cmd)| (id, batch_commands_request::Request { cmd })).unzip();
        self.requests.send(Ok(BatchCommandsRequest { requests, request_ids })).await.unwrap();
    }

    /// The request ids and responses of the next message.
    async fn next(&mut self) -> Vec<(u64, Option<Reply>)> {
        let message = self.responses.next().await.unwrap().unwrap();
        assert_eq!(message.responses.len(), message.request_ids.len());
        let replies = message.responses.into_iter().map(|it| it.cmd);
        message.request_ids.into_iter().zip(replies).collect()
    }

    async fn collect(&mut self, count: usize) -> Vec<(u64, Option<Reply>)> {
        let mut all = Vec::new();
        while all.len() < count {
            all.extend(self.next().await);
        }
        all.sort_by_key(|(id, _)| *id);
        all
    }
}

fn put(node: &Node, key: &str, for_cas: bool) -> Option<Cmd> {
    let (context, value) = (node.context(LOW), key.to_owned().into());
    let key = key.to_owned().into();
    Some(Cmd::RawPut(RawPutRequest { context, key, value, for_cas, ..Default::default() }))
}

fn get(node: &Node, key: &str) -> Option<Cmd> {
    let (context, key) = (node.context(LOW), key.to_owned().into());
    Some(Cmd::RawGet(RawGetRequest { context, key, ..Default::default() }))
}

#[tokio::test(start_paused = true)]
async fn responses_carry_the_ids_of_their_requests() {
    let node = Node::single().await;
    let mut client = Client::connect(&node);
    client.send((0..100).map(|id| (id, put(&node, &format!("k{id}"), false))).collect()).await;
    for (id, reply) in client.collect(100).await {
        assert_eq!(reply, Some(Reply::RawPut(RawPutResponse::default())), "{id}");
    }
    client.send((0..100).map(|id| (id, get(&node, &format!("k{id}")))).collect()).await;
    let responses = client.next().await;
    assert_eq!(responses.len(), 100, "the reads of one message share one response message");
    for (id, reply) in responses {
        let Some(Reply::RawGet(response)) = reply else { panic!("{reply:?}") };
        assert_eq!(response.value, format!("k{id}"));
    }
}

#[tokio::test(start_paused = true)]
async fn probes_and_unknown_or_unsupported_commands_get_responses() {
    let node = Node::single().await;
    let mut client = Client::connect(&node);
    let probe = Cmd::Empty(BatchCommandsEmptyRequest { test_id: 9, delay_time: 0 });
    let missing = Cmd::Gc(GcRequest::default());
    client.send(vec![(1, Some(probe)), (2, None), (3, Some(missing))]).await;
    let responses = client.collect(3).await;
    assert!(matches!(&responses[0], (1, Some(Reply::Empty(echo))) if echo.test_id == 9));
    assert_eq!(responses[1], (2, None));
    let (3, Some(Reply::Gc(response))) = &responses[2] else { panic!("{responses:?}") };
    assert!(response.error.as_ref().unwrap().abort.contains("KvGC"));
    let uneven = BatchCommandsRequest { request_ids: vec![1], ..Default::default() };
    client.requests.send(Ok(uneven)).await.unwrap();
    assert_eq!(
        client.responses.next().await.unwrap().unwrap_err().code(),
        tonic::Code::InvalidArgument
    );
    assert!(client.responses.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_command_blocks_no_other_and_outlives_its_client() {
    let node = Node::single().await;
    let held = node.hold_raw_latch(b"slow").await;
    let mut client = Client::connect(&node);
    client
        .send(vec![
            (1, put(&node, "slow", true)),
            (2, put(&node, "fast", false)),
            (3, get(&node, "other")),
        ])
        .await;
    let ids: Vec<u64> = client.collect(2).await.iter().map(|(id, _)| *id).collect();
    assert_eq!(ids, [2, 3]);
    // The client disconnects. Its write is still applied once it gets the latch.
    drop(client);
    drop(held);
    let read =
        RawGetRequest { context: node.context(LOW), key: "slow".into(), ..Default::default() };
    let is_written = async || (!node.call(read.clone()).await.not_found).then_some(());
    wait_for("the write", is_written).await;
}

#[tokio::test(start_paused = true)]
async fn requests_over_a_limit_get_server_is_busy() {
    let limits = KvLimits { stream_commands_max: 2, latch_waiters_max: 1, ..Default::default() };
    let node = Node::single_with(limits).await;
    let held = node.hold_raw_latch(b"slow").await;
    let mut client = Client::connect(&node);
    client.send((1..=3).map(|id| (id, put(&node, "slow", true))).collect()).await;
    // One may wait for the latch, one more may run, and a third may not.
    let busy = client.collect(2).await;
    for (id, reply) in busy {
        let Some(Reply::RawPut(response)) = reply else { panic!("{reply:?}") };
        let error = response.region_error.unwrap().server_is_busy.unwrap();
        assert!((2..=3).contains(&id) && error.backoff_ms == 100, "{error:?}");
    }
    drop(held);
    assert_eq!(client.collect(1).await[0].0, 1);
    let none = KvLimits { commands_in_flight_max: 0, ..Default::default() };
    let node = Node::single_with(none).await;
    let Some(Cmd::RawPut(request)) = put(&node, "a", false) else { unreachable!() };
    assert!(node.call(request).await.region_error.unwrap().server_is_busy.is_some());
}

/// A put that takes the latch of its key.
fn large_put(node: &Node, value_bytes: usize) -> RawPutRequest {
    let (context, value) = (node.context(LOW), vec![7; value_bytes].into());
    RawPutRequest { context, key: "large".into(), value, for_cas: true, ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn bytes_in_flight_are_limited() {
    const MIB: usize = 1 << 20;
    let limits = KvLimits { bytes_in_flight_max: 4 * MIB, ..Default::default() };
    let node = Node::single_with(limits).await;
    let scheduler = &node.service.scheduler;
    let largest = node.call(large_put(&node, VALUE_BYTES_MAX)).await;
    assert_eq!((largest, scheduler.admission.request_bytes()), (RawPutResponse::default(), 0));

    let held = node.hold_raw_latch(b"large").await;
    let mut client = Client::connect(&node);
    let puts = (1..=10).map(|id| (id, Some(Cmd::RawPut(large_put(&node, MIB)))));
    client.send(puts.collect()).await;
    for (id, reply) in client.collect(6).await {
        let Some(Reply::RawPut(response)) = reply else { panic!("{reply:?}") };
        assert!(response.region_error.unwrap().server_is_busy.is_some(), "{id}");
    }
    assert_eq!(scheduler.metrics.busy.get(), 6);
    drop(held);
    for (id, reply) in client.collect(4).await {
        assert_eq!(reply, Some(Reply::RawPut(RawPutResponse::default())), "{id}");
    }
    assert_eq!(scheduler.admission.request_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_command_releases_its_permit() {
    let node = Node::single().await;
    let scheduler = &node.service.scheduler;
    let held = node.hold_raw_latch(b"large").await;
    let mut dropped = Box::pin(scheduler.serve(large_put(&node, 1000), Origin::local()));
    assert!(futures::poll!(dropped.as_mut()).is_pending());
    assert_eq!(scheduler.admission.request_bytes(), 1000 + "large".len());
    drop(dropped);
    assert_eq!(scheduler.admission.request_bytes(), 0);
    // A command that outlives its caller holds its permit until it completes.
    let mut left = Box::pin(scheduler.serve_detached(large_put(&node, 1000), Origin::local()));
    assert!(futures::poll!(left.as_mut()).is_pending());
    drop(left);
    wait_for("it waits", async || (scheduler.admission.request_bytes() > 0).then_some(())).await;
    drop(held);
    wait_for("its end", async || (scheduler.admission.request_bytes() == 0).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn commands_run_in_process() {
    let node = Node::single().await;
    let response = node.service.execute(put(&node, "a", true).unwrap()).await;
    assert_eq!(response, Reply::RawPut(RawPutResponse::default()));
    let Reply::RawGet(response) = node.service.execute(get(&node, "a").unwrap()).await else {
        panic!("unexpected response")
    };
    assert_eq!(response.value, "a");
}

#[tokio::test(start_paused = true)]
async fn client_go_gets_no_key_error_for_a_commit_whose_outcome_is_unknown() {
    let (nodes, network) = Node::three(Duration::from_millis(250)).await;
    let (node, context) = (&nodes[0], nodes[0].context(LOW));
    let prewrite = PrewriteRequest {
        context: context.clone(),
        mutations: vec![Mutation { key: "k".into(), ..Default::default() }],
        primary_lock: "k".into(),
        start_version: 10,
        ..Default::default()
    };
    let is_locked = async || node.call(prewrite.clone()).await == PrewriteResponse::default();
    wait_for("a lock", async || is_locked().await.then_some(())).await;
    // The followers keep the leader's lease alive, but receive no entries.
    network.set_lagging(&[1, 2, 3]);
    let mut client = Client::speaking(node, Dialect::Tikv);
    let commit =
        CommitRequest { context, start_version: 10, keys: vec!["k".into()], commit_version: 11 };
    client.send(vec![(1, Some(Cmd::Commit(commit)))]).await;
    assert_eq!(client.next().await, [(1, None)]);
    assert_eq!(node.service.scheduler.metrics.undetermined.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_failed_input_ends_the_stream_with_its_status_after_the_responses() {
    let node = Node::single().await;
    let mut client = Client::connect(&node);
    client.send(vec![(1, put(&node, "a", false))]).await;
    client.requests.send(Err(Status::out_of_range("too large"))).await.unwrap();
    assert_eq!(client.next().await, [(1, Some(Reply::RawPut(RawPutResponse::default())))]);
    assert_eq!(client.responses.next().await.unwrap().unwrap_err().message(), "too large");
}

#[tokio::test(start_paused = true)]
async fn large_scans_take_turns_within_the_response_budget() {
    const MIB: usize = 1 << 20;
    let limits = MessageLimits {
        answer_bytes_max: 24 * MIB,
        answer_memory_max: 48 * MIB,
        ..Default::default()
    };
    let node = Node::single_with_messages(limits).await;
    let keys: Vec<bytes::Bytes> = (10..30).map(|number| format!("k{number}").into()).collect();
    for key in &keys {
        let put = RawPutRequest { key: key.clone(), ..large_put(&node, MIB) };
        assert_eq!(node.call(put).await, RawPutResponse::default());
    }
    let context = node.context(LOW);
    let scan =
        Cmd::RawScan(RawScanRequest { context: context.clone(), limit: 100, ..Default::default() });
    let batch =
        Cmd::RawBatchGet(RawBatchGetRequest { context, keys: keys.clone(), ..Default::default() });
    let mut client = Client::speaking(&node, Dialect::Tikv);
    client
        .send(
            (0..).zip([&scan, &batch].repeat(3)).map(|(id, cmd)| (id, Some(cmd.clone()))).collect(),
        )
        .await;
    let scheduler = &node.service.scheduler;
    wait_for("reads that wait", async || {
        (scheduler.metrics.responses.waits.get() > 0).then_some(())
    })
    .await;
    let Some(Cmd::RawGet(point)) = get(&node, "absent") else { unreachable!() };
    assert!(node.call(point).await.not_found, "a point read does not wait");
    for _ in 0..6 {
        assert!(scheduler.admission.responses().used() <= 48 * MIB);
        let rows = match client.next().await.remove(0).1 {
            Some(Reply::RawScan(response)) => response.kvs,
            Some(Reply::RawBatchGet(response)) => response.pairs,
            _ => panic!("unexpected response"),
        };
        assert!(
            rows.iter().map(|row| &row.key).eq(&keys)
                && rows.iter().all(|row| row.value.len() == MIB)
        );
    }
    assert_eq!(scheduler.admission.responses().used(), 0);

    let Reply::RawScan(ours) = node.service.execute(scan).await else {
        panic!("unexpected response")
    };
    let refusal = &ours.kvs[0].error.as_ref().unwrap().abort;
    assert!(
        refusal.starts_with("refused: the answer would exceed "),
        "our client pages: {refusal}"
    );
}

/// The runtime has one worker thread, so a disk read on that thread would block all other commands.
#[tokio::test]
async fn commands_that_wait_for_the_disk_do_not_delay_the_others() {
    let node = Node::single_in_real_time().await;
    let mut client = Client::connect(&node);
    client.send(vec![(1, put(&node, "cold", false))]).await;
    client.collect(1).await;
    let (open, gate) = std::sync::mpsc::channel::<()>();
    let gate = parking_lot::Mutex::new(gate);
    node.engine.set_hook(move |operation| {
        if let Operation::Get(Cf::Raw, b"cold")
        | Operation::Get(Cf::Lock, _)
        | Operation::CursorMove(Cf::Raw) = operation
        {
            check_disk_read()?;
            let ended = gate.lock().recv_timeout(Duration::from_secs(60));
            assert_eq!(ended, Err(std::sync::mpsc::RecvTimeoutError::Disconnected));
        }
        Ok(())
    });
    let context = || node.context(LOW);
    let scan = RawScanRequest { context: context(), limit: 1, ..Default::default() };
    let prewrite = PrewriteRequest {
        context: context(),
        primary_lock: "k".into(),
        mutations: vec![Mutation { key: "k".into(), ..Default::default() }],
        start_version: 10 << 18,
        ..Default::default()
    };
    let waiting = [get(&node, "cold"), Some(Cmd::RawScan(scan)), Some(Cmd::Prewrite(prewrite))];
    client.send((2..).zip(waiting).collect()).await;
    let offloaded = &node.service.scheduler.metrics.offloaded_reads;
    wait_for("three reads from disk", async || (offloaded.get() == 3).then_some(())).await;

    client.send(vec![(5, put(&node, "hot", false))]).await;
    assert_eq!(client.next().await, [(5, Some(Reply::RawPut(RawPutResponse::default())))]);
    let value = |value: &'static str| {
        Some(Reply::RawGet(RawGetResponse { value: value.into(), ..Default::default() }))
    };
    client.send(vec![(6, get(&node, "hot"))]).await;
    assert_eq!(client.next().await, [(6, value("hot"))]);

    drop(open);
    let kvs = vec![KvPair { key: "cold".into(), value: "cold".into(), ..Default::default() }];
    let scanned = Reply::RawScan(RawScanResponse { kvs, ..Default::default() });
    let locked = Reply::Prewrite(PrewriteResponse::default());
    assert_eq!(
        client.collect(3).await,
        [(2, value("cold")), (3, Some(scanned)), (4, Some(locked))]
    );
}
