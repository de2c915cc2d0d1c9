//! The released forms of the operations, whose results cannot gain fields.

use bytes::Bytes;
use cribwork_client::Client;

use crate::{
    Backup, BackupError, Check, CreateOptions, Created, Entry, FollowEvent, FollowOptions,
    Manifest, Part, PruneOptions, Pruned, Repository, Selection, Survey,
};

/// One key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The user key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// When the key expires, in Unix seconds. The deadline of a transactional key is rounded down.
    pub expires_s: Option<u64>,
}

impl Repository {
    /// Reads the rows of one part, and checks them against the manifest.
    ///
    /// # Errors
    /// [`BackupError`] if its file is missing or damaged.
    pub async fn rows(&self, part: &Part) -> Result<Vec<Row>, BackupError> {
        let rows = self.read_rows(part).await?.into_iter().map(|row| {
            let expires_s = row.expires_s.or(row.deadline_ms.map(|ms| ms / 1000));
            Row { key: row.key, value: row.value, expires_s }
        });
        Ok(rows.collect())
    }

    /// Appends an increment with a copy of the raw keys. If that is impossible, or the options say so, it appends a
    /// full backup: a snapshot of the transactional keys, and the current raw keys. A backup of all keys includes the
    /// etcd namespaces, settings and security records that the user may read.
    ///
    /// If a full backup was interrupted, it completes that, appends the changes since then, and returns this increment.
    ///
    /// # Errors
    /// [`BackupError`]. Every backup in the chain is then whole. If writing the manifest failed, the new one may be
    /// among them.
    pub async fn create(
        &self,
        client: &Client,
        options: &CreateOptions,
    ) -> Result<Created, BackupError> {
        Ok(self.append(client, options).await?.1.created)
    }

    /// Appends increments without raw keys, and a full backup whenever one is needed, until `stop` completes. It then
    /// writes a last increment, and returns true if that was done in time.
    ///
    /// It waits for an unavailable cluster or storage without limit, and continues after the backups of other writers.
    ///
    /// # Errors
    /// [`BackupError`] if trying again cannot help, or the storage keeps refusing.
    pub async fn follow(
        &self,
        client: &Client,
        options: &FollowOptions,
        stop: impl Future<Output = ()> + Send,
        report: impl Fn(FollowEvent<'_>) + Send + Sync,
    ) -> Result<bool, BackupError> {
        let report = |outcome: Result<&Backup, &BackupError>| {
            report(
                outcome.map_or_else(FollowEvent::Retrying, |it| FollowEvent::Created(&it.created)),
            );
        };
        self.append_until(client, options, stop, report).await
    }

    /// Deletes backups from the old end of the chain, and the files of abandoned runs.
    ///
    /// # Errors
    /// [`BackupError`]. Nothing is deleted if a backup that would stay has a damaged manifest, lacks a file, or
    /// does not continue the backup before it.
    pub async fn prune(&self, options: PruneOptions) -> Result<Pruned, BackupError> {
        Ok(self.prune_chain(options).await?.0)
    }

    /// Checks every backup, oldest first, and calls `each` with those that pass. It goes on after an unusable backup.
    ///
    /// # Errors
    /// [`BackupError::Storage`].
    pub async fn survey(
        &self,
        check: Check,
        mut each: impl FnMut(Entry<'_>),
    ) -> Result<Survey, BackupError> {
        self.survey_chain(check, |entry, _| each(entry)).await
    }

    /// Applies [`Self::verify`] to every backup that `selection` needs, and calls `each` with those that pass.
    ///
    /// # Errors
    /// [`BackupError`] for the first file that fails.
    pub async fn verify_selection(
        &self,
        selection: &Selection,
        mut each: impl FnMut(&Manifest),
    ) -> Result<(), BackupError> {
        self.verify_chain(selection, |manifest, _| each(manifest)).await
    }

    /// Reads the selected snapshot from the source cluster, and compares its transactional keys and etcd namespaces with
    /// what a restore would write.
    ///
    /// # Errors
    /// [`BackupError::Mismatch`]; [`BackupError::SnapshotGone`] if the cluster no longer has the snapshot.
    pub async fn verify_against(
        &self,
        selection: &Selection,
        client: &Client,
    ) -> Result<(), BackupError> {
        let unchecked = self.compare_with(selection, client).await?;
        unchecked.iter().for_each(|it| tracing::warn!("the comparison leaves out {it}"));
        Ok(())
    }
}
