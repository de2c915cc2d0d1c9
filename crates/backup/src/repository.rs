//! [`Repository`]: reads the chain of backups in a storage, and appends to it.
//!
//! A backup's files are written in this order: data files, index files, manifest, checksum file. They are deleted in the
//! opposite order. So every manifest has its data, and a checksum file without a manifest proves that the manifest was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Runtime, mutant};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::{BackupError, Refusal};
use crate::format::changes::{self, Bounds};
use crate::format::index::{self, INDEX_FILE_BYTES_MAX, INDEX_FILES_PER_MANIFEST, IndexFile};
use crate::format::rows::{self, Row};
use crate::format::{
    DETAILS_FORMAT, DataFile, DecryptError, Details, Keys, MANIFEST_BYTES_MAX,
    MANIFEST_FILE_BYTES_MAX, Manifest, ManifestError, Part, Stored, encoded_bytes, names, sha256,
};
use crate::progress::{Progress, Stage};
use crate::storage::{FileInfo, Storage, StorageError};

/// Files that an operation handles at a time, unless it works on a cluster with more stores. Together with the size limit
/// of a file, this bounds its memory.
pub(crate) const CONCURRENT_FILES: usize = 4;
/// Requests without a data file that are in flight at a time: deletions, and reads of the journal.
pub(crate) const CONCURRENT_REQUESTS: usize = 64;
/// A manifest above this size is divided. The rest is for its checksum and its cursor.
const UNDIVIDED_BYTES_MAX: u64 = MANIFEST_BYTES_MAX - 1024;
/// The limit of [`Scratch::sort_bytes`].
pub(crate) const SORT_BYTES_MAX: u64 = 64 << 20;
const CHECKSUM_FILE_BYTES_MAX: u64 = 1024;

/// A location with a chain of numbered backups of one cluster.
#[derive(Clone)]
pub struct Repository {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) progress: Arc<dyn Progress>,
    pub(crate) scratch: Scratch,
    pub(crate) keys: Keys,
    /// A manifest above this size is divided.
    pub(crate) manifest_bytes: u64,
}

/// Where and in how much memory increments are merged.
#[derive(Clone, Debug)]
pub struct Scratch {
    /// The directory for temporary files, which have no names and vanish with the process. `None` keeps them in memory.
    pub directory: Option<PathBuf>,
    /// The memory in which changes are sorted before they go to a temporary file; at most 64 MiB.
    pub sort_bytes: u64,
}

impl Default for Scratch {
    fn default() -> Self {
        Self { directory: Some(std::env::temp_dir()), sort_bytes: SORT_BYTES_MAX }
    }
}

impl Repository {
    /// Creates a repository that reports no progress.
    pub fn new(storage: Arc<dyn Storage>, runtime: Arc<dyn Runtime>) -> Self {
        let ((scratch, keys), manifest_bytes) = (Default::default(), UNDIVIDED_BYTES_MAX);
        Self { storage, runtime, progress: Arc::new(()), scratch, keys, manifest_bytes }
    }

    /// Divides new manifests from a smaller size on, so that tests reach that with little data.
    #[doc(hidden)]
    pub fn with_manifest_bytes(self, bytes: u64) -> Self {
        Self { manifest_bytes: bytes.min(UNDIVIDED_BYTES_MAX), ..self }
    }

    /// Encrypts new backups to the recipients of `keys`, and reads backups with their identities.
    #[doc(hidden)]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// Reports the progress of its operations to `progress`.
    pub fn with_progress(self, progress: Arc<dyn Progress>) -> Self {
        Self { progress, ..self }
    }

    /// Merges increments in `scratch`, instead of the system's directory for temporary files.
    pub fn with_scratch(self, scratch: Scratch) -> Self {
        Self { scratch, ..self }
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
        Ok(self.stored(number).await?.manifest)
    }

    /// Like [`Self::manifest`], with all that the file says.
    pub(crate) async fn stored(&self, number: u64) -> Result<Stored, BackupError> {
        self.read_index(self.root(number).await?, number).await
    }

