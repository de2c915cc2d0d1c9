//! The HTTP layer below `object_store`. It adds checksums to uploads, and turns failures into [`Fault`]s.
//!
//! The library decides by the HTTP status alone. It takes every 409 for an existing file, every 404 for a missing one,
//! and any XML for an empty listing. So only responses that mean what the library assumes are passed on.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_types::RuntimeExt;
use futures_util::TryStreamExt;
use http::header::ACCEPT_ENCODING;
use http::{HeaderValue, Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use super::fault::{Fault, Kind, Refusal};
use super::retry::runtime;

/// Time limit for the head of the response to a request that uploads no file.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of an error response is read.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// The limit of one page of a listing, which has at most 5,000 entries.
const PAGE_BYTES_MAX: usize = 32 << 20;
/// The root elements of a listing in S3 and GCS, and in Azure.
const LISTING_ROOTS: [&str; 2] = ["ListBucketResult", "EnumerationResults"];

/// The extension of a request that uploads this content.
#[derive(Clone)]
pub(super) struct Upload(pub(super) Bytes);

/// Adds the checksum of the content to an upload.
pub(super) type AddChecksum =
    Arc<dyn Fn(&mut HttpRequest, &[u8]) -> Result<(), Box<dyn std::error::Error>> + Send + Sync>;

/// Opens the connections. Tests replace it.
pub(super) type Network = Arc<dyn HttpConnector>;

/// Wraps the clients of a [`Network`], or one of them.
pub(super) struct Transport<T> {
    pub(super) inner: T,
    /// `None` if the library sends a checksum itself.
    pub(super) add_checksum: Option<AddChecksum>,
}

impl<T> fmt::Debug for Transport<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Transport")
    }
}

impl HttpConnector for Transport<Network> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = self.inner.connect(options)?;
        Ok(HttpClient::new(Transport { inner, add_checksum: self.add_checksum.clone() }))
    }
}

#[async_trait]
impl HttpService for Transport<HttpClient> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.exchange(request).await.map_err(Fault::into_http)
    }
}

impl Transport<HttpClient> {
    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, Fault> {
        let (call, uri) = (Call::of(&request), request.uri());
        let authority = uri.authority().map(http::uri::Authority::as_str).unwrap_or_default();
        let server = format!("{}://{authority}", uri.scheme_str().unwrap_or_default());
        // Without this header, a server or a proxy may choose any compression. No signature covers it.
        request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let response = match request.extensions_mut().remove::<Upload>() {
            Some(Upload(content)) => {
                if let Some(add_checksum) = &self.add_checksum {
                    add_checksum(&mut request, &content).map_err(|error| {
                        Fault::new(Kind::Refused, format!("cannot add a checksum: {error}"))
                    })?;
                }
                self.inner.execute(request).await
            }
            None => {
                let response =
                    runtime().timeout(RESPONSE_TIMEOUT, self.inner.execute(request)).await;
                response.map_err(|_| {
                    let text = format!("no response from {server} in {RESPONSE_TIMEOUT:?}");
                    Fault::new(Kind::Doubtful, text)
                })?
            }
        };
        let unanswered = |error| Fault::unanswered(&server, &error);
        let (head, body) = response.map_err(unanswered)?.into_parts();
        if !head.status.is_success() {
            let body = read(body, ERROR_BYTES_MAX).await.map_err(unanswered)?;
            let refusal = Refusal::parse(head.status, &head.headers, &body);
            return match call.expects(&refusal) {
                true => Ok(HttpResponse::from_parts(head, Bytes::new().into())),
                false => Err(refusal.into_fault(&server)),
            };
        }
        if matches!(call, Call::Read | Call::Other | Call::MetadataToken) {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let body = read(body, PAGE_BYTES_MAX).await.map_err(unanswered)?;
        call.check_success(&head, &body, &server)?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// What a request does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Create,
    Read,
    List,
    Delete,
    /// Azure's batch of deletions, which holds one.
    Batch,
    /// The first request to the metadata service of EC2.
    MetadataToken,
    Other,
}

impl Call {
    fn of(request: &HttpRequest) -> Self {
        let has = |pair| request.uri().query().is_some_and(|it| it.split('&').any(|it| it == pair));
        match *request.method() {
            Method::PUT if request.extensions().get::<Upload>().is_some() => Self::Create,
            Method::PUT if request.uri().path() == "/latest/api/token" => Self::MetadataToken,
            Method::GET if has("list-type=2") || has("comp=list") => Self::List,
            Method::GET => Self::Read,
            Method::DELETE => Self::Delete,
            Method::POST if has("comp=batch") => Self::Batch,
            _ => Self::Other,
        }
    }

    /// True if `refusal` is a regular outcome, which the library understands.
    fn expects(self, refusal: &Refusal) -> bool {
        match (self, refusal.status.as_u16(), refusal.code.as_str()) {
            _ if refusal.kind() != Kind::Refused => false,
            (_, _, "NoSuchBucket" | "ContainerNotFound") => false,
            (Self::Create, 304 | 412, _) => true,
            (Self::Create, 409, code) => code.is_empty() || code.ends_with("AlreadyExists"),
            (Self::Read | Self::Delete, 404, _) => true,
            // With AWS_IMDSV1_FALLBACK, the library goes on without a token.
            (Self::MetadataToken, 403, _) => true,
            _ => false,
        }
    }

    /// Fails if the body of a response with a status of success says otherwise.
    fn check_success(
        self,
        head: &http::response::Parts,
        body: &[u8],
        server: &str,
    ) -> Result<(), Fault> {
        let text = String::from_utf8_lossy(body);
        let refusal = |status| Refusal::parse(status, &head.headers, body);
        if self == Self::Batch {
            let status = text.split_once("HTTP/1.1 ").and_then(|(_, rest)| rest.get(..3));
            let status = status.and_then(|digits| digits.parse::<StatusCode>().ok());
            return match status.filter(|status| !status.is_success()).map(refusal) {
                Some(refusal) if !Self::Delete.expects(&refusal) => Err(refusal.into_fault(server)),
                _ => Ok(()),
            };
        }
        let root = LISTING_ROOTS.iter().find(|root| text.contains(&format!("<{root}")));
        match root {
            // A listing that has no other element may be one tag.
            Some(root) if text.contains(&format!("</{root}>")) || is_one_tag(&text, root) => Ok(()),
            Some(_) => {
                Err(Fault::new(Kind::Transient, format!("{server} sent an incomplete listing")))
            }
            None if text.contains("<Error>") => Err(refusal(head.status).into_fault(server)),
            None if self == Self::List => {
                let text = format!("{server} sent no listing, so it may not be an object store");
                Err(Fault::new(Kind::Doubtful, text))
            }
            None => Ok(()),
        }
    }
}

fn is_one_tag(text: &str, root: &str) -> bool {
    let tag = text.split_once(root).and_then(|(_, rest)| rest.split_once('>'));
    tag.is_some_and(|(attributes, _)| attributes.ends_with('/'))
}

/// Reads a body until it ends or exceeds `bytes_max`.
async fn read(body: HttpResponseBody, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
    let (mut chunks, mut content) = (body.bytes_stream(), Vec::new());
    while content.len() <= bytes_max
        && let Some(chunk) = chunks.try_next().await?
    {
        content.extend_from_slice(&chunk);
    }
    Ok(content)
}
