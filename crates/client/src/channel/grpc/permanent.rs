//! The failures that a repeated request would meet again.

use tonic::{Code, Status};

use super::channel_error;
use crate::channel::ChannelError;
use crate::channel::traits::NOT_SERVED;

/// What tonic writes before the HTTP status of a response that is not gRPC's, with and without a body.
const BEFORE_HTTP_STATUS: [&str; 2] =
    ["while receiving response with status: ", "mapped from HTTP status code "];
const HTTP_REQUEST_TIMEOUT: u16 = 408;
const HTTP_CONTENT_TOO_LARGE: u16 = 413;
const HTTP_TOO_MANY_REQUESTS: u16 = 429;

/// The HTTP status with which a proxy has refused a call for good. A node always sends 200.
pub(super) fn proxy_refusal(status: &Status) -> Option<u16> {
    let (_, rest) = BEFORE_HTTP_STATUS.iter().find_map(|it| status.message().split_once(it))?;
    match rest.get(..3)?.parse().ok()? {
        HTTP_REQUEST_TIMEOUT | HTTP_TOO_MANY_REQUESTS => None,
        http @ 400..500 => Some(http),
        _ => None,
    }
}

/// The error for a stream that a server has refused permanently, before it read any request.
pub(super) fn stream_refusal(status: &Status) -> Option<ChannelError> {
    let is_shut_by_proxy = match proxy_refusal(status) {
        // The proxy may have passed on the requests before the one that exceeded its limit.
        Some(HTTP_CONTENT_TOO_LARGE) => return None,
        refusal => refusal.is_some(),
    };
    // tonic reports a response in an unknown encoding as unimplemented too, and adds this entry.
    let is_shut = !status.metadata().contains_key("grpc-accept-encoding")
        && matches!(
            status.code(),
            Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied
        );
    match channel_error(status.clone()) {
        error if error.is_denied() || error.is_of_connection() => Some(error),
        ChannelError::Refused { code, message, .. }
            if code.is_empty() && (is_shut || is_shut_by_proxy) =>
        {
            Some(ChannelError::Refused {
                code: NOT_SERVED.to_owned(),
                message: format!("the store refuses this client: {:?}: {message}", status.code()),
                hint: "check the store's advertised address, and any proxy in front of it"
                    .to_owned(),
                retryable: false,
            })
        }
        _ => None,
    }
}

/// True if a response exceeds the client's limit, before or after decompression. TiKV limits scans only by rows.
pub(super) fn is_too_large(status: &Status) -> bool {
    let text = status.message();
    // A node says the same of a request, with a code.
    !status.metadata().contains_key("cribwork-code")
        && (text.contains("decoded message length too large")
            || text.contains("exceeded while decompressing"))
}
