//! The feeds of backups, and the cluster's records of backups. `proto/cribwork/backups.proto` specifies the records.

use cribwork_proto::cribwork::backups::{Chain, RecordRequest};
use cribwork_types::{ClusterId, KeyRange};

use super::{Feed, FeedOptions, FeedStatus, Purpose};
use crate::routing::feed_nodes::Nodes;
use crate::routing::request::Effect;
use crate::{Client, ClientError};

impl Client {
    /// Like [`Client::resume_feed`], in one of the places that a node keeps for backups.
    ///
    /// # Errors
    /// As [`Client::resume_feed`].
    #[doc(hidden)]
    pub async fn resume_feed_for_backup(
        &self,
        cluster: ClusterId,
        options: FeedOptions,
    ) -> Result<Feed, ClientError> {
        self.check_feed_cluster(cluster).await?;
        self.open_feed(Purpose::Backup, cluster, true, 0, options).await
    }

    /// Like [`Client::feed_status`], in one of the places that a node keeps for backups.
    ///
    /// # Errors
    /// As [`Client::feed_status`].
    #[doc(hidden)]
    pub async fn feed_status_for_backup(
        &self,
        spans: &[KeyRange],
    ) -> Result<FeedStatus, ClientError> {
        self.feed_status_for(Purpose::Backup, spans).await
    }

    /// Updates the record of a chain of backups.
    ///
    /// # Errors
    /// [`ClientError`], including [`super::FeedError::Unsupported`].
    #[doc(hidden)]
    pub async fn record_backup(&self, request: RecordRequest) -> Result<(), ClientError> {
        let mut nodes = Nodes::new(self.core().clone());
        let recorded =
            nodes.call("record backup", Effect::Idempotent, request, |node, request| async move {
                node.record_backup(request).await
            });
        recorded.await
    }

    /// The records of the chains whose keys the user may read.
    ///
    /// # Errors
    /// [`ClientError`], including [`super::FeedError::Unsupported`].
    #[doc(hidden)]
    pub async fn backup_chains(&self) -> Result<Vec<Chain>, ClientError> {
        let mut nodes = Nodes::new(self.core().clone());
        nodes
            .call(
                "list backups",
                Effect::Read,
                (),
                |node, ()| async move { node.backup_chains().await },
            )
            .await
    }
}
