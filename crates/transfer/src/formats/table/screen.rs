//! Recognises the rows of a table that are not data: a repeated header, units, rules and totals.
//!
//! Any of them could be data, so none is dropped unasked. Strong evidence makes a row *suspect*, and the import stops
//! unless `--suspect-rows` decides. Weak evidence only gives a warning.

use cribwork_types::text::excerpt;

use super::header::Header;
use super::meaning::{self, Label, number};
use crate::SuspectRows;
use crate::formats::cells::Cell;
use crate::formats::record::Field;
use crate::formats::tally::Tally;
use crate::formats::{Problem, Warnings};

const HINT: &str =
    "pass --suspect-rows skip to leave out such rows, or --suspect-rows keep if they are data";
const TOTALS: &str = "looks like a row of totals";
const UNITS: &str = "looks like a row of units";
/// Fewer numbers than this often have a pattern by chance, as in 1, 2, 3.
const PATTERN_NUMBERS_MIN: u64 = 3;
/// What stands in the key's column of a row of units, apart from a unit.
const PLACEHOLDERS: [&str; 5] = ["id", "key", "code", "n/a", "none"];

/// The cells of the next row, which are none if it is invalid, or `None` at the end of the input.
pub(super) type Next<'n, 't> = &'n dyn Fn() -> Option<Vec<Cell<'t>>>;

