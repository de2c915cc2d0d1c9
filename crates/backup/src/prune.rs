//! Deletes old backups, and the files of runs that never finished.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::time::Duration;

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
    /// Keep the backups that are younger than this.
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

/// What pruning needs to know of a readable backup.
struct Known {
    run: String,
    time_ms: u64,
    /// The full backup that it builds on, or its own number.
    full: u64,
}

impl Repository {
    /// Implements [`Self::prune`]. Also returns how many of the oldest remaining backups stay only because later ones build
    /// on them.
    #[doc(hidden)]
    pub async fn prune_chain(&self, options: PruneOptions) -> Result<(Pruned, usize), BackupError> {
        // Files are listed first. A run that finishes in between then has its manifest in the chain.
        let mut runs: BTreeMap<String, Vec<FileInfo>> = BTreeMap::new();
        for file in self.list(names::DATA).await? {
            if let Some(run) = names::run_of(&file.name) {
                runs.entry(run.to_owned()).or_default().push(file);
            }
        }
        let (numbers, mut backups) = (self.numbers().await?, Vec::new());
        // Without a chain every run would look abandoned, although the chain may be lost or not copied yet.
        if numbers.is_empty() {
            return Err(BackupError::Empty);
        }
        for number in &numbers {
            backups.push(match self.manifest(*number).await {
                Ok(it) => Some(Known {
                    time_ms: it.ts().physical_ms(),
                    full: it.full_number(),
                    run: it.run,
                }),
                Err(error) if error.is_defect() => None,
                Err(error) => return Err(error),
            });
        }
        let now_ms = self.runtime.wall_ms();
        let allowed = count_to_delete(&backups, options, now_ms);
        // An increment needs everything from its full backup on, unless an earlier call has deleted that.
        let full = backups[allowed].as_ref().and_then(|it| numbers.binary_search(&it.full).ok());
        let (deleted, kept) = numbers.split_at(full.unwrap_or(allowed));
        let survey = self.survey_of(kept.to_vec(), Check::Presence, |entry, _| {
            runs.remove(&entry.manifest.run);
        });
        if let Some(problem) = survey.await?.problems.into_iter().next() {
            return Err(problem);
        }
        let idle_since_ms = now_ms.saturating_sub(ABANDONED_AFTER.as_millis() as u64);
        let finished: BTreeSet<&String> = backups.iter().flatten().map(|it| &it.run).collect();
        runs.retain(|run, files| {
            finished.contains(run) || files.iter().all(|file| file.modified_ms < idle_since_ms)
        });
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
        Ok((pruned, allowed.saturating_sub(deleted.len())))
    }
}

/// How many of the oldest backups to delete. A damaged backup is as old as the next readable one.
fn count_to_delete(backups: &[Option<Known>], options: PruneOptions, now_ms: u64) -> usize {
    let by_count = options.keep.map(|keep| backups.len().saturating_sub(keep.get()));
    let by_age = options.older_than.map(|limit| {
        let age = |backup: &Known| Duration::from_millis(now_ms.saturating_sub(backup.time_ms));
        let is_old = |backup: &Option<Known>| backup.as_ref().is_some_and(|it| age(it) > limit);
        backups.iter().rposition(is_old).map_or(0, |last| last + 1)
    });
    by_count.into_iter().chain(by_age).min().unwrap_or(0).min(backups.len().saturating_sub(1))
}
