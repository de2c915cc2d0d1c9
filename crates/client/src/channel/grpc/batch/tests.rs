//! Tests of the batch stream without a network: each test reads the batcher's messages and delivers responses itself.

use bytes::Bytes;
use cribwork_proto::kvrpcpb;
use cribwork_proto::tikvpb::batch_commands_response::Response;
use futures::{FutureExt, StreamExt, join};

use super::*;

fn get(key: &'static str) -> Command {
    let key = Bytes::from_static(key.as_bytes());
    Command::RawGet(kvrpcpb::RawGetRequest { key, ..Default::default() })
}

fn value(value: &'static str) -> Option<CommandResponse> {
    let value = Bytes::from_static(value.as_bytes());
    Some(CommandResponse::RawGet(kvrpcpb::RawGetResponse { value, ..Default::default() }))
}

#[tokio::test]
async fn queued_requests_share_a_message_and_responses_arrive_in_any_order() {
    let (stream, mut batcher) = BatchStream::new();
    let receiver = stream.receiver();
    let server = async {
        let batch = batcher.next().await.unwrap();
        assert_eq!(batch.request_ids, [1, 2]);
        assert_eq!(batch.requests[1].cmd, Some(get("b")));
        receiver.deliver(BatchCommandsResponse {
            responses: vec![Response { cmd: value("B") }, Response { cmd: value("A") }],
            request_ids: vec![2, 1],
            ..Default::default()
        });
    };
    let (a, b, ()) = join!(stream.call(get("a")), stream.call(get("b")), server);
    assert_eq!((a.ok(), b.ok()), (value("A"), value("B")));
    assert!(stream.pending.lock().waiters.is_empty());
}

#[tokio::test]
async fn closing_distinguishes_sent_from_unsent_requests() {
    let (stream, mut batcher) = BatchStream::new();
    let mut first = Box::pin(stream.call(get("a")));
    assert!(first.as_mut().now_or_never().is_none());
    assert_eq!(batcher.next().await.unwrap().request_ids, [1]);
    let mut second = Box::pin(stream.call(get("b")));
    assert!(second.as_mut().now_or_never().is_none());
    stream.receiver().close("broken");
    assert_eq!(first.await, Err(ChannelError::Unknown("broken".into())));
    assert_eq!(second.await, Err(ChannelError::Unsent("broken".into())));
    assert_eq!(stream.call(get("c")).await, Err(ChannelError::Unsent("broken".into())));
}

#[tokio::test]
async fn a_request_cancelled_while_queued_is_not_sent() {
    let (stream, mut batcher) = BatchStream::new();
    let mut first = Box::pin(stream.call(get("a")));
    assert!(first.as_mut().now_or_never().is_none());
    drop(first);
    let mut second = Box::pin(stream.call(get("b")));
    assert!(second.as_mut().now_or_never().is_none());
    let batch = batcher.next().await.unwrap();
    assert_eq!((batch.request_ids, batch.requests.len()), (vec![2], 1));
}

#[tokio::test]
async fn large_requests_do_not_share_a_message() {
    let (stream, mut batcher) = BatchStream::new();
    let put = || {
        let value = Bytes::from(vec![0; BATCH_BYTES_MAX]);
        Command::RawPut(kvrpcpb::RawPutRequest { value, ..Default::default() })
    };
    let mut calls = [Box::pin(stream.call(put())), Box::pin(stream.call(put()))];
    for call in &mut calls {
        assert!(call.as_mut().now_or_never().is_none());
    }
    assert_eq!(batcher.next().await.unwrap().request_ids, [1]);
    assert_eq!(batcher.next().await.unwrap().request_ids, [2]);
}

#[tokio::test]
async fn too_many_pending_requests_are_refused() {
    // Tokio's budget would make queues look full to a task that never waits.
    tokio::task::unconstrained(async {
        let (stream, mut batcher) = BatchStream::new();
        let mut calls = Vec::new();
        while calls.len() < PENDING_MAX {
            let mut call = Box::pin(stream.call(get("a")));
            assert!(call.as_mut().now_or_never().is_none());
            calls.push(call);
            if calls.len() % BATCH_MAX == 0 {
                batcher.next().await.unwrap();
            }
        }
        assert_eq!(stream.call(get("a")).await, Err(ChannelError::Full(PENDING_MAX)));
    })
    .await;
}

#[tokio::test]
async fn the_stream_ends_with_its_handle() {
    let (stream, mut batcher) = BatchStream::new();
    drop(stream);
    assert!(batcher.next().await.is_none());
}

#[tokio::test]
async fn a_lone_request_is_sent_after_one_yield() {
    let (stream, mut batcher) = BatchStream::new();
    let mut call = Box::pin(stream.call(get("a")));
    assert!(call.as_mut().now_or_never().is_none());
    assert!(batcher.next().now_or_never().is_none(), "others may be about to join it");
    assert_eq!(batcher.next().now_or_never().flatten().unwrap().request_ids, [1]);
}

#[tokio::test]
async fn after_a_response_that_is_too_large_only_scans_are_refused() {
    let (stream, mut batcher) = BatchStream::new();
    let scan = Command::RawScan(kvrpcpb::RawScanRequest { limit: 2, ..Default::default() });
    let server = async {
        assert_eq!(batcher.next().await.unwrap().request_ids, [1, 2]);
        stream.receiver().close_too_large("large");
    };
    let (scan, put, ()) =
        join!(stream.call(scan), stream.call(Command::RawPut(Default::default())), server);
    assert!(crate::ClientError::from_channel("scan", scan.unwrap_err()).is_response_too_large());
    assert_eq!(put, Err(ChannelError::Unknown("large".into())));
}
