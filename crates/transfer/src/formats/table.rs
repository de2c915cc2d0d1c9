//! Reads the rows of CSV and TSV. `header` finds the separator and the meaning of the columns, and `screen`
//! the rows that are not data.

mod header;
mod meaning;
mod screen;

use cribwork_types::mutant;
use cribwork_types::text::excerpt;
use serde_json::Value;

use self::header::Header;
use self::screen::Screen;
use super::cells::{Cell, QUOTE_HINT, Splitter};
use super::record::{self, Field, Record, invalid};
use super::text::{BOM, Text};
use super::{Problem, Row, Warnings, spreadsheet};
use crate::{ImportOptions, Spaces};

/// The most empty rows in succession, which is the height of an Excel sheet.
const EMPTY_ROWS_MAX: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct TableRows {
    /// Known after the first call.
    table: Option<Table>,
}

/// Reads one row ahead, because the next row helps to tell whether a row is data.
struct Table {
    header: Header,
    screen: Screen,
    current: Splitter,
    ahead: Splitter,
    /// Whether `ahead` holds a row, and the line of that row or problem.
    found: (Result<bool, Problem>, u64),
    /// How many more cells than the header each row has.
    padding: Option<usize>,
}

impl TableRows {
    pub(super) fn next(
        &mut self,
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<Option<Row>, Problem> {
        if self.table.is_none()
            && let Some(header) = Header::find(text, options, warnings)?
        {
            let [current, mut ahead] = [(); 2].map(|()| Splitter::new(header.separator, options));
            // Without a header, the line that showed the separator is data.
            let has_row = !options.columns.is_empty() && split_row(text, &mut ahead)?;
            let found = (Ok(has_row || next_row(text, &mut ahead)?), text.row_line);
            let screen = Screen::new(&header, options.suspect_rows);
            self.table = Some(Table { header, screen, current, ahead, found, padding: None });
        }
        let Some(table) = &mut self.table else { return Ok(None) };
        let next = table.next(text, options);
        if !matches!(next, Ok(Some(_))) {
            table.screen.report(warnings);
        }
        next
    }
}

impl Table {
    fn next(&mut self, text: &mut Text, options: &ImportOptions) -> Result<Option<Row>, Problem> {
        loop {
            let (found, line) = self.found.clone();
            text.row_line = line;
            if !found? {
                return Ok(None);
            }
            std::mem::swap(&mut self.current, &mut self.ahead);
            self.found = (next_row(text, &mut self.ahead), text.row_line);
            text.row_line = line;
            let next = || match self.found.0 {
                Ok(true) => self.ahead.cells().ok(),
                Ok(false) => None,
                Err(_) => Some(Vec::new()),
            };
            let cells = self.current.cells()?;
            if self.screen.admits(&self.header, line, &cells, &next)? {
                check_width(&self.header, &cells, &mut self.padding)?;
                return to_row(&self.header, &cells, options).map(Some);
            }
        }
    }
}

/// Refuses a row whose cells may be in the wrong columns.
///
/// An empty cell beyond the header counts too: a separator within a value pushes an empty last cell there. Only in a
/// table of two columns, where that would leave no value, may all rows end with the same number of extra separators.
fn check_width(
    header: &Header,
    cells: &[Cell<'_>],
    padding: &mut Option<usize>,
) -> Result<(), Problem> {
    let (named, count) = (header.columns.len(), cells.len());
    let fits_names = cells.get(named..).is_some_and(|rest| rest.iter().all(Cell::is_blank));
    let extra = count.saturating_sub(header.width);
    let usual = *padding.get_or_insert(if named == 2 { extra } else { 0 });
    if fits_names && (extra == usual || mutant!("extra-cell-dropped")) {
        return Ok(());
    }
    let (expected, hint) = match fits_names {
        true => (
            header.width + usual,
            "put quotes around a cell that has a separator; if rows end with a separator, end the header with one too",
        ),
        false => (
            named,
            "put quotes around a cell that has a separator or a line break, and remove lines that are not data",
        ),
    };
    let first = excerpt(cells[0].text);
    let why =
        format!("expected {expected} cells, but the row that starts with {first} has {count}");
    Err(Problem::new(why, hint))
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
