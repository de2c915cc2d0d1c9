//! A [`Storage`] in a local directory.
//!
//! Listing and deleting use the file system directly. `object_store` would hide the temporary files that a killed
//! process leaves behind, and does not sync deletions.
//!
//! Deleting the last file of a directory removes the directory. Other tasks and processes may be using it, so every
//! operation must allow for a directory that disappears between two of its steps.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use tokio::fs;

use super::fault::{Fault, causes};
use super::{FileInfo, LocationError, Storage, StorageError, objects};

/// Files of a repository lie at most this many directories below its root.
const DEPTH_MAX: usize = 2;
/// The most attempts to create a file whose directory keeps being removed.
const CREATE_ATTEMPTS_MAX: usize = 16;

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
        let parent = path.parent().unwrap_or(&self.root);
        // Once the file is gone, another deletion can remove the directory. An open directory can still be synced.
        let Some(directory) = found(fs::File::open(parent).await)? else { return Ok(()) };
        let Some(()) = found(fs::remove_file(&path).await)? else { return Ok(()) };
        directory.sync_all().await?;
        if parent != self.root {
            // This fails unless the directory is empty.
            let _ = fs::remove_dir(parent).await;
        }
        Ok(())
    }

    /// True if a write may have failed because its directory or its temporary file was removed. It is false if the
    /// whole repository was, because another attempt would create the root again without the earlier files.
    async fn raced_with_deletion(&self, error: &object_store::Error) -> bool {
        // `create_dir_all` reports "already exists" if the directory is removed between its `mkdir` and its `stat`.
        let is_race = causes(error)
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|cause| matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists));
        is_race && fs::metadata(&self.root).await.is_ok()
    }
}

#[async_trait]
impl Storage for Directory {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        let (path, mut attempts) = (ObjectPath::from(name), 1);
        let outcome = loop {
            match objects::put_if_absent(&self.files, &path, content.clone()).await {
                Err(error)
                    if attempts < CREATE_ATTEMPTS_MAX && self.raced_with_deletion(&error).await =>
                {
                    attempts += 1;
                }
                outcome => break outcome,
            }
        };
        // It is never `Unknown`: after a failed fsync a file can be read, although it may not be on the disk.
        outcome.map_err(|error| StorageError::Failed(Fault::from(error).text))?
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
    use std::pin::pin;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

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

    #[test]
    fn a_deletion_succeeds_if_another_removes_its_directory() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::open(root.path(), Access::Existing).unwrap();
        // With one thread, the file system calls run in the order in which they are issued.
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.unwrap().block_on(async {
            for name in ["data/a/1", "data/a/2"] {
                storage.create(name, Bytes::new()).await.unwrap();
            }
            let mut first = pin!(storage.delete("data/a/1"));
            while root.path().join("data/a/1").exists() {
                // While that thread is blocked, the first deletion can issue only its next call.
                let (unblock, blocked) = std::sync::mpsc::channel();
                tokio::task::spawn_blocking(move || blocked.recv());
                assert_eq!(first.as_mut().now_or_never(), None);
                unblock.send(()).unwrap();
                tokio::task::spawn_blocking(|| ()).await.unwrap();
            }
            assert_eq!(storage.delete("data/a/2").await, Ok(()));
            assert!(!root.path().join("data/a").exists());
            assert_eq!(first.await, Ok(()));
        });
    }

    #[tokio::test]
    async fn files_are_created_and_listed_while_deletions_remove_their_directory() {
        let root = tempfile::tempdir().unwrap();
        let storage = &Directory::open(root.path(), Access::Existing).unwrap();
        let work = |name: &'static str| async move {
            for _ in 0..200 {
                assert_eq!(storage.create(name, Bytes::new()).await, Ok(()));
                assert!(storage.list("data").await.unwrap().iter().any(|file| file.name == name));
                assert_eq!(storage.delete(name).await, Ok(()));
            }
        };
        join_all(["data/a/1", "data/a/2", "data/a/3"].map(work)).await;
        assert!(!root.path().join("data/a").exists());
    }

    #[tokio::test]
    async fn retries_of_a_write_end_at_their_limit_or_without_the_root() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::open(root.path(), Access::Existing).unwrap();
        std::os::unix::fs::symlink("unmounted", root.path().join("data")).unwrap();
        let outcome = storage.create("data/a/1", Bytes::new()).await;
        assert!(matches!(outcome, Err(StorageError::Failed(_))), "{outcome:?}");

        let path = ObjectPath::from("data/a/1");
        let error = objects::put_if_absent(&storage.files, &path, Bytes::new()).await.unwrap_err();
        assert!(storage.raced_with_deletion(&error).await);
        root.close().unwrap();
        assert!(!storage.raced_with_deletion(&error).await);
    }
}
