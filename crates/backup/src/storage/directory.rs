//! A [`Storage`] in a local directory.
//!
//! Listing and deleting use the file system directly. `object_store` would hide the temporary files that a killed
//! process leaves behind, and does not sync deletions.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use tokio::fs;

use super::{FileInfo, LocationError, Storage, StorageError, objects};

/// Files of a repository lie at most this many directories below its root.
const DEPTH_MAX: usize = 2;

/// What opening a location does if its directory does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Fails.
    Existing,
    /// Creates it.
    Create,
}

pub(super) struct Directory {
    root: PathBuf,
    files: LocalFileSystem,
}

impl Directory {
    pub(super) fn open(path: &Path, access: Access) -> Result<Self, LocationError> {
        let open = || {
            if access == Access::Create {
                create_durably(&std::path::absolute(path)?)?;
            }
            std::fs::read_dir(path)?;
            let files = LocalFileSystem::new_with_prefix(path)?.with_fsync(true);
            io::Result::Ok(Self { root: path.to_owned(), files })
        };
        open().map_err(|error| {
            LocationError::Directory(format!("cannot open the directory {path:?}: {error}"))
        })
    }

    async fn walk(&self, directory: &str) -> io::Result<Vec<FileInfo>> {
        let (mut files, mut pending) = (Vec::new(), vec![directory.to_owned()]);
        while let Some(directory) = pending.pop() {
            let Some(mut entries) = found(fs::read_dir(self.root.join(&directory)).await)? else {
                continue;
            };
            while let Some(entry) = entries.next_entry().await? {
                let name = format!("{directory}/{}", entry.file_name().display());
                let Some(metadata) = found(fs::metadata(entry.path()).await)? else { continue };
                if metadata.is_file() {
                    let since = metadata.modified()?.duration_since(UNIX_EPOCH);
                    let modified_ms = since.map_or(0, |since| since.as_millis() as u64);
                    files.push(FileInfo { name, size: metadata.len(), modified_ms });
                } else if metadata.is_dir() && name.split('/').count() <= DEPTH_MAX {
                    pending.push(name);
                }
            }
        }
        Ok(files)
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        let (Some(()), Some(parent)) = (found(fs::remove_file(&path).await)?, path.parent()) else {
            return Ok(());
        };
        fs::File::open(parent).await?.sync_all().await?;
        if parent != self.root {
            // This fails unless the directory is empty.
            let _ = fs::remove_dir(parent).await;
        }
        Ok(())
    }
}

#[async_trait]
impl Storage for Directory {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        let outcome = objects::create(&self.files, &ObjectPath::from(name), content).await;
        // It is never `Unknown`: after a failed fsync a file can be read, although it may not be on the disk.
        outcome.map_err(|fault| StorageError::Failed(fault.text))?
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError> {
        // Opening a named pipe would block.
        if fs::metadata(self.root.join(name)).await.is_ok_and(|metadata| !metadata.is_file()) {
            return Err(StorageError::NotFound);
        }
        let outcome = objects::read(&self.files, &ObjectPath::from(name), bytes_max).await;
        outcome.map_err(|fault| StorageError::Failed(fault.text))?
    }

    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError> {
        self.walk(directory).await.map_err(|error| StorageError::Failed(error.to_string()))
    }

    async fn delete(&self, name: &str) -> Result<(), StorageError> {
        self.remove(name).await.map_err(|error| StorageError::Failed(error.to_string()))
    }
}

/// Turns "not found" into `None`.
fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Creates a directory and its missing parents, and syncs the new entries.
fn create_durably(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|path| !path.exists()).collect();
    std::fs::create_dir_all(path)?;
    let mut parents = missing.into_iter().filter_map(Path::parent);
    parents.try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_are_created_once_and_temporary_ones_can_be_deleted() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().join("new/bäck up #1 100%");
        assert!(Directory::open(&root, Access::Existing).is_err() && !root.exists());
        let storage = Directory::open(&root, Access::Create).unwrap();
        assert_eq!(storage.list("data").await, Ok(Vec::new()));
        assert_eq!(storage.create("data/a/b", "one".into()).await, Ok(()));
        assert_eq!(storage.create("data/a/b", "two".into()).await, Err(StorageError::Exists));
        assert_eq!(storage.read("data/a/b", 3).await, Ok("one".into()));
        assert_eq!(storage.read("data/a/b", 2).await, Err(StorageError::TooLarge(3)));
        assert_eq!(storage.read("data/a", 3).await, Err(StorageError::NotFound));
        std::fs::write(root.join("data/a/c#1"), "").unwrap();
        let files = storage.list("data").await.unwrap();
        assert_eq!(files.len(), 2);
        for file in files.iter().chain(&files) {
            assert_eq!(storage.delete(&file.name).await, Ok(()));
        }
        assert!(!root.join("data/a").exists());
    }
}
