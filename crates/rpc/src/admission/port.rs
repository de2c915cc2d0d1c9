//! What a port does for every call: it reads the caller's deadline, and charges the response to the budget.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use http_body::{Body as _, Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use super::Permit;
use super::responses::{Charge, Held, Recipient, ResponseBudget, disconnect};
use super::sender::Sender;
use crate::connection_limiter::ConnectionPermit;

/// A frame up to this size is not charged: its HTTP/2 stream takes more memory.
pub const UNCHARGED_BYTES: usize = 4 << 10;
/// A larger frame is sent in pieces, which shows the budget that a slow client is still reading.
const PIECE_BYTES: usize = 256 << 10;

/// The time in the header `grpc-timeout`, if it is valid.
pub(super) fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

/// The permit of a request whose response takes long to send. Its service time ends when this is dropped. Otherwise
/// the window would admit more than the port can send, and responses would queue until their callers had left.
pub struct Sending(Permit);

impl From<Permit> for Sending {
    fn from(permit: Permit) -> Self {
        Self(permit)
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.release(true);
    }
}

/// Where the response to one call goes.
pub struct Destination {
    /// The node's budget.
    pub budget: Arc<ResponseBudget>,
    /// The caller.
    pub sender: Sender,
    /// Its connection.
    pub connection: Arc<ConnectionPermit>,
}

impl Destination {
    /// Wraps a future response, whose frames are then charged until the connection has written them.
    pub fn charging<F>(self, response: F) -> Charging<F> {
        Charging { response, to: Some(self) }
    }

    /// An `Arc<Held>` among the extensions of `response` covers the time until its first frame is encoded. An
    /// `Arc<Sending>` is kept until that frame is written.
    pub(super) fn charge(self, mut response: Response<Body>) -> Response<Body> {
        let extensions = response.extensions_mut();
        let (held, sending) = (extensions.remove(), extensions.remove());
        let is_json =
            response.headers().get(CONTENT_TYPE).is_some_and(|it| it == "application/json");
        let (to, recipient, rest) = (self, None, None);
        response.map(|body| match body.is_end_stream() {
            true => body,
            false => Body::new(ChargedBody { body, to, held, sending, is_json, recipient, rest }),
        })
    }
}

/// The future of [`Destination::charging`].
pub struct Charging<F> {
    response: F,
    to: Option<Destination>,
}

impl<E, F: Future<Output = Result<Response<Body>, E>> + Unpin> Future for Charging<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let response = ready!(Pin::new(&mut self.response).poll(context))?;
        Poll::Ready(Ok(match self.to.take() {
            Some(to) => to.charge(response),
            None => response,
        }))
    }
}

struct ChargedBody {
    body: Body,
    to: Destination,
    held: Option<Arc<Held>>,
    sending: Option<Arc<Sending>>,
    /// Its frames stay whole, because clients of etcd's gateway parse each HTTP chunk as one message.
    is_json: bool,
    /// Registered with the first frame that is charged.
    recipient: Option<Arc<Recipient>>,
    /// What is left of a large frame. All its memory stays in use until its last piece is sent.
    rest: Option<(Bytes, Charge)>,
}

struct LastPiece {
    bytes: Bytes,
    _sending: Arc<Sending>,
}

impl AsRef<[u8]> for LastPiece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ChargedBody {
    fn next_piece(&mut self, mut bytes: Bytes, mut charge: Charge) -> Bytes {
        if bytes.len() <= 2 * PIECE_BYTES || self.is_json {
            return match self.sending.take() {
                Some(_sending) => {
                    Bytes::from_owner(LastPiece { bytes: charge.attach(bytes), _sending })
                }
                None => charge.attach(bytes),
            };
        }
        let piece = charge.split(1).attach(bytes.split_to(PIECE_BYTES));
        self.rest = Some((bytes, charge));
        piece
    }

    fn begin_frame(&mut self, bytes: Bytes) -> Bytes {
        let Destination { budget, sender, connection } = &self.to;
        sender.count(0, bytes.len());
        if bytes.len() <= UNCHARGED_BYTES {
            return bytes;
        }
        let register = || budget.recipient(disconnect(Some(connection.clone())));
        let charge = self.recipient.get_or_insert_with(register).charge(bytes.len());
        self.next_piece(bytes, charge)
    }
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some((bytes, charge)) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(self.next_piece(bytes, charge)))));
        }
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        let next = next.map(|it| it.map(|frame| frame.map_data(|bytes| self.begin_frame(bytes))));
        self.held = None;
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_some() { SizeHint::default() } else { self.body.size_hint() }
    }
}
