//! The channel to one node's `Namespaces` service.

use async_trait::async_trait;
use cribwork_proto::cribwork::namespaces as wire;

use crate::channel::ChannelError;

/// The code of a refusal by a node or a connector without the service.
pub(crate) const UNSUPPORTED: &str = "CW-NAMESPACE-UNSUPPORTED";
/// The code of a refusal of a revision that has been purged, or does not exist yet.
pub(crate) const NO_REVISION: &str = "CW-NAMESPACE-REVISION";

/// A channel to one node's `Namespaces` service. Every call may be repeated, and fails with a [`ChannelError`].
#[async_trait]
#[allow(clippy::missing_errors_doc, reason = "stated once, on the trait")]
pub trait NamespaceChannel: Send + Sync + 'static {
    /// The bytes of responses so far, including incomplete ones; 0 if the channel does not count them.
    #[doc(hidden)]
    fn received_bytes(&self) -> u64 {
        0
    }

    /// Lists the namespaces.
    async fn list(&self) -> Result<wire::ListResponse, ChannelError>;

    /// Sets or ends a hold.
    async fn hold(&self, request: wire::HoldRequest) -> Result<wire::Summary, ChannelError>;

    /// Reads a page of pairs.
    async fn export(
        &self,
        request: wire::ExportRequest,
    ) -> Result<wire::ExportResponse, ChannelError>;

    /// Reads a page of changes.
    async fn history(
        &self,
        request: wire::HistoryRequest,
    ) -> Result<wire::HistoryResponse, ChannelError>;

    /// Reads a page of leases.
    async fn leases(
        &self,
        request: wire::LeasesRequest,
    ) -> Result<wire::LeasesResponse, ChannelError>;

    /// Reads or resets a namespace's own users.
    #[doc(hidden)]
    async fn users(&self, _: wire::UsersRequest) -> Result<wire::UsersResponse, ChannelError> {
        Err(ChannelError::Refused {
            code: UNSUPPORTED.to_owned(),
            message: "this channel does not support the users of a namespace".to_owned(),
            hint: "connect over gRPC".to_owned(),
            retryable: false,
        })
    }

    /// Runs one step of an import.
    async fn import(&self, request: wire::ImportRequest) -> Result<wire::Summary, ChannelError>;
}
