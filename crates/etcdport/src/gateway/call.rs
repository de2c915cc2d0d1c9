//! Makes the gRPC call of a JSON request, in process.

use std::convert::Infallible;
use std::future::{pending, poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use cribwork_net::{Meter, message_too_large};
use cribwork_rpc::ServerError;
use cribwork_rpc::admission::ResponseBudget;
use cribwork_rpc::connection_limiter::OpenRequest;
use cribwork_security::Session;
use cribwork_types::{Runtime, RuntimeExt};
use futures::{StreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use tokio::sync::{Semaphore, mpsc};
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::super::services::Services;
use super::methods::{AUTHENTICATE, Method, WATCH};
use super::splitter::Splitter;
use super::{json, response};

/// A larger message is converted on the blocking pool, so that it delays no other request.
const INLINE_BYTES_MAX: usize = 128 * 1024;
/// Size limit of a login. Its caller is unknown, so it must be too small to take one of the [`PARSERS`].
const LOGIN_BYTES_MAX: usize = INLINE_BYTES_MAX / 8;
/// An HTTP header with this prefix is gRPC metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// Large requests that the process parses at a time. One with the most values takes 90 MB meanwhile.
const PARSERS_MAX: usize = 2;

static PARSERS: Semaphore = Semaphore::const_new(PARSERS_MAX);

/// As [`call`], and charges the JSON to the response budget until the connection has written it.
pub(super) async fn post(
    services: Arc<Services>,
    session: Arc<Session>,
    method: &'static Method,
    mut request: Request<Body>,
) -> Response<Body> {
    let to =
        services.node.upgrade().map(|it| session.attach_requester(it.admission(), &mut request));
    let (head, body) = request.into_parts();
    let response = call(services, session, method, head.headers, body).await;
    let Some(to) = to else { return response };
    let Ok(response) = to.charging(ready(Ok::<_, Infallible>(response))).await;
    response
}

/// Calls `method` with the JSON requests in `body`. The responses of a stream are lines of a chunked body. An
/// `Arc<Held>` among the extensions counts the first response.
pub(super) async fn call(
    services: Arc<Services>,
    session: Arc<Session>,
    method: &'static Method,
    headers: HeaderMap,
    body: Body,
) -> Response<Body> {
    let is_stream = method.descriptor.is_server_streaming();
    let failed = if is_stream { response::stream_error } else { response::error };
    let mut responses = match start(services, session, method, headers, body).await {
        Ok(responses) => responses,
        Err(status) => return failed(&status),
    };
    // The HTTP status depends on the first response.
    let first = match responses.next().await {
        Ok(Some(first)) => first,
        Ok(None) => return response::json(StatusCode::OK, ""),
        Err(status) => return failed(&status),
    };
    let held = Arc::new(responses.budget.hold(first.len()));
    let mut response = if is_stream {
        response::json(StatusCode::OK, lines(first, responses))
    } else {
        // The call counts as cancelled until its status has been read.
        drop(responses.next().await);
        response::json(StatusCode::OK, first)
    };
    response.extensions_mut().insert(held);
    response
}

/// The body of a stream: its `first` response, and then the other `responses`.
fn lines(first: Vec<u8>, responses: Responses) -> axum::body::Body {
    let rest = stream::unfold(Some(responses), |responses: Option<Responses>| async move {
        let mut responses = responses?;
        match responses.next().await {
            Ok(line) => Some((line?, Some(responses))),
            Err(status) => Some((response::error_line(&status).into_bytes(), None)),
        }
    });
    let lines = stream::once(ready(first)).chain(rest).map(Ok::<Vec<u8>, Infallible>);
    axum::body::Body::from_stream(lines)
}

/// Starts the call. The body is read only once the call is admitted.
async fn start(
    services: Arc<Services>,
    session: Arc<Session>,
    method: &'static Method,
    mut headers: HeaderMap,
    body: Body,
) -> Result<Responses, Status> {
    let too_many = || Status::resource_exhausted("too many open requests on this connection");
    let (fail, mut failure) = mpsc::channel(1);
    let requests = Requests {
        method,
        body,
        unread: Bytes::new(),
        splitter: Splitter::new(services.message_bytes_max),
        message_bytes_max: services.message_bytes_max,
        has_sent: false,
        meter: services.quota.share(&session, &mut headers),
        open: Some(session.permit.open_request().ok_or_else(too_many)?),
        runtime: services.runtime.clone(),
    };
    let mut request = Request::new(Body::new(services.calls.receive(requests.into_body(fail))));
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = Uri::from_static(method.path);
    *request.headers_mut() = metadata(&headers);
    let call = services.respond(&session, request);
    let Ok(response) = tokio::select! {
        biased;
        response = call => response,
        Some(status) = failure.recv() => return Err(status),
    };
    let refusal = Status::from_header_map(response.headers());
    if let Some(status) = refusal.filter(|status| status.code() != Code::Ok) {
        return Err(status);
    }
    let (status, limit) = (response.status(), Some(usize::MAX));
    let messages = Streaming::new_response(Undecoded, response.into_body(), status, None, limit);
    let budget =
        services.node.upgrade().ok_or(ServerError::Shutdown)?.admission().responses().clone();
    Ok(Responses { method, messages, failure, budget, runtime: services.runtime.clone() })
}

/// The gRPC headers for a request with the HTTP `headers`.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let key = match name.as_str().strip_prefix(METADATA_PREFIX) {
            // The names of gRPC itself would change the encoding of the messages.
            Some(key) if !key.starts_with("grpc-") => HeaderName::try_from(key).ok(),
            _ => (*name == AUTHORIZATION).then_some(AUTHORIZATION),
        };
        if let Some(key) = key {
            metadata.append(key, value.clone());
        }
    }
    metadata.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata
}

