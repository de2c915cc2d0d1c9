//! The errors of the node's client, as its caller gets them.

use std::task::{Context, Poll};

use cribwork_client::ClientError;
use cribwork_rpc::ServerError;
use cribwork_types::CodedError;
use futures::TryFutureExt;
use futures::future::MapOk;
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower::Service;

/// Converts the client's error. A restricted user gets no details that may name another transaction's keys.
pub(super) fn failure(error: ClientError, is_restricted: bool) -> ServerError {
    let (mut code, mut hint) = (error.code().to_owned(), error.hint().to_owned());
    let (grpc, summary) = match &error {
        ClientError::Invalid { .. } => (Code::InvalidArgument, None),
        ClientError::Refused { server_code, advice, .. } if !server_code.is_empty() => {
            (code, hint) = (server_code.clone(), advice.clone());
            (Code::FailedPrecondition, None)
        }
        ClientError::Refused { .. } | ClientError::DiskFull { .. } => {
            (Code::FailedPrecondition, None)
        }
        ClientError::Unknown { .. } => {
            "repeat a Commit, or an Apply that has a receipt; otherwise read the keys first"
                .clone_into(&mut hint);
            (Code::Unknown, Some("the outcome is unknown"))
        }
        ClientError::Locked { .. } => (Code::Aborted, Some("another transaction holds a key")),
        _ => (Code::Unavailable, Some("this call has changed nothing")),
    };
    let message = summary.filter(|_| is_restricted).map_or_else(|| error.to_string(), Into::into);
    ServerError::Remote { grpc, code, message, hint }
}

/// Adds a code to the refusal of a request that is too large to decode. Without one, a caller must assume that the
/// response was lost.
#[derive(Clone)]
pub(in crate::api) struct Coded<S>(pub(super) S);

impl<S: NamedService> NamedService for Coded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>, Response = Response<Body>>> Service<Request<Body>> for Coded<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response<Body>) -> Response<Body>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(|response| match Status::from_header_map(response.headers()) {
            Some(status) if status.code() == Code::OutOfRange => {
                ServerError::Invalid(status.message().to_owned()).status().into_http()
            }
            _ => response,
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cribwork_types::Timestamp;

    use super::*;

    #[test]
    fn a_restricted_user_learns_no_key_of_another_transaction() {
        let (key, primary) = (Bytes::from("a/own"), Bytes::from("b/secret"));
        let locked =
            ClientError::Locked { key, holder: Timestamp(7), primary, age: Default::default() };
        let (what, why) = ("apply", locked.to_string());
        let timeout = ClientError::Timeout { what, why: why.clone() };
        for error in [locked, timeout, ClientError::Unknown { what, why }] {
            let [full, short] = [false, true].map(|it| failure(error.clone(), it).status());
            assert!(full.message().contains("secret") && !short.message().contains("secret"));
            assert_eq!(short.metadata().get("cribwork-code").unwrap(), error.code());
        }
    }
}
