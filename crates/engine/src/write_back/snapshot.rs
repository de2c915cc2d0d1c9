//! A snapshot of the engine and of the buffer at one instant.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, mutant};

use super::buffer::View;
use super::cached::CachedSnapshot;
use super::merged::MergedCursor;
use crate::summary::codec::FILE_PARTS_MAX;
use crate::summary::part::PartsBuilder;
use crate::summary::{Found, Search, SizeProfile};
use crate::{Cursor, EngineError, EngineSnapshot};

pub(super) struct WriteBackSnapshot {
    /// `None` if the buffer was empty. The engine may have these changes too.
    pub(super) buffer: Option<View>,
    pub(super) stored: Arc<CachedSnapshot>,
}

impl WriteBackSnapshot {
    fn buffered_rows(&self, cf: Cf, range: &KeyRange) -> Vec<(Bytes, Bytes)> {
        self.buffer.as_ref().map_or_else(Vec::new, |buffer| buffer.rows(cf, range))
    }
}

impl EngineSnapshot for WriteBackSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.buffer.as_ref().and_then(|buffer| buffer.get(cf, key)) {
            Some(value) => Ok(value),
            None => self.stored.get(cf, key),
        }
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        MergedCursor::over(self.stored.engine.cursor(cf, range), self.buffer.as_ref(), cf, range)
    }

    fn uncached_cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let stored = self.stored.engine.uncached_cursor(cf, range);
        MergedCursor::over(stored, self.buffer.as_ref(), cf, range)
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let stored = self.stored.versions_cursor(range);
        MergedCursor::over(stored, self.buffer.as_ref(), Cf::Write, range)
    }

    fn sizes(&self, cf: Cf, range: &KeyRange) -> Result<SizeProfile, EngineError> {
        let mut profile = self.stored.engine.sizes(cf, range)?;
        let mut buffered = PartsBuilder::new(cf, FILE_PARTS_MAX);
        self.buffered_rows(cf, range).iter().for_each(|(key, value)| buffered.add(key, value));
        profile.add(SizeProfile::of_files(cf, range, buffered.parts().iter(), || None));
        Ok(profile)
    }

    fn search(&self, cf: Cf, range: &KeyRange, search: Search) -> Result<Found, EngineError> {
        let mut found = self.stored.engine.search(cf, range, search)?;
        let end = found.resume.clone().unwrap_or_else(|| range.end.clone());
        let searched = KeyRange { start: range.start.clone(), end };
        if !mutant!("buffer-unsearched") {
            found.add_rows(cf, &searched, search, &self.buffered_rows(cf, &searched));
        }
        Ok(found)
    }
}
