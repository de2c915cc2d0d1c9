//! An engine wrapper that reports the first storage failure, whichever caller hits it and however it handles the error.
//!
//! A store that has returned corrupt data or failed an I/O once must not continue: its node stops, and the other
//! replicas take over. PostgreSQL and etcd do the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cribwork_types::{Cf, FeatureLevel, KeyRange, WriteBatch, mutant};

use crate::incoming::{Incoming, Intercepted};
use crate::mutants::hide_error;
use crate::summary::{Found, Search, SizeProfile};
use crate::{Cursor, DiskSpace, Engine, EngineError, EngineSnapshot, EngineStatistics, cache_only};

/// Receives the first failure.
type Hook = Arc<dyn Fn(EngineError) + Send + Sync>;

/// Shared by the engine and its snapshots and cursors.
struct FailureReporter {
    reported: AtomicBool,
    hook: Hook,
}

impl FailureReporter {
    /// Returns `result` unchanged, and calls the hook if it is the store's first failure.
    fn check<T>(&self, result: Result<T, EngineError>) -> Result<T, EngineError> {
        if let Err(
            error @ (EngineError::Corruption { .. }
            | EngineError::Io { .. }
            | EngineError::DiskFull { .. }),
        ) = &result
            && !cache_only::is_miss(error)
            && !self.reported.swap(true, Ordering::AcqRel)
        {
            (self.hook)(error.clone());
        }
        result
    }
}

/// Wraps an engine and reports its first I/O error, full disk or corruption. The caller still gets the error.
pub struct Watched {
    engine: Arc<dyn Engine>,
    reporter: Arc<FailureReporter>,
}

impl Watched {
    /// Wraps `engine`. `on_failure` is called at most once, on the thread that hit the failure, and must not block.
    pub fn new(
        engine: Arc<dyn Engine>,
        on_failure: Arc<dyn Fn(EngineError) + Send + Sync>,
    ) -> Arc<Watched> {
        let reporter = FailureReporter { reported: AtomicBool::new(false), hook: on_failure };
        Arc::new(Watched { engine, reporter: Arc::new(reporter) })
    }
}

impl Engine for Watched {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.reporter.check(self.engine.write(batch))
    }

    fn sync(&self) -> Result<(), EngineError> {
        let synced = self.engine.sync();
        if mutant!("failed-sync-ignored") {
            return Ok(());
        }
        self.reporter.check(synced)
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.reporter.check(hide_error(self.engine.get(cf, key)))
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        let snapshot = self.engine.snapshot();
        Arc::new(WatchedSnapshot { snapshot, reporter: self.reporter.clone() })
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.engine.approximate_size_bytes(cf, range)
    }

    fn require_level(&self, level: FeatureLevel) -> Result<(), EngineError> {
        self.engine.require_level(level)
    }

    fn scratch(&self) -> std::io::Result<Box<dyn crate::Scratch>> {
        self.engine.scratch()
    }

    fn used_bytes(&self) -> u64 {
        self.engine.used_bytes()
    }

    fn fit_compactions(&self) -> u64 {
        self.engine.fit_compactions()
    }

    fn disk_space(&self) -> DiskSpace {
        self.engine.disk_space()
    }

    fn compact(&self, cf: Cf, range: &KeyRange) -> Result<(), EngineError> {
        self.reporter.check(self.engine.compact(cf, range))
    }

    fn rewrite_old_file(&self) -> Result<Option<KeyRange>, EngineError> {
        self.reporter.check(self.engine.rewrite_old_file())
    }

    fn maintain_blob_files(&self, is_disk_full: bool) -> Result<bool, EngineError> {
        self.reporter.check(self.engine.maintain_blob_files(is_disk_full))
    }

    fn blob_garbage(&self) -> crate::BlobGarbage {
        self.engine.blob_garbage()
    }

    fn cancel_compactions(&self) {
        self.engine.cancel_compactions();
    }

    fn encryption(&self) -> Option<Arc<dyn crate::Encryption>> {
        self.engine.encryption()
    }

    fn take_deleted_spans(&self, cf: Cf) -> Vec<KeyRange> {
        self.engine.take_deleted_spans(cf)
    }

    fn is_worth_compacting(&self, cf: Cf, range: &KeyRange) -> Result<bool, EngineError> {
        self.reporter.check(self.engine.is_worth_compacting(cf, range))
    }

    fn write_pressure(&self) -> f64 {
        self.engine.write_pressure()
    }

    fn probe(&self) -> bool {
        self.engine.probe()
    }

    fn statistics(&self) -> Option<EngineStatistics> {
        self.engine.statistics()
    }

    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        let reporter = self.reporter.clone();
        let on_error = move |error: &EngineError| drop(reporter.check::<()>(Err(error.clone())));
        Some(Arc::new(Intercepted { inner: self.engine.incoming()?, before: |_| Ok(()), on_error }))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.reporter.check(self.engine.flush())
    }
}

struct WatchedSnapshot {
    snapshot: Arc<dyn EngineSnapshot>,
    reporter: Arc<FailureReporter>,
}

impl EngineSnapshot for WatchedSnapshot {
    fn sizes(&self, cf: Cf, range: &KeyRange) -> Result<SizeProfile, EngineError> {
        self.reporter.check(self.snapshot.sizes(cf, range))
    }

    fn search(&self, cf: Cf, range: &KeyRange, search: Search) -> Result<Found, EngineError> {
        self.reporter.check(self.snapshot.search(cf, range, search))
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.reporter.check(hide_error(self.snapshot.get(cf, key)))
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        Box::new(WatchedCursor {
            cursor: self.snapshot.cursor(cf, range),
            reporter: &self.reporter,
        })
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let cursor = self.snapshot.versions_cursor(range);
        Box::new(WatchedCursor { cursor, reporter: &self.reporter })
    }

    fn uncached_cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let cursor = self.snapshot.uncached_cursor(cf, range);
        Box::new(WatchedCursor { cursor, reporter: &self.reporter })
    }
}

struct WatchedCursor<'a> {
    cursor: Box<dyn Cursor + Send + 'a>,
    reporter: &'a FailureReporter,
}

impl Cursor for WatchedCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        self.reporter.check(hide_error(self.cursor.seek_to_first()))
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        self.reporter.check(hide_error(self.cursor.seek_to_last()))
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.reporter.check(hide_error(self.cursor.seek(key)))
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        self.reporter.check(hide_error(self.cursor.seek_for_prev(key)))
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        self.reporter.check(hide_error(self.cursor.next()))
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        self.reporter.check(hide_error(self.cursor.prev()))
    }

    fn key(&self) -> &[u8] {
        self.cursor.key()
    }

    fn value(&self) -> &[u8] {
        self.cursor.value()
    }
}
