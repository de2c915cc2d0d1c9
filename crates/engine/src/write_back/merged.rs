//! A cursor over the engine's rows with the buffer's changes on top.

use std::cmp::Ordering;
use std::ops::Bound;

use cribwork_types::{Cf, KeyRange};

use super::buffer::{Change, View};
use crate::bounds::{bounds, ending_at, starting_at};
use crate::{Cursor, EngineError};

/// Which of the two sources has the row under the cursor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Neither,
    Buffer,
    Engine,
}

/// Invariant: each source is on its first key that the cursor has not passed in its direction.
pub(super) struct MergedCursor<'a> {
    buffer: &'a View,
    cf: Cf,
    range: KeyRange,
    change: Option<Change>,
    stored: Box<dyn Cursor + Send + 'a>,
    has_stored: bool,
    backward: bool,
    source: Source,
}

impl<'a> MergedCursor<'a> {
    /// Adds the changes of `buffer` to `stored`, which is a cursor over `range` in `cf`.
    pub(super) fn over(
        stored: Box<dyn Cursor + Send + 'a>,
        buffer: Option<&'a View>,
        cf: Cf,
        range: &KeyRange,
    ) -> Box<dyn Cursor + Send + 'a> {
        let Some(buffer) = buffer.filter(|it| it.find(cf, bounds(range), false).is_some()) else {
            return stored;
        };
        Box::new(Self {
            buffer,
            cf,
            range: range.clone(),
            change: None,
            stored,
            has_stored: false,
            backward: false,
            source: Source::Neither,
        })
    }

    fn pass_stored(&mut self) -> Result<(), EngineError> {
        self.has_stored = if self.backward { self.stored.prev()? } else { self.stored.next()? };
        Ok(())
    }

    fn pass_change(&mut self) {
        let Some((key, _)) = self.change.take() else { return };
        let ((start, end), passed) = (bounds(&self.range), Bound::Excluded(&key[..]));
        let rest = if self.backward { (start, passed) } else { (passed, end) };
        self.change = self.buffer.find(self.cf, rest, self.backward);
    }

    /// Chooses the source of the next row, and passes the rows that the buffer replaces or deletes.
    fn settle(&mut self) -> Result<bool, EngineError> {
        self.source = Source::Neither;
        while let Some((key, value)) = &self.change {
            let is_put = value.is_some();
            let order = match (self.has_stored, self.backward) {
                (false, _) => Ordering::Less,
                (true, false) => key[..].cmp(self.stored.key()),
                (true, true) => self.stored.key().cmp(&key[..]),
            };
            match order {
                Ordering::Greater => break,
                Ordering::Equal => self.pass_stored()?,
                Ordering::Less => {}
            }
            if is_put {
                self.source = Source::Buffer;
                return Ok(true);
            }
            self.pass_change();
        }
        if self.has_stored {
            self.source = Source::Engine;
        }
        Ok(self.has_stored)
    }

    fn step(&mut self, backward: bool) -> Result<bool, EngineError> {
        if self.source != Source::Neither && backward != self.backward {
            // Turn round on the current row.
            let key = self.key().to_vec();
            if backward { self.seek_for_prev(&key) } else { self.seek(&key) }?;
        }
        match self.source {
            Source::Neither => return Ok(false),
            Source::Buffer => self.pass_change(),
            Source::Engine => self.pass_stored()?,
        }
        self.settle()
    }
}

impl Cursor for MergedCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        (self.backward, self.has_stored) = (false, self.stored.seek_to_first()?);
        self.change = self.buffer.find(self.cf, bounds(&self.range), false);
        self.settle()
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        (self.backward, self.has_stored) = (true, self.stored.seek_to_last()?);
        self.change = self.buffer.find(self.cf, bounds(&self.range), true);
        self.settle()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        (self.backward, self.has_stored) = (false, self.stored.seek(key)?);
        self.change = self.buffer.find(self.cf, starting_at(&self.range, key), false);
        self.settle()
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        (self.backward, self.has_stored) = (true, self.stored.seek_for_prev(key)?);
        self.change = self.buffer.find(self.cf, ending_at(&self.range, key), true);
        self.settle()
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        self.step(false)
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        self.step(true)
    }

    fn key(&self) -> &[u8] {
        match (self.source, &self.change) {
            (Source::Buffer, Some((key, _))) => key,
            _ => self.stored.key(),
        }
    }

    fn value(&self) -> &[u8] {
        match (self.source, &self.change) {
            (Source::Buffer, Some((_, Some(value)))) => value,
            _ => self.stored.value(),
        }
    }
}
