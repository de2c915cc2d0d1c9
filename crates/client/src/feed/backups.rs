//! The cluster's records of backups. `proto/cribwork/backups.proto` specifies the messages.

use cribwork_proto::cribwork::backups::{Chain, RecordRequest};

use crate::routing::feed_nodes::Nodes;
use crate::routing::request::Effect;
use crate::{Client, ClientError};

impl Client {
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
