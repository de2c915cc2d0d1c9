//! Memory quota for partly received gRPC messages, over all connections.
//!
//! ```text
//!  HTTP/2 stream --> MeteredBody --> tonic, which buffers a message until it is complete
//!                       | bytes received so far, unless the message is small
//!                       v
//!                    InboundQuota: over the limit, the oldest incomplete message is evicted
//! ```
//!
//! A client could announce a message of many megabytes, send most of it and then stall, on thousands of streams at
//! once, and tonic would buffer all of it. This module counts those bytes and rejects the oldest message when the quota
//! is exceeded. A well-behaved client completes a message quickly, so its messages are never the oldest for long.
//!
//! Large `BatchCommands` messages have their own quota, `limits.batch-bytes-max`, so that they do not evict other
//! requests. They count with their announced length, because that much is allocated for them. Calls between nodes also
//! have their own quota, so that clients cannot evict them.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use cribwork_kv::gateway::BATCH_PATH;
use cribwork_rpc::connection_limiter::OpenRequest;
use cribwork_transport::PeerAddress;
use http::Request;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::Status;
use tonic::body::Body;

use crate::security::Session;
use crate::security::policy::Credentials;

/// Quota for clients, and separately for peers. It fits one message of maximum size and many of typical size.
const UNFINISHED_BYTES_MAX: usize = 24 << 20;
/// Messages up to this size are not counted. Most arrive in one piece, and the limit on open requests bounds the rest.
const SMALL_BYTES: usize = 4 * 1024;
/// A `BatchCommands` message over this size counts as large.
const LARGE_BYTES: usize = 1 << 20;
/// Size of gRPC's message prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;
const EVICTED: &str = "too many unfinished messages: this one was the oldest";
const TOO_MANY_OPEN: &str = "too many open requests on this connection";

/// The error for a message of `bytes` bytes, as Go's gRPC servers report it.
pub(crate) fn message_too_large(bytes: usize, max: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {max})"
    ))
}

/// True for the path of a call that nodes make to each other.
pub(super) fn is_peer_call(path: &str) -> bool {
    let service = path.strip_prefix("/cribwork.").and_then(|rest| rest.split_once('/'));
    matches!(
        service,
        Some((
            "peer.Peer" | "peer.Tunnels" | "admin.Node" | "lineage.Lineage" | "monitor.Monitor",
            _
        ))
    )
}

/// Describes the connection that a request arrived on. tonic attaches it to every request.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    pub(crate) address: PeerAddress,
    pub(crate) session: Arc<Session>,
}

/// The quotas for incomplete messages of all connections.
pub(crate) struct InboundQuota {
    ordinary: Arc<Pool>,
    large_batches: Arc<Pool>,
    peers: Arc<Pool>,
    /// A message that announces more bytes is refused.
    message_bytes_max: usize,
}

/// Incomplete messages that share one quota.
struct Pool {
    bytes_max: usize,
    unfinished: Mutex<Unfinished>,
}

#[derive(Default)]
struct Unfinished {
    next: u64,
    bytes: usize,
    /// Size and eviction signal of each message, oldest first.
    messages: BTreeMap<u64, (usize, CancellationToken)>,
}

impl InboundQuota {
    pub(crate) fn new(batch_bytes_max: usize) -> Self {
        Self {
            ordinary: Pool::new(UNFINISHED_BYTES_MAX),
            large_batches: Pool::new(batch_bytes_max),
            peers: Pool::new(UNFINISHED_BYTES_MAX),
            message_bytes_max: usize::MAX,
        }
    }

    /// The quota of a port that has no batches, and refuses larger messages with [`message_too_large`].
    pub(crate) fn with_message_limit(message_bytes_max: usize) -> Self {
        Self { message_bytes_max, ..Self::new(0) }
    }

    /// A share of the clients' quota, for the incomplete messages of a body that is not gRPC.
    pub(crate) fn share(&self) -> QuotaShare {
        QuotaShare { pool: self.ordinary.clone(), reservation: None }
    }

    /// As [`Self::meter`], for the body of an ordinary client's request on `session`.
    pub(crate) fn meter_client(self: &Arc<Self>, session: &Session, body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let open = session.permit.open_request();
        Body::new(MeteredBody {
            body,
            framing: Framing::default(),
            reservation: None,
            quota: self.clone(),
            is_batch: false,
            is_peer: false,
            refused: open.is_none().then(|| Status::resource_exhausted(TOO_MANY_OPEN)),
            _open: open,
        })
    }

