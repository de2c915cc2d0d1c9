//! Deletes old backups, and the files of runs that never finished.
//!
//! A backup's timestamp comes from the cluster's clock, and the time of its files from the storage's. Either may disagree
//! with this machine's. So something counts as old only if it is also old by the storage's clock alone.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::mutant;

use crate::chain::Check;
use crate::error::BackupError;
use crate::format::names;
use crate::repository::Repository;
use crate::storage::FileInfo;

/// A run without a manifest counts as abandoned once it has written no file for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// Options of [`Repository::prune`]. A backup is deleted only if every given rule allows it. Without rules, none is.
/// The newest backup always stays, and so do the full backup and the increments that a remaining increment builds on.
#[derive(Clone, Copy, Debug, Default)]
pub struct PruneOptions {
    /// Keep this many of the newest backups.
    pub keep: Option<NonZeroUsize>,
    /// Keep the backups that are younger than this, by their timestamp or by the time of their manifest in the storage.
    pub older_than: Option<Duration>,
    /// Only report what would be deleted.
    pub dry_run: bool,
}

/// What [`Repository::prune`] has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The numbers of the deleted backups.
    pub deleted: Vec<u64>,
    /// The numbers of the remaining backups.
    pub kept: Vec<u64>,
    /// The number of deleted data files, including those of abandoned runs.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
}

/// Why some of the oldest remaining backups stay, although they seem due.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spared {
    /// How many stay only because later ones build on them.
    pub needed: usize,
    /// How many have an old timestamp, but were stored recently.
    pub stored_recently: usize,
}

/// What pruning needs to know of a readable backup.
struct Known {
    run: String,
    time_ms: u64,
    /// When its manifest was written, by the storage's clock; `None` if that was after the listing.
    stored_ms: Option<u64>,
    /// The full backup that it builds on, or its own number.
    full: u64,
}

/// The present, in Unix milliseconds.
#[derive(Clone, Copy)]
struct Now {
    own_ms: u64,
    /// Never later than the storage's clock.
    storage_ms: u64,
}

impl Now {
    /// For a storage whose clock has no say.
    fn own(own_ms: u64) -> Self {
        Self { own_ms, storage_ms: u64::MAX }
    }

    /// The lower of the two ages of a backup.
    fn age(self, backup: &Known) -> Duration {
        let by_timestamp = self.own_ms.saturating_sub(backup.time_ms);
        let by_storage = backup.stored_ms.map_or(0, |it| self.storage_ms.saturating_sub(it));
        Duration::from_millis(by_timestamp.min(by_storage))
    }

    /// True if the run with these files has written none for long.
    fn is_idle(self, files: &[FileInfo]) -> bool {
        let now_ms = self.own_ms.min(self.storage_ms);
        let age = |file: &FileInfo| Duration::from_millis(now_ms.saturating_sub(file.modified_ms));
        files.iter().all(|file| age(file) > ABANDONED_AFTER)
    }
}

