//! [`ApiError`]: the JSON form of every failure.

use std::fmt;

use axum::Json;
use axum::response::{IntoResponse, Response};
use cribwork_auth::Denied;
use cribwork_rpc::ServerError;
use cribwork_types::CodedError;
use http::StatusCode;
use serde::Serialize;
use tonic::{Code, Status};

/// Length limit of a message, which may quote the request.
const MESSAGE_CHARS_MAX: usize = 1024;

/// A failed request. Its body is `{code, message, hint}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ApiError {
    /// The status of the response.
    #[serde(skip)]
    pub status: StatusCode,
    /// A stable code.
    pub code: String,
    /// What went wrong.
    pub message: String,
    /// What to do about it.
    pub hint: String,
}

impl ApiError {
    /// An error with any status and code.
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>, hint: &str) -> Self {
        let mut message: String = message.into();
        if let Some((end, _)) = message.char_indices().nth(MESSAGE_CHARS_MAX) {
            message.replace_range(end.., "...");
        }
        Self { status, code: code.to_owned(), message, hint: hint.to_owned() }
    }

    /// The request is malformed.
    pub fn invalid(message: impl Into<String>, hint: &str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "CW-CONSOLE-INVALID", message, hint)
    }

    /// The route or the object does not exist.
    pub fn not_found(message: impl Into<String>, hint: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "CW-CONSOLE-NOT-FOUND", message, hint)
    }

    /// The node cannot answer now.
    pub fn unavailable(message: impl Into<String>, hint: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "CW-CONSOLE-UNAVAILABLE", message, hint)
    }

    pub(crate) fn forbidden(code: &str, message: impl Into<String>, hint: &str) -> Self {
        Self::new(StatusCode::FORBIDDEN, code, message, hint)
    }

    pub(crate) fn no_route() -> Self {
        Self::not_found("there is no such route", "/api/v1/openapi.json lists the routes")
    }

    pub(crate) fn login_required() -> Self {
        Self::new(
            StatusCode::UNAUTHORIZED,
            "CW-CONSOLE-LOGIN-REQUIRED",
            "this request needs a login or a client certificate",
            "open the link that `cribwork console` prints, or log in with a password",
        )
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ApiError {}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}

fn status_of(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<ServerError> for ApiError {
    fn from(error: ServerError) -> Self {
        let (code, hint) = match &error {
            ServerError::Remote { code, hint, .. } if !code.is_empty() => (&**code, &**hint),
            _ => (error.code(), error.hint()),
        };
        Self::new(status_of(error.grpc_code()), code, error.to_string(), hint)
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        ServerError::from(status).into()
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        ServerError::from(denied).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_keeps_its_code() {
        let error = ApiError::from(ServerError::NotFound("range 7".into()).status());
        assert_eq!((error.status.as_u16(), &*error.code), (404, "CW-SERVER-NOT-FOUND"));
        assert_eq!(error.message, "range 7 not found");
    }

    #[test]
    fn a_long_message_is_cut_between_characters() {
        let message = ApiError::invalid("€".repeat(5000), "").message;
        assert_eq!(message, "€".repeat(MESSAGE_CHARS_MAX) + "...");
    }
}
