//! One node's `Namespaces` service over gRPC.

use async_trait::async_trait;
use cribwork_proto::addressee::Addressed;
use cribwork_proto::cribwork::namespaces as wire;
use cribwork_proto::cribwork::namespaces::namespaces_client::NamespacesClient;
use tonic::{Code, Response, Status};

use super::metered::Metered;
use super::{RESPONSE_BYTES_MAX, channel_error};
use crate::channel::namespaces::{NO_REVISION, UNSUPPORTED};
use crate::channel::{ChannelError, DENIED, NamespaceChannel};

pub(super) struct GrpcNamespaces {
    /// The connection of `client`.
    channel: Metered,
    client: NamespacesClient<Metered>,
}

impl GrpcNamespaces {
    pub(super) fn new(channel: Addressed) -> Self {
        let channel = Metered::new(channel);
        let client = NamespacesClient::new(channel.clone());
        Self { channel, client: client.max_decoding_message_size(RESPONSE_BYTES_MAX) }
    }
}

fn into_result<T>(response: Result<Response<T>, Status>) -> Result<T, ChannelError> {
    response.map(Response::into_inner).map_err(|status| {
        let (code, message, hint) = match status.code() {
            Code::Unimplemented => {
                (UNSUPPORTED, "the cluster does not support etcd namespaces", "upgrade all nodes")
            }
            Code::OutOfRange => {
                (NO_REVISION, status.message(), "`cribwork etcd list` shows the revisions")
            }
            Code::PermissionDenied if !status.metadata().contains_key("cribwork-code") => {
                (DENIED, status.message(), "")
            }
            _ => return channel_error(status),
        };
        let (code, message, hint) = (code.to_owned(), message.to_owned(), hint.to_owned());
        ChannelError::Refused { code, message, hint, retryable: false }
    })
}

#[async_trait]
impl NamespaceChannel for GrpcNamespaces {
    fn received_bytes(&self) -> u64 {
        self.channel.received_bytes()
    }

    async fn list(&self) -> Result<wire::ListResponse, ChannelError> {
        into_result(self.client.clone().list(wire::ListRequest {}).await)
    }

    async fn hold(&self, request: wire::HoldRequest) -> Result<wire::Summary, ChannelError> {
        into_result(self.client.clone().hold(request).await)
    }

    async fn export(
        &self,
        request: wire::ExportRequest,
    ) -> Result<wire::ExportResponse, ChannelError> {
        into_result(self.client.clone().export(request).await)
    }

    async fn history(
        &self,
        request: wire::HistoryRequest,
    ) -> Result<wire::HistoryResponse, ChannelError> {
        into_result(self.client.clone().history(request).await)
    }

    async fn leases(
        &self,
        request: wire::LeasesRequest,
    ) -> Result<wire::LeasesResponse, ChannelError> {
        into_result(self.client.clone().leases(request).await)
    }

    async fn users(
        &self,
        request: wire::UsersRequest,
    ) -> Result<wire::UsersResponse, ChannelError> {
        into_result(self.client.clone().users(request).await)
    }

    async fn import(&self, request: wire::ImportRequest) -> Result<wire::Summary, ChannelError> {
        into_result(self.client.clone().import(request).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientError;
    use crate::namespaces::NamespaceError;

    #[test]
    fn statuses_without_an_error_code_are_classified() {
        let error = |code| {
            let error = into_result::<()>(Err(Status::new(code, "text"))).unwrap_err();
            ClientError::from_channel("test", error)
        };
        let kind = |code| NamespaceError::of(&error(code));
        assert_eq!(kind(Code::Unimplemented), Some(NamespaceError::Unsupported));
        assert_eq!(kind(Code::OutOfRange), Some(NamespaceError::NoRevision));
        assert_eq!(kind(Code::FailedPrecondition), None);
        assert!(error(Code::PermissionDenied).is_denied());
        for code in [Code::Unavailable, Code::ResourceExhausted] {
            assert!(matches!(error(code), ClientError::Unknown { .. }), "{code:?} is retried");
        }
    }
}
