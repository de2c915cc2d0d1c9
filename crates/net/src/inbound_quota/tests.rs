//! Messages wait for their memory, and only stalled senders lose it. The clock is paused.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cribwork_rpc::stream_windows::Windowed;
use cribwork_runtime::TokioRuntime;
use cribwork_types::RuntimeExt;
use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tonic::Code;

use super::pool::CONNECTION_BYTES_MAX;
use super::*;

const MIB: usize = 1 << 20;
const LIMITS: InboundLimits =
    InboundLimits { reserved: 24 * MIB, large_batches: 100 * MIB, unreserved: 64 * MIB };
const SECOND: Duration = Duration::from_secs(1);

fn message(length: usize) -> Vec<u8> {
    let prefix = [&[0][..], &(length as u32).to_be_bytes()].concat();
    [prefix, vec![7; length]].concat()
}

#[test]
fn framing_is_tracked_across_any_chunk_boundaries() {
    let stream = [message(3), message(0), message(300), message(1)].concat();
    for piece in [1, 2, 3, 7, 100, stream.len()] {
        let mut framing = Framing::default();
        let held: Vec<usize> = stream.chunks(piece).map(|bytes| framing.take(bytes)).collect();
        assert_eq!(held.last(), Some(&0), "pieces of {piece}: all messages are complete");
        assert!(held.iter().all(|held| *held < 305), "pieces of {piece}: {held:?}");
    }
    let mut framing = Framing::default();
    assert_eq!(framing.take(&stream[..8 + 5 + 5 + 100]), 105);
    assert_eq!(framing.take(&[0; 199]), 304);
    assert_eq!(framing.take(&[0; 1]), 0);
}

#[test]
fn only_the_services_between_nodes_count_as_peers() {
    let peers = [
        "/cribwork.peer.Peer/Deliver",
        "/cribwork.admin.Node/X",
        "/cribwork.lineage.Lineage/X",
        "/cribwork.monitor.Monitor/Report",
    ];
    let clients = [
        "/cribwork.admin.Admin/Status",
        "/cribwork.txn.Txn/Refresh",
        "/cribwork.new.New/X",
        BATCH_PATH,
        "/",
    ];
    assert!(peers.into_iter().all(is_peer_call) && !clients.into_iter().any(is_peer_call));
}

struct Port {
    quota: Arc<InboundQuota>,
    runtime: Arc<dyn Runtime>,
    total: InboundBytes,
}

impl Port {
    fn new() -> Self {
        let runtime: Arc<dyn Runtime> =
            Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        let total = InboundBytes::new(LIMITS, &runtime);
        let quota = Arc::new(InboundQuota::with_message_limit(16 * MIB, &total));
        Self { quota, runtime, total }
    }

    /// A message of `length` bytes that has begun to arrive on `connection`.
    fn begin(&self, kind: Kind, connection: &Arc<StreamWindows>, length: usize) -> Meter {
        let mut meter =
            Meter::new(self.quota.clone(), kind, connection.clone(), &mut HeaderMap::new());
        meter.enter(length);
        meter
    }

    /// The same for a client, on a connection of its own.
    fn begin_alone(&self, length: usize) -> Meter {
        self.begin(Kind::Client, &Arc::default(), length)
    }

    /// Lets `waiter` wait for up to `seconds`, while `sender` sends `rate` bytes in each. True if its turn has come.
    async fn waits(
        &self,
        waiter: &mut Meter,
        seconds: u32,
        sender: &mut Meter,
        rate: usize,
    ) -> bool {
        for _ in 0..seconds {
            if let Ok(result) = self.runtime.timeout(SECOND, turn(waiter)).await {
                return result.is_ok();
            }
            sender.count(rate);
            state(sender);
        }
        false
    }
}

async fn turn(meter: &mut Meter) -> Result<(), Status> {
    poll_fn(|context| meter.poll_readable(context, 0, 0)).await
}

#[derive(Debug, PartialEq)]
enum State {
    Waiting,
    Arriving,
    Evicted,
}

fn state(meter: &mut Meter) -> State {
    match turn(meter).now_or_never() {
        None => State::Waiting,
        Some(Ok(())) => State::Arriving,
        Some(Err(_)) => State::Evicted,
    }
}

fn metered(meter: Meter, body: Body) -> MeteredBody {
    MeteredBody { body, framing: Framing::default(), meter, refused: None, _open: None }
}

