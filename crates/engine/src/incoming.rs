//! Incoming files: sorted rows that are written as table files beside the store, and then ingested into it.
//!
//! Ingested rows pass neither the write-ahead log nor a memtable, so they are written once. They are also outside the
//! log's order: a crash may keep an ingestion and lose earlier writes that were not synced.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, WriteBatch};

use crate::EngineError;

/// Returns the end of the store's range that holds a key, or else of its next range. `None` if there is no such end.
/// Compaction threads call it, so it must not own the engine.
pub type RangeEnds = Box<dyn Fn(&[u8]) -> Option<Bytes> + Send + Sync>;

/// The incoming files of a store. They come in *sets*, which the caller numbers. Within a set, the files of each column
/// family are numbered from 0. Every method may wait for the disk.
pub trait Incoming: Send + Sync {
    /// Adds the puts of `rows` to a set, which the first call creates. The keys of each column family must ascend.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure, or for a key out of order. The set can then only be removed.
    fn append(&self, set: u64, rows: &WriteBatch) -> Result<(), EngineError>;

    /// Completes a set and makes it durable. Returns the number of files of each column family that has rows.
    ///
    /// # Errors
    /// As [`Incoming::append`].
    fn finish(&self, set: u64) -> Result<Vec<(Cf, u32)>, EngineError>;

    /// Adds the rows of some files of a finished set to the store, atomically and durably. Existing snapshots do not
    /// see them. The files stay in the set, so that the caller can repeat this after a crash.
    ///
    /// If a memtable has a row or a deletion among the keys of the files, the engine flushes it first.
    ///
    /// # Errors
    /// [`EngineError::Corruption`] if a file is missing or incomplete, or another [`EngineError`] on I/O failure.
    fn ingest(&self, set: u64, cf: Cf, files: Range<u32>) -> Result<(), EngineError>;

    /// Deletes the files of a set, finished or not. Ingested rows stay.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure.
    fn remove(&self, set: u64) -> Result<(), EngineError>;

    /// The sets that have files, including those of earlier processes, in ascending order.
    ///
    /// # Errors
    /// [`EngineError`] on I/O failure.
    fn sets(&self) -> Result<Vec<u64>, EngineError>;

    /// Makes compactions end their files where the store's ranges end. A new range then fits between two files of the
    /// last level, and no compaction has to move it there.
    fn align_files(&self, _ends: RangeEnds) {}
}

/// A call of [`Incoming`] that writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncomingStep {
    /// [`Incoming::append`].
    Append,
    /// [`Incoming::finish`].
    Finish,
    /// [`Incoming::ingest`].
    Ingest,
    /// [`Incoming::remove`].
    Remove,
}

/// The [`Incoming`] of an engine that wraps another.
pub struct Intercepted<B, F> {
    /// That of the wrapped engine.
    pub inner: Arc<dyn Incoming>,
    /// Runs before each step, which it prevents by returning an error.
    pub before: B,
    /// Sees the errors of `inner`.
    pub on_error: F,
}

impl<B, F> Incoming for Intercepted<B, F>
where
    B: Fn(IncomingStep) -> Result<(), EngineError> + Send + Sync,
    F: Fn(&EngineError) + Send + Sync,
{
    fn append(&self, set: u64, rows: &WriteBatch) -> Result<(), EngineError> {
        (self.before)(IncomingStep::Append)?;
        self.inner.append(set, rows).inspect_err(&self.on_error)
    }

    fn finish(&self, set: u64) -> Result<Vec<(Cf, u32)>, EngineError> {
        (self.before)(IncomingStep::Finish)?;
        self.inner.finish(set).inspect_err(&self.on_error)
    }

    fn ingest(&self, set: u64, cf: Cf, files: Range<u32>) -> Result<(), EngineError> {
        (self.before)(IncomingStep::Ingest)?;
        self.inner.ingest(set, cf, files).inspect_err(&self.on_error)
    }

    fn remove(&self, set: u64) -> Result<(), EngineError> {
        (self.before)(IncomingStep::Remove)?;
        self.inner.remove(set).inspect_err(&self.on_error)
    }

    fn sets(&self) -> Result<Vec<u64>, EngineError> {
        self.inner.sets().inspect_err(&self.on_error)
    }

    fn align_files(&self, ends: RangeEnds) {
        self.inner.align_files(ends);
    }
}

/// The error for a file that [`Incoming::ingest`] cannot find.
pub(crate) fn missing(set: u64, cf: Cf, number: u32) -> EngineError {
    let detail = format!("file {number} of column family {} in set {set} is missing", cf.name());
    EngineError::Corruption { what: "received snapshot", detail }
}
