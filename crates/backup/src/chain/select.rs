//! Finds the backups that a restore to one time needs.

use std::ops::RangeInclusive;
use std::sync::Arc;

use cribwork_types::Timestamp;

use super::survey::Interval;
use super::walk::Walk;
use crate::cluster::UnfinishedRestore;
use crate::error::BackupError;
use crate::format::{Manifest, describe_ts, format_time};
use crate::repository::Repository;

/// An error names this many covered intervals on each side of the wanted time.
const NEAREST_INTERVALS_MAX: usize = 3;

/// A time to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest backup. If that is damaged, an older one is not used instead.
    #[default]
    Latest,
    /// The state at this timestamp.
    Timestamp(Timestamp),
    /// The backup that ends in this Unix millisecond, or else the state at the end of the millisecond.
    TimeMs(u64),
}

/// The backups that hold the state at one timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The timestamp of the transactional keys.
    pub ts: Timestamp,
    /// The full backup at `ts`, or the increment that covers it.
    pub backup: Arc<Manifest>,
    /// The full backup that `backup` builds on, or the same.
    pub full: Arc<Manifest>,
    /// The newest backup at or before `ts` that has raw keys.
    pub raw: Arc<Manifest>,
}

impl Selection {
    /// The numbers of all backups from `full` to `backup`.
    pub(crate) fn numbers(&self) -> RangeInclusive<u64> {
        self.full.number..=self.backup.number
    }
}

/// The readable backups on both sides of a timestamp.
#[derive(Default)]
struct Neighbours {
    /// The last at or below the timestamp.
    before: Option<Manifest>,
    /// The first above it.
    after: Option<Manifest>,
    /// Why a backup between the two is unreadable.
    unreadable: Option<BackupError>,
}

impl Repository {
    /// Finds the backups for `point`, and checks that their manifests continue each other.
    ///
    /// # Errors
    /// [`BackupError::NotCovered`] if the time is outside the chain or in a gap. If a manifest that may be needed is
    /// unreadable, its error.
    pub async fn select(&self, point: RestorePoint) -> Result<Selection, BackupError> {
        let (ts, backup) = self.locate(point).await?;
        self.select_in(backup, ts).await
    }

    /// The selection that an unfinished restore has used, if it is equivalent to `selection`. A planned full backup
    /// has the timestamp of the increment before it, and may have appeared since that restore began.
    ///
    /// # Errors
    /// As [`Self::select`].
    pub async fn select_resumed(
        &self,
        selection: Selection,
        unfinished: &UnfinishedRestore,
    ) -> Result<Selection, BackupError> {
        let (backup, run) = (&selection.backup, &unfinished.run);
        if backup.run == *run || backup.increment.is_some() || backup.number == 1 {
            return Ok(selection);
        }
        match self.manifest(backup.number - 1).await {
            Ok(before) if before.run == *run && before.ts() == selection.ts => {
                self.select_in(before, selection.ts).await
            }
            Err(error) if !error.is_defect() => Err(error),
            _ => Ok(selection),
        }
    }

    async fn select_in(&self, backup: Manifest, ts: Timestamp) -> Result<Selection, BackupError> {
        let backup = Arc::new(backup);
        let full = match &backup.increment {
            Some(increment) => Arc::new(self.manifest(increment.full).await?),
            None => backup.clone(),
        };
        let mut selection = Selection { ts, backup, raw: full.clone(), full };
        if selection.backup.increment.is_some() {
            let mut walk = Walk::new(self, selection.numbers());
            while let Some(manifest) = walk.next().await? {
                if manifest.increment.is_some() && manifest.has_raw() && manifest.ts() <= ts {
                    selection.raw = Arc::new(manifest);
                }
            }
        }
        Ok(selection)
    }

