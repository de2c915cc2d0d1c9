//! The external sort, for versions. The newest of each key stays.

use std::io;

use cribwork_sort::{Chunk, Record};
use cribwork_types::Timestamp;

use crate::error::BackupError;
use crate::format::changes::Version;
use crate::repository::{SORT_BYTES_MAX, Scratch};

/// Each of these has the name of its directory, for errors.
pub(super) struct Sorter(cribwork_sort::Sorter, String);
pub(super) struct Sorted(cribwork_sort::Sorted, String);

fn failure(directory: &str) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::Scratch { directory: directory.to_owned(), why: error.to_string() }
}

impl Sorter {
    pub(super) fn new(Scratch { directory, sort_bytes }: &Scratch) -> Self {
        let name = directory.as_ref().map_or("memory".to_owned(), |it| format!("{it:?}"));
        Self(cribwork_sort::Sorter::new(directory.clone(), SORT_BYTES_MAX.min(*sort_bytes)), name)
    }

    pub(super) fn add(
        &mut self,
        Version { key, commit_ts, value }: &Version,
    ) -> Result<(), BackupError> {
        self.0.add(key, commit_ts.get(), value.as_deref()).map_err(failure(&self.1))
    }

    pub(super) fn finish(self) -> Result<Sorted, BackupError> {
        let sorted = self.0.finish().map_err(failure(&self.1))?;
        Ok(Sorted(sorted, self.1))
    }
}

impl Sorted {
    /// All chunks, in key order.
    pub(super) fn chunks(&self) -> &[Chunk] {
        self.0.chunks()
    }

    pub(super) fn read(&self, chunk: &Chunk) -> Result<Vec<Version>, BackupError> {
        let version =
            |Record { key, rank, value }| Version { key, commit_ts: Timestamp(rank), value };
        Ok(self.0.read(chunk).map_err(failure(&self.1))?.into_iter().map(version).collect())
    }
}
