//! Messages over 16 MiB, in both directions, and clients that do not read theirs.

use bytes::Bytes;
use cribwork_proto::kvrpcpb::{Context, RawPutRequest, RawPutResponse, RawScanRequest};
use cribwork_proto::tikvpb::batch_commands_request::Request;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use cribwork_tests::{http_get, wait_until};
use cribwork_types::limits::VALUE_BYTES_MAX;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::{ANSWER_LIMIT, Wire};

const ROWS: usize = 128;
const VALUE_BYTES: usize = 160_000;
/// Room for the 20 MB of all rows, but not for three times that.
const SETTINGS: &str =
    "[limits]\nanswer-bytes-max = '24MiB'\nanswer-memory-max = '48MiB'\nbatch-bytes-max = '32MiB'";

fn client(wire: &Wire) -> TikvClient<Channel> {
    TikvClient::new(wire.as_client_go(1)).max_decoding_message_size(usize::MAX)
}

/// Opens a stream on a new connection and sends `commands` as one message.
fn send(wire: &Wire, commands: Vec<Cmd>) -> Streaming<BatchCommandsResponse> {
    let request_ids = (0..commands.len() as u64).collect();
    let requests = commands.into_iter().map(|cmd| Request { cmd: Some(cmd) }).collect();
    let message = tokio_stream::once(BatchCommandsRequest { requests, request_ids });
    wire.ask(client(wire).batch_commands(message)).unwrap().into_inner()
}

/// All replies of a stream, in the order of the requests.
fn replies(
    wire: &Wire,
    mut stream: Streaming<BatchCommandsResponse>,
) -> Result<Vec<Reply>, Status> {
    let mut all = Vec::new();
    while let Some(message) = wire.ask(stream.message())? {
        all.extend(message.request_ids.into_iter().zip(message.responses));
    }
    all.sort_by_key(|(id, _)| *id);
    Ok(all.into_iter().map(|(_, response)| response.cmd.unwrap()).collect())
}

fn put(context: &Context, number: usize, value_bytes: usize) -> Cmd {
    let (key, value) =
        (format!("row{number:03}").into(), Bytes::from(vec![number as u8; value_bytes]));
    Cmd::RawPut(RawPutRequest { context: Some(context.clone()), key, value, ..Default::default() })
}

/// A node that holds all rows, which came in one message; and a scan of them.
fn loaded() -> (Wire, RawScanRequest) {
    let wire = Wire::configured(SETTINGS);
    let context = wire.context(b"row");
    let puts = (0..ROWS).map(|number| put(&context, number, VALUE_BYTES)).collect();
    let done = vec![Reply::RawPut(RawPutResponse::default()); ROWS];
    assert_eq!(replies(&wire, send(&wire, puts)).unwrap(), done);
    let (context, start_key) = (Some(context), "row".into());
    (wire, RawScanRequest { context, start_key, limit: 10_240, ..Default::default() })
}

fn metric(wire: &mut Wire, name: &str) -> u64 {
    let (_, text) = http_get(&wire.cluster.node(0).flags().http, "/metrics").unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse().unwrap()
}

#[test]
fn large_messages_are_served_up_to_their_settings() {
    let (mut wire, scan) = loaded();
    let unary = wire.ask(client(&wire).raw_scan(scan.clone())).unwrap().into_inner();
    let is_whole = |(number, row): (usize, &cribwork_proto::kvrpcpb::KvPair)| {
        row.value == vec![number as u8; VALUE_BYTES]
    };
    assert!(unary.kvs.len() == ROWS && unary.kvs.iter().enumerate().all(is_whole));
    let batched = replies(&wire, send(&wire, vec![Cmd::RawScan(scan.clone()); 4])).unwrap();
    assert!(batched == vec![Reply::RawScan(unary); 4]);

    let context = scan.context.clone().unwrap();
    let puts = vec![put(&context, 200, VALUE_BYTES_MAX + 1), put(&context, 201, VALUE_BYTES_MAX)];
    let [Reply::RawPut(refused), Reply::RawPut(done)] =
        &replies(&wire, send(&wire, puts)).unwrap()[..]
    else {
        panic!("other replies")
    };
    assert!(refused.error.contains(&VALUE_BYTES_MAX.to_string()) && done.error.is_empty());
    let refused = wire.ask(client(&wire).raw_scan(scan)).unwrap().into_inner();
    assert!(refused.region_error.unwrap().message.contains("limits.answer-bytes-max"));

    let status =
        replies(&wire, send(&wire, vec![put(&context, 0, VALUE_BYTES_MAX); 6])).unwrap_err();
    assert!(
        status.code() == Code::OutOfRange && status.message().contains("limits.batch-bytes-max"),
        "{status}"
    );
    wire.lives();
}

#[test]
fn large_messages_that_arrive_together_wait_for_each_other() {
    let wire = Wire::start(1, 1);
    let (context, value) = (Some(wire.context(b"row")), Bytes::from(vec![7; 256 << 10]));
    let put = RawPutRequest { context, key: "row".into(), value, ..Default::default() };
    let mut calls = tokio::task::JoinSet::new();
    for connection in [client(&wire), client(&wire)] {
        for _ in 0..200 {
            let (mut connection, put) = (connection.clone(), put.clone());
            calls.spawn_on(async move { connection.raw_put(put).await }, wire.runtime.handle());
        }
    }
    while let Some(call) = wire.ask(calls.join_next()) {
        // The store may be too busy for a put, but it has received each one.
        assert!(call.unwrap().unwrap().into_inner().error.is_empty());
    }
}

#[test]
fn a_client_that_does_not_read_is_disconnected_when_others_need_the_memory() {
    let (mut wire, scan) = loaded();
    let unread = send(&wire, vec![Cmd::RawScan(scan.clone()); 3]);
    wait_until("its reads wait for memory", ANSWER_LIMIT, || {
        let waits = metric(&mut wire, "cribwork_kv_answer_waits_total");
        if waits > 0 { Ok(()) } else { Err("none does".to_owned()) }
    });
    wire.put_and_get(b"point", b"is served meanwhile");
    wait_until("another client's scan is served", 3 * ANSWER_LIMIT, || {
        assert!(metric(&mut wire, "cribwork_kv_answer_bytes") <= 48 << 20);
        let answer = wire.ask(client(&wire).raw_scan(scan.clone())).unwrap().into_inner();
        if answer.kvs.len() == ROWS { Ok(()) } else { Err(format!("{:?}", answer.region_error)) }
    });
    assert_eq!(metric(&mut wire, "cribwork_kv_stalled_clients_total"), 1);
    assert!(replies(&wire, unread).is_err(), "its stream does not end as if all were well");
    wait_until("all memory is free again", ANSWER_LIMIT, || {
        match metric(&mut wire, "cribwork_kv_answer_bytes") {
            0 => Ok(()),
            bytes => Err(format!("{bytes} bytes are held")),
        }
    });
}
