//! Finds the copy and the changes that hold the state of each etcd namespace at one time or revision.

use std::collections::BTreeMap;

use cribwork_types::Timestamp;

use super::{Selection, Walk};
use crate::error::BackupError;
use crate::format::pairs::Event;
use crate::format::{NamespaceBackup, OmissionKind, format_time};
use crate::repository::Repository;

/// Where the changes of a namespace end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// At the revision in the selected backup.
    Backup,
    /// At the last revision at or before this Unix millisecond.
    TimeMs(u64),
    Revision(i64),
}

impl Until {
    pub(crate) fn of(selection: &Selection) -> Self {
        match selection.ts == selection.backup.ts() {
            true => Self::Backup,
            false => Self::TimeMs(selection.ts.physical_ms()),
        }
    }

    pub(crate) fn includes(self, event: &Event) -> bool {
        match self {
            Self::Backup => true,
            Self::TimeMs(time_ms) => event.time_ms <= time_ms,
            Self::Revision(revision) => event.revision <= revision,
        }
    }
}

/// A copy of a namespace, and the increments after it.
#[derive(Debug)]
pub(crate) struct History {
    pub(crate) copy: NamespaceBackup,
    /// Only those with changes or leases.
    pub(crate) increments: Vec<NamespaceBackup>,
    /// The number of the last selected backup that continues the copy, or has it.
    pub(crate) last: u64,
    /// True if the copy is in an increment, and the backup before that lacks the namespace.
    is_new: bool,
    /// True if a later copy was passed over.
    has_ended: bool,
}

impl History {
    fn check(&self, until: Until) -> Result<(), BackupError> {
        let NamespaceBackup { name, revision: first, time_ms, .. } = &self.copy;
        let last = self.increments.last().unwrap_or(&self.copy).revision;
        let why = match until {
            Until::TimeMs(wanted) if wanted < *time_ms => format!(
                "etcd namespace {name} cannot be restored to this time: its copy is from {}",
                format_time(Timestamp::new((*time_ms).min(Timestamp::MAX.physical_ms()), 0))
            ),
            Until::Revision(wanted) if !(*first..=last).contains(&wanted) => format!(
                "the selected backups have revisions {first} to {last} of etcd namespace {name}, not {wanted}"
            ),
            _ => return Ok(()),
        };
        Err(BackupError::NotCovered(why))
    }
}

impl Repository {
    /// The histories of all namespaces in the selected backup, or of `only` that one. Of all, it leaves out those that
    /// the chain has only from a later time on.
    pub(crate) async fn histories(
        &self,
        selection: &Selection,
        only: Option<&str>,
        until: Until,
    ) -> Result<Vec<History>, BackupError> {
        self.require_key(&selection.backup)?;
        let mut wanted: Vec<&str> = Vec::new();
        for backup in &selection.backup.namespaces {
            if only.is_none_or(|name| name == backup.name) {
                wanted.push(&backup.name);
            }
        }
        if wanted.is_empty() {
            let Some(name) = only else { return Ok(Vec::new()) };
            let number = selection.backup.number;
            let mut why = format!("backup {number} has no etcd namespace {name}");
            for omission in self.stored(number).await?.details.omitted {
                if omission.kind == OmissionKind::Namespace {
                    why += &format!("; it leaves out {omission}");
                }
            }
            return Err(BackupError::NotCovered(why));
        }
        let mut histories = Vec::new();
        for history in self.collect_histories(selection, &wanted, until).await?.into_values() {
            match history.check(until) {
                Ok(()) => histories.push(history),
                Err(error) if history.is_new && only.is_none() => {
                    tracing::warn!("{error}; it is new in the chain, and is left out");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(histories)
    }

    async fn collect_histories(
        &self,
        selection: &Selection,
        wanted: &[&str],
        until: Until,
    ) -> Result<BTreeMap<String, History>, BackupError> {
        let mut histories: BTreeMap<String, History> = BTreeMap::new();
        let mut walk = Walk::new(self, selection.numbers());
        while let Some(mut manifest) = walk.next().await? {
            manifest.namespaces.retain(|it| wanted.contains(&it.name.as_str()));
            if manifest.namespaces.iter().any(|it| it.from.is_none()) {
                self.check_presence(&manifest).await?;
            }
            for backup in manifest.namespaces {
                let is_too_late = matches!(until, Until::Revision(it) if it < backup.revision);
                match (histories.get_mut(&backup.name), backup.from) {
                    (Some(history), None) if is_too_late => history.has_ended = true,
                    (earlier, None) => {
                        let is_new = earlier.is_none() && manifest.increment.is_some();
                        let (name, increments) = (backup.name.clone(), Vec::new());
                        let history = History {
                            copy: backup,
                            increments,
                            last: manifest.number,
                            is_new,
                            has_ended: false,
                        };
                        histories.insert(name, history);
                    }
                    (Some(history), Some(_)) if !history.has_ended => {
                        history.last = manifest.number;
                        if !backup.files.is_empty() || backup.leases.files.is_some() {
                            history.increments.push(backup);
                        }
                    }
                    (_, Some(_)) => {}
                }
            }
        }
        Ok(histories)
    }
}