/// The requests of a JSON body.
struct Requests {
    method: &'static Method,
    body: Body,
    /// The rest of the body's last piece.
    unread: Bytes,
    splitter: Splitter,
    message_bytes_max: usize,
    has_sent: bool,
    meter: Meter,
    /// `None` once the body has ended.
    open: Option<OpenRequest>,
    runtime: Arc<dyn Runtime>,
}

impl Requests {
    /// The body of the gRPC request. After an error, which goes to `fail`, it never ends, so that the service does not
    /// run a unary call.
    fn into_body(self, fail: mpsc::Sender<Status>) -> Body {
        let messages = stream::unfold((self, fail), |(mut requests, fail)| async move {
            match requests.next().await {
                Ok(Some(message)) => return Some((Ok::<_, Infallible>(message), (requests, fail))),
                // A watch goes on after the body has ended.
                Ok(None) if requests.method.path == WATCH => {}
                Ok(None) => return None,
                Err(status) => drop(fail.try_send(status)),
            }
            drop(requests);
            pending().await
        });
        Body::new(axum::body::Body::from_stream(messages.fuse()))
    }

    /// The next gRPC message, with its prefix.
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Status> {
        let is_stream = self.method.descriptor.is_client_streaming();
        let text = match self.next_text().await? {
            Some(text) => text,
            None if self.has_sent => return Ok(None),
            None if self.method.path == WATCH => {
                return Err(Status::invalid_argument("the body has no request"));
            }
            None if is_stream => return Ok(None),
            None => b"{}".to_vec(),
        };
        self.has_sent = true;
        let (descriptor, bytes) = (self.method.descriptor.input(), text.len());
        check_login_size(self.method.path, bytes)?;
        let encode = move || json::to_protobuf(descriptor, &text);
        // Requests can arrive faster than the blocking pool converts them, so one counts until it is converted.
        self.meter.complete();
        let message = convert_request(self.runtime.clone(), bytes, encode).await?;
        self.meter.release();
        if message.len() > self.message_bytes_max {
            return Err(message_too_large(message.len(), self.message_bytes_max));
        }
        Ok(Some([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat()))
    }

    async fn next_text(&mut self) -> Result<Option<Vec<u8>>, Status> {
        while self.open.is_some() {
            // Like etcd, a route for one request ignores what follows it.
            if self.has_sent && !self.method.descriptor.is_client_streaming() {
                self.unread.clear();
            }
            let text = self.splitter.next(&mut self.unread)?;
            if text.is_some() {
                return Ok(text);
            }
            poll_fn(|context| self.poll_piece(context)).await?;
        }
        self.splitter.finish().map(|()| None)
    }

    /// Reads the body's next piece, once the quota allows it.
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let length = self.splitter.length_max(self.body.size_hint().upper());
        std::task::ready!(self.meter.poll_readable(context, self.splitter.held(), length))?;
        match std::task::ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(frame) => self.unread = frame?.into_data().unwrap_or_default(),
            None => self.open = None,
        }
        self.meter.count(self.unread.len());
        Poll::Ready(Ok(()))
    }
}

