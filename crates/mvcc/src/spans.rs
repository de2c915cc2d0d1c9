//! Helps a background scan to visit several spans with one cursor, which reads a block once for all spans in it.

use cribwork_types::KeyRange;

use crate::{ViewCursor, ViewError};

/// What a scan has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Examined {
    /// The number of rows.
    pub rows: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
}

impl Examined {
    /// Counts the row under `cursor`.
    pub(crate) fn count(&mut self, cursor: &dyn ViewCursor) {
        self.rows += 1;
        self.bytes += (cursor.key().len() + cursor.value().len()) as u64;
    }
}

/// The sorted, disjoint spans that a scan has yet to leave.
pub(crate) struct Spans<'a>(pub(crate) &'a [KeyRange]);

impl Spans<'_> {
    /// Moves `cursor`, which is on a row, forward until it is in a span. Returns false if no such row is left.
    pub(crate) fn enter(&mut self, cursor: &mut dyn ViewCursor) -> Result<bool, ViewError> {
        while let Some((span, later)) = self.0.split_first() {
            if cursor.key() < &span.start[..] && !cursor.seek(&span.start)? {
                break;
            }
            if span.contains(cursor.key()) {
                return Ok(true);
            }
            self.0 = later;
        }
        Ok(false)
    }
}
