//! Memory quota for partly received messages, over all connections.
//!
//! ```text
//!  HTTP/2 stream --> MeteredBody --> tonic, which buffers a message until it is complete
//!        ^              | the announced length, unless the message is small
//!        | window       v
//!        +---------- Meter --> Pool: the message reserves its length, or waits
//! ```
//!
//! A stream starts with a narrow window, and keeps it while its message waits. The node reads what that window lets
//! through, so waiting messages take nothing of the connection's window, and the other streams go on. A stream that
//! already has the wide window, or a body of HTTP/1.1, is not read while its message waits.
//!
//! All ports share the node's pools. Large `BatchCommands` messages have their own, so that other requests do not wait
//! for them. Calls between nodes also have their own, so that they never wait for clients.

mod pool;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use cribwork_config::InboundLimits;
use cribwork_kv::gateway::BATCH_PATH;
use cribwork_rpc::connection_limiter::OpenRequest;
use cribwork_rpc::stream_windows::{NARROW_BYTES, Pause, RENEWED_BYTES_MAX, StreamWindows};
use cribwork_security::Session;
use cribwork_security::policy::Credentials;
use cribwork_transport::PeerAddress;
use cribwork_types::Runtime;
use http::{HeaderMap, Request};
use http_body::{Body as _, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use self::pool::{Place, Pool};

/// Messages up to this size are not counted. Most arrive in one piece, and the limit on open requests bounds the rest.
const SMALL_BYTES: usize = 4 * 1024;
/// A `BatchCommands` message over this size counts as large.
const LARGE_BYTES: usize = 1 << 20;
/// Size of gRPC's message prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;
/// The most that padding adds to a frame. It takes of the window, but a body does not show it.
const PADDING_BYTES_MAX: usize = 256;
const WINDOW_EXCEEDED: &str = "the stream has exceeded its flow-control window";
const TOO_MANY_OPEN: &str = "too many open requests on this connection";

/// The error for a message of `bytes` bytes, as Go's gRPC servers report it.
pub fn message_too_large(bytes: usize, max: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {max})"
    ))
}