    /// Wraps the request's body, so that its incomplete messages count against the quota.
    pub(crate) fn meter(self: &Arc<Self>, mut request: Request<Body>) -> Request<Body> {
        let connection = request.extensions_mut().remove::<ConnectionInfo>();
        let is_peer = is_peer_call(request.uri().path());
        if let Some(connection) = &connection {
            if is_peer && connection.session.credentials() != Credentials::User {
                connection.session.permit.mark_as_peer();
            }
            request.extensions_mut().insert(connection.address);
            request.extensions_mut().insert(connection.session.permit.clone());
        }
        if request.body().is_end_stream() {
            return request;
        }
        let (refused, open) = match connection {
            None => (None, None),
            Some(connection) => match connection.session.permit.open_request() {
                None => (Some(Status::resource_exhausted(TOO_MANY_OPEN)), None),
                open => (None, open),
            },
        };
        let is_batch = request.uri().path() == BATCH_PATH;
        request.map(|body| {
            Body::new(MeteredBody {
                body,
                framing: Framing::default(),
                reservation: None,
                quota: self.clone(),
                is_batch,
                is_peer,
                refused,
                _open: open,
            })
        })
    }
}

impl Pool {
    fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, unfinished: Mutex::default() })
    }

    fn begin(self: &Arc<Self>) -> Reservation {
        let evict = CancellationToken::new();
        let mut unfinished = self.unfinished.lock();
        unfinished.next += 1;
        let number = unfinished.next;
        unfinished.messages.insert(number, (0, evict.clone()));
        let evicted = Box::pin(evict.cancelled_owned());
        Reservation { pool: self.clone(), number, evicted }
    }

    /// Records that message `number` has grown to `bytes`, and evicts the oldest messages while over the quota.
    fn set(&self, number: u64, bytes: usize) {
        let mut unfinished = self.unfinished.lock();
        let Some((reservation, _)) = unfinished.messages.get_mut(&number) else { return };
        let before = std::mem::replace(reservation, bytes);
        unfinished.bytes = unfinished.bytes - before + bytes;
        while unfinished.bytes > self.bytes_max {
            let Some((_, (bytes, evict))) = unfinished.messages.pop_first() else { return };
            unfinished.bytes -= bytes;
            evict.cancel();
        }
    }

    fn end(&self, number: u64) {
        let mut unfinished = self.unfinished.lock();
        if let Some((bytes, _)) = unfinished.messages.remove(&number) {
            unfinished.bytes -= bytes;
        }
    }
}

/// One incomplete message's share of a quota. Dropping it releases the share.
struct Reservation {
    pool: Arc<Pool>,
    number: u64,
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.pool.end(self.number);
    }
}

/// Counts the incomplete messages of one body, one after the other.
pub(crate) struct QuotaShare {
    pool: Arc<Pool>,
    reservation: Option<Reservation>,
}

impl QuotaShare {
    /// Records that `bytes` of the current message have been received; 0 once it is complete.
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes <= SMALL_BYTES {
            self.reservation = None;
            return;
        }
        let reservation = self.reservation.get_or_insert_with(|| self.pool.begin());
        self.pool.set(reservation.number, bytes);
    }

    /// Completes, with the error for the client, if the current message is evicted.
    pub(crate) async fn evicted(&mut self) -> Status {
        match &mut self.reservation {
            Some(reservation) => reservation.evicted.as_mut().await,
            None => std::future::pending().await,
        }
        Status::resource_exhausted(EVICTED)
    }
}

/// Tracks gRPC message boundaries in a byte stream, without buffering the messages.
#[derive(Default)]
struct Framing {
    prefix: Vec<u8>,
    /// Bytes still missing from the current message, once its prefix is complete.
    left: Option<usize>,
    /// Bytes of the current message received so far.
    held: usize,
    /// Number of complete messages.
    finished: u64,
}

impl Framing {
    /// Consumes `bytes`, and returns how much of the last, incomplete message has been received.
    fn take(&mut self, mut bytes: &[u8]) -> usize {
        while !bytes.is_empty() {
            let Some(left) = self.left else {
                let count = (PREFIX_BYTES - self.prefix.len()).min(bytes.len());
                self.prefix.extend_from_slice(&bytes[..count]);
                bytes.advance(count);
                self.held += count;
                if let [_, a, b, c, d] = self.prefix[..] {
                    self.left = Some(u32::from_be_bytes([a, b, c, d]) as usize);
                    self.prefix.clear();
                    self.finish_if_complete();
                }
                continue;
            };
            let count = left.min(bytes.len());
            bytes.advance(count);
            self.held += count;
            self.left = Some(left - count);
            self.finish_if_complete();
        }
        self.held
    }

    fn finish_if_complete(&mut self) {
        if self.left == Some(0) {
            self.left = None;
            self.held = 0;
            self.finished += 1;
        }
    }
}

/// A request body that counts its incomplete message against a quota.
struct MeteredBody {
    body: Body,
    framing: Framing,
    reservation: Option<Reservation>,
    quota: Arc<InboundQuota>,
    is_batch: bool,
    is_peer: bool,
    /// If set, the body fails with this status at the next poll, so the service buffers nothing for it.
    refused: Option<Status>,
    _open: Option<OpenRequest>,
}

