//! The directory into which one backup writes its data files.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_types::Timestamp;

use crate::error::BackupError;
use crate::format::names;
use crate::repository::Repository;
use crate::storage::StorageError;

pub(crate) struct Run<'r> {
    pub(super) repository: &'r Repository,
    pub(crate) name: String,
    /// The number of files begun so far.
    files: AtomicU64,
}

impl<'r> Run<'r> {
    pub(crate) fn new(repository: &'r Repository, ts: Timestamp) -> Self {
        let name = names::run(ts.get(), repository.runtime.random_u64() as u32);
        Self { repository, name, files: AtomicU64::new(0) }
    }

    /// A name for another data file.
    pub(super) fn next_file(&self) -> String {
        names::data_file(&self.name, self.files.fetch_add(1, Ordering::Relaxed))
    }

    /// Fails if the storage overwrites files, as some S3-compatible stores do.
    pub(super) async fn probe(&self) -> Result<(), BackupError> {
        let (repository, name) = (self.repository, names::probe(&self.name));
        repository.write(&name, Bytes::from_static(b"1")).await?;
        match repository.storage.create(&name, Bytes::from_static(b"2")).await {
            Ok(()) => return Err(BackupError::Overwrites),
            Err(StorageError::Exists) => {}
            Err(error) => return Err(BackupError::storage("write", &name, error)),
        }
        // The credentials of a backup job often do not allow deleting.
        if let Err(error) = repository.delete(&name).await {
            tracing::debug!(%error, "cannot delete the probe file");
        }
        Ok(())
    }

    /// Passes `outcome` on, after deleting the run's files if it is an error.
    pub(super) async fn discard_on_error<T, E>(&self, outcome: Result<T, E>) -> Result<T, E> {
        if outcome.is_err() {
            self.discard().await;
        }
        outcome
    }

    /// Deletes the files of a failed run, so that a full disk does not stay full.
    pub(super) async fn discard(&self) {
        let deleted = async {
            for file in self.repository.list(&names::run_directory(&self.name)).await? {
                self.repository.delete(&file.name).await?;
            }
            Ok::<(), BackupError>(())
        };
        if let Err(error) = deleted.await {
            tracing::info!(%error, "the files of the failed backup stay until they are pruned");
        }
    }
}
