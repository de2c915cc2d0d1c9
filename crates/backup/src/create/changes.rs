//! Collects the versions of a feed into change files.

use cribwork_types::{Timestamp, mutant};

use super::run::Run;
use crate::cluster::RESTORE_KEY;
use crate::error::BackupError;
use crate::format::changes::{self, Version};
use crate::format::rows::{FILE_BYTES, FILE_ROWS_MAX};
use crate::format::{DEADLINE_FORMAT, DataFile, INCREMENT_FORMAT};

/// Takes versions in any order, also repeated ones. It holds one file of them in memory.
pub(super) struct ChangeWriter {
    /// Versions at or below this belong to earlier backups.
    from: Timestamp,
    file_bytes: u64,
    pending: Vec<Version>,
    pending_bytes: u64,
    files: Vec<DataFile>,
    /// True if a version in `files` has a deadline.
    has_deadlines: bool,
    /// The highest commit timestamp in `files`, or `from`.
    stored_ts: Timestamp,
}

impl ChangeWriter {
    pub(super) fn new(from: Timestamp, file_bytes: usize) -> Self {
        let (file_bytes, pending, files) =
            (file_bytes.min(FILE_BYTES) as u64, Vec::new(), Vec::new());
        Self {
            from,
            file_bytes,
            pending,
            pending_bytes: 0,
            files,
            has_deadlines: false,
            stored_ts: from,
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.pending.is_empty() || !self.files.is_empty()
    }

    /// True if the increment can end at `checkpoint`. After a reconnection, a file may already have later versions.
    pub(super) fn can_end_at(&self, checkpoint: Timestamp) -> bool {
        checkpoint > self.from && checkpoint >= self.stored_ts
    }

    pub(super) async fn add(&mut self, run: &Run<'_>, version: Version) -> Result<(), BackupError> {
        let is_dropped = version.value.is_none() && mutant!("increment-drops-deletes");
        if version.commit_ts <= self.from || version.key == RESTORE_KEY || is_dropped {
            return Ok(());
        }
        self.pending_bytes += version.bytes();
        self.pending.push(version);
        if self.pending_bytes >= self.file_bytes || self.pending.len() as u64 >= FILE_ROWS_MAX {
            self.store(run).await?;
        }
        Ok(())
    }

    /// Ends the increment at `to`, and returns its format and its files. Later versions stay for the next increment.
    pub(super) async fn end(
        &mut self,
        run: &Run<'_>,
        to: Timestamp,
    ) -> Result<(u32, Vec<DataFile>), BackupError> {
        let later: Vec<Version> = self.pending.extract_if(.., |it| it.commit_ts > to).collect();
        self.store(run).await?;
        self.pending_bytes = later.iter().map(Version::bytes).sum();
        (self.pending, self.from, self.stored_ts) = (later, to, to);
        let format = if std::mem::take(&mut self.has_deadlines) {
            DEADLINE_FORMAT
        } else {
            INCREMENT_FORMAT
        };
        Ok((format, std::mem::take(&mut self.files)))
    }

    async fn store(&mut self, run: &Run<'_>) -> Result<(), BackupError> {
        let Some(newest) = self.pending.iter().map(|it| it.commit_ts).max() else { return Ok(()) };
        self.has_deadlines |= self.pending.iter().any(|it| it.deadline_ms.is_some());
        let file = changes::encode(run.next_file(), std::mem::take(&mut self.pending));
        self.files.push(run.repository.store(file).await?);
        (self.stored_ts, self.pending_bytes) = (self.stored_ts.max(newest), 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_testkit::ManualRuntime;

    use super::*;
    use crate::repository::Repository;
    use crate::storage::MemoryStorage;

    #[tokio::test]
    async fn an_increment_holds_no_version_outside_its_interval() {
        let runtime = ManualRuntime::inert();
        let repository = Repository::new(Arc::new(MemoryStorage::new(runtime.clone())), runtime);
        let (run, mut writer) =
            (Run::new(&repository, Timestamp(10)), ChangeWriter::new(Timestamp(10), 3));
        let version = |key: &'static [u8], ts| Version {
            key: key.into(),
            commit_ts: Timestamp(ts),
            value: None,
            deadline_ms: None,
        };
        let rows =
            |(_, files): (u32, Vec<DataFile>)| files.iter().map(|it| it.rows).collect::<Vec<_>>();
        for ignored in [version(b"a", 10), version(RESTORE_KEY, 11)] {
            writer.add(&run, ignored).await.unwrap();
        }
        assert!(!writer.has_changes() && !writer.can_end_at(Timestamp(10)));
        // The first three fill a file.
        for ts in [15, 11, 15, 12, 20] {
            writer.add(&run, version(b"a", ts)).await.unwrap();
        }
        assert!(!writer.can_end_at(Timestamp(14)) && writer.can_end_at(Timestamp(15)));
        assert_eq!(rows(writer.end(&run, Timestamp(15)).await.unwrap()), [2, 1]);
        assert!(writer.has_changes());
        assert_eq!(rows(writer.end(&run, Timestamp(20)).await.unwrap()), [1]);
        assert!(!writer.has_changes());
    }
}