impl MeteredBody {
    fn take(&mut self, bytes: &[u8]) {
        let finished = self.framing.finished;
        let held = self.framing.take(bytes);
        if self.framing.finished != finished {
            self.reservation = None;
        }
        let announced = self.framing.left.map_or(0, |left| held + left - PREFIX_BYTES);
        if announced > self.quota.message_bytes_max {
            self.refused = Some(message_too_large(announced, self.quota.message_bytes_max));
            return;
        }
        let large_batches = &self.quota.large_batches;
        // A message over the size limit is rejected immediately, and must not evict others first.
        let is_large =
            self.is_batch && (LARGE_BYTES..=large_batches.bytes_max).contains(&announced);
        let (pool, bytes) = match is_large {
            true => (large_batches, announced),
            false if self.is_peer => (&self.quota.peers, held),
            false => (&self.quota.ordinary, held),
        };
        if bytes > SMALL_BYTES {
            let reservation = self.reservation.get_or_insert_with(|| pool.begin());
            pool.set(reservation.number, bytes);
        }
    }
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.refused {
            Some(_) => Poll::Pending,
            None => Pin::new(&mut self.body).poll_frame(context),
        };
        if let Poll::Ready(Some(Ok(frame))) = &frame
            && let Some(bytes) = frame.data_ref()
        {
            self.take(bytes);
        }
        let evicted = self.reservation.as_mut().map(|reservation| reservation.evicted.as_mut());
        if evicted.is_some_and(|evicted| evicted.poll(context).is_ready()) {
            self.refused = Some(Status::resource_exhausted(EVICTED));
        }
        if let Some(status) = self.refused.take() {
            self.reservation = None;
            self.body = Body::empty();
            return Poll::Ready(Some(Err(status)));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    /// A body that yields one piece of a message and then stalls.
    struct Stalled(Option<Bytes>);

    impl http_body::Body for Stalled {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
        }
    }

    #[test]
    fn incomplete_client_messages_do_not_evict_a_peer() {
        let quota = Arc::new(InboundQuota::new(UNFINISHED_BYTES_MAX));
        let piece = Bytes::from(message(2 << 20)).slice(..1 << 20);
        let is_refused = |body: &mut Body| {
            let context = &mut Context::from_waker(std::task::Waker::noop());
            matches!(Pin::new(body).poll_frame(context), Poll::Ready(Some(Err(_))))
        };
        let begin = |path: &str| {
            let request = Request::post(path).body(Body::new(Stalled(Some(piece.clone()))));
            let mut body = quota.meter(request.unwrap()).into_body();
            assert!(!is_refused(&mut body));
            body
        };
        let mut peer = begin("/cribwork.peer.Peer/Deliver");
        let mut clients: Vec<Body> = (0..40).map(|_| begin("/tikvpb.Tikv/RawPut")).collect();
        assert!(is_refused(&mut clients[0]) && !is_refused(&mut peer));
    }

    #[test]
    fn a_message_over_the_limit_is_refused_at_its_prefix() {
        let quota = Arc::new(InboundQuota::with_message_limit(100));
        let refusal = |length: usize| {
            let prefix = Bytes::from(message(length)).slice(..PREFIX_BYTES);
            let mut body = quota.meter(Request::new(Body::new(Stalled(Some(prefix))))).into_body();
            let context = &mut Context::from_waker(std::task::Waker::noop());
            match Pin::new(&mut body).poll_frame(context) {
                Poll::Ready(Some(Err(status))) => Some(status.code()),
                _ => None,
            }
        };
        assert_eq!((refusal(100), refusal(101)), (None, Some(tonic::Code::ResourceExhausted)));
    }

    #[test]
    fn a_share_counts_until_its_message_is_complete() {
        use futures::FutureExt;

        let quota = InboundQuota::new(0);
        let [mut complete, mut stalled, mut newest] = [(); 3].map(|()| quota.share());
        complete.set(UNFINISHED_BYTES_MAX);
        complete.set(0);
        stalled.set(UNFINISHED_BYTES_MAX);
        assert!(stalled.evicted().now_or_never().is_none());
        newest.set(SMALL_BYTES + 1);
        let evicted =
            [complete, stalled, newest].map(|mut it| it.evicted().now_or_never().is_some());
        assert_eq!(evicted, [false, true, false]);
    }

    #[test]
    fn the_oldest_message_is_evicted() {
        let quota = Pool::new(UNFINISHED_BYTES_MAX);
        let half = UNFINISHED_BYTES_MAX / 2;
        let evicted = |message: &Reservation| {
            let unfinished = message.pool.unfinished.lock();
            !unfinished.messages.contains_key(&message.number)
        };
        let [first, second, third] = [(); 3].map(|()| quota.begin());
        quota.set(second.number, half);
        quota.set(first.number, half);
        assert!(!evicted(&first) && !evicted(&second));
        quota.set(third.number, 1);
        assert!(evicted(&first) && !evicted(&second) && !evicted(&third));
        // An evicted message no longer counts, even if it keeps growing.
        quota.set(first.number, 2 * half);
        drop(first);
        assert_eq!(quota.unfinished.lock().bytes, half + 1);
        drop((second, third));
        assert_eq!(quota.unfinished.lock().bytes, 0);
    }
}
