//! The directory into which one backup writes its data files, and the journal from which it can be resumed.
//!
//! A process that resumes a run cannot know that the first one has ended. So each process has its own file names, and
//! the first to create the run's claim decides whether the files are kept or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_types::{Timestamp, mutant};

use super::history::Trail;
use crate::error::BackupError;
use crate::format::journal::{self, Entry, RECORD_BYTES_MAX, Record};
use crate::format::{HistoryMark, Keys, Manifest, names};
use crate::repository::{CONCURRENT_REQUESTS, Repository, at_a_time};
use crate::storage::StorageError;

/// The contents of the claim. That of a deletion is empty, so that it fits on a full disk.
const RESUMED: &[u8] = b"resumed";
const DELETED: &[u8] = b"";
/// The numbers of a resuming process's files start at a random multiple of this.
const FILES_PER_PROCESS: u64 = 1_000_000_000;

pub(crate) struct Run<'r> {
    pub(super) repository: &'r Repository,
    pub(crate) name: String,
    /// When it began, which for a full backup is its snapshot.
    pub(super) ts: Timestamp,
    /// The number of the next file.
    files: AtomicU64,
    /// The keys of the journal, once the run has one.
    journal: OnceLock<Keys>,
    /// The files that earlier processes have written, if this one has resumed the run.
    pub(super) inherited: Option<Vec<Entry>>,
    /// The points in the cluster's history that those files have reached.
    pub(super) inherited_marks: Vec<HistoryMark>,
    /// Set once a full backup begins to read a cluster whose history has an id.
    pub(super) trail: OnceLock<Trail>,
}

impl<'r> Run<'r> {
    pub(crate) fn new(repository: &'r Repository, ts: Timestamp) -> Self {
        let name = names::run(ts.get(), repository.runtime.random_u64() as u32);
        let (files, journal) = (AtomicU64::new(0), OnceLock::new());
        Self {
            repository,
            name,
            ts,
            files,
            journal,
            inherited: None,
            inherited_marks: Vec::new(),
            trail: OnceLock::new(),
        }
    }

    /// Takes over the run `name`, whose journal has `keys`. `None` if its first process is deleting it.
    pub(super) async fn resume(
        repository: &'r Repository,
        name: &str,
        ts: Timestamp,
        keys: Keys,
    ) -> Result<Option<Self>, BackupError> {
        if !claim(repository, name, RESUMED).await? {
            return Ok(None);
        }
        let listed = repository.list(&names::run_directory(name)).await?;
        let sizes: BTreeMap<_, _> = listed.into_iter().map(|it| (it.name, it.size)).collect();
        let entries: Vec<String> = sizes.keys().filter(|it| names::is_entry(it)).cloned().collect();
        let read = at_a_time(CONCURRENT_REQUESTS, &entries, |it| read_entry(repository, it, &keys))
            .await?;
        let inherited_marks = read.iter().flatten().filter_map(|it| it.history).collect();
        let mut inherited: Vec<Entry> = read.into_iter().flatten().map(|it| it.record).collect();
        inherited.retain(|it| it.file().is_some_and(|it| sizes.get(&it.name) == Some(&it.size)));
        let first = (1 + repository.runtime.random_u64() % FILES_PER_PROCESS) * FILES_PER_PROCESS;
        let (name, files, journal) = (name.to_owned(), first.into(), keys.into());
        Ok(Some(Self {
            repository,
            name,
            ts,
            files,
            journal,
            inherited: Some(inherited),
            inherited_marks,
            trail: OnceLock::new(),
        }))
    }

    /// A name for another data file.
    pub(super) fn next_file(&self) -> String {
        names::data_file(&self.name, self.files.fetch_add(1, Ordering::Relaxed))
    }

    /// From now on, another process may resume the run.
    pub(super) fn start_journal(&self, keys: Keys) {
        self.journal.get_or_init(|| keys);
    }

    pub(super) fn has_journal(&self) -> bool {
        self.journal.get().is_some()
    }

    /// Records a data file that has been written.
    pub(super) async fn record(&self, entry: Entry) -> Result<(), BackupError> {
        let (Some(keys), Some(file)) = (self.journal.get(), entry.file()) else { return Ok(()) };
        let history = match self.trail.get() {
            Some(trail) => Box::pin(trail.advance()).await?,
            None => None,
        };
        let content = journal::encode(&entry, history, keys);
        self.repository.write(&names::entry(&file.name), content.into()).await
    }

    /// The bytes of keys and values that `manifest` has from earlier processes.
    pub(super) fn resumed_bytes(&self, manifest: &Manifest) -> u64 {
        let files = self.inherited.iter().flatten().filter_map(Entry::file);
        let names: BTreeSet<&str> = files.map(|file| &*file.name).collect();
        manifest.files().filter(|it| names.contains(&*it.name)).map(|it| it.bytes).sum()
    }

    /// Fails if the storage overwrites files, as some S3-compatible stores do.
    pub(super) async fn probe(&self) -> Result<(), BackupError> {
        let repository = self.repository;
        // With a shared name, one process could delete the file between the other's two writes.
        let name =
            if self.inherited.is_some() { self.next_file() } else { names::probe(&self.name) };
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

    /// True if no other process has resumed the run, and none can from now on.
    pub(super) async fn claim_for_deletion(&self) -> Result<bool, BackupError> {
        match self.has_journal() && !mutant!("resumed-run-deleted") {
            true => claim(self.repository, &self.name, DELETED).await,
            false => Ok(true),
        }
    }

    /// Deletes the files of a failed run, so that a full disk does not stay full. Those of a resumed run stay, because
    /// the manifest of another process may name them.
    pub(super) async fn discard(&self) {
        let deleted = async {
            if !self.claim_for_deletion().await? {
                return Ok(());
            }
            // The claim goes last. A process that creates it again then finds nothing to resume.
            let claim = names::claim(&self.name);
            self.delete_files(|name| name != claim).await?;
            self.repository.delete(&claim).await
        };
        if let Err(error) = deleted.await {
            tracing::info!(%error, "the files of the failed backup stay until they are pruned");
        }
    }

    /// Deletes the journal of a published run. The claim stays, for a first process that is still running.
    pub(super) async fn discard_journal(&self) {
        let start = names::start(&self.name);
        if let Err(error) = self.delete_files(|name| name == start || names::is_entry(name)).await {
            tracing::debug!(%error, "the journal stays until its backup is pruned");
        }
    }

    async fn delete_files(&self, is_due: impl Fn(&str) -> bool) -> Result<(), BackupError> {
        let mut files = self.repository.list(&names::run_directory(&self.name)).await?;
        files.retain(|file| is_due(&file.name));
        self.repository.delete_all(&files).await
    }
}

/// Creates the claim of `run`. Returns false if it exists with the other content.
async fn claim(
    repository: &Repository,
    run: &str,
    content: &'static [u8],
) -> Result<bool, BackupError> {
    match repository.write(&names::claim(run), Bytes::from_static(content)).await {
        Err(BackupError::Storage { error: StorageError::Exists, .. }) => Ok(false),
        written => written.map(|()| true),
    }
}

/// `None` if the entry is unusable, so that its keys are copied again.
async fn read_entry(
    repository: &Repository,
    name: &str,
    keys: &Keys,
) -> Result<Option<Record<Entry>>, BackupError> {
    match repository.read(name, RECORD_BYTES_MAX).await {
        Err(error) if error.is_defect() => Ok(None),
        content => Ok(journal::decode(&content?, keys)),
    }
}
