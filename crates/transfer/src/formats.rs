//! The file formats of `import` and `export`. Nothing here uses a cluster.
//!
//! ```text
//! source            text          json ------------+    record
//! decompresses  ->  counts   ->                    +->  makes a Row
//! and decodes       lines         cells -> table --+    of named fields
//! ```
//!
//! `writer` goes the other way, and `spreadsheet` has the rules for cells that both directions share.
//!
//! Every stage streams, and holds at most two rows. `repeats` finds the rows that share a key.
//! Input that could mean two things is a [`Problem`].

mod cells;
#[cfg(test)]
mod fuzz;
mod json;
mod record;
mod repeats;
mod source;
mod spreadsheet;
mod table;
mod tally;
#[cfg(test)]
mod tests;
mod text;
mod writer;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use self::json::JsonRows;
use self::repeats::Repeats;
use self::table::TableRows;
use self::text::Text;
pub(super) use self::writer::Writer;
use crate::Api;
use crate::input::Source;
use crate::{Family, FileFormat, ImportOptions};
use cribwork_types::text::excerpt;
use cribwork_types::tuple_text;

/// The most fields or cells in a row, which is the width of an Excel sheet.
const FIELDS_MAX: usize = 16_384;
/// How much text is searched for the first character, which tells JSON from a table.
const DETECTION_BYTES: usize = 4096;
/// A message shows only the start of a longer tuple's bytes.
const SHOWN_TUPLE_BYTES_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// Zero if the key does not expire.
    pub(super) ttl: Duration,
    /// When a transactional key expires, in Unix milliseconds; 0 if it does not.
    pub(super) deadline_ms: u64,
    pub(super) family: Option<Family>,
    /// The row is a deletion from `feed follow`.
    pub(super) deleted: bool,
}

/// Why the input cannot be read. The reader knows the line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) why: String,
    pub(super) hint: &'static str,
}

impl Problem {
    pub(super) fn new(why: impl Into<String>, hint: &'static str) -> Self {
        Self { why: why.into(), hint }
    }
}

/// What an import leaves out or doubts, or an export changes. There are only a few different texts.
pub(super) type Warnings = BTreeSet<String>;

/// The start of a key, for a message.
fn shown(key: &[u8]) -> String {
    if let Some(tuple) = tuple_text::format(key).filter(|it| it.len() <= SHOWN_TUPLE_BYTES_MAX) {
        return tuple;
    }
    match std::str::from_utf8(key) {
        Ok(text) => excerpt(text),
        Err(_) => excerpt(&format!("0x{}", hex::encode(key))),
    }
}

/// Reads the rows of a file in any format.
pub(super) struct Reader {
    text: Text,
    rows: Rows,
    options: ImportOptions,
    /// The column family of a row that names none.
    family: Option<Family>,
    repeats: Repeats,
    /// Complete after the last row or a problem.
    pub(super) warnings: Warnings,
}

enum Rows {
    Json(JsonRows),
    Table(Box<TableRows>),
}

impl Reader {
    /// Reads the start of `source` to detect its format.
    pub(super) fn new(source: Source, api: Api, options: ImportOptions) -> Self {
        let (head, source) = source::peek(source::utf8(source, options.encoding), DETECTION_BYTES);
        let first =
            head.iter().find(|byte| !byte.is_ascii_whitespace() && !text::BOM.contains(byte));
        let is_table = match options.format {
            Some(format) => matches!(format, FileFormat::Csv | FileFormat::Tsv),
            None => !options.columns.is_empty() || !matches!(first, None | Some(b'{' | b'[')),
        };
        let rows =
            if is_table { Rows::Table(Box::default()) } else { Rows::Json(JsonRows::default()) };
        let family = match api {
            Api::Raw(family) => family,
            Api::Txn => None,
        };
        let (repeats, warnings) = Default::default();
        Self { text: Text::new(source), rows, options, family, repeats, warnings }
    }

    /// The next row. After a problem, the reader must not be used for more.
    pub(super) fn next(&mut self) -> Result<Option<Row>, Problem> {
        let Self { text, rows, options, family, repeats, warnings } = self;
        let next = match rows {
            Rows::Json(rows) => rows.next(text, options, warnings),
            Rows::Table(rows) => rows.next(text, options, warnings),
        };
        match &next {
            // A feed has a row for each change of a key.
            Ok(Some(_)) if matches!(rows, Rows::Json(JsonRows { is_change: true, .. })) => {}
            Ok(Some(row)) => {
                let family = row.family.or(*family).unwrap_or_default();
                repeats.add(family as u8, &row.key, text.row_line);
            }
            Ok(None) | Err(_) => std::mem::take(repeats).report(warnings),
        }
        next
    }

    /// The line, from 1, on which the last row or problem starts.
    #[allow(clippy::misnamed_getters, reason = "the line of the text has moved on to the next row")]
    pub(super) fn line(&self) -> u64 {
        self.text.row_line
    }
}
