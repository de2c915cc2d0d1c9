//! The messages of a batch stream, read from the request body.
//!
//! client-go packs up to 128 commands into a message, whatever their size. tonic would keep a buffer of the largest
//! message for the lifetime of the stream. Here each message has its own buffer, which is freed with its commands.
//!
//! A client cannot see how far a message has come on a slow link, so the node can report that it is still arriving.

use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use cribwork_proto::decode_bounded;
use cribwork_proto::tikvpb::BatchCommandsRequest;
use cribwork_types::Runtime;
use flate2::read::GzDecoder;
use futures::Stream;
use http_body::Body as _;
use tonic::Status;
use tonic::body::Body;

use crate::api::outgoing::PREFIX_BYTES;

/// Most bytes that a compressed message may inflate to. Inflating blocks the thread, and is cheap for the sender to
/// cause.
const INFLATED_BYTES_MAX: usize = 64 << 20;
/// The interval of the reports that a message is still arriving. `cribwork-client` waits for three of them.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The messages of one stream. After an error it must not be polled again.
pub(crate) struct BatchMessages {
    body: Body,
    bytes_max: usize,
    /// The client has announced gzip, so its messages may be compressed.
    gzip: bool,
    /// Received bytes that belong to no message yet.
    unread: Bytes,
    /// The start of a prefix or message that spans frames.
    partial: BytesMut,
    /// The length of the current message and whether it is compressed, once its prefix is read.
    announced: Option<(usize, bool)>,
    /// The clock of the reports, if the client wants them.
    clock: Option<Arc<dyn Runtime>>,
    report_due: Duration,
}

impl BatchMessages {
    pub(crate) fn new(body: Body, bytes_max: usize, gzip: bool) -> Self {
        Self {
            body,
            bytes_max,
            gzip,
            unread: Bytes::new(),
            partial: BytesMut::new(),
            announced: None,
            clock: None,
            report_due: Duration::ZERO,
        }
    }

    /// With a `clock`, yields an empty message now and then while another one is arriving. The stream's task responds to
    /// it.
    pub(crate) fn reporting(self, clock: Option<Arc<dyn Runtime>>) -> Self {
        Self { clock, ..self }
    }

    /// True if a part of a message has arrived, and the client has not had a report lately.
    fn takes_report(&mut self) -> bool {
        let Some(clock) = self.clock.as_ref().filter(|_| !self.partial.is_empty()) else {
            return false;
        };
        let now = clock.now();
        let is_due = now >= self.report_due;
        if is_due {
            self.report_due = now + REPORT_INTERVAL;
        }
        is_due
    }

    /// The next `length` bytes, once all of them have arrived.
    fn take(&mut self, length: usize) -> Option<Bytes> {
        if self.partial.is_empty() && self.unread.len() >= length {
            return Some(self.unread.split_to(length));
        }
        let missing = length - self.partial.len();
        if self.unread.is_empty() {
            return None;
        }
        self.partial.reserve(missing);
        self.partial.extend_from_slice(&self.unread.split_to(missing.min(self.unread.len())));
        (self.partial.len() == length).then(|| std::mem::take(&mut self.partial).freeze())
    }

    fn next_message(&mut self) -> Option<Result<BatchCommandsRequest, Status>> {
        let (length, compressed) = match self.announced {
            Some(announced) => announced,
            None => {
                let mut prefix = self.take(PREFIX_BYTES)?;
                let compressed = prefix.get_u8() != 0;
                *self.announced.insert((prefix.get_u32() as usize, compressed))
            }
        };
        if length > self.bytes_max {
            return Some(Err(Status::out_of_range(format!(
                "a BatchCommands message of {length} bytes: limits.batch-bytes-max allows {}",
                self.bytes_max
            ))));
        }
        let bytes = self.take(length)?;
        self.announced = None;
        Some(match compressed {
            true => self.inflate(&bytes).and_then(decode_bounded),
            false => decode_bounded(bytes),
        })
    }

    fn inflate(&self, compressed: &[u8]) -> Result<Bytes, Status> {
        if !self.gzip {
            return Err(Status::unimplemented(
                "a message is compressed, but grpc-encoding is not gzip",
            ));
        }
        let (limit, mut bytes) = (self.bytes_max.min(INFLATED_BYTES_MAX), Vec::new());
        let read = GzDecoder::new(compressed).take(limit as u64 + 1).read_to_end(&mut bytes);
        match read
            .map_err(|error| Status::internal(format!("cannot inflate a message: {error}")))?
        {
            length if length <= limit => Ok(bytes.into()),
            _ => {
                Err(Status::out_of_range(format!("a message inflates to more than {limit} bytes")))
            }
        }
    }
}

impl Stream for BatchMessages {
    type Item = Result<BatchCommandsRequest, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let has_new_bytes = !self.unread.is_empty();
            if let Some(message) = self.next_message() {
                return Poll::Ready(Some(message));
            }
            if has_new_bytes && self.takes_report() {
                return Poll::Ready(Some(Ok(BatchCommandsRequest::default())));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None if self.announced.is_none() && self.partial.is_empty() => {
                    return Poll::Ready(None);
                }
                None => {
                    return Poll::Ready(Some(Err(Status::internal(
                        "the stream ended inside a message",
                    ))));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;
    use futures::StreamExt;
    use http_body::Frame;
    use prost::Message;
    use tonic::Code;

    use super::*;

    struct Frames(std::vec::IntoIter<Bytes>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.next().map(|bytes| Ok(Frame::data(bytes))))
        }
    }

    fn messages(wire: &[u8], frame_bytes: usize, gzip: bool) -> BatchMessages {
        let frames: Vec<_> = wire.chunks(frame_bytes).map(Bytes::copy_from_slice).collect();
        BatchMessages::new(Body::new(Frames(frames.into_iter())), 1000, gzip)
    }

    fn request(ids: usize) -> BatchCommandsRequest {
        BatchCommandsRequest { request_ids: vec![7; ids], ..Default::default() }
    }

    fn framed(ids: usize, compressed: bool) -> Vec<u8> {
        let mut bytes = request(ids).encode_to_vec();
        if compressed {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&bytes).unwrap();
            bytes = encoder.finish().unwrap();
        }
        [&[u8::from(compressed)][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat()
    }

    #[tokio::test]
    async fn messages_arrive_however_the_frames_cut_them() {
        let wire =
            [framed(3, false), framed(0, false), framed(900, true), framed(300, false)].concat();
        for frame_bytes in [1, 2, 5, 7, 100, wire.len()] {
            let read: Vec<_> =
                messages(&wire, frame_bytes, true).map(Result::unwrap).collect().await;
            assert_eq!(read, [3, 0, 900, 300].map(request), "frames of {frame_bytes} bytes");
        }
    }

    #[tokio::test]
    async fn a_bad_message_says_what_is_wrong() {
        for (wire, gzip, code, text) in [
            (framed(1000, false), false, Code::OutOfRange, "limits.batch-bytes-max"),
            (framed(1000, true), true, Code::OutOfRange, "inflates to more than 1000"),
            (framed(3, true), false, Code::Unimplemented, "grpc-encoding"),
            (framed(3, false)[..7].to_vec(), false, Code::Internal, "inside a message"),
            (vec![1, 0, 0, 0, 1, 7], true, Code::Internal, "cannot inflate"),
        ] {
            let status = messages(&wire, 4, gzip).next().await.unwrap().unwrap_err();
            assert!(status.code() == code && status.message().contains(text), "{status}");
        }
    }
}
