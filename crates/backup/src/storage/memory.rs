//! A [`Storage`] in memory, for tests and the simulator.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_types::Runtime;
use parking_lot::Mutex;

use super::{FileInfo, Storage, StorageError};

/// Keeps files in memory.
pub struct MemoryStorage {
    runtime: Arc<dyn Runtime>,
    /// The content of each file, and when it was written.
    files: Mutex<BTreeMap<String, (Bytes, u64)>>,
}

impl MemoryStorage {
    /// Creates an empty storage that dates its files by the wall clock of `runtime`.
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self { runtime, files: Mutex::default() }
    }
}

#[async_trait]
impl Storage for MemoryStorage {
    async fn create(&self, name: &str, content: Bytes) -> Result<(), StorageError> {
        match self.files.lock().entry(name.to_owned()) {
            Entry::Occupied(_) => Err(StorageError::Exists),
            Entry::Vacant(entry) => {
                entry.insert((content, self.runtime.wall_ms()));
                Ok(())
            }
        }
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, StorageError> {
        let (content, _) = self.files.lock().get(name).cloned().ok_or(StorageError::NotFound)?;
        match content.len() as u64 {
            size if size > bytes_max => Err(StorageError::TooLarge(size)),
            _ => Ok(content),
        }
    }

    async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, StorageError> {
        let (files, prefix) = (self.files.lock(), format!("{directory}/"));
        let inside = files.iter().filter(|(name, _)| name.starts_with(&prefix));
        let info = |(name, (content, modified_ms)): (&String, &(Bytes, u64))| FileInfo {
            name: name.clone(),
            size: content.len() as u64,
            modified_ms: *modified_ms,
        };
        Ok(inside.map(info).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), StorageError> {
        self.files.lock().remove(name);
        Ok(())
    }
}