/// The responses of a call.
struct Responses {
    method: &'static Method,
    messages: Streaming<Bytes>,
    /// The error in the request's body, if there is one.
    failure: mpsc::Receiver<Status>,
    budget: Arc<ResponseBudget>,
    runtime: Arc<dyn Runtime>,
}

impl Responses {
    /// The next response as JSON.
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Status> {
        let message = tokio::select! {
            biased;
            message = self.messages.message() => message?,
            Some(status) = self.failure.recv() => return Err(status),
        };
        let Some(message) = message else { return Ok(None) };
        let (method, bytes) = (self.method, message.len());
        // The message is a copy of its frames, whose charges have ended.
        let _held = self.budget.hold(bytes);
        let (before, after) = match method.descriptor.is_server_streaming() {
            true => ("{\"result\":", "}\n"),
            false => ("", ""),
        };
        let write = move || {
            let mut text = Vec::from(before);
            json::from_protobuf(method.descriptor.output(), message, &mut text)?;
            text.extend_from_slice(after.as_bytes());
            Ok(text)
        };
        convert(self.runtime.clone(), bytes, write).await.map(Some)
    }
}

/// Refuses a request of `bytes` bytes for the method at `path`, if it is an oversized login.
fn check_login_size(path: &str, bytes: usize) -> Result<(), Status> {
    match bytes > LOGIN_BYTES_MAX && path == AUTHENTICATE {
        true => Err(message_too_large(bytes, LOGIN_BYTES_MAX)),
        false => Ok(()),
    }
}

/// Runs `job`, which converts a message of `bytes` bytes.
async fn convert(
    runtime: Arc<dyn Runtime>,
    bytes: usize,
    job: impl FnOnce() -> Result<Vec<u8>, Status> + Send + 'static,
) -> Result<Vec<u8>, Status> {
    match bytes <= INLINE_BYTES_MAX {
        true => job(),
        false => runtime.blocking(job).await,
    }
}

/// As [`convert`], but a large request waits for one of the [`PARSERS`].
async fn convert_request(
    runtime: Arc<dyn Runtime>,
    bytes: usize,
    job: impl FnOnce() -> Result<Vec<u8>, Status> + Send + 'static,
) -> Result<Vec<u8>, Status> {
    let parser = if bytes > INLINE_BYTES_MAX { PARSERS.acquire().await.ok() } else { None };
    // The job holds the permit, because it continues if the request is cancelled.
    let permitted = move || {
        let _parser = parser;
        job()
    };
    convert(runtime, bytes, permitted).await
}

/// Returns each gRPC message as its bytes.
struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use cribwork_runtime::TokioRuntime;

    use super::*;

    #[tokio::test]
    async fn only_a_large_request_takes_a_parser() {
        let runtime: Arc<dyn Runtime> =
            Arc::new(TokioRuntime::new(tokio::runtime::Handle::current()));
        for (bytes, taken) in [(INLINE_BYTES_MAX + 1, 1_u8), (INLINE_BYTES_MAX, 0)] {
            let job = || Ok(vec![(PARSERS_MAX - PARSERS.available_permits()) as u8]);
            assert_eq!(convert_request(runtime.clone(), bytes, job).await.unwrap(), [taken]);
        }
    }

    #[test]
    fn a_login_is_never_large_enough_to_take_a_parser() {
        let sizes = [LOGIN_BYTES_MAX, LOGIN_BYTES_MAX + 1, INLINE_BYTES_MAX + 1];
        let accepted = |path: &str| sizes.map(|bytes| check_login_size(path, bytes).is_ok());
        assert_eq!(accepted(AUTHENTICATE), [true, false, false]);
        assert_eq!(accepted(WATCH), [true; 3]);
    }

    #[test]
    fn only_credentials_and_metadata_reach_the_service() {
        let headers = |pairs: &[(&'static str, &'static str)]| -> HeaderMap {
            let parse =
                |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
            pairs.iter().map(parse).collect()
        };
        let sent = headers(&[
            ("authorization", "t"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-grpc-accept-encoding", "gzip"),
            ("grpc-metadata-content-type", "text/plain"),
            ("grpc-metadata-", "x"),
            ("cookie", "x"),
        ]);
        let expected =
            [("authorization", "t"), ("hasleader", "true"), ("content-type", "application/grpc")];
        assert_eq!(metadata(&sent), headers(&expected));
    }
}
