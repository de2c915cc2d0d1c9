//! A [`Storage`] over the `object_store` crate.

use std::error::Error as _;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};

use super::{FileInfo, Storage, StorageError};

pub(super) struct ObjectStorage<S>(pub(super) S);

#[async_trait]
impl<S: ObjectStore> Storage for ObjectStorage<S> {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        match self.0.put_opts(&Path::from(name), content.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(()),
            Err(Error::AlreadyExists { .. }) => Err(StorageError::Exists),
            Err(error @ Error::Generic { .. }) => Err(StorageError::Unknown(describe(&error))),
            Err(error) => Err(failed(error)),
        }
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError> {
        match self.0.get(&Path::from(name)).await {
            Ok(file) if file.meta.size > bytes_max => Err(StorageError::TooLarge(file.meta.size)),
            Ok(file) => file.bytes().await.map_err(failed),
            Err(Error::NotFound { .. }) => Err(StorageError::NotFound),
            Err(error) => Err(failed(error)),
        }
    }

    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError> {
        let files = self.0.list(Some(&Path::from(directory))).map_ok(|meta| FileInfo {
            name: meta.location.to_string(),
            size: meta.size,
            modified_ms: u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0),
        });
        files.try_collect().await.map_err(failed)
    }

    async fn delete(&self, name: &str) -> Result<(), StorageError> {
        match self.0.delete(&Path::from(name)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed(error)),
        }
    }
}

fn failed(error: Error) -> StorageError {
    StorageError::Failed(describe(&error))
}

/// The message of `error` with its root cause, such as "Connection refused", which HTTP errors leave out.
fn describe(error: &Error) -> String {
    let message = error.to_string();
    let root = std::iter::successors(error.source(), |cause| (*cause).source()).last();
    match root.map(ToString::to_string) {
        Some(root) if !message.contains(&root) => format!("{message}: {root}"),
        _ => message,
    }
}
