//! [`Repository`]: reads the chain of backups in a storage, and appends to it.
//!
//! A backup's files are written in this order: data files, manifest, checksum file. They are deleted in the opposite
//! order. So every manifest has its data, and a checksum file without a manifest proves that the manifest was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Runtime, Timestamp, mutant};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::BackupError;
use crate::format::rows::{self, Row};
use crate::format::{MANIFEST_BYTES_MAX, Manifest, ManifestError, Part, format_time, names};
use crate::progress::Progress;
use crate::storage::{FileInfo, Storage, StorageError};

/// Files that an operation handles at a time. Together with the size limit of a file, this bounds its memory.
const CONCURRENT_FILES: usize = 4;
const CHECKSUM_FILE_BYTES_MAX: u64 = 1024;

/// A location with a chain of numbered backups of one cluster.
#[derive(Clone)]
pub struct Repository {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) progress: Arc<dyn Progress>,
}

/// Selects a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest backup. If that is damaged, an older one is not used instead.
    #[default]
    Latest,
    /// The backup with this timestamp.
    Timestamp(Timestamp),
    /// The backup that was taken in this Unix millisecond.
    TimeMs(u64),
}

impl Repository {
    /// Creates a repository that reports no progress.
    pub fn new(storage: Arc<dyn Storage>, runtime: Arc<dyn Runtime>) -> Self {
        Self { storage, runtime, progress: Arc::new(()) }
    }

    /// Reports the progress of its operations to `progress`.
    pub fn with_progress(self, progress: Arc<dyn Progress>) -> Self {
        Self { progress, ..self }
    }

    /// The numbers of the backups, ascending. A gap is represented by its first number, whose manifest is missing.
    ///
    /// # Errors
    /// [`BackupError::Storage`].
    pub async fn numbers(&self) -> Result<Vec<u64>, BackupError> {
        let files = self.list(names::CHAIN).await?;
        let mut numbers: BTreeSet<u64> =
            files.iter().filter_map(|file| names::number_of(&file.name)).collect();
        let successors: Vec<u64> = numbers.iter().rev().skip(1).map(|number| number + 1).collect();
        numbers.extend(successors);
        Ok(numbers.into_iter().collect())
    }

    /// Reads and validates the manifest of one backup.
    ///
    /// # Errors
    /// [`BackupError`] if it is missing, damaged or of a newer format.
    pub async fn manifest(&self, number: u64) -> Result<Manifest, BackupError> {
        let name = names::manifest(number);
        let content = self.read(&name, MANIFEST_BYTES_MAX).await?;
        let manifest = Manifest::decode(&content, number).map_err(|error| match error {
            ManifestError::NewerFormat(format) => {
                BackupError::NewerFormat { name: name.clone(), format }
            }
            ManifestError::Damaged(why) => BackupError::damaged(&name, why),
        })?;
        let checksum = names::checksum(number);
        match self.read(&checksum, CHECKSUM_FILE_BYTES_MAX).await {
            Ok(line) if line != names::checksum_line(number, &content) => {
                Err(BackupError::damaged(&checksum, format!("it does not match {name}")))
            }
            // The writer may have stopped right after the manifest.
            Ok(_) | Err(BackupError::Missing { .. }) => Ok(manifest),
            Err(error) => Err(error),
        }
    }

    /// Returns the manifest of the backup at `point`.
    ///
    /// # Errors
    /// [`BackupError::NotCovered`] if there is none. If a manifest is unreadable and no other matches, its error.
    pub async fn find(&self, point: RestorePoint) -> Result<Manifest, BackupError> {
        let numbers = self.numbers().await?;
        let newest = *numbers.last().ok_or(BackupError::Empty)?;
        let (first, last, wanted) = match point {
            RestorePoint::Latest => return self.manifest(newest).await,
            RestorePoint::Timestamp(ts) => (ts, ts, ts.to_string()),
            RestorePoint::TimeMs(ms) => {
                let first = Timestamp::new(ms.min(Timestamp::MAX.physical_ms()), 0);
                let last = Timestamp(first.get() + (Timestamp::LOGICAL_LIMIT - 1));
                (first, last, format_time(first))
            }
        };
        let (mut unreadable, mut before, mut after) = (None, None, None);
        for number in numbers.into_iter().rev() {
            match self.manifest(number).await {
                Ok(manifest) if manifest.ts() > last => after = Some(manifest.ts()),
                Ok(manifest) if manifest.ts() >= first => return Ok(manifest),
                Ok(manifest) => {
                    before = Some(manifest.ts());
                    break;
                }
                Err(error) => unreadable = Some(error),
            }
        }
        let nearest = [("before", before), ("after", after)].map(|(side, ts)| match ts {
            Some(ts) => format!("the nearest {side} it is at {ts} ({})", format_time(ts)),
            None => format!("there is none {side} it"),
        });
        let why = format!("no backup was taken at {wanted}: {}", nearest.join(", and "));
        Err(unreadable.unwrap_or(BackupError::NotCovered(why)))
    }

