//! The gateway's HTTP responses, and the form of its errors.

use cribwork_rpc::{CODE_METADATA, HINT_METADATA};
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Response, StatusCode};
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

/// The status of a cancelled call. It has no name in HTTP.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// A response whose body is JSON.
pub(super) fn json(status: StatusCode, body: impl Into<axum::body::Body>) -> Response<Body> {
    typed(status, "application/json", body.into())
}

/// A response whose body is plain text.
pub(super) fn text(status: StatusCode, body: String) -> Response<Body> {
    typed(status, "text/plain; charset=utf-8", body.into())
}

pub(super) fn typed(
    status: StatusCode,
    content_type: &'static str,
    body: axum::body::Body,
) -> Response<Body> {
    let mut response = Response::new(Body::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The response to a failed request.
pub(super) fn error(status: &Status) -> Response<Body> {
    failed(status, describe(status).to_string())
}

/// The response to a stream that failed before its first message.
pub(super) fn stream_error(status: &Status) -> Response<Body> {
    failed(status, error_line(status))
}

/// The last line of a stream that failed.
pub(super) fn error_line(status: &Status) -> String {
    format!("{}\n", json!({ "error": describe(status) }))
}

fn describe(status: &Status) -> serde_json::Value {
    json!({ "code": i32::from(status.code()), "message": status.message() })
}

/// Clients compare the message with etcd's, so Cribwork's code and hint are headers.
fn failed(status: &Status, body: String) -> Response<Body> {
    let mut response = json(http_status(status.code()), body);
    for name in [CODE_METADATA, HINT_METADATA] {
        let value = status.metadata().get(name).map(|it| HeaderValue::from_bytes(it.as_bytes()));
        if let Some(Ok(value)) = value {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled => {
            StatusCode::from_u16(CLIENT_CLOSED_REQUEST).unwrap_or(StatusCode::REQUEST_TIMEOUT)
        }
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
