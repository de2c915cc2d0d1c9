//! Creates and reads files through the `object_store` crate, in one attempt.

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions};

use super::StorageError;
use super::fault::Fault;
use super::transport::Upload;

/// The store's answer, or why there is none.
type Attempt<T> = Result<Result<T, StorageError>, Fault>;

pub(super) async fn create(store: &impl ObjectStore, path: &Path, content: Bytes) -> Attempt<()> {
    Ok(put_if_absent(store, path, content).await?)
}

/// Like [`create`], but keeps the library's error.
pub(super) async fn put_if_absent(
    store: &impl ObjectStore,
    path: &Path,
    content: Bytes,
) -> object_store::Result<Result<(), StorageError>> {
    let mut options = PutOptions::from(PutMode::Create);
    options.extensions.insert(Upload(content.clone()));
    match store.put_opts(path, content.into(), options).await {
        Ok(_) => Ok(Ok(())),
        Err(Error::AlreadyExists { .. }) => Ok(Err(StorageError::Exists)),
        Err(error) => Err(error),
    }
}

pub(super) async fn read(store: &impl ObjectStore, path: &Path, bytes_max: u64) -> Attempt<Bytes> {
    match store.get(path).await {
        Ok(file) if file.meta.size > bytes_max => Ok(Err(StorageError::TooLarge(file.meta.size))),
        Ok(file) => Ok(Ok(file.bytes().await?)),
        Err(Error::NotFound { .. }) => Ok(Err(StorageError::NotFound)),
        Err(error) => Err(error.into()),
    }
}