    /// Reads the rows of one part, and checks them against the manifest.
    ///
    /// # Errors
    /// [`BackupError`] if its file is missing or damaged.
    pub async fn rows(&self, part: &Part) -> Result<Vec<Row>, BackupError> {
        let Some(file) = &part.file else { return Ok(Vec::new()) };
        let content = self.read(&file.name, rows::FILE_BYTES_MAX as u64).await?;
        rows::decode(&content, file, &part.span)
            .map_err(|why| BackupError::damaged(&file.name, why))
    }

    /// Checks that the data files of a backup exist and have the right sizes, without reading them.
    ///
    /// # Errors
    /// [`BackupError`] for the first that does not.
    pub async fn check_presence(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let listed = self.list(&names::run_directory(&manifest.run)).await?;
        let sizes: BTreeMap<String, u64> =
            listed.into_iter().map(|it| (it.name, it.size)).collect();
        manifest.files().try_for_each(|file| match sizes.get(&file.name) {
            Some(size) => {
                rows::check_size(*size, file).map_err(|why| BackupError::damaged(&file.name, why))
            }
            None => Err(BackupError::Missing { name: file.name.clone() }),
        })
    }

    /// Writes a manifest, which completes its backup. Of two writers of one number, only the first succeeds.
    pub(crate) async fn commit(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let (name, content) = (names::manifest(manifest.number), Bytes::from(manifest.encode()));
        if content.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(BackupError::TooLarge);
        }
        match self.write(&name, content.clone()).await {
            Err(BackupError::Storage { error: StorageError::Exists, .. }) => {
                return Err(BackupError::Concurrent);
            }
            outcome => outcome?,
        }
        let line = names::checksum_line(manifest.number, &content);
        if let Err(error) = self.write(&names::checksum(manifest.number), line.into()).await {
            tracing::warn!(%error, "the backup is complete, but has no checksum file");
        }
        Ok(())
    }

    /// Creates a file. If the outcome is unknown, or a retry found the file, reads it to see whether it is this one.
    pub(crate) async fn write(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let error = match self.storage.create(name, content.clone()).await {
            Ok(()) => return Ok(()),
            Err(StorageError::Unknown(_)) if mutant!(BackupPutAssumed) => return Ok(()),
            Err(error @ (StorageError::Exists | StorageError::Unknown(_))) => {
                match self.storage.read(name, content.len() as u64).await {
                    Ok(found) if found == content => return Ok(()),
                    Ok(_) | Err(StorageError::TooLarge(_)) => StorageError::Exists,
                    Err(_) if error != StorageError::Exists => error,
                    Err(unread) => {
                        StorageError::Unknown(format!("it exists, but cannot be read: {unread}"))
                    }
                }
            }
            Err(error) => error,
        };
        Err(BackupError::storage("write", name, error))
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<FileInfo>, BackupError> {
        let listed = self.storage.list(directory).await;
        listed.map_err(|error| BackupError::storage("list", directory, error))
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), BackupError> {
        self.storage.delete(name).await.map_err(|error| BackupError::storage("delete", name, error))
    }

    async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, BackupError> {
        self.storage.read(name, bytes_max).await.map_err(|error| match error {
            StorageError::NotFound => BackupError::Missing { name: name.to_owned() },
            StorageError::TooLarge(_) => BackupError::damaged(name, error.to_string()),
            error => BackupError::storage("read", name, error),
        })
    }
}

/// Runs `task` on every item, [`CONCURRENT_FILES`] at a time, and returns the results in any order. Stops at the first
/// error.
pub(crate) async fn concurrently<'i, I, T, F>(
    items: &'i [I],
    task: impl Fn(&'i I) -> F,
) -> Result<Vec<T>, BackupError>
where
    F: Future<Output = Result<T, BackupError>>,
{
    // The closure takes an index, because the compiler cannot prove a future `Send` if it takes a reference.
    let tasks = (0..items.len()).map(move |index| task(&items[index]));
    stream::iter(tasks).buffer_unordered(CONCURRENT_FILES).try_collect().await
}