impl Repository {
    /// Implements [`Self::prune`].
    #[doc(hidden)]
    pub async fn prune_chain(
        &self,
        options: PruneOptions,
    ) -> Result<(Pruned, Spared), BackupError> {
        // Files are listed first. A run that finishes in between then has its manifest in the chain.
        let mut runs: BTreeMap<String, Vec<FileInfo>> = BTreeMap::new();
        for file in self.list(names::DATA).await? {
            if let Some(run) = names::run_of(&file.name) {
                runs.entry(run.to_owned()).or_default().push(file);
            }
        }
        let numbers = self.numbers().await?;
        // Without a chain every run would look abandoned, although the chain may be lost or not copied yet.
        if numbers.is_empty() {
            return Err(BackupError::Empty);
        }
        let backups = self.known(&numbers).await?;
        let finished: BTreeSet<&String> = backups.iter().flatten().map(|it| &it.run).collect();
        let mut now = Now::own(self.runtime.wall_ms());
        let due = count_to_delete(&backups, options, now);
        let seems_abandoned =
            |(run, files): (_, &Vec<_>)| !finished.contains(run) && now.is_idle(files);
        let depends_on_age =
            (options.older_than.is_some() && due > 0) || runs.iter().any(seems_abandoned);
        if depends_on_age && !mutant!("prune-by-one-clock") {
            // A storage that is full or read-only takes no file. Its clock has at least reached its newest manifest.
            let newest_ms = backups.iter().flatten().filter_map(|it| it.stored_ms).max();
            now.storage_ms = self.read_storage_clock().await.or(newest_ms).unwrap_or(0);
        }
        let allowed = count_to_delete(&backups, options, now);
        // An increment needs everything from its full backup on, unless an earlier call has deleted that.
        let full = backups[allowed].as_ref().and_then(|it| numbers.binary_search(&it.full).ok());
        let (deleted, kept) = numbers.split_at(full.unwrap_or(allowed));
        let survey = self.survey_of(kept.to_vec(), Check::Presence, |entry, _| {
            runs.remove(&entry.manifest.run);
        });
        if let Some(problem) = survey.await?.problems.into_iter().next() {
            return Err(problem);
        }
        runs.retain(|run, files| finished.contains(run) || now.is_idle(files));
        let files: Vec<FileInfo> = runs.into_values().flatten().collect();
        if !options.dry_run {
            if mutant!("prune-files-first") {
                self.delete_all(&files).await?;
            }
            for number in deleted {
                self.delete(&names::checksum(*number)).await?;
                self.delete(&names::manifest(*number)).await?;
            }
            self.delete_all(&files).await?;
        }
        let bytes = files.iter().map(|file| file.size).sum();
        let pruned = Pruned {
            deleted: deleted.to_vec(),
            kept: kept.to_vec(),
            files: files.len() as u64,
            bytes,
        };
        let needed = allowed.saturating_sub(deleted.len());
        Ok((pruned, Spared { needed, stored_recently: due - allowed }))
    }

    /// Describes the backups `numbers`; `None` for a damaged one.
    async fn known(&self, numbers: &[u64]) -> Result<Vec<Option<Known>>, BackupError> {
        let listed = self.list(names::CHAIN).await?.into_iter();
        let stored: BTreeMap<_, _> = listed.map(|file| (file.name, file.modified_ms)).collect();
        let mut backups = Vec::new();
        for number in numbers {
            backups.push(match self.manifest(*number).await {
                Ok(it) => Some(Known {
                    time_ms: it.ts().physical_ms(),
                    stored_ms: stored.get(&names::manifest(*number)).copied(),
                    full: it.full_number(),
                    run: it.run,
                }),
                Err(error) if error.is_defect() => None,
                Err(error) => return Err(error),
            });
        }
        Ok(backups)
    }

    /// The time that the storage gives to a new file. If the file stays behind, it counts as an abandoned run.
    async fn read_storage_clock(&self) -> Option<u64> {
        let run = names::run(0, self.runtime.random_u64() as u32);
        let name = names::probe(&run);
        self.storage.create(&name, Bytes::new()).await.ok()?;
        let listed = self.list(&names::run_directory(&run)).await;
        if let Err(error) = self.delete(&name).await {
            tracing::warn!(%error, "cannot delete the file that has shown the storage's clock");
        }
        listed.ok()?.first().map(|file| file.modified_ms)
    }
}

/// How many of the oldest backups to delete. A damaged backup is as old as the next readable one.
fn count_to_delete(backups: &[Option<Known>], options: PruneOptions, now: Now) -> usize {
    let by_count = options.keep.map(|keep| backups.len().saturating_sub(keep.get()));
    let by_age = options.older_than.map(|limit| {
        let is_old = |backup: &Option<Known>| backup.as_ref().is_some_and(|it| now.age(it) > limit);
        backups.iter().rposition(is_old).map_or(0, |last| last + 1)
    });
    by_count.into_iter().chain(by_age).min().unwrap_or(0).min(backups.len().saturating_sub(1))
}
