//! The external sort, for versions. The newest of each key stays.

use std::io;

use cribwork_sort::{Chunk, Record};
use cribwork_types::Timestamp;

use crate::error::BackupError;
use crate::format::changes::Version;
use crate::repository::{SORT_BYTES_MAX, Scratch};

/// Each of these has the name of its directory, for errors.
pub(super) struct Sorter {
    inner: cribwork_sort::Sorter,
    directory: String,
    /// True once a version with a deadline has been added.
    pub(super) has_deadlines: bool,
}
pub(super) struct Sorted(cribwork_sort::Sorted, String);

/// A value is sorted with its deadline at its end, or with 0.
fn version(Record { key, rank, value }: Record) -> Version {
    let deadline = value.as_ref().and_then(|value| value.last_chunk().copied());
    let deadline_ms = deadline.map(u64::from_be_bytes).filter(|ms| *ms != 0);
    let value = value.map(|it| it.slice(..it.len().saturating_sub(size_of::<u64>())));
    Version { key, commit_ts: Timestamp(rank), value, deadline_ms }
}

fn failure(directory: &str) -> impl Fn(io::Error) -> BackupError {
    move |error| BackupError::Scratch { directory: directory.to_owned(), why: error.to_string() }
}

impl Sorter {
    pub(super) fn new(Scratch { directory, sort_bytes }: &Scratch) -> Self {
        let name = directory.as_ref().map_or("memory".to_owned(), |it| format!("{it:?}"));
        let inner = cribwork_sort::Sorter::new(directory.clone(), SORT_BYTES_MAX.min(*sort_bytes));
        Self { inner, directory: name, has_deadlines: false }
    }

    pub(super) fn add(
        &mut self,
        Version { key, commit_ts, value, deadline_ms }: &Version,
    ) -> Result<(), BackupError> {
        let deadline = deadline_ms.unwrap_or(0).to_be_bytes();
        let value = value.as_deref().map(|value| [value, &deadline].concat());
        self.has_deadlines |= deadline_ms.is_some();
        self.inner.add(key, commit_ts.get(), value.as_deref()).map_err(failure(&self.directory))
    }

    pub(super) fn finish(self) -> Result<Sorted, BackupError> {
        let sorted = self.inner.finish().map_err(failure(&self.directory))?;
        Ok(Sorted(sorted, self.directory))
    }
}

impl Sorted {
    /// All chunks, in key order.
    pub(super) fn chunks(&self) -> &[Chunk] {
        self.0.chunks()
    }

    pub(super) fn read(&self, chunk: &Chunk) -> Result<Vec<Version>, BackupError> {
        Ok(self.0.read(chunk).map_err(failure(&self.1))?.into_iter().map(version).collect())
    }
}
