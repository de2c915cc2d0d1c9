//! A [`Storage`] below a prefix in a bucket of S3 or GCS, or in a container of Azure.

use async_trait::async_trait;
use bytes::Bytes;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt};

use super::retry::{GaveUp, Retries};
use super::{FileInfo, Storage, StorageError, objects};

pub(super) struct Bucket<S> {
    pub(super) store: S,
    pub(super) prefix: Path,
    pub(super) retries: Retries,
}

impl<S> Bucket<S> {
    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    fn info(&self, object: &ObjectMeta) -> Option<FileInfo> {
        Some(FileInfo {
            name: object.location.prefix_match(&self.prefix)?.collect::<Path>().to_string(),
            size: object.size,
            modified_ms: u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0),
        })
    }
}

#[async_trait]
impl<S: ObjectStore + PaginatedListStore> Storage for Bucket<S> {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        let path = self.path(name);
        let attempt = || objects::create(&self.store, &path, content.clone());
        let outcome = self.retries.run("write", name, attempt).await;
        outcome.map_err(|gave_up| match gave_up.may_have_applied {
            true => StorageError::Unknown(gave_up.text),
            false => StorageError::Failed(gave_up.text),
        })?
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError> {
        let path = self.path(name);
        let attempt = || objects::read(&self.store, &path, bytes_max);
        self.retries.run("read", name, attempt).await.map_err(failed)?
    }

    /// Retries each page on its own, so that a long listing ends although some requests fail.
    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError> {
        let path = self.path(directory);
        let prefix = (!path.as_ref().is_empty()).then(|| format!("{path}/"));
        let (mut files, mut options) = (Vec::new(), PaginatedListOptions::default());
        loop {
            let attempt = || async {
                Ok(self.store.list_paginated(prefix.as_deref(), options.clone()).await?)
            };
            let page = self.retries.run("list", directory, attempt).await.map_err(failed)?;
            files.extend(page.result.objects.iter().filter_map(|object| self.info(object)));
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(files);
            }
        }
    }

    async fn delete(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path(name);
        let attempt = || async {
            match self.store.delete(&path).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error.into()),
            }
        };
        self.retries.run("delete", name, attempt).await.map_err(failed)
    }
}

/// The error of an operation that is safe to repeat. Callers take `Unknown` as retryable.
fn failed(gave_up: GaveUp) -> StorageError {
    match gave_up.is_outage {
        true => StorageError::Unknown(gave_up.text),
        false => StorageError::Failed(gave_up.text),
    }
}
