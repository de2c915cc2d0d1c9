//! Checks the backups of a chain one after another, and finds the times that can be restored.

use std::fmt;

use cribwork_types::Timestamp;

use super::walk::Walk;
use crate::error::BackupError;
use crate::format::{Details, Manifest, Stored, describe_ts, names};
use crate::repository::Repository;

/// How thoroughly a survey checks data files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// They exist, and have the right sizes.
    Presence,
    /// They also pass [`Repository::verify`].
    Content,
}

/// The timestamps from `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The earliest timestamp.
    pub first: Timestamp,
    /// The latest timestamp.
    pub last: Timestamp,
}

impl Interval {
    /// The timestamps above `before` and below `after`, if there are any.
    pub fn between(before: Timestamp, after: Timestamp) -> Option<Self> {
        (before.next() < after).then(|| Self { first: before.next(), last: after.prev() })
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", describe_ts(self.first)),
            false => write!(f, "{} to {}", describe_ts(self.first), describe_ts(self.last)),
        }
    }
}

/// A backup that has passed its own checks.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'m> {
    /// The backup.
    pub manifest: &'m Manifest,
    /// False for an increment that builds on a backup that is unusable or was deleted.
    pub is_restorable: bool,
    /// The times between the last restorable backup and this one, if they cannot be restored.
    pub gap: Option<Interval>,
}

/// The result of [`Repository::survey`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The times that can be restored, ascending, with gaps between them.
    pub covered: Vec<Interval>,
    /// Why backups are unusable.
    pub problems: Vec<BackupError>,
}

impl Survey {
    /// Adds the times of a restorable backup, and returns the gap before them.
    fn cover(&mut self, manifest: &Manifest) -> Option<Interval> {
        let ts = manifest.ts();
        let gap = match self.covered.last_mut() {
            Some(interval) if manifest.increment.is_some() || ts <= interval.last.next() => {
                interval.last = interval.last.max(ts);
                return None;
            }
            before => before.and_then(|it| Interval::between(it.last, ts)),
        };
        self.covered.push(Interval { first: ts, last: ts });
        gap
    }
}

impl Repository {
    /// Implements [`Self::survey`], with the details of each backup.
    #[doc(hidden)]
    pub async fn survey_chain(
        &self,
        check: Check,
        each: impl FnMut(Entry<'_>, &Details),
    ) -> Result<Survey, BackupError> {
        self.survey_of(self.numbers().await?, check, each).await
    }

    /// Implements [`Self::survey`], for some consecutive backups.
    pub(crate) async fn survey_of(
        &self,
        numbers: Vec<u64>,
        check: Check,
        mut each: impl FnMut(Entry<'_>, &Details),
    ) -> Result<Survey, BackupError> {
        let mut walk = Walk::new(self, numbers.into_iter()).with_presence();
        let (mut survey, mut is_restorable, mut last_full) = (Survey::default(), false, None);
        loop {
            let checked = match walk.next_stored().await {
                Ok(Some(it)) if check == Check::Content => {
                    self.verify(&it.manifest).await.map(|()| it)
                }
                Ok(Some(stored)) => Ok(stored),
                Ok(None) => break,
                Err(error) => Err(error),
            };
            match checked {
                Ok(Stored { manifest, details, .. }) => {
                    is_restorable |= manifest.increment.is_none();
                    last_full = Some(manifest.full_number());
                    let gap = if is_restorable { survey.cover(&manifest) } else { None };
                    each(Entry { manifest: &manifest, is_restorable, gap }, &details);
                }
                Err(error @ BackupError::Storage { .. }) => return Err(error),
                Err(error) => {
                    is_restorable = false;
                    survey.problems.push(error);
                }
            }
        }
        // An interrupted prune can leave the oldest increments without their full backup, but never the newest.
        if let Some(full) = last_full.filter(|_| !is_restorable && survey.problems.is_empty()) {
            survey.problems.push(BackupError::Missing { name: names::manifest(full) });
        }
        Ok(survey)
    }
}
