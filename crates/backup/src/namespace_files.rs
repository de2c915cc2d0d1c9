//! Reads and checks the data files of etcd namespaces.

use bytes::Bytes;
use cribwork_client::proto::namespaces::{Lease, Pair};
use cribwork_types::{CodecError, KeyRange};

use crate::error::BackupError;
use crate::format::pairs::{self, Event, Revisions};
use crate::format::{DataFile, NamespaceBackup, Row, rows};
use crate::repository::Repository;

impl Repository {
    async fn parsed<T>(
        &self,
        file: &DataFile,
        parse: fn(Row) -> Result<T, CodecError>,
    ) -> Result<Vec<T>, BackupError> {
        let rows = rows::decode(&self.load(file).await?, file, &KeyRange::all());
        let rows = rows.map_err(|why| BackupError::damaged(&file.name, why))?;
        let parsed: Result<Vec<T>, CodecError> = rows.into_iter().map(parse).collect();
        self.progress.advance(file.bytes);
        parsed.map_err(|error| BackupError::damaged(&file.name, error.to_string()))
    }

    /// Reads one file of a copy at `revision`. `last_key` is that of the file before, and becomes that of this one.
    pub(crate) async fn pairs(
        &self,
        file: &DataFile,
        revision: i64,
        last_key: &mut Bytes,
    ) -> Result<Vec<Pair>, BackupError> {
        let pairs = self.parsed(file, pairs::parse_pair).await?;
        if pairs.first().is_some_and(|first| first.key <= *last_key) {
            return Err(BackupError::damaged(&file.name, "its keys overlap the file before it"));
        }
        if pairs.iter().any(|pair| pair.mod_revision > revision) {
            let why = format!("it has pairs from after revision {revision}");
            return Err(BackupError::damaged(&file.name, why));
        }
        if let Some(last) = pairs.last() {
            // A copy, because the key would keep its whole file in memory.
            *last_key = Bytes::copy_from_slice(&last.key);
        }
        Ok(pairs)
    }

    /// Calls `each` with the changes of `backup`, oldest first. A copy has none.
    pub(crate) async fn each_event(
        &self,
        backup: &NamespaceBackup,
        mut each: impl FnMut(Event) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let (Some(from), Some(last)) = (backup.from, backup.files.last()) else { return Ok(()) };
        let mut revisions = Revisions::new(from, backup.revision);
        for file in &backup.files {
            for event in self.parsed(file, pairs::parse_event).await? {
                revisions.add(event.revision).map_err(|it| BackupError::damaged(&file.name, it))?;
                each(event)?;
            }
        }
        revisions.finish().map_err(|why| BackupError::damaged(&last.name, why))
    }

    pub(crate) async fn leases(&self, file: &DataFile) -> Result<Vec<Lease>, BackupError> {
        self.parsed(file, pairs::parse_lease).await
    }

    pub(crate) async fn verify_namespace(
        &self,
        backup: &NamespaceBackup,
    ) -> Result<(), BackupError> {
        if backup.from.is_none() {
            let mut last_key = Bytes::new();
            for file in &backup.files {
                self.pairs(file, backup.revision, &mut last_key).await?;
            }
        }
        self.each_event(backup, |_| Ok(())).await?;
        for file in backup.leases.files.as_deref().unwrap_or_default() {
            self.leases(file).await?;
        }
        Ok(())
    }
}
