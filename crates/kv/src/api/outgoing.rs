//! Encodes responses frame by frame.
//!
//! tonic encodes a message in one piece. For a scan of hundreds of megabytes that would double its memory and block the
//! thread. Here the rows are encoded a frame at a time, when the connection asks for more. Each frame stays charged to
//! the response budget until the connection has written it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use cribwork_proto::kvrpcpb::KvPair;
use cribwork_proto::tikvpb::BatchCommandsResponse;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_rpc::admission::Charge;
use http::HeaderMap;
use http_body::Frame;
use prost::Message;
use prost::encoding::{self, WireType, encode_key, encode_varint};
use tokio::sync::mpsc;
use tonic::Status;

use crate::request::response::KvResponse;

/// Bytes of rows after which a frame is full.
const FRAME_BYTES: usize = 256 << 10;
/// The field number of the rows, in every response that has them.
const ROWS_FIELD: u32 = 2;
/// The field number of `BatchCommandsResponse.responses`.
const RESPONSES_FIELD: u32 = 1;
/// What precedes a message in gRPC: a compression flag, and the length in four bytes.
pub(crate) const PREFIX_BYTES: usize = 5;

/// A message of a batch stream, and its memory.
pub(crate) type Charged = (BatchCommandsResponse, Charge);

/// One gRPC message, encoded as it is sent.
pub(crate) struct Outgoing {
    /// Everything before the rows, until it is sent.
    head: Vec<u8>,
    rows: std::vec::IntoIter<KvPair>,
    /// What is encoded and not yet sent.
    encoded: Bytes,
    charge: Charge,
}

/// The start of a message that consists of `head`, followed by `more` bytes.
fn begin(head: &impl Message, more: usize) -> Vec<u8> {
    let length = head.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.push(0);
    bytes.extend_from_slice(&((length + more) as u32).to_be_bytes());
    head.encode(&mut bytes).expect("encoding into a vector cannot fail");
    bytes
}

/// The key and length of a field that holds a message of `length` bytes.
fn field_start(number: u32, length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(length as u64, &mut bytes);
    bytes
}

/// Takes the rows out of `response`. Returns them and their encoded length.
fn take_rows(response: &mut impl KvResponse) -> (Vec<KvPair>, usize) {
    let rows = response.rows().map(std::mem::take).unwrap_or_default();
    let length = encoding::message::encoded_len_repeated(ROWS_FIELD, &rows);
    (rows, length)
}

/// Encodes a batch response up to the rows of `response`, which is its field `number`. Also returns the rows and their
/// encoded length.
fn response_start(number: u32, response: &mut impl KvResponse) -> (Vec<u8>, Vec<KvPair>, usize) {
    let (rows, rows_length) = take_rows(response);
    let rest = response.encode_to_vec();
    let command = field_start(number, rest.len() + rows_length);
    let entry = field_start(RESPONSES_FIELD, command.len() + rest.len() + rows_length);
    ([entry, command, rest].concat(), rows, rows_length)
}

impl Outgoing {
    fn new(head: Vec<u8>, rows: Vec<KvPair>, charge: Charge) -> Self {
        Self { head, rows: rows.into_iter(), encoded: Bytes::new(), charge }
    }

    /// The response of a unary call.
    pub(crate) fn unary(mut response: impl KvResponse, charge: Charge) -> Self {
        let (rows, rows_length) = take_rows(&mut response);
        Self::new(begin(&response, rows_length), rows, charge)
    }

    /// A message of a batch stream. A large response is always the only one in its message.
    fn batch((mut message, charge): Charged) -> Self {
        let only = match &mut message.responses[..] {
            [only] if charge.bytes() > FRAME_BYTES => only.cmd.as_mut(),
            _ => None,
        };
        let (start, rows, rows_length) = match only {
            Some(Reply::Scan(response)) => response_start(2, response),
            Some(Reply::BatchGet(response)) => response_start(7, response),
            Some(Reply::RawBatchGet(response)) => response_start(14, response),
            Some(Reply::RawScan(response)) => response_start(19, response),
            Some(Reply::RawBatchScan(response)) => response_start(21, response),
            _ => return Self::new(begin(&message, 0), Vec::new(), charge),
        };
        // Protobuf allows fields in any order, so the response follows the request id.
        message.responses.clear();
        let mut head = begin(&message, start.len() + rows_length);
        head.extend(start);
        Self::new(head, rows, charge)
    }

    fn next_frame(&mut self) -> Bytes {
        if self.encoded.is_empty() {
            self.encoded = self.encode_more();
        }
        if self.encoded.len() <= 2 * FRAME_BYTES {
            return std::mem::take(&mut self.encoded);
        }
        // A large value stays charged until its end is sent. Each piece releases a byte, which shows the budget that a
        // slow client is still reading.
        self.charge.split(1).attach(self.encoded.split_to(FRAME_BYTES))
    }

    fn encode_more(&mut self) -> Bytes {
        let mut bytes = std::mem::take(&mut self.head);
        let (mut count, mut length) = (0, 0);
        for row in self.rows.as_slice() {
            if bytes.len() + length >= FRAME_BYTES {
                break;
            }
            (count, length) = (count + 1, length + encoding::message::encoded_len(ROWS_FIELD, row));
        }
        bytes.reserve_exact(length);
        for row in self.rows.by_ref().take(count) {
            encoding::message::encode(ROWS_FIELD, &row, &mut bytes);
        }
        self.charge.split(bytes.len()).attach(bytes.into())
    }