/// True for the path of a call that nodes make to each other.
pub fn is_peer_call(path: &str) -> bool {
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
pub struct ConnectionInfo {
    pub(crate) address: PeerAddress,
    pub session: Arc<Session>,
}

/// The memory of the incomplete messages on all ports of a node.
#[derive(Clone)]
pub struct InboundBytes {
    ordinary: Arc<Pool>,
    large_batches: Arc<Pool>,
    peers: Arc<Pool>,
}

impl InboundBytes {
    pub fn new(limits: InboundLimits, runtime: &Arc<dyn Runtime>) -> Self {
        let pool = |reserved_max| Pool::new(reserved_max, limits.unreserved, runtime.clone());
        Self {
            ordinary: pool(limits.reserved),
            large_batches: pool(limits.large_batches),
            peers: pool(limits.reserved),
        }
    }

    /// The memory that the messages have now, including the windows of those that wait.
    pub fn get(&self) -> usize {
        self.ordinary.bytes() + self.large_batches.bytes() + self.peers.bytes()
    }
}

/// Counts the incomplete messages of one port in the node's pools.
pub struct InboundQuota {
    pools: InboundBytes,
    /// A message that announces more bytes is refused.
    message_bytes_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Client,
    Batch,
    Peer,
}

impl InboundQuota {
    /// The quota of a port whose services refuse messages that are too large.
    pub fn new(pools: &InboundBytes) -> Self {
        Self::with_message_limit(usize::MAX, pools)
    }

    /// The quota of a port that refuses larger messages with [`message_too_large`].
    pub fn with_message_limit(message_bytes_max: usize, pools: &InboundBytes) -> Self {
        Self { pools: pools.clone(), message_bytes_max }
    }

    /// The meter for the body of a client's request with `headers` that is not gRPC.
    pub fn share(self: &Arc<Self>, session: &Session, headers: &mut HeaderMap) -> Meter {
        Meter::new(self.clone(), Kind::Client, session.windows.clone(), headers)
    }

    /// As [`Self::meter`], for an ordinary client's request on `session`.
    pub fn meter_client(
        self: &Arc<Self>,
        session: &Session,
        request: Request<Body>,
    ) -> Request<Body> {
        self.meter_as(Kind::Client, session, request)
    }

    /// Wraps the request's body, so that its incomplete messages count against the quota.
    pub fn meter(self: &Arc<Self>, mut request: Request<Body>) -> Request<Body> {
        let Some(connection) = request.extensions_mut().remove::<ConnectionInfo>() else {
            return request;
        };
        let kind = Kind::of(request.uri().path());
        if kind == Kind::Peer && connection.session.credentials() != Credentials::User {
            connection.session.permit.mark_as_peer();
        }
        request.extensions_mut().insert(connection.address);
        request.extensions_mut().insert(connection.session.permit.clone());
        self.meter_as(kind, &connection.session, request)
    }

    fn meter_as(
        self: &Arc<Self>,
        kind: Kind,
        session: &Session,
        mut request: Request<Body>,
    ) -> Request<Body> {
        if request.body().is_end_stream() {
            return request;
        }
        let meter = Meter::new(self.clone(), kind, session.windows.clone(), request.headers_mut());
        let open = session.permit.open_request();
        let refused = open.is_none().then(|| Status::resource_exhausted(TOO_MANY_OPEN));
        let framing = Framing::default();
        request.map(|body| Body::new(MeteredBody { body, framing, meter, refused, _open: open }))
    }
}

impl Kind {
    fn of(path: &str) -> Self {
        match is_peer_call(path) {
            true => Self::Peer,
            false if path == BATCH_PATH => Self::Batch,
            false => Self::Client,
        }
    }
}

/// Counts the incomplete messages of one body, one after the other, and widens its stream's window.
pub struct Meter {
    quota: Arc<InboundQuota>,
    kind: Kind,
    windows: Arc<StreamWindows>,
    /// The id of the stream, while its window is narrow.
    narrow: Option<u32>,
    received: usize,
    frames: usize,
    place: Option<Place>,
    pause: Option<Pause>,
}

impl Meter {
    fn new(
        quota: Arc<InboundQuota>,
        kind: Kind,
        windows: Arc<StreamWindows>,
        headers: &mut HeaderMap,
    ) -> Self {
        let narrow = windows.take_narrow(headers);
        Self { quota, kind, windows, narrow, received: 0, frames: 0, place: None, pause: None }
    }

    /// Records a frame of `bytes` bytes.
    pub fn count(&mut self, bytes: usize) {
        self.received += bytes;
        self.frames += 1;
        if let Some(place) = &mut self.place {
            place.count(bytes);
        }
    }

    /// Ready when the body may be read. Of its current message, which has at most `length` bytes, `held` have arrived.
    pub fn poll_readable(
        &mut self,
        context: &mut Context<'_>,
        held: usize,
        length: usize,
    ) -> Poll<Result<(), Status>> {
        if held > SMALL_BYTES && self.place.is_none() {
            self.enter(length);
        }
        match self.place.as_mut().map(|place| place.poll_turn(context)) {
            Some(Poll::Pending) if self.narrow.is_none() => return Poll::Pending,
            Some(Poll::Pending) if self.received <= NARROW_BYTES => return Poll::Ready(Ok(())),
            Some(Poll::Pending) if self.received <= RENEWED_BYTES_MAX => {
                if let Some(place) = &self.place {
                    place.set_window(RENEWED_BYTES_MAX);
                }
                return Poll::Ready(Ok(()));
            }
            Some(Poll::Pending) => {
                return Poll::Ready(Err(Status::resource_exhausted(WINDOW_EXCEEDED)));
            }
            Some(Poll::Ready(Err(status))) => {
                tracing::debug!(
                    node_bytes = self.quota.pools.get(),
                    "evicted an incomplete message"
                );
                return Poll::Ready(Err(status));
            }
            Some(Poll::Ready(Ok(()))) | None => self.pause = None,
        }
        // A peer measures its link by its first frames, which a narrow window would delay.
        let needs_more = self.kind == Kind::Peer
            || self.received + self.frames * PADDING_BYTES_MAX >= NARROW_BYTES / 2;
        if let Some(stream) = self.narrow.take_if(|_| needs_more) {
            self.windows.widen(stream);
        }
        Poll::Ready(Ok(()))
    }

    fn enter(&mut self, length: usize) {
        let wide = self.windows.wide_bytes();
        let window = if self.narrow.is_some() || wide == 0 {
            // The buffers of a connection that speaks HTTP/1.1 are no larger.
            NARROW_BYTES
        } else if length <= wide {
            wide
        } else {
            self.pause = self.windows.pause();
            if self.pause.is_some() { wide } else { length }
        };
        let pool = match self.kind {
            Kind::Peer => &self.quota.pools.peers,
            Kind::Batch if length >= LARGE_BYTES => &self.quota.pools.large_batches,
            Kind::Batch | Kind::Client => &self.quota.pools.ordinary,
        };
        self.place = Some(pool.enter(Arc::as_ptr(&self.windows).addr(), length, window));
    }

    /// Records that the current message has arrived. It counts until [`Self::release`].
    pub fn complete(&mut self) {
        if let Some(place) = &mut self.place {
            place.complete();
        }
    }

    /// Releases the memory of the current message.
    pub fn release(&mut self) {
        self.place = None;
        self.pause = None;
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

    /// The length of the current message with its prefix; 0 until the prefix is complete.
    fn length(&self) -> usize {
        self.left.map_or(0, |left| self.held + left)
    }

    fn finish_if_complete(&mut self) {
        if self.left == Some(0) {
            self.left = None;
            self.held = 0;
            self.finished += 1;
        }
    }
}

type NextFrame = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// A gRPC request's body that counts its incomplete message against a quota.
struct MeteredBody {
    body: Body,
    framing: Framing,
    meter: Meter,
    /// If set, the body fails with this status at the next poll, so the service buffers nothing for it.
    refused: Option<Status>,
    _open: Option<OpenRequest>,
}

impl MeteredBody {
    /// A message counts only once the service asks for more of it. So one that the service refuses by its prefix, or
    /// does not want yet, makes no other wait.
    fn poll_counted(&mut self, context: &mut Context<'_>) -> NextFrame {
        if let Some(status) = self.refused.take() {
            return Poll::Ready(Some(Err(status)));
        }
        let (held, length) = (self.framing.held, self.framing.length());
        if let Err(status) = ready!(self.meter.poll_readable(context, held, length)) {
            return Poll::Ready(Some(Err(status)));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(bytes) = frame.data_ref()
        {
            let finished = self.framing.finished;
            self.framing.take(bytes);
            self.meter.count(bytes.len());
            if self.framing.finished != finished {
                self.meter.release();
            }
            let announced = self.framing.length().saturating_sub(PREFIX_BYTES);
            let max = self.meter.quota.message_bytes_max;
            if announced > max {
                return Poll::Ready(Some(Err(message_too_large(announced, max))));
            }
        }
        Poll::Ready(frame)
    }
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        // A client may end its stream with an empty frame. A node that forwards the call would send that as a frame
        // of its own, and `h2` closes a connection after a hundred of those.
        let frame = loop {
            match ready!(self.poll_counted(context)) {
                Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                frame => break frame,
            }
        };
        if matches!(frame, Some(Err(_))) {
            self.meter.release();
            self.framing = Framing::default();
            self.body = Body::empty();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
