//! The state of an etcd namespace at one revision: its copy, overlaid with the newest change of each key.

use std::collections::VecDeque;

use bytes::Bytes;
use cribwork_client::proto::namespaces::{Accounts, Pair};
use cribwork_types::Timestamp;

use super::sort::{Sorted, Sorter};
use crate::chain::{History, Until};
use crate::cluster::NamespaceImport;
use crate::error::BackupError;
use crate::format::changes::Version;
use crate::format::{DataFile, Digest, NamespaceBackup, pairs};
use crate::rate_limit::RateLimit;
use crate::repository::Repository;

pub(crate) struct NamespaceState {
    pub(crate) copy: NamespaceBackup,
    pub(crate) revision: i64,
    pub(crate) accounts: Accounts,
    changes: Sorted,
    /// The number of changes before they were merged.
    change_count: u64,
    /// The newest table of leases that was read at or before `revision`.
    leases: Vec<DataFile>,
}

impl Repository {
    /// Reads, checks and merges the changes of `history`.
    pub(crate) async fn merge_namespace(
        &self,
        history: History,
        until: Until,
    ) -> Result<NamespaceState, BackupError> {
        let accounts = self.accounts_of(&history).await?;
        let History { copy, increments, .. } = history;
        let (mut sorter, mut count) = (Sorter::new(&self.scratch), 0);
        let (mut revision, mut leases) = (copy.revision, copy.leases.files.clone());
        for increment in increments {
            let merged = self.each_event(&increment, |event| {
                // The first change of a revision decides for all of it, and no revision is skipped.
                if event.revision == revision + 1 && until.includes(&event) {
                    revision = event.revision;
                }
                if event.revision != revision {
                    return Ok(());
                }
                // The position orders the changes, because one revision may change a key twice.
                count += 1;
                let value = event.pair.as_ref().map(pairs::encode_pair);
                sorter.add(&Version {
                    key: event.key,
                    commit_ts: Timestamp(count),
                    value,
                    deadline_ms: None,
                })
            });
            merged.await?;
            if revision < increment.revision {
                break;
            }
            leases = increment.leases.files.or(leases);
        }
        let (changes, leases) = (sorter.finish()?, leases.unwrap_or_default());
        Ok(NamespaceState { copy, revision, accounts, changes, change_count: count, leases })
    }
}

/// Takes the pairs of a namespace in key order.
pub(crate) trait PairSink: Send {
    fn add(&mut self, pair: Pair) -> impl Future<Output = Result<(), BackupError>> + Send;
}

impl PairSink for NamespaceImport {
    async fn add(&mut self, pair: Pair) -> Result<(), BackupError> {
        self.add_pair(pair).await
    }
}

impl PairSink for Digest {
    async fn add(&mut self, pair: Pair) -> Result<(), BackupError> {
        pairs::add_to_digest(self, &pair);
        Ok(())
    }
}

impl NamespaceState {
    /// True if it has no key. It reads the copy only if there are enough changes to delete all of it.
    pub(crate) async fn is_empty(&self, repository: &Repository) -> Result<bool, BackupError> {
        if self.copy.rows() > self.change_count {
            return Ok(false);
        }
        let (mut digest, unlimited) =
            (Digest::default(), RateLimit::new(repository.runtime.clone(), None));
        self.load_pairs(repository, &mut digest, &unlimited).await?;
        Ok(digest.rows == 0)
    }

    /// Reads and checks the files that [`Self::load`] needs.
    pub(crate) async fn verify(&self, repository: &Repository) -> Result<(), BackupError> {
        repository.verify_namespace(&self.copy).await?;
        for file in &self.leases {
            repository.leases(file).await?;
        }
        Ok(())
    }

    /// Adds the pairs in key order, and then the leases.
    pub(crate) async fn load(
        &self,
        repository: &Repository,
        import: &mut NamespaceImport,
        rate_limit: &RateLimit,
    ) -> Result<(), BackupError> {
        self.load_pairs(repository, import, rate_limit).await?;
        for file in &self.leases {
            for lease in repository.leases(file).await? {
                import.add_lease(lease).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn load_pairs(
        &self,
        repository: &Repository,
        import: &mut impl PairSink,
        rate_limit: &RateLimit,
    ) -> Result<(), BackupError> {
        let mut changes = Changes { sorted: &self.changes, chunk: 0, versions: VecDeque::new() };
        let mut last_key = Bytes::new();
        for file in &self.copy.files {
            for pair in repository.pairs(file, self.copy.revision, &mut last_key).await? {
                if !changes.load_up_to(Some(&pair.key), import, rate_limit).await? {
                    rate_limit.consume((pair.key.len() + pair.value.len()) as u64).await;
                    import.add(pair).await?;
                }
            }
        }
        changes.load_up_to(None, import, rate_limit).await.map(drop)
    }
}

/// Reads the merged changes in key order, one chunk at a time.
struct Changes<'c> {
    sorted: &'c Sorted,
    /// The next chunk.
    chunk: usize,
    versions: VecDeque<Version>,
}

impl Changes<'_> {
    /// Adds the puts of the keys up to and including `last`, or of all. Returns true if `last` has changed.
    async fn load_up_to(
        &mut self,
        last: Option<&Bytes>,
        import: &mut impl PairSink,
        rate_limit: &RateLimit,
    ) -> Result<bool, BackupError> {
        let mut has_changed = false;
        while let Some(version) = self.next_up_to(last)? {
            has_changed = last == Some(&version.key);
            let bytes = version.bytes();
            let Some(value) = version.value else { continue };
            let pair = pairs::decode_pair(version.key, value)
                .map_err(|error| BackupError::damaged("a merged change", error.to_string()))?;
            rate_limit.consume(bytes).await;
            import.add(pair).await?;
        }
        Ok(has_changed)
    }

    fn next_up_to(&mut self, last: Option<&Bytes>) -> Result<Option<Version>, BackupError> {
        if self.versions.is_empty()
            && let Some(chunk) = self.sorted.chunks().get(self.chunk)
        {
            self.versions = self.sorted.read(chunk)?.into();
            self.chunk += 1;
        }
        let is_due =
            self.versions.front().is_some_and(|it| last.is_none_or(|last| it.key <= *last));
        Ok(if is_due { self.versions.pop_front() } else { None })
    }
}
