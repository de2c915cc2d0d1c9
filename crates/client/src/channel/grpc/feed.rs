//! One node's change feed and cursors over gRPC.

use async_trait::async_trait;
use cribwork_proto::addressee::Addressed;
use cribwork_proto::cribwork::backups::backups_client::BackupsClient;
use cribwork_proto::cribwork::feed::cursors_client::CursorsClient;
use cribwork_proto::cribwork::feed::feed_client::FeedClient;
use cribwork_proto::cribwork::{backups, feed};
use futures_util::{StreamExt, TryStreamExt};
use tonic::{Code, Response, Status};

use super::metered::Metered;
use super::{RESPONSE_BYTES_MAX, repeatable_error};
use crate::channel::feed::unsupported;
use crate::channel::{ChannelError, FeedChannel, FollowStream};

pub(super) struct GrpcFeed {
    /// The connection of the three clients.
    channel: Metered,
    feed: FeedClient<Metered>,
    cursors: CursorsClient<Metered>,
    backups: BackupsClient<Metered>,
}

impl GrpcFeed {
    pub(super) fn new(channel: Addressed) -> Self {
        let channel = Metered::new(channel);
        Self {
            feed: FeedClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX),
            backups: BackupsClient::new(channel.clone()),
            cursors: CursorsClient::new(channel.clone())
                .max_decoding_message_size(RESPONSE_BYTES_MAX),
            channel,
        }
    }
}

fn into_result<T>(response: Result<Response<T>, Status>) -> Result<T, ChannelError> {
    response.map(Response::into_inner).map_err(|status| match status.code() {
        Code::Unimplemented => unsupported("the node runs a build without the change feed"),
        _ => repeatable_error(status),
    })
}

/// As [`into_result`], for a call that is newer than the change feed, and records `what`.
fn recorded<T>(what: &str, response: Result<Response<T>, Status>) -> Result<T, ChannelError> {
    match response {
        Err(status) if status.code() == Code::Unimplemented => {
            Err(unsupported(&format!("a node runs a build that does not record {what}")))
        }
        response => into_result(response),
    }
}

#[async_trait]
impl FeedChannel for GrpcFeed {
    fn received_bytes(&self) -> u64 {
        self.channel.received_bytes()
    }

    async fn follow(&self, request: feed::FollowRequest) -> Result<FollowStream, ChannelError> {
        let stream = into_result(self.feed.clone().follow(request).await)?;
        Ok(stream.map_err(repeatable_error).boxed())
    }

    async fn status(
        &self,
        request: feed::StatusRequest,
    ) -> Result<feed::StatusResponse, ChannelError> {
        into_result(self.feed.clone().status(request).await)
    }

    async fn open_cursor(&self, request: feed::OpenRequest) -> Result<feed::Cursor, ChannelError> {
        into_result(self.cursors.clone().open(request).await)
    }

    async fn commit_cursor(
        &self,
        request: feed::CommitRequest,
    ) -> Result<feed::Cursor, ChannelError> {
        into_result(self.cursors.clone().commit(request).await)
    }

    async fn cursors(&self) -> Result<feed::ListResponse, ChannelError> {
        into_result(self.cursors.clone().list(feed::ListRequest {}).await)
    }

    async fn delete_cursor(
        &self,
        request: feed::DeleteRequest,
    ) -> Result<feed::DeleteResponse, ChannelError> {
        into_result(self.cursors.clone().delete(request).await)
    }

    async fn check(
        &self,
        request: feed::CheckRequest,
    ) -> Result<feed::CheckResponse, ChannelError> {
        into_result(self.cursors.clone().check(request).await)
    }

    async fn record_restore(
        &self,
        request: feed::RecordRestoreRequest,
    ) -> Result<feed::RecordRestoreResponse, ChannelError> {
        recorded("restores", self.cursors.clone().record_restore(request).await)
    }

    async fn record_backup(&self, request: backups::RecordRequest) -> Result<(), ChannelError> {
        recorded("backups", self.backups.clone().record(request).await).map(drop)
    }

    async fn backup_chains(&self) -> Result<Vec<backups::Chain>, ChannelError> {
        Ok(recorded("backups", self.backups.clone().list(backups::ListRequest {}).await)?.chains)
    }
}
