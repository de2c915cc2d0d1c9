//! Adapts an engine snapshot to the `ReadView` trait of `cribwork-mvcc`.

use bytes::Bytes;
use cribwork_engine::{Cursor, EngineError, EngineSnapshot};
use cribwork_mvcc::{ReadView, ViewCursor, ViewError};
use cribwork_types::{Cf, KeyRange};

/// A borrowed engine snapshot that MVCC functions can read from.
#[derive(Clone, Copy)]
pub struct View<'s>(pub &'s dyn EngineSnapshot);

fn failed(error: EngineError) -> ViewError {
    ViewError(error.to_string())
}

impl ReadView for View<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.0.get(cf, key).map_err(failed)
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        Box::new(CursorView(self.0.cursor(cf, range)))
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        Box::new(CursorView(self.0.versions_cursor(range)))
    }
}

/// Like [`View`], for background scans: what its cursors read is not added to the engine's cache.
#[derive(Clone, Copy)]
pub struct UncachedView<'s>(pub &'s dyn EngineSnapshot);

impl ReadView for UncachedView<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.0.get(cf, key).map_err(failed)
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        Box::new(CursorView(self.0.uncached_cursor(cf, range)))
    }
}

/// A snapshot that may hide its locks: for read committed, or because the scanned interval is known to have none.
pub(crate) struct Isolated<'s> {
    pub(crate) view: View<'s>,
    pub(crate) sees_locks: bool,
}

impl ReadView for Isolated<'_> {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match cf != Cf::Lock || self.sees_locks {
            true => self.view.get(cf, key),
            false => Ok(None),
        }
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        match cf != Cf::Lock || self.sees_locks {
            true => self.view.cursor(cf, range),
            // An encoded key has at least nine bytes, so none is below this end.
            false => self.view.cursor(cf, &KeyRange::new("", "\0")),
        }
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn ViewCursor + '_> {
        self.view.versions_cursor(range)
    }
}

struct CursorView<'s>(Box<dyn Cursor + Send + 's>);

impl ViewCursor for CursorView<'_> {
    fn seek_to_first(&mut self) -> Result<bool, ViewError> {
        self.0.seek_to_first().map_err(failed)
    }

    fn seek_to_last(&mut self) -> Result<bool, ViewError> {
        self.0.seek_to_last().map_err(failed)
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, ViewError> {
        self.0.seek(key).map_err(failed)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, ViewError> {
        self.0.seek_for_prev(key).map_err(failed)
    }

    fn next(&mut self) -> Result<bool, ViewError> {
        self.0.next().map_err(failed)
    }

    fn prev(&mut self) -> Result<bool, ViewError> {
        self.0.prev().map_err(failed)
    }

    fn key(&self) -> &[u8] {
        self.0.key()
    }

    fn value(&self) -> &[u8] {
        self.0.value()
    }
}