    /// Completes and validates the divided manifest of backup `number`. It returns any other as it is.
    pub(crate) async fn read_index(
        &self,
        mut stored: Stored,
        number: u64,
    ) -> Result<Stored, BackupError> {
        let (files, protection) = (std::mem::take(&mut stored.unread), stored.protection());
        if files.is_empty() {
            return Ok(stored);
        }
        for batch in files.chunks(CONCURRENT_FILES) {
            let mut reads = Vec::new();
            for file in batch {
                reads.push(self.read(&file.name, INDEX_FILE_BYTES_MAX));
            }
            for (content, file) in try_join_all(reads).await?.into_iter().zip(batch) {
                index::decode(&content, file, protection, &self.keys)
                    .and_then(|entries| stored.manifest.extend(entries))
                    .map_err(|why| BackupError::damaged(&file.name, why))?;
            }
        }
        let validated = stored.manifest.validate(number);
        validated.map_err(|why| BackupError::damaged(&names::manifest(number), why))?;
        Ok(stored)
    }

    /// Reads the file of a manifest, but not its index files.
    pub(crate) async fn root(&self, number: u64) -> Result<Stored, BackupError> {
        let name = names::manifest(number);
        let content = self.read(&name, MANIFEST_FILE_BYTES_MAX).await?;
        let stored = Stored::decode(&content, number, &self.keys).map_err(|error| match error {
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
            Ok(_) | Err(BackupError::Missing { .. }) => Ok(stored),
            Err(error) => Err(error),
        }
    }

    /// Reads the rows of one part, and checks them against the manifest.
    pub(crate) async fn read_rows(&self, part: &Part) -> Result<Vec<Row>, BackupError> {
        let Some(file) = &part.file else { return Ok(Vec::new()) };
        rows::decode(&self.load(file).await?, file, &part.span)
            .map_err(|why| BackupError::damaged(&file.name, why))
    }

    /// Fails if the backup is encrypted, and no identity fits.
    pub(crate) fn require_key(&self, manifest: &Manifest) -> Result<(), BackupError> {
        match manifest.is_locked() {
            true => Err(self.no_key(&format!("backup {}", manifest.number))),
            false => Ok(()),
        }
    }

    fn no_key(&self, what: &str) -> BackupError {
        Refusal::KEY.error(match self.keys.has_identities() {
            true => format!("{what} is encrypted to another key than the given one"),
            false => format!("{what} is encrypted, and no private key is given"),
        })
    }

    /// Writes a data file, encrypted if there are recipients. Returns its entry for the manifest.
    pub(crate) async fn store(
        &self,
        (mut file, mut content): (DataFile, Bytes),
    ) -> Result<DataFile, BackupError> {
        if let Some(encrypted) = self.keys.encrypt(&content) {
            (file.size, file.sha256) = (encrypted.len() as u64, sha256(&encrypted));
            content = encrypted.into();
        }
        self.write(&file.name, content).await?;
        Ok(file)
    }

    /// Reads a data file, checks its size and hash, and decrypts it if necessary.
    pub(crate) async fn load(&self, file: &DataFile) -> Result<Bytes, BackupError> {
        let content = self.read_checked(file).await?;
        match self.keys.decrypt(&content) {
            Ok(plain) => Ok(plain.map_or(content, Bytes::from)),
            Err(DecryptError::NoKey) => Err(self.no_key(&file.name)),
            Err(DecryptError::Damaged(why)) => Err(BackupError::damaged(&file.name, why)),
        }
    }

    async fn read_checked(&self, file: &DataFile) -> Result<Bytes, BackupError> {
        let content = self.read(&file.name, rows::FILE_BYTES_MAX as u64).await?;
        rows::check_stored(&content, file).map_err(|why| BackupError::damaged(&file.name, why))?;
        Ok(content)
    }

    /// Reads every file of one backup, and checks its hash, its order, its bounds and its digest. Without any private
    /// key, it checks only the hashes of an encrypted backup.
    ///
    /// # Errors
    /// [`BackupError`] for the first file that fails.
    pub async fn verify(&self, manifest: &Manifest) -> Result<(), BackupError> {
        self.check_presence(manifest).await?;
        self.progress.begin(Stage::Verify, Some(manifest.files().map(|file| file.bytes).sum()));
        if manifest.is_locked() && !self.keys.has_identities() {
            let files: Vec<DataFile> = manifest.files().cloned().collect();
            return concurrently(&files, |file| self.verify_hash(file)).await.map(drop);
        }
        self.require_key(manifest)?;
        concurrently(&manifest.parts, |part| self.verify_part(part)).await?;
        for namespace in &manifest.namespaces {
            self.verify_namespace(namespace).await?;
        }
        let bounds = manifest.bounds();
        concurrently(manifest.change_files(), |it| self.verify_changes(it, &bounds)).await.map(drop)
    }

    async fn verify_hash(&self, file: &DataFile) -> Result<(), BackupError> {
        self.read_checked(file).await?;
        self.progress.advance(file.bytes);
        Ok(())
    }

    async fn verify_part(&self, part: &Part) -> Result<(), BackupError> {
        self.read_rows(part).await?;
        self.progress.advance(part.file.as_ref().map_or(0, |file| file.bytes));
        Ok(())
    }

    async fn verify_changes(&self, file: &DataFile, bounds: &Bounds) -> Result<(), BackupError> {
        changes::decode(&self.load(file).await?, file, bounds)
            .map_err(|why| BackupError::damaged(&file.name, why))?;
        self.progress.advance(file.bytes);
        Ok(())
    }

    /// Checks that the data files of a backup exist and have the right sizes, without reading them.
    ///
    /// # Errors
    /// [`BackupError`] for the first that does not.
    pub async fn check_presence(&self, manifest: &Manifest) -> Result<(), BackupError> {
        if manifest.files().next().is_none() {
            return Ok(());
        }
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

    /// Writes the index files of a manifest that is too large for one file, and gives it the format that has them.
    /// Returns none for any other.
    pub(crate) async fn write_index(
        &self,
        manifest: &mut Manifest,
        details: &Details,
    ) -> Result<Vec<IndexFile>, BackupError> {
        let mut files = Vec::new();
        if encoded_bytes(manifest) + encoded_bytes(details) <= self.manifest_bytes {
            return Ok(files);
        }
        let mut encoder =
            index::Encoder::new(manifest, self.manifest_bytes / INDEX_FILES_PER_MANIFEST);
        while let Some((file, content)) = encoder.next(&self.keys) {
            self.write(&file.name, content.into()).await?;
            files.push(file);
        }
        drop(encoder);
        if !files.is_empty() {
            manifest.format = manifest.format.max(DETAILS_FORMAT);
        }
        Ok(files)
    }

    /// Writes a manifest, which completes its backup, and returns its SHA-256. Of two writers of one number, only the
    /// first succeeds.
    pub(crate) async fn commit_with(
        &self,
        manifest: &Manifest,
        details: &Details,
        index: &[IndexFile],
    ) -> Result<String, BackupError> {
        let content =
            Stored::encode(manifest, details, index, &self.keys).ok_or(BackupError::TooLarge)?;
        let (name, content) = (names::manifest(manifest.number), Bytes::from(content));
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
        Ok(sha256(&content))
    }

    /// Creates a file. If the outcome is unknown, or a retry found the file, reads it to see whether it is this one.
    pub(crate) async fn write(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let error = match self.storage.create(name, content.clone()).await {
            Ok(()) => return Ok(()),
            Err(StorageError::Unknown(_)) if mutant!("backup-put-assumed") => return Ok(()),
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

    /// Deletes `files` in any order.
    pub(crate) async fn delete_all(&self, files: &[FileInfo]) -> Result<(), BackupError> {
        at_a_time(CONCURRENT_REQUESTS, files, |file| self.delete(&file.name)).await.map(drop)
    }

    pub(crate) async fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, BackupError> {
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
    at_a_time(CONCURRENT_FILES, items, task).await
}

/// As [`concurrently`], `count` at a time.
pub(crate) async fn at_a_time<'i, I, T, F>(
    count: usize,
    items: &'i [I],
    task: impl Fn(&'i I) -> F,
) -> Result<Vec<T>, BackupError>
where
    F: Future<Output = Result<T, BackupError>>,
{
    // The closure takes an index, because the compiler cannot prove a future `Send` if it takes a reference.
    let tasks = (0..items.len()).map(move |index| task(&items[index]));
    stream::iter(tasks).buffer_unordered(count).try_collect().await
}