    fn is_sent(&self) -> bool {
        self.head.is_empty() && self.encoded.is_empty() && self.rows.as_slice().is_empty()
    }
}

/// The body of a gRPC response: messages, then the status.
pub(crate) struct ResponseBody {
    sending: Option<Outgoing>,
    /// The further messages of a batch stream.
    more: Option<mpsc::Receiver<Result<Charged, Status>>>,
    ended: bool,
}

impl ResponseBody {
    /// One message.
    pub(crate) fn unary(message: Outgoing) -> Self {
        Self { sending: Some(message), more: None, ended: false }
    }

    /// Messages until the channel closes or yields a status.
    pub(crate) fn stream(messages: mpsc::Receiver<Result<Charged, Status>>) -> Self {
        Self { sending: None, more: Some(messages), ended: false }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let next = match (self.sending.take(), &mut self.more) {
            (Some(message), _) => Some(Ok(message)),
            (None, Some(more)) => {
                ready!(more.poll_recv(context)).map(|next| next.map(Outgoing::batch))
            }
            (None, None) => None,
        };
        match next.unwrap_or_else(|| Err(Status::ok(""))) {
            Ok(mut message) => {
                let frame = message.next_frame();
                self.sending = (!message.is_sent()).then_some(message);
                Poll::Ready(Some(Ok(Frame::data(frame))))
            }
            Err(status) => {
                self.ended = true;
                let mut trailers = HeaderMap::new();
                Poll::Ready(Some(
                    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)),
                ))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_proto::kvrpcpb::*;
    use cribwork_proto::tikvpb::batch_commands_response::Response;
    use cribwork_rpc::admission::{Admission, Limits, ResponseBudget};

    use super::*;

    fn budget() -> Arc<ResponseBudget> {
        let runtime =
            Arc::new(cribwork_runtime::TokioRuntime::new(tokio::runtime::Handle::current()));
        Admission::new(Limits::default(), runtime).responses().clone()
    }

    fn rows() -> Vec<KvPair> {
        let row = |number: u32| KvPair {
            key: number.to_be_bytes().to_vec().into(),
            value: vec![number as u8; 10_000].into(),
            ..Default::default()
        };
        (0..200).map(row).collect()
    }

    fn frames(mut message: Outgoing) -> Vec<Bytes> {
        std::iter::from_fn(|| (!message.is_sent()).then(|| message.next_frame())).collect()
    }

    fn decode<M: Message + Default>(frames: &[Bytes]) -> M {
        let bytes = frames.concat();
        let length = (bytes.len() - PREFIX_BYTES) as u32;
        assert_eq!(bytes[..PREFIX_BYTES], [&[0][..], &length.to_be_bytes()].concat());
        M::decode(&bytes[PREFIX_BYTES..]).unwrap()
    }

    #[tokio::test]
    async fn every_response_with_rows_is_sent_in_bounded_frames() {
        let recipient = budget().recipient(Box::new(|| ()));
        let error =
            Some(Box::new(KeyError { abort: "next to the rows".into(), ..Default::default() }));
        for reply in [
            Reply::Scan(ScanResponse { pairs: rows(), error, ..Default::default() }),
            Reply::BatchGet(BatchGetResponse { pairs: rows(), ..Default::default() }),
            Reply::RawBatchGet(RawBatchGetResponse { pairs: rows(), ..Default::default() }),
            Reply::RawScan(RawScanResponse { kvs: rows(), ..Default::default() }),
            Reply::RawBatchScan(RawBatchScanResponse { kvs: rows(), ..Default::default() }),
        ] {
            let (responses, request_ids) = (vec![Response { cmd: Some(reply) }], vec![77]);
            let message = BatchCommandsResponse { responses, request_ids, ..Default::default() };
            let frames = frames(Outgoing::batch((message.clone(), recipient.charge(2_000_000))));
            assert!(frames.iter().all(|frame| frame.len() < FRAME_BYTES + 11_000));
            assert!(decode::<BatchCommandsResponse>(&frames) == message);
        }
    }

    #[tokio::test]
    async fn each_piece_of_a_large_value_shows_progress() {
        let budget = budget();
        let response = RawGetResponse { value: vec![7; 3 << 20].into(), ..Default::default() };
        let charge = budget.recipient(Box::new(|| ())).charge(3 << 20);
        let mut frames = frames(Outgoing::unary(response.clone(), charge));
        assert!(frames.len() > 10 && decode::<RawGetResponse>(&frames) == response);
        while !frames.is_empty() {
            let used = budget.used();
            assert!(used > 3 << 20, "the value is still in memory");
            frames.remove(0);
            assert!(budget.used() < used);
        }
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn a_frame_is_charged_until_it_is_dropped() {
        let budget = budget();
        let response = RawScanResponse { kvs: rows(), ..Default::default() };
        let charge = budget.recipient(Box::new(|| ())).charge(3_000_000);
        let mut frames = frames(Outgoing::unary(response.clone(), charge));
        assert!(decode::<RawScanResponse>(&frames) == response);
        while !frames.is_empty() {
            assert_eq!(budget.used(), frames.iter().map(Bytes::len).sum::<usize>());
            frames.pop();
        }
        assert_eq!(budget.used(), 0);
    }
}
