//! Splits a row of CSV or TSV into cells.
//!
//! `csv_core` accepts any input, so a stray quote would silently join rows or lose characters. This file therefore
//! checks each quoted cell against the text that it came from.

use std::ops::Range;

use csv_core::{ReadFieldResult, ReaderBuilder};
use memchr::memchr_iter;

use super::record::invalid;
use super::{FIELDS_MAX, Problem, text};
use crate::{ImportOptions, Spaces};

pub(super) const QUOTE_HINT: &str = "within a quoted cell, write a quote twice; if quotes are ordinary characters, pass --no-quotes";

#[derive(Clone, Copy)]
pub(super) struct Cell<'t> {
    pub(super) text: &'t str,
    pub(super) is_quoted: bool,
}

impl Cell<'_> {
    pub(super) fn is_blank(&self) -> bool {
        self.text.is_empty() || (!self.is_quoted && self.text.trim_ascii().is_empty())
    }
}

pub(super) struct Splitter {
    parser: csv_core::Reader,
    has_quotes: bool,
    keeps_spaces: bool,
    /// The contents of the cells.
    output: Vec<u8>,
    /// The finished cells in `output`, and whether each was quoted.
    cells: Vec<(Range<usize>, bool)>,
    /// The current cell in the row, and in `output`.
    read: Range<usize>,
    written: Range<usize>,
}

impl Splitter {
    pub(super) fn new(separator: u8, options: &ImportOptions) -> Self {
        let has_quotes = !options.no_quotes;
        Self {
            parser: ReaderBuilder::new().delimiter(separator).quoting(has_quotes).build(),
            has_quotes,
            keeps_spaces: options.spaces == Some(Spaces::Keep),
            output: Vec::new(),
            cells: Vec::new(),
            read: 0..0,
            written: 0..0,
        }
    }

    pub(super) fn begin_row(&mut self) {
        self.cells.clear();
        (self.read, self.written) = (0..0, 0..0);
    }

    /// Splits the lines that were added to `row` since the last call. Returns false if a quoted cell is still open.
    pub(super) fn split(&mut self, row: &[u8]) -> Result<bool, Problem> {
        self.output.resize(self.output.len().max(row.len()), 0);
        while self.read.end < row.len() {
            if self.read.is_empty() && self.has_quotes && !self.keeps_spaces {
                // The parser sees a quote only at the very start of a cell, but people write `a, "b"`.
                let start = self.read.end
                    + row[self.read.end..].iter().take_while(|byte| **byte == b' ').count();
                if row.get(start) == Some(&b'"') {
                    self.read = start..start;
                }
            }
            let (result, read, written) =
                self.parser.read_field(&row[self.read.end..], &mut self.output[self.written.end..]);
            self.read.end += read;
            self.written.end += written;
            if let ReadFieldResult::Field { record_end } = result {
                self.end_cell(&row[self.read.start..self.read.end - 1])?;
                if record_end {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn end_cell(&mut self, source: &[u8]) -> Result<(), Problem> {
        let number = self.cells.len() + 1;
        if number > FIELDS_MAX {
            return Err(invalid(format!("the row has more than the limit of {FIELDS_MAX} cells")));
        }
        let is_quoted = self.has_quotes && source.starts_with(b"\"");
        if is_quoted {
            let quoted = source.trim_ascii_end();
            self.written.end -= source.len() - quoted.len();
            let content = &self.output[self.written.clone()];
            let length = content.len() + memchr_iter(b'"', content).count() + 2;
            if !quoted.ends_with(b"\"") || quoted.len() != length {
                return Err(Problem::new(
                    format!("cell {number} has text after its closing quote"),
                    QUOTE_HINT,
                ));
            }
        }
        self.cells.push((self.written.clone(), is_quoted));
        (self.read.start, self.written.start) = (self.read.end, self.written.end);
        Ok(())
    }

    /// The number of finished cells.
    pub(super) fn count(&self) -> usize {
        self.cells.len()
    }

    /// The cells of a complete row.
    pub(super) fn cells(&self) -> Result<Vec<Cell<'_>>, Problem> {
        let cell = |(range, is_quoted): &(Range<usize>, bool)| {
            text::utf8(&self.output[range.clone()]).map(|text| Cell { text, is_quoted: *is_quoted })
        };
        self.cells.iter().map(cell).collect()
    }
}
