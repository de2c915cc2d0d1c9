//! Reads the rows of CSV and TSV. `header` finds the separator and the meaning of the columns.

mod header;

use serde_json::Value;

use self::header::Header;
use super::cells::{Cell, QUOTE_HINT, Splitter};
use super::record::{self, Field, Record, invalid};
use super::text::{BOM, Text};
use super::{Problem, Row, Warnings, spreadsheet};
use crate::args::parse::excerpt;
use crate::args::{ImportOptions, Spaces};

/// The most empty rows in succession, which is the height of an Excel sheet.
const EMPTY_ROWS_MAX: u64 = 1 << 20;
/// What spreadsheets call a row of sums.
const TOTALS: [&str; 6] = ["Total", "TOTAL", "Totals", "Total:", "Grand Total", "Sum"];

#[derive(Default)]
pub(super) struct TableRows {
    /// Known after the first call.
    layout: Option<(Header, Splitter)>,
    /// The line of a row that the splitter holds, and that has not been returned yet.
    pending: Option<u64>,
}

impl TableRows {
    pub(super) fn next(
        &mut self,
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<Option<Row>, Problem> {
        if self.layout.is_none()
            && let Some(header) = Header::find(text, options, warnings)?
        {
            let mut splitter = Splitter::new(header.separator, options);
            // Without a header, the line that showed the separator is data.
            if !options.columns.is_empty() && split_row(text, &mut splitter)? {
                self.pending = Some(text.row_line);
            }
            self.layout = Some((header, splitter));
        }
        let Some((header, splitter)) = &mut self.layout else { return Ok(None) };
        match self.pending.take() {
            Some(line) => text.row_line = line,
            None if next_row(text, splitter)? => {}
            None => return Ok(None),
        }
        let cells = splitter.cells()?;
        if header.is_repeated_in(&cells) {
            let hint =
                "remove the line; if it is data, quote its cells differently from the header's";
            return Err(Problem::new("the row repeats the header", hint));
        }
        let row = to_row(header, &cells, options)?;
        if !cells[0].is_quoted && TOTALS.contains(&cells[0].text) {
            let line = text.row_line;
            self.pending = next_row(text, splitter)?.then_some(text.row_line);
            text.row_line = line;
            if self.pending.is_none() {
                let hint = "remove the line; if it is data, put its first cell in quotes";
                return Err(Problem::new("the last row looks like a row of totals", hint));
            }
        }
        Ok(Some(row))
    }
}

/// Begins a row with the next line that is not blank. `since` is the last line that had data. Returns false at the end.
fn next_line(text: &mut Text, since: u64) -> Result<bool, Problem> {
    loop {
        text.begin_row();
        if text.row_line - since > EMPTY_ROWS_MAX {
            return Err(invalid(format!(
                "more than the limit of {EMPTY_ROWS_MAX} rows in succession are empty"
            )));
        }
        if !text.take_line()? {
            return Ok(false);
        }
        // Concatenated files have byte order marks on later lines too.
        let marks = text.row.chunks(BOM.len()).take_while(|bytes| *bytes == BOM).count();
        text.row.drain(..marks * BOM.len());
        if !text.row.trim_ascii().is_empty() {
            return Ok(true);
        }
    }
}

/// Splits the next row that is not empty. Returns false at the end of the input.
fn next_row(text: &mut Text, splitter: &mut Splitter) -> Result<bool, Problem> {
    text.begin_row();
    let since = text.row_line;
    while next_line(text, since)? {
        if split_row(text, splitter)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Splits the row whose first line has been taken. Returns false if all its cells are blank.
fn split_row(text: &mut Text, splitter: &mut Splitter) -> Result<bool, Problem> {
    splitter.begin_row();
    while !splitter.split(&text.row)? {
        if !text.take_line()? {
            return Err(Problem::new("a quote is never closed", QUOTE_HINT));
        }
    }
    Ok(!splitter.cells()?.iter().all(Cell::is_blank))
}

fn to_row(header: &Header, cells: &[Cell<'_>], options: &ImportOptions) -> Result<Row, Problem> {
    let width = header.columns.len();
    if cells.get(width..).is_none_or(|extra| !extra.iter().all(Cell::is_blank)) {
        let (count, first) = (cells.len(), excerpt(cells[0].text));
        let why =
            format!("expected {width} cells, but the row that starts with {first} has {count}");
        let hint = "put quotes around a cell that has a separator or a line break, and remove lines that are not data";
        return Err(Problem::new(why, hint));
    }
    let (mut record, mut members) = (Record::default(), Vec::new());
    for (column, cell) in header.columns.iter().zip(cells) {
        match column.field {
            Some(field @ (Field::Key | Field::Value)) => {
                _ = record.set(field, content(*cell, header.spaces)?)
            }
            Some(field) if !cell.is_blank() => _ = record.set(field, cell.text.trim()),
            None if !cell.is_blank() && !record::allows_unknown(options) => {
                let why = format!("the cell {} is in a column without a name", excerpt(cell.text));
                return Err(Problem::new(why, record::UNKNOWN_HINT));
            }
            _ => {}
        }
        if record::stores_documents(options) && !(column.name.is_empty() && cell.is_blank()) {
            let (name, text) = (column.name.as_str(), content(*cell, header.spaces)?);
            members.push(format!("{}:{}", Value::from(name), Value::from(text)));
        }
    }
    if record::stores_documents(options) {
        record.set(Field::Value, format!("{{{}}}", members.join(",")));
    }
    record::finish(record.into_row(options, spreadsheet::shows)?, options)
}

/// Programs mean the spaces around an unquoted cell, and people do not.
fn content(cell: Cell<'_>, spaces: Option<Spaces>) -> Result<&str, Problem> {
    let trimmed = if cell.is_quoted { cell.text } else { cell.text.trim_matches(' ') };
    match spaces {
        Some(Spaces::Trim) => Ok(trimmed),
        None if trimmed.len() < cell.text.len() => Err(Problem::new(
            format!("the cell {} starts or ends with a space", excerpt(cell.text)),
            "pass --spaces keep if such spaces are data, or --spaces trim if they are not",
        )),
        _ => Ok(cell.text),
    }
}
