//! Where backups are kept: the [`Storage`] trait and its implementations.
//!
//! `location` opens a `directory`, or a `bucket` that `s3`, `gcs` or `azure` configures with the help of `remote`. A
//! bucket repeats its operations (`retry`) above the `object_store` crate, and sees their failures (`fault`) below it
//! (`transport`).

#[cfg(feature = "object-store")]
mod azure;
#[cfg(feature = "object-store")]
mod bucket;
#[cfg(feature = "object-store")]
mod directory;
#[cfg(feature = "object-store")]
mod fault;
#[cfg(feature = "object-store")]
mod gcs;
#[cfg(feature = "object-store")]
mod location;
mod memory;
#[cfg(feature = "object-store")]
mod objects;
#[cfg(feature = "object-store")]
mod remote;
#[cfg(feature = "object-store")]
mod retry;
#[cfg(feature = "object-store")]
mod s3;
#[cfg(test)]
#[cfg(feature = "object-store")]
mod tests;
#[cfg(feature = "object-store")]
mod transport;

use async_trait::async_trait;
use bytes::Bytes;

#[cfg(feature = "object-store")]
pub use self::directory::Access;
#[cfg(feature = "object-store")]
pub use self::location::{S3Options, canonical_location, open, open_with_retry_time};
pub use self::memory::MemoryStorage;

/// A flat set of immutable files. Names are relative, with `/` as the separator.
#[async_trait]
pub trait Storage: Send + Sync {
    /// Creates a file atomically and durably.
    ///
    /// # Errors
    /// [`StorageError::Exists`] if the name is taken.
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError>;

    /// Reads a whole file.
    ///
    /// # Errors
    /// [`StorageError::NotFound`]; [`StorageError::TooLarge`] if it has more than `bytes_max` bytes.
    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError>;

    /// Lists the files in `directory` and its subdirectories, in any order. A directory that does not exist is empty.
    ///
    /// # Errors
    /// [`StorageError`].
    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError>;

    /// Deletes a file durably. Deleting an absent file succeeds.
    ///
    /// # Errors
    /// [`StorageError`].
    async fn delete(&self, name: &str) -> Result<(), StorageError>;
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileInfo {
    /// The full name.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// When it was written, in Unix milliseconds.
    pub modified_ms: u64,
}

/// Why a call of a [`Storage`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The file does not exist.
    #[error("it does not exist")]
    NotFound,
    /// The file already exists.
    #[error("it already exists")]
    Exists,
    /// The file has this size, which is above the limit.
    #[error("it is too large, at {0} bytes")]
    TooLarge(u64),
    /// The request may have taken effect. If it has, the effect is durable. A later request may succeed.
    #[error("{0}")]
    Unknown(String),
    /// The request failed. A file that exists nevertheless may not be durable.
    #[error("{0}")]
    Failed(String),
}

/// Why a location cannot be opened.
#[cfg(feature = "object-store")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    /// The location or an option is malformed.
    #[error("{0}")]
    Invalid(String),
    /// No credentials for the object store were given.
    #[error("no credentials for the object store are set")]
    NoCredentials,
    /// The directory cannot be opened or created.
    #[error("{0}")]
    Directory(String),
}

#[cfg(feature = "object-store")]
impl cribwork_types::CodedError for LocationError {
    fn code(&self) -> &'static str {
        match self {
            Self::Invalid(_) => "CW-BACKUP-LOCATION",
            Self::NoCredentials => "CW-BACKUP-CREDENTIALS",
            Self::Directory(_) => "CW-BACKUP-STORAGE",
        }
    }

    fn is_retryable(&self) -> bool {
        false
    }

    fn hint(&self) -> &'static str {
        match self {
            Self::Invalid(_) => {
                "use a directory path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX, and check the store's variables"
            }
            Self::NoCredentials => {
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for s3://, GOOGLE_APPLICATION_CREDENTIALS for gs://, or AZURE_STORAGE_KEY for az://; or pass --instance-credentials to use the identity of this machine"
            }
            Self::Directory(_) => "check the path and its permissions",
        }
    }
}
