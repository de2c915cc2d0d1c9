//! Reads manifests in order, and checks that each increment continues the backup before it.

use std::collections::{BTreeMap, VecDeque};

use cribwork_types::Timestamp;
use futures_util::future::join_all;

use crate::error::BackupError;
use crate::format::{Details, Manifest, NamespaceBackup, Stored, names};
use crate::repository::{CONCURRENT_FILES, Repository};

/// What an increment must say about the backup before it, and what it inherits.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) number: u64,
    pub(crate) ts: Timestamp,
    /// The number of the full backup that it builds on, or its own.
    pub(crate) full: u64,
    /// Of the manifest.
    pub(crate) sha256: String,
    pub(crate) cursor: Option<String>,
    /// Without their files.
    pub(crate) namespaces: Vec<NamespaceBackup>,
    pub(crate) settings: BTreeMap<String, String>,
    /// Without the security policy itself.
    pub(crate) details: Details,
}

impl Link {
    pub(crate) fn new(manifest: &Manifest, details: &Details, sha256: String) -> Self {
        let (full, cursor) = (manifest.full_number(), manifest.cursor.clone());
        let namespaces = manifest.namespaces.iter().map(NamespaceBackup::without_files).collect();
        let (number, ts, settings) = (manifest.number, manifest.ts(), manifest.settings.clone());
        Self { number, ts, full, sha256, cursor, namespaces, settings, details: details.redacted() }
    }

    fn check(&self, next: &Manifest) -> Result<(), BackupError> {
        let Some(increment) = &next.increment else { return Ok(()) };
        let previous = names::manifest(self.number);
        let why = if increment.previous_sha256 != self.sha256 {
            format!("it does not continue {previous}; one of the two is from another chain")
        } else if increment.from != self.ts.get()
            || increment.full != self.full
            || !next.namespaces.iter().all(|it| it.continues(&self.namespaces))
        {
            format!("it does not begin where {previous} ends")
        } else {
            return Ok(());
        };
        Err(BackupError::damaged(&names::manifest(next.number), why))
    }
}

/// Reads the manifests of consecutive backups. It holds [`CONCURRENT_FILES`] of them at a time, of which at most one
/// has the entries of its index files.
pub(crate) struct Walk<'r, N> {
    repository: &'r Repository,
    numbers: N,
    checks_presence: bool,
    read_ahead: VecDeque<Result<(u64, Stored), BackupError>>,
    /// Of the last manifest, unless that failed.
    link: Option<Link>,
}

impl<'r, N: Iterator<Item = u64>> Walk<'r, N> {
    pub(crate) fn new(repository: &'r Repository, numbers: N) -> Self {
        Self {
            repository,
            numbers,
            checks_presence: false,
            read_ahead: VecDeque::new(),
            link: None,
        }
    }

    /// Also checks that each backup has its data files.
    pub(crate) fn with_presence(self) -> Self {
        Self { checks_presence: true, ..self }
    }

    /// The next manifest; `None` at the end. The walk can go on after an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Manifest>, BackupError> {
        Ok(self.next_stored().await?.map(|it| it.manifest))
    }

    /// Like [`Self::next`], with all that the file says.
    pub(crate) async fn next_stored(&mut self) -> Result<Option<Stored>, BackupError> {
        if self.read_ahead.is_empty() {
            // Whole batches, because a request that is not polled while the caller works could time out.
            let mut reads = Vec::new();
            for number in self.numbers.by_ref().take(CONCURRENT_FILES) {
                reads.push(read(self.repository, number, self.checks_presence));
            }
            self.read_ahead = join_all(reads).await.into();
        }
        let Some(outcome) = self.read_ahead.pop_front() else { return Ok(None) };
        let previous = self.link.take();
        let (number, mut stored) = outcome?;
        if !stored.unread.is_empty() {
            stored = self.repository.read_index(stored, number).await?;
            if self.checks_presence {
                self.repository.check_presence(&stored.manifest).await?;
            }
        }
        previous.map_or(Ok(()), |link| link.check(&stored.manifest))?;
        self.link = Some(Link::new(&stored.manifest, &stored.details, stored.sha256.clone()));
        Ok(Some(stored))
    }
}

async fn read(
    repository: &Repository,
    number: u64,
    checks_presence: bool,
) -> Result<(u64, Stored), BackupError> {
    let stored = repository.root(number).await?;
    if checks_presence {
        repository.check_presence(&stored.manifest).await?;
    }
    Ok((number, stored))
}
