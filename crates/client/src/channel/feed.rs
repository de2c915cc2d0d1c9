//! The channel to one node's change feed and cursors.

use async_trait::async_trait;
use cribwork_proto::cribwork::{backups, feed};
use cribwork_types::feed::UNSUPPORTED_CODE;
use futures_util::stream::BoxStream;

use crate::channel::ChannelError;

/// The responses of `Feed/Follow`.
pub type FollowStream = BoxStream<'static, Result<feed::FollowResponse, ChannelError>>;

/// A channel to one node's `Feed` and `Cursors` services. Every call fails with a [`ChannelError`].
#[async_trait]
#[allow(clippy::missing_errors_doc, reason = "stated once, on the trait")]
pub trait FeedChannel: Send + Sync + 'static {
    /// The bytes of responses so far, including incomplete ones; 0 if the channel does not count them.
    #[doc(hidden)]
    fn received_bytes(&self) -> u64 {
        0
    }

    /// Opens a feed.
    async fn follow(&self, request: feed::FollowRequest) -> Result<FollowStream, ChannelError>;

    /// Reports what holds back a feed.
    async fn status(
        &self,
        request: feed::StatusRequest,
    ) -> Result<feed::StatusResponse, ChannelError>;

    /// Opens a cursor.
    async fn open_cursor(&self, request: feed::OpenRequest) -> Result<feed::Cursor, ChannelError>;

    /// Moves a cursor forward.
    async fn commit_cursor(
        &self,
        request: feed::CommitRequest,
    ) -> Result<feed::Cursor, ChannelError>;

    /// Lists all cursors.
    async fn cursors(&self) -> Result<feed::ListResponse, ChannelError>;

    /// Deletes a cursor.
    async fn delete_cursor(
        &self,
        request: feed::DeleteRequest,
    ) -> Result<feed::DeleteResponse, ChannelError>;

    /// Checks a position, and returns the id of the cluster's history.
    #[doc(hidden)]
    async fn check(
        &self,
        _request: feed::CheckRequest,
    ) -> Result<feed::CheckResponse, ChannelError> {
        Err(unsupported("this channel cannot check a position"))
    }

    /// Records a restore from another cluster.
    #[doc(hidden)]
    async fn record_restore(
        &self,
        _request: feed::RecordRestoreRequest,
    ) -> Result<feed::RecordRestoreResponse, ChannelError> {
        Err(unsupported("this channel cannot record a restore"))
    }

    /// Updates the record of a chain of backups.
    #[doc(hidden)]
    async fn record_backup(&self, _request: backups::RecordRequest) -> Result<(), ChannelError> {
        Err(unsupported("this channel cannot record a backup"))
    }

    /// Lists the records of backups.
    #[doc(hidden)]
    async fn backup_chains(&self) -> Result<Vec<backups::Chain>, ChannelError> {
        Err(unsupported("this channel cannot list backups"))
    }
}

/// The error for a call that the other side does not know.
pub(super) fn unsupported(message: &str) -> ChannelError {
    ChannelError::Refused {
        code: UNSUPPORTED_CODE.to_owned(),
        message: message.to_owned(),
        hint: "upgrade all nodes".to_owned(),
        retryable: false,
    }
}
