//! Shortens the text of every gRPC status that leaves a node.
//!
//! A status travels in HTTP/2 headers, and its message may quote a key. gRPC's C core, which Python uses, begins to
//! refuse headers at 8 KiB, and nginx does so at 4 KiB. The caller would then get no code, and would have to assume that
//! its call may have taken effect.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use cribwork_rpc::HINT_METADATA;
use http::{HeaderMap, HeaderValue, Response};
use http_body::{Body, Frame, SizeHint};

/// Size limit of a status message as it is sent, with its percent escapes.
const MESSAGE_BYTES_MAX: usize = 2048;
/// Size limit of a hint.
const HINT_BYTES_MAX: usize = 1024;
/// Takes the place of the bytes that are left out. It needs no escape.
const OMISSION: &[u8] = b"[...]";
const MESSAGE_HEADER: &str = "grpc-message";

/// Bounds the status of `response`, whether it is in the headers or in the trailers.
pub fn limit_status<B>(mut response: Response<B>) -> Response<StatusLimited<B>> {
    limit_headers(response.headers_mut());
    response.map(StatusLimited)
}

/// The body of a response whose trailers are bounded.
pub struct StatusLimited<B>(B);

impl<B: Body + Unpin> Body for StatusLimited<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let mut polled = ready!(Pin::new(&mut self.0).poll_frame(context));
        if let Some(Ok(frame)) = &mut polled
            && let Some(trailers) = frame.trailers_mut()
        {
            limit_headers(trailers);
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

fn limit_headers(headers: &mut HeaderMap) {
    for (name, value) in headers.iter_mut() {
        let bytes_max = match name.as_str() {
            MESSAGE_HEADER => MESSAGE_BYTES_MAX,
            HINT_METADATA => HINT_BYTES_MAX,
            _ => continue,
        };
        if value.len() > bytes_max {
            *value = HeaderValue::from_bytes(&without_middle(value.as_bytes(), bytes_max))
                .expect("the parts of a header value are valid");
        }
    }
}

/// Keeps the start and the end of `text`, because a message names a key first, and then what is wrong with it.
fn without_middle(text: &[u8], bytes_max: usize) -> Vec<u8> {
    let half = (bytes_max - OMISSION.len()) / 2;
    let may_cut = |at: &usize| begins_character(text, *at);
    let head_end = (0..=half).rev().find(may_cut).unwrap_or(0);
    let tail_start = (text.len() - half..text.len()).find(may_cut).unwrap_or(text.len());
    [&text[..head_end], OMISSION, &text[tail_start..]].concat()
}

/// False within a percent escape, and within the bytes of a UTF-8 character, whether or not they are escaped.
fn begins_character(text: &[u8], at: usize) -> bool {
    let begins_escape = |pair: &[u8]| pair[0] == b'%' && pair[1].is_ascii_hexdigit();
    let is_in_escape = text[at.saturating_sub(2)..=at].windows(2).any(begins_escape);
    let is_continuation =
        matches!(text[at..], [0x80..=0xBF, ..] | [b'%', b'8' | b'9' | b'A' | b'B', ..]);
    !is_in_escape && !is_continuation
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tonic::Status;

    use super::*;

    /// The body of a stream that ends with a status.
    struct Ending(Option<HeaderMap>);

    impl Body for Ending {
        type Data = bytes::Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Self::Data>, Status>>> {
            Poll::Ready(self.0.take().map(|trailers| Ok(Frame::trailers(trailers))))
        }
    }

    /// What a client receives for `text`, in the headers and in the trailers.
    async fn sent(text: &str) -> [HeaderMap; 2] {
        let mut status = Status::invalid_argument(text);
        status.metadata_mut().insert(HINT_METADATA, text.as_bytes().try_into().unwrap());
        let (head, ()) = status.into_http::<()>().into_parts();
        let ending = Ending(Some(head.headers.clone()));
        let (head, mut body) = limit_status(Response::from_parts(head, ending)).into_parts();
        let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        [head.headers, frame.unwrap().unwrap().into_trailers().unwrap()]
    }

    #[tokio::test]
    async fn a_long_status_keeps_both_ends_and_stays_decodable() {
        for filler in ["k", " ", "%", "ü", "\u{1F980}"] {
            // Each length of the padding moves the cuts by one byte.
            for padding in (0..12).map(|length| "x".repeat(length)) {
                let text = format!("key {padding}{}{padding} is no integer", filler.repeat(5000));
                for headers in sent(&text).await {
                    assert!(headers[MESSAGE_HEADER].len() <= MESSAGE_BYTES_MAX);
                    assert!(headers[HINT_METADATA].len() <= HINT_BYTES_MAX);
                    let status = Status::from_header_map(&headers).unwrap();
                    let hint = str::from_utf8(headers[HINT_METADATA].as_bytes()).unwrap();
                    for shortened in [status.message(), hint] {
                        let (head, tail) = shortened.split_once("[...]").unwrap();
                        assert!(head.starts_with("key ") && text.starts_with(head), "{head}");
                        assert!(tail.ends_with(" is no integer") && text.ends_with(tail), "{tail}");
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn a_status_within_the_limits_is_unchanged() {
        let text = "k".repeat(HINT_BYTES_MAX);
        for headers in sent(&text).await {
            assert_eq!([&headers[MESSAGE_HEADER], &headers[HINT_METADATA]], [&text, &text]);
        }
    }
}