#[tokio::test(start_paused = true)]
async fn a_message_that_does_not_fit_waits_and_delays_no_peer_and_no_short_message() {
    let port = Port::new();
    let [mut first, mut second, mut third, mut short] =
        [16 * MIB, 16 * MIB, MIB, NARROW_BYTES].map(|length| port.begin_alone(length));
    let mut peer = port.begin(Kind::Peer, &Arc::default(), 16 * MIB);
    for meter in [&mut first, &mut short, &mut peer] {
        assert_eq!(state(meter), State::Arriving);
    }
    assert_eq!([state(&mut second), state(&mut third)], [State::Waiting, State::Waiting]);
    assert_eq!(port.total.get(), 32 * MIB + 3 * NARROW_BYTES);
    first.release();
    assert_eq!([state(&mut second), state(&mut third)], [State::Arriving, State::Arriving]);
    drop((second, third, short, peer));
    assert_eq!(port.total.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_slow_sender_keeps_its_place_and_a_silent_or_trickling_one_loses_it() {
    for (rate, keeps) in [(32 << 10, true), (100, false), (0, false)] {
        let port = Port::new();
        let mut sender = port.begin_alone(16 * MIB);
        port.runtime.sleep(3600 * SECOND).await;
        assert_eq!(state(&mut sender), State::Arriving, "nobody waits");
        let mut waiter = port.begin_alone(16 * MIB);
        let seconds = if keeps { 400 } else { 20 };
        assert_eq!(port.waits(&mut waiter, seconds, &mut sender, rate).await, !keeps, "{rate}");
        assert_eq!(state(&mut sender) == State::Arriving, keeps, "{rate}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_message_loses_its_place_although_its_connection_is_busy() {
    let (port, connection) = (Port::new(), Arc::default());
    let [mut stalled, mut busy] =
        [7 * MIB, MIB].map(|length| port.begin(Kind::Client, &connection, length));
    let mut waiter = port.begin_alone(20 * MIB);
    assert!(!port.waits(&mut waiter, 60, &mut busy, 32 << 10).await);
    assert!(port.waits(&mut waiter, 400, &mut busy, 32 << 10).await);
    assert_eq!([state(&mut stalled), state(&mut busy)], [State::Evicted, State::Arriving]);
}

#[tokio::test(start_paused = true)]
async fn a_complete_message_keeps_its_memory_until_it_is_released() {
    let port = Port::new();
    let [mut complete, mut waiter] = [16 * MIB; 2].map(|length| port.begin_alone(length));
    complete.complete();
    assert!(!port.waits(&mut waiter, 400, &mut complete, 0).await);
    complete.release();
    assert_eq!(state(&mut waiter), State::Arriving);
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_too_many_messages_keeps_no_other_out() {
    let (port, connection) = (Port::new(), Arc::default());
    let mut crowd: Vec<_> = (0..2000).map(|_| port.begin(Kind::Client, &connection, MIB)).collect();
    let [mut large, mut waiter] = [16 * MIB, MIB].map(|length| port.begin_alone(length));
    assert!(port.total.get() <= LIMITS.reserved + LIMITS.unreserved);
    assert_eq!([state(&mut large), state(&mut waiter)], [State::Arriving, State::Waiting]);
    assert_eq!(
        [state(&mut crowd[1000]), state(&mut crowd[1999])],
        [State::Waiting, State::Evicted]
    );
    crowd[0].release();
    assert_eq!(state(&mut waiter), State::Arriving, "it passes the crowd's older messages");
}

#[tokio::test(start_paused = true)]
async fn all_ports_share_the_memory() {
    let port = Port::new();
    let quota = Arc::new(InboundQuota::new(&port.total));
    let other = Port { quota, runtime: port.runtime.clone(), total: port.total.clone() };
    let [first, mut second] = [&port, &other].map(|it| it.begin_alone(16 * MIB));
    assert_eq!(state(&mut second), State::Waiting);
    drop(first);
    assert_eq!(state(&mut second), State::Arriving);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_is_larger_than_its_pool_arrives_alone() {
    let port = Port::new();
    let [first, mut huge, mut last] =
        [MIB, 300 * MIB, MIB].map(|length| port.begin(Kind::Batch, &Arc::default(), length));
    assert_eq!(state(&mut huge), State::Waiting);
    drop(first);
    assert_eq!([state(&mut huge), state(&mut last)], [State::Arriving, State::Waiting]);
    assert_eq!(port.total.get(), 300 * MIB + NARROW_BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_wide_stream_is_not_evicted_while_there_is_memory_that_nobody_waits_for() {
    let port = Port::new();
    let pool = &port.total.large_batches;
    // Only one stream of a connection can be left unread, so the others may send their whole message.
    let wide = |length| pool.enter(1, length, length);
    let arrives = |place: &mut Place| {
        matches!(poll_fn(|context| place.poll_turn(context)).now_or_never(), Some(Ok(())))
    };
    let mut places = [40 * MIB; 4].map(wide);
    assert_eq!(places.each_mut().map(arrives), [true, true, true, false]);
    assert_eq!(pool.bytes(), 120 * MIB);
    drop(places);

    let _held = [40 * MIB; 2].map(wide);
    let _waiter = pool.enter(2, 80 * MIB, NARROW_BYTES);
    assert!(!arrives(&mut wide(40 * MIB)), "it would pass another connection's message");
}

#[tokio::test(start_paused = true)]
async fn a_waiting_message_may_use_the_window_that_a_new_connection_renews() {
    let port = Port::new();
    let [_first, mut waiter] = [16 * MIB; 2].map(|length| port.begin_alone(length));
    waiter.narrow = Some(1);
    waiter.count(RENEWED_BYTES_MAX);
    assert_eq!(state(&mut waiter), State::Arriving);
    assert_eq!(port.total.get(), 16 * MIB + RENEWED_BYTES_MAX);
    waiter.count(1);
    assert_eq!(state(&mut waiter), State::Evicted);
}

#[tokio::test(start_paused = true)]
async fn a_message_over_the_limit_is_refused_at_its_prefix() {
    let port = Port::new();
    for (length, expected) in [(16 * MIB, None), (16 * MIB + 1, Some(Code::ResourceExhausted))] {
        let prefix = [&[0][..], &(length as u32).to_be_bytes()].concat();
        let meter =
            Meter::new(port.quota.clone(), Kind::Client, Arc::default(), &mut HeaderMap::new());
        let mut body = metered(meter, Body::new(axum::body::Body::from(prefix)));
        let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await.unwrap();
        assert_eq!(frame.err().map(|status| status.code()), expected);
    }
}

#[tokio::test]
async fn an_empty_frame_is_not_passed_on() {
    let port = Port::new();
    let meter = Meter::new(port.quota.clone(), Kind::Batch, Arc::default(), &mut HeaderMap::new());
    let frames = stream::iter([vec![], message(1), vec![]].map(Ok::<_, Infallible>));
    let mut body = metered(meter, Body::new(axum::body::Body::from_stream(frames)));
    let passed = stream::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
    let passed: Vec<_> = passed.map(|frame| frame.unwrap().into_data().unwrap()).collect().await;
    assert_eq!(passed, [message(1)], "a forwarded call would count against its connection");
}

/// Reads `body`, and notes the port's memory in `peak`. The response's status says whether all of it has arrived.
async fn receive(
    mut body: MeteredBody,
    peak: Arc<AtomicUsize>,
) -> Result<Response<Body>, Infallible> {
    while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        peak.fetch_max(body.meter.quota.pools.get(), Ordering::Relaxed);
    }
    let status: u16 = if body.framing.finished == 1 { 200 } else { 429 };
    Ok(Response::builder().status(status).body(Body::empty()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_interleaved_streams_arrive_in_little_memory() {
    const STREAMS: usize = 300;
    let (port, peak) = (Port::new(), Arc::new(AtomicUsize::new(0)));
    let windows = Arc::new(StreamWindows::default());
    let (near, far) = tokio::io::duplex(MIB);
    let far = TokioIo::new(Windowed::new(far, windows.clone()));
    let (quota, noted) = (port.quota.clone(), peak.clone());
    let service = hyper::service::service_fn(move |mut request: Request<hyper::body::Incoming>| {
        let meter = Meter::new(quota.clone(), Kind::Client, windows.clone(), request.headers_mut());
        receive(metered(meter, Body::new(request.into_body())), noted.clone())
    });
    let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    server
        .max_concurrent_streams(1024_u32)
        .initial_stream_window_size(4_u32 << 20)
        .initial_connection_window_size(8_u32 << 20);
    let serving = server.serve_connection(far, service);
    let connecting = hyper::client::conn::http2::handshake::<_, _, axum::body::Body>(
        TokioExecutor::new(),
        TokioIo::new(near),
    );
    let (client, connection) = connecting.await.unwrap();
    let bytes = Bytes::from(message(MIB / 2));
    let calls = (0..STREAMS).map(|_| {
        // Every call sends its first piece before any sends the rest.
        let first = stream::iter([bytes.slice(..32 << 10)]);
        let rest = bytes.slice(32 << 10..);
        let rest = port.runtime.sleep(SECOND).map(move |()| rest).into_stream();
        let body = axum::body::Body::from_stream(first.chain(rest).map(Ok::<Bytes, Infallible>));
        let (mut client, request) = (client.clone(), Request::post("http://node/").body(body));
        async move { client.send_request(request.unwrap()).await.unwrap().status().as_u16() }
    });
    let statuses = tokio::select! {
        statuses = join_all(calls) => statuses,
        ended = futures::future::join(serving, connection) => panic!("{ended:?}"),
        () = port.runtime.sleep(60 * SECOND) => panic!("the streams block each other"),
    };
    assert_eq!(statuses, [200; STREAMS]);
    let (peak, windows) = (peak.load(Ordering::Relaxed), STREAMS * NARROW_BYTES);
    assert!((windows..2 * CONNECTION_BYTES_MAX + windows).contains(&peak), "{peak}");
}
