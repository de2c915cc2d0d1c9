//! Why a request to an object store failed, and whether it is worth repeating.

use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use object_store::client::{HttpError, HttpErrorKind};

/// The error codes that are retried whatever their HTTP status.
const TRANSIENT_CODES: &[&str] = &[
    // Timeouts and failures of the server.
    "InternalError",
    "PriorRequestNotComplete",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    "IDPCommunicationError",
    // Throttling, as in the AWS SDKs.
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
    // Another request for the same object, such as an earlier attempt, is in progress.
    "ConditionalRequestConflict",
    "OperationAborted",
    // The upload was damaged on its way.
    "BadDigest",
    "IncompleteBody",
    "Md5Mismatch",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
];
/// A wrong clock causes these, and so does a request that was delayed after it was signed.
const CLOCK_CODES: &[&str] = &["RequestExpired", "RequestTimeTooSkewed"];
/// What rustls says of a handshake with a port that has no TLS, or TLS of another kind.
const TLS_MISMATCHES: &[&str] = &[
    "received corrupt message",
    "peer is incompatible",
    "alert: HandshakeFailure",
    "alert: ProtocolVersion",
    "alert: UnrecognisedName",
];
/// Characters of a server's text that a message repeats.
const TEXT_CHARS_MAX: usize = 300;

/// Whether a repeated request may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The store has refused the request, which had no effect.
    Refused,
    /// The store has answered with an error that passes.
    Transient,
    /// An error that passes, or a mistake in the configuration. A refused connection is one.
    Doubtful,
    /// The library has failed for a reason of its own. The request may have taken effect.
    Other,
}

/// A failed request. Its text holds no secret and no control character.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) text: String,
    /// The pause that the store has asked for.
    pub(super) retry_after: Option<Duration>,
}

impl Fault {
    pub(super) fn new(kind: Kind, text: String) -> Self {
        Self { kind, text, retry_after: None }
    }

    /// The fault of a request to `server` that has got no complete response.
    pub(super) fn unanswered(server: &str, error: &HttpError) -> Self {
        let cause = printable(&root_cause(error));
        if cause.contains("invalid peer certificate") {
            let advice = "set AWS_CA_BUNDLE (S3) or SSL_CERT_FILE to trust a private authority";
            return Self::new(Kind::Refused, format!("cannot trust {server}: {cause}; {advice}"));
        }
        let is_handshake = error.kind() == HttpErrorKind::Connect;
        let is_mismatch = TLS_MISMATCHES.iter().any(|it| cause.contains(it));
        if is_handshake && is_mismatch || cause.contains("CertificateRequired") {
            let advice = "check that the endpoint serves HTTPS, and needs no client certificate";
            return Self::new(Kind::Refused, format!("no TLS with {server}: {cause}; {advice}"));
        }
        let what = match error.kind() {
            HttpErrorKind::Connect => "cannot connect to",
            _ => "no complete response from",
        };
        Self::new(Kind::Doubtful, format!("{what} {server}: {cause}"))
    }

    /// Hides the fault in an error that the library passes on.
    pub(super) fn into_http(self) -> HttpError {
        HttpError::new(HttpErrorKind::Unknown, self)
    }
}

/// Finds the fault behind an error of the library.
impl From<object_store::Error> for Fault {
    fn from(error: object_store::Error) -> Self {
        if let Some(fault) = causes(&error).find_map(|cause| cause.downcast_ref::<Self>()) {
            return fault.clone();
        }
        // The transport has turned all other HTTP errors into faults, so this one arose in the body of a response.
        if let Some(broken) = causes(&error).find_map(|cause| cause.downcast_ref::<HttpError>()) {
            return Self::unanswered("the store", broken);
        }
        let (message, root) = (error.to_string(), root_cause(&error));
        let text = if message.contains(&root) { message } else { format!("{message}: {root}") };
        Self::new(Kind::Other, text.replace(char::is_control, " "))
    }
}

/// An error response. It leaves out most of the body, in which S3 repeats the request with its session token.
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) code: String,
    message: String,
    region: Option<String>,
    retry_after: Option<Duration>,
}

impl Refusal {
    /// Reads the XML of a store, or the JSON of an OAuth server.
    pub(super) fn parse(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let xml = String::from_utf8_lossy(body);
        let code = element(&xml, "Code").or(header("x-ms-error-code")).or(json["error"].as_str());
        let message = element(&xml, "Details").or(element(&xml, "Message"));
        let message = message.or(json["error_description"].as_str());
        Self {
            status,
            code: printable(code.unwrap_or_default()),
            // Azure adds lines with the id and the time of the request.
            message: printable(message.and_then(|text| text.lines().next()).unwrap_or_default()),
            region: element(&xml, "Region").or(header("x-amz-bucket-region")).map(printable),
            retry_after: header("retry-after")
                .and_then(|it| it.parse().ok())
                .map(Duration::from_secs),
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match (self.status.as_u16(), self.code.as_str()) {
            (_, code) if TRANSIENT_CODES.contains(&code) => Kind::Transient,
            (_, code) if CLOCK_CODES.contains(&code) => Kind::Doubtful,
            // An unsupported feature or version, a full disk, and a network that asks for a login.
            (501 | 505 | 507 | 511, _) => Kind::Refused,
            (408 | 429 | 499..=599, _) => Kind::Transient,
            _ => Kind::Refused,
        }
    }

    pub(super) fn into_fault(self, server: &str) -> Fault {
        let mut text = format!("{server} answered {}", self.status.as_u16());
        let name = Some(self.code.as_str()).filter(|code| !code.is_empty());
        // Writing to a string cannot fail.
        let _ = write!(text, " {}", name.or(self.status.canonical_reason()).unwrap_or_default());
        if !self.message.is_empty() {
            let _ = write!(text, ": {}", self.message);
        }
        let is_misdirected =
            self.status.is_redirection() || self.code == "AuthorizationHeaderMalformed";
        if let Some(region) = self.region.as_ref().filter(|_| is_misdirected) {
            let _ = write!(text, " (set AWS_REGION to {region})");
        }
        Fault { kind: self.kind(), text, retry_after: self.retry_after }
    }
}

pub(super) fn causes<'e>(
    error: &'e (dyn Error + 'static),
) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |cause| (*cause).source())
}

/// The innermost cause, such as "Connection refused". The outer ones may repeat a URL with its signature.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().map(ToString::to_string).unwrap_or_default()
}

/// The text of the first XML element of this name.
fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

fn printable(text: &str) -> String {
    let chars = text.trim().chars().take(TEXT_CHARS_MAX);
    chars.map(|char| if matches!(char, ' '..='~') { char } else { '?' }).collect()
}