    /// The timestamp of `point`, and the backup that covers it.
    async fn locate(&self, point: RestorePoint) -> Result<(Timestamp, Manifest), BackupError> {
        let numbers = self.numbers().await?;
        let newest = *numbers.last().ok_or(BackupError::Empty)?;
        let (first, last, wanted) = match point {
            RestorePoint::Latest => return self.manifest(newest).await.map(|it| (it.ts(), it)),
            RestorePoint::Timestamp(ts) => (ts, ts, describe_ts(ts)),
            RestorePoint::TimeMs(ms) => {
                let first = Timestamp::new(ms.min(Timestamp::MAX.physical_ms()), 0);
                let last = Timestamp(first.get() + (Timestamp::LOGICAL_LIMIT - 1));
                (first, last, format_time(first))
            }
        };
        let Neighbours { before, after, unreadable } = self.neighbours(&numbers, last).await?;
        if let Some(manifest) = before.filter(|it| it.ts() >= first) {
            return Ok((manifest.ts(), manifest));
        }
        let covers = |it: &Manifest| it.increment.is_some() && it.bounds().from <= last;
        if let Some(manifest) = after.filter(covers) {
            return Ok((last, manifest));
        }
        if let Some(error) = unreadable {
            return Err(error);
        }
        let covered = describe_near(&self.outline(&numbers).await?, last);
        Err(BackupError::NotCovered(format!(
            "the chain does not cover {wanted}: it covers {covered}"
        )))
    }

    /// A binary search, which passes over unreadable manifests. Timestamps never decrease along a chain.
    async fn neighbours(&self, numbers: &[u64], ts: Timestamp) -> Result<Neighbours, BackupError> {
        let (mut found, mut rest) = (Neighbours::default(), numbers);
        while !rest.is_empty() {
            let (lower, upper) = rest.split_at(rest.len() / 2);
            let (mut unreadable, mut readable) = (None, None);
            for (index, number) in upper.iter().enumerate() {
                match self.manifest(*number).await {
                    Ok(manifest) => {
                        readable = Some((manifest, &upper[index + 1..]));
                        break;
                    }
                    Err(error @ BackupError::Storage { .. }) => return Err(error),
                    Err(error) => unreadable = unreadable.or(Some(error)),
                }
            }
            match readable {
                Some((manifest, later)) if manifest.ts() <= ts => {
                    (found.before, rest) = (Some(manifest), later);
                }
                Some((manifest, _)) => {
                    (found.after, found.unreadable, rest) = (Some(manifest), unreadable, lower);
                }
                None => (found.unreadable, rest) = (unreadable, lower),
            }
        }
        Ok(found)
    }

    /// The covered intervals, ascending. It reads only each full backup and the last increment after it.
    async fn outline(&self, numbers: &[u64]) -> Result<Vec<Interval>, BackupError> {
        let (mut covered, mut rest) = (Vec::<Interval>::new(), numbers);
        while let Some((number, earlier)) = rest.split_last() {
            rest = earlier;
            let Some(newest) = readable(self.manifest(*number).await)? else { continue };
            let (last, full) = (newest.ts(), newest.full_number());
            rest = &rest[..rest.partition_point(|number| *number < full)];
            let first = match newest.increment {
                None => Some(last),
                Some(_) => readable(self.manifest(full).await)?.map(|it| it.ts()),
            };
            match (first, covered.last_mut()) {
                (None, _) => {}
                (Some(first), Some(later)) if later.first <= last => later.first = first,
                (Some(first), _) => covered.push(Interval { first, last }),
            }
        }
        covered.reverse();
        Ok(covered)
    }
}

/// Turns an unusable manifest into `None`, but keeps a failure of the storage.
fn readable(read: Result<Manifest, BackupError>) -> Result<Option<Manifest>, BackupError> {
    match read {
        Err(error @ BackupError::Storage { .. }) => Err(error),
        read => Ok(read.ok()),
    }
}

/// Describes those of the ascending `intervals` that are nearest to `ts`.
fn describe_near(intervals: &[Interval], ts: Timestamp) -> String {
    let at = intervals.partition_point(|interval| interval.last < ts);
    let end = intervals.len().min(at + NEAREST_INTERVALS_MAX);
    let near = &intervals[at.saturating_sub(NEAREST_INTERVALS_MAX)..end];
    let mut named: Vec<String> = near.iter().map(ToString::to_string).collect();
    match intervals.len() - near.len() {
        0 if near.is_empty() => named.push("no time".to_owned()),
        0 => {}
        others => named.push(format!("{others} more")),
    }
    named.join(", and ")
}
