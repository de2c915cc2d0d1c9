//! Checks the state that a chain holds for one time: its files, and optionally its content against the source cluster.

use cribwork_client::Client;

use crate::chain::{Selection, Walk};
use crate::cluster::Cluster;
use crate::error::BackupError;
use crate::format::{Keyspace, Manifest};
use crate::merge::Piece;
use crate::progress::Stage;
use crate::repository::{Repository, concurrently};

impl Repository {
    /// Applies [`Self::verify`] to every backup that `selection` needs, and calls `each` with those that pass.
    ///
    /// # Errors
    /// [`BackupError`] for the first file that fails.
    pub async fn verify_selection(
        &self,
        selection: &Selection,
        mut each: impl FnMut(&Manifest),
    ) -> Result<(), BackupError> {
        let mut walk = Walk::new(self, selection.numbers());
        while let Some(manifest) = walk.next().await? {
            self.verify(&manifest).await?;
            each(&manifest);
        }
        Ok(())
    }

    /// Reads the selected snapshot from the source cluster, and compares its transactional keys with what a restore
    /// would write.
    ///
    /// # Errors
    /// [`BackupError::Mismatch`]; [`BackupError::SnapshotGone`] if the cluster no longer has the snapshot.
    pub async fn verify_against(
        &self,
        selection: &Selection,
        client: &Client,
    ) -> Result<(), BackupError> {
        let cluster = Cluster::new(client, &self.runtime);
        let (source, found) =
            (selection.full.cluster_id, cluster.retry(|| client.cluster_id()).await?);
        if found.get() != source {
            let why =
                format!("the backup is of cluster {source}, and this is cluster {}", found.get());
            return Err(BackupError::OtherSource(why));
        }
        let hold = cluster.hold(selection.ts).await?;
        let compared = self.compare_txn(selection, &cluster).await;
        hold.release().await;
        compared
    }

    async fn compare_txn(
        &self,
        selection: &Selection,
        cluster: &Cluster,
    ) -> Result<(), BackupError> {
        let merged = self.merge(selection, &selection.full.spans).await?;
        let mut pieces = merged.pieces();
        pieces.retain(|piece| piece.part.keyspace == Keyspace::Txn);
        self.progress.begin(Stage::Compare, Some(pieces.iter().map(Piece::bytes).sum()));
        concurrently(&pieces, |piece| merged.compare(cluster, piece, selection.ts)).await.map(drop)
    }
}
