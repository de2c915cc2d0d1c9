//! Checks a backup: its files, and optionally its content against the source cluster.

use cribwork_client::Client;

use crate::cluster::{Cluster, Expected};
use crate::error::BackupError;
use crate::format::{Keyspace, Manifest, Part};
use crate::progress::Stage;
use crate::repository::{Repository, concurrently};

impl Repository {
    /// Reads every file of a backup, and checks its hash, its order, its bounds and its digest.
    ///
    /// # Errors
    /// [`BackupError`] for the first file that fails.
    pub async fn verify(&self, manifest: &Manifest) -> Result<(), BackupError> {
        self.check_presence(manifest).await?;
        self.progress.begin(Stage::Verify, Some(manifest.files().map(|file| file.bytes).sum()));
        concurrently(&manifest.parts, |part| self.verify_part(part)).await.map(drop)
    }

    async fn verify_part(&self, part: &Part) -> Result<(), BackupError> {
        self.rows(part).await?;
        self.progress.advance(part.file.as_ref().map_or(0, |file| file.bytes));
        Ok(())
    }

    /// Reads the backup's snapshot from the source cluster again, and compares its transactional keys with the digests
    /// in the manifest.
    ///
    /// # Errors
    /// [`BackupError::Mismatch`]; [`BackupError::SnapshotGone`] if the cluster no longer has the snapshot.
    pub async fn verify_against(
        &self,
        manifest: &Manifest,
        client: &Client,
    ) -> Result<(), BackupError> {
        let cluster = Cluster::new(client, &self.runtime);
        let (source, found) = (manifest.cluster_id, cluster.retry(|| client.cluster_id()).await?);
        if found.get() != source {
            let why =
                format!("the backup is of cluster {source}, and this is cluster {}", found.get());
            return Err(BackupError::OtherSource(why));
        }
        let hold = cluster.hold(manifest.ts()).await?;
        self.progress.begin(Stage::Compare, Some(manifest.txn_digest().bytes));
        let (cluster, ts) = (&cluster, manifest.ts());
        let compared = concurrently(&manifest.parts, |part| async move {
            if part.keyspace == Keyspace::Txn {
                let digest = part.file.as_ref().map(|file| file.digest).unwrap_or_default();
                cluster.compare(part.keyspace, &part.span, ts, Expected::of_digest(digest)).await?;
                self.progress.advance(digest.bytes);
            }
            Ok(())
        });
        let compared = compared.await;
        hold.release().await;
        compared.map(drop)
    }
}
