//! The receiving side: the gRPC service that accepts peers' streams.
//!
//! Polling the ack stream reads the frame stream. There is no extra task, and a peer that does not read its acks gets
//! no more frames read.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::peer::peer_server::Peer;
use cribwork_proto::cribwork::peer::{Ack, Frame};
use cribwork_types::BoxFuture;
use cribwork_types::quirk::{Quirk, strikes};
use futures::Stream;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status, Streaming};

use crate::fragment::{ACCEPTS_FRAGMENTS, Reassembly};
use crate::frame;
use crate::handshake::{Hello, Refusal, read_greeting};
use crate::inbound::Slot;
use crate::link::Links;
use crate::options::{ACK_BYTES_MAX, ACK_FRAMES_MAX, MEASURE_PERIOD, MESSAGE_OVERHEAD_BYTES};
use crate::shared::Shared;

/// A connection's remote address. A server that does not use plain TCP connections provides it as connect info.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerAddress(pub SocketAddr);

/// Accepts peers' streams. Created by [`crate::Transport::service`].
pub struct PeerService {
    links: Arc<Links>,
    shared: Arc<Shared>,
}

impl PeerService {
    pub(crate) fn new(shared: Arc<Shared>, links: Arc<Links>) -> Self {
        Self { links, shared }
    }

    async fn admit(
        &self,
        metadata: &MetadataMap,
        address: Option<SocketAddr>,
    ) -> Result<Arc<Slot>, Status> {
        let refuse = |refusal: Refusal| {
            self.shared.record_refusal(refusal, address);
            refusal.status()
        };
        let hello = Hello::read(metadata).map_err(refuse)?;
        hello.check(self.shared.identity).map_err(refuse)?;
        if let Some(admission) = self.shared.admission.get() {
            // Before the stream takes a slot, so that a denied caller does not displace the store's open stream.
            let greeting = read_greeting(metadata).map_err(refuse)?;
            admission.admit(hello.from, greeting).await.map_err(|denial| {
                let code = refuse(Refusal::Denied { from: hello.from }).code();
                Status::with_details(code, denial.reason, denial.details)
            })?;
        }
        self.shared.inbound.admit(&hello).map_err(refuse)
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type DeliverStream = Pin<Box<dyn Stream<Item = Result<Ack, Status>> + Send>>;

    async fn deliver(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::DeliverStream>, Status> {
        let address = request.extensions().get::<PeerAddress>().map(|address| address.0);
        let address = address.or(request.remote_addr());
        let (metadata, _, frames) = request.into_parts();
        let slot = self.admit(&metadata, address).await?;
        self.shared.handler.on_accepted(slot.from);
        self.links.retry_now(slot.from);
        let receiver = Receiver {
            shared: Arc::clone(&self.shared),
            slot,
            frames,
            reassembly: Reassembly::default(),
            received: 0,
            unacked_frames: 0,
            unacked_bytes: 0,
            ack_due: None,
            measure_at: Duration::ZERO,
        };
        let acks: Self::DeliverStream =
            Box::pin(futures::stream::unfold(Some(receiver), |receiver| async {
                let mut receiver = receiver?;
                match receiver.next_ack().await {
                    Ok(ack) => ack.map(|ack| (Ok(ack), Some(receiver))),
                    Err(status) => Some((Err(status), None)),
                }
            }));
        let mut response = Response::new(acks);
        response.metadata_mut().insert(ACCEPTS_FRAGMENTS, MetadataValue::from_static("1"));
        Ok(response)
    }
}

/// One inbound stream.
struct Receiver {
    shared: Arc<Shared>,
    slot: Arc<Slot>,
    frames: Streaming<Frame>,
    reassembly: Reassembly,
    /// Sequence number of the last delivered frame.
    received: u64,
    unacked_frames: usize,
    unacked_bytes: usize,
    /// The delayed-ack timer, set while a frame is unacknowledged.
    ack_due: Option<BoxFuture<()>>,
    /// From then on, the next frame is acknowledged at once.
    measure_at: Duration,
}

impl Receiver {
    /// Delivers frames until an ack is due: after a few frames, or shortly after the first unacknowledged one. One ack
    /// per frame would double the packets on a quiet link. Returns `None` when the peer has closed the stream.
    async fn next_ack(&mut self) -> Result<Option<Ack>, Status> {
        loop {
            let next = tokio::select! {
                biased;
                () = self.slot.stopped() => return Err(superseded()),
                next = self.frames.message() => next,
                () = due(&mut self.ack_due) => return Ok(Some(self.ack())),
            };
            // A closed or broken stream has no reader for an ack.
            let Ok(Some(frame)) = next else {
                return Ok(None);
            };
            self.take(frame)?;
            let options = &self.shared.options;
            let bytes_max = options.window_bytes_max.min(options.window_bulk_bytes_max);
            if self.shared.runtime.now() >= self.measure_at
                || self.unacked_frames >= ACK_FRAMES_MAX.min(options.window_frames_max.div_ceil(2))
                || self.unacked_bytes >= ACK_BYTES_MAX.min(bytes_max / 2)
            {
                return Ok(Some(self.ack()));
            }
            if self.ack_due.is_none() {
                self.ack_due = Some(self.shared.runtime.sleep(options.ack_delay_max));
            }
        }
    }

    fn ack(&mut self) -> Ack {
        self.unacked_frames = 0;
        self.unacked_bytes = 0;
        self.ack_due = None;
        self.measure_at = self.shared.runtime.now() + MEASURE_PERIOD;
        Ack { sequence: self.received }
    }

    fn take(&mut self, frame: Frame) -> Result<(), Status> {
        let (from, begun) = (self.slot.from, self.shared.runtime.now());
        if strikes(Quirk::BreakStream) {
            return Err(Status::unavailable("the simulator broke the stream"));
        }
        let bytes: usize =
            frame.messages.iter().map(|it| it.payload.len() + MESSAGE_OVERHEAD_BYTES).sum();
        let decoded = frame::decode(frame, self.received + 1, &mut self.reassembly);
        let mut messages = decoded.map_err(|error| {
            tracing::error!(peer = %from, %error, "closing the peer's stream");
            Status::invalid_argument(error.to_string())
        })?;
        messages.retain(|_| !strikes(Quirk::LoseMessage));
        let metrics = &self.shared.metrics;
        metrics.frames_received.inc();
        metrics.messages_received.inc_by(messages.len() as u64);
        metrics.bytes_received.inc_by(bytes as u64);
        let handler = &self.shared.handler;
        let deliver = || messages.into_iter().for_each(|message| handler.on_message(from, message));
        self.slot.if_live(deliver).ok_or_else(superseded)?;
        metrics
            .receive_busy_seconds
            .inc_by(self.shared.runtime.now().saturating_sub(begun).as_secs_f64());
        self.received += 1;
        self.unacked_frames += 1;
        self.unacked_bytes += bytes;
        Ok(())
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.shared.inbound.remove(&self.slot);
    }
}

fn superseded() -> Status {
    Status::aborted("a newer stream took over, or the node is stopping")
}

async fn due(timer: &mut Option<BoxFuture<()>>) {
    match timer {
        Some(timer) => timer.await,
        None => std::future::pending().await,
    }
}