enum Verdict {
    Data,
    Doubtful(&'static str),
    Suspect(&'static str),
}

/// Sums for both decimal marks.
#[derive(Clone, Copy, Default)]
struct Sum {
    values: [f64; 2],
    count: u64,
}

impl Sum {
    fn add(&mut self, number: [f64; 2]) {
        self.values = [self.values[0] + number[0], self.values[1] + number[1]];
        self.count += 1;
    }

    /// Allows for a cent, by which a sum of rounded amounts may differ.
    fn is(&self, number: [f64; 2]) -> bool {
        let is_close = |(sum, number): (f64, f64)| {
            (sum - number).abs() < (sum.abs() / 100.0).min(0.011) + sum.abs() * 1e-12
        };
        self.values.into_iter().zip(number).any(is_close)
    }
}

pub(super) struct Screen {
    choice: Option<SuspectRows>,
    /// The key's column.
    key: usize,
    /// For each column, the sum of all data, and of the data since the last total.
    sums: Vec<[Sum; 2]>,
    rows: u64,
    /// If the first row has no number: its line, its first cell, and the columns in which it has text.
    wordy_start: Option<(u64, String, Vec<usize>)>,
    skipped: Tally,
    doubtful: Tally,
}

impl Screen {
    pub(super) fn new(header: &Header, choice: Option<SuspectRows>) -> Self {
        Self {
            choice,
            key: header.position(&[Field::Key]).or(header.position(&[Field::KeyHex])).unwrap_or(0),
            sums: vec![Default::default(); header.columns.len()],
            rows: 0,
            wordy_start: None,
            skipped: Tally::default(),
            doubtful: Tally::default(),
        }
    }

    /// Returns false if the row is to be skipped.
    pub(super) fn admits(
        &mut self,
        header: &Header,
        line: u64,
        cells: &[Cell<'_>],
        next: Next<'_, '_>,
    ) -> Result<bool, Problem> {
        if self.choice == Some(SuspectRows::Keep) {
            return Ok(true);
        }
        let is_marked = self.is_marked(header, cells);
        let verdict = match () {
            () if header.is_repeated_in(cells) => Verdict::Suspect("repeats the header"),
            () if is_marked => Verdict::Data,
            () if self.rows == 0 && self.has_units(header, cells, next) => Verdict::Suspect(UNITS),
            () if self.is_rule(cells) => Verdict::Suspect("looks like a rule"),
            () => self.as_totals(cells, next),
        };
        let start =
            || excerpt(cells.iter().find(|it| !it.is_blank()).map_or("", |it| it.text.trim()));
        match verdict {
            Verdict::Suspect(what) => {
                let why = || format!("the row that starts with {} {what}", start());
                if self.choice.is_none() {
                    return Err(Problem::new(why(), HINT));
                }
                self.skipped.add(line, || format!("{}, and is skipped", why()));
                if what == TOTALS {
                    self.sums.iter_mut().for_each(|[_, group]| *group = Sum::default());
                }
                return Ok(false);
            }
            Verdict::Doubtful(what) => self.doubtful.add(line, || doubt(&start(), what)),
            Verdict::Data => {}
        }
        if self.rows == 0 && !is_marked && cells.iter().all(|it| number(it.text).is_none()) {
            let filled = self.others(cells).filter(|(_, cell)| !cell.is_blank());
            self.wordy_start = Some((line, start(), filled.map(|(at, _)| at).collect()));
        }
        self.rows += 1;
        for (at, cell) in self.others(cells) {
            if let Some(number) = number(cell.text) {
                self.sums[at].iter_mut().for_each(|sum| sum.add(number));
            }
        }
        Ok(true)
    }

    pub(super) fn report(&mut self, warnings: &mut Warnings) {
        if let Some((line, start, columns)) = self.wordy_start.take()
            && self.rows > PATTERN_NUMBERS_MIN
            && columns.iter().any(|at| self.sums[*at][0].count == self.rows - 1)
        {
            let what =
                "has text where all other rows have numbers, like a header or a row of units";
            self.doubtful.add(line, || doubt(&start, what));
        }
        warnings.extend([&self.skipped, &self.doubtful].into_iter().filter_map(Tally::warning));
    }

    /// The cells outside the key's column, with their positions.
    fn others<'c, 't>(
        &self,
        cells: &'c [Cell<'t>],
    ) -> impl Iterator<Item = (usize, &'c Cell<'t>)> + use<'c, 't> {
        let key = self.key;
        cells.iter().enumerate().take(self.sums.len()).filter(move |(at, _)| *at != key)
    }

    fn key_of<'t>(&self, cells: &[Cell<'t>]) -> &'t str {
        cells.get(self.key).map_or("", |cell| cell.text.trim())
    }

    /// True if the row is written as `export` writes data: with quotes that the header lacks, or a hexadecimal key.
    fn is_marked(&self, header: &Header, cells: &[Cell<'_>]) -> bool {
        header.columns.iter().zip(cells).enumerate().any(|(at, (column, cell))| {
            let is_quoted = (at == 0 || at == self.key) && cell.is_quoted && !column.is_quoted;
            (is_quoted || (at != self.key && column.field == Some(Field::KeyHex)))
                && !cell.is_blank()
        })
    }

    fn is_rule(&self, cells: &[Cell<'_>]) -> bool {
        // sqlcmd draws as many dashes as a name has letters. Elsewhere, `*` or `--` is more likely data.
        cells.iter().all(|cell| meaning::is_drawn(cell.text))
            && (cells.iter().any(|cell| cell.text.trim().chars().count() >= 3)
                || (self.rows == 0
                    && cells.iter().all(|it| it.text.trim_matches(['-', ' ', ':']).is_empty())))
    }

    fn has_units(&self, header: &Header, cells: &[Cell<'_>], next: Next<'_, '_>) -> bool {
        if cells.iter().any(|cell| number(cell.text).is_some()) {
            return false;
        }
        let next = next().unwrap_or_default();
        let (key, next_key) = (self.key_of(cells), self.key_of(&next));
        let has_digit = |text: &str| text.contains(|c: char| c.is_ascii_digit());
        let is_placeholder =
            meaning::is_unit(key) || PLACEHOLDERS.iter().any(|it| it.eq_ignore_ascii_case(key));
        self.others(cells).filter(|(_, cell)| meaning::is_unit(cell.text)).any(|(at, cell)| {
            let is_above_number = next.get(at).is_some_and(|below| number(below.text).is_some());
            // A column named `value` often mixes text and numbers, as in `currency,EUR` and `limit,5`.
            let is_unusual = !header.columns[at].name.eq_ignore_ascii_case("value")
                || meaning::is_bracketed(cell.text)
                || has_digit(next_key);
            key.is_empty()
                || (meaning::is_bracketed(key) && !meaning::is_bracketed(next_key))
                || (is_above_number
                    && !has_digit(key)
                    && ((is_placeholder && !is_letter(key)) || is_unusual))
        })
    }

    fn as_totals(&self, cells: &[Cell<'_>], next: Next<'_, '_>) -> Verdict {
        let key = self.key_of(cells);
        let labelled =
            if key.is_empty() { cells.iter().find(|it| !it.is_blank()) } else { cells.first() };
        let label = match labelled.map(|cell| cell.text.trim()) {
            Some(text) if text != key => meaning::label(text).max(meaning::label(key)),
            _ => meaning::label(key),
        };
        // The most numbers above the row that add up to one of its cells.
        let summands = (self.others(cells))
            .filter_map(|(at, cell)| Some((self.sums[at], number(cell.text)?)))
            .filter_map(|(sums, number)| {
                sums.iter().find(|sum| sum.is(number)).map(|sum| sum.count)
            })
            .max()
            .unwrap_or(0);
        let is_last = || {
            next().is_none_or(|next| {
                next.first().is_some_and(|it| meaning::is_row_count(it.text) || self.is_rule(&next))
            })
        };
        // In a file with quotes everywhere, they may be the user's way to say that the row is data.
        let is_bare = labelled.is_some_and(|cell| !cell.is_quoted);
        match label {
            _ if meaning::is_row_count(cells[0].text) && cells.len() == 1 => {
                Verdict::Suspect(TOTALS)
            }
            _ if key.is_empty() && (summands > 1 || label > Label::Within) => {
                Verdict::Suspect(TOTALS)
            }
            Label::Within | Label::LowerCase if summands > 1 => Verdict::Suspect(TOTALS),
            Label::Whole if summands > 0 || (is_bare && is_last()) => Verdict::Suspect(TOTALS),
            Label::Whole => Verdict::Doubtful(TOTALS),
            Label::Within | Label::LowerCase if self.rows > 0 && is_last() => {
                Verdict::Doubtful(TOTALS)
            }
            _ if summands >= PATTERN_NUMBERS_MIN && is_last() => {
                Verdict::Doubtful("has the sum of the rows above, like a row of totals")
            }
            _ => Verdict::Data,
        }
    }
}

/// Many units are one letter, but so are the keys of many small files.
fn is_letter(text: &str) -> bool {
    matches!(text.as_bytes(), [byte] if byte.is_ascii_alphabetic())
}

fn doubt(start: &str, what: &str) -> String {
    format!("the row that starts with {start} is read as data, but {what}")
}
