//! The failures of a batch stream that a repeated request would meet again.

use tonic::{Code, Status};

use super::channel_error;
use crate::channel::ChannelError;
use crate::channel::traits::NOT_SERVED;

/// The error for a stream that a server has refused permanently, before it read any request.
pub(super) fn stream_refusal(status: &Status) -> Option<ChannelError> {
    // tonic reports a response in an unknown encoding as unimplemented too, and adds this entry.
    let is_shut = !status.metadata().contains_key("grpc-accept-encoding")
        && matches!(
            status.code(),
            Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied
        );
    match channel_error(status.clone()) {
        error if error.is_denied() || error.is_of_connection() => Some(error),
        ChannelError::Refused { code, message, .. } if code.is_empty() && is_shut => {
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
