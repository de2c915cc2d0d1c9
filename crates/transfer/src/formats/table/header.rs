//! Finds the header of a table: the first row that, with some separator, names the key and the value.

use std::collections::HashSet;

use cribwork_types::text::excerpt;

use super::next_line;
use crate::formats::cells::{Cell, Splitter};
use crate::formats::record::{self, Field, UNKNOWN_HINT, invalid};
use crate::formats::text::{self, Text};
use crate::formats::{Problem, Warnings};
use crate::{FileFormat, ImportOptions, Spaces};

const SEPARATORS: &[u8] = b",;\t|";
/// Limits on the text in which the header is searched.
const TITLE_LINES_MAX: usize = 50;
const HEADER_LINES_MAX: usize = 1000;
const TITLE_BYTES_MAX: usize = 1 << 20;
const NO_HEADER_HINT: &str = "choose other columns with --key-field and --value-field, or pass --columns \
    key,value if there is no header; --format and --separator override the detection";

pub(super) struct Header {
    pub(super) separator: u8,
    /// Up to the last one that has a name.
    pub(super) columns: Vec<Column>,
    /// The number of cells, including empty ones at the end.
    pub(super) width: usize,
    pub(super) spaces: Option<Spaces>,
}

pub(super) struct Column {
    pub(super) name: String,
    pub(super) field: Option<Field>,
    pub(super) is_quoted: bool,
}

/// A line above the header, with its number.
type Title = (u64, String);

/// Lines that may be the header, which goes on while a quoted cell is open.
#[derive(Default)]
struct Candidate {
    first_line: u64,
    last_line: u64,
    text: String,
    /// The separators with which the row has not ended yet.
    open: Vec<(u8, Splitter)>,
}

impl Candidate {
    fn new(number: u64, line: &str, separators: &[u8], options: &ImportOptions) -> Self {
        let possible = separators.iter().filter(|it| line.contains([char::from(**it), '"']));
        let open = possible.map(|it| (*it, Splitter::new(*it, options))).collect();
        Self { first_line: number, last_line: number, text: String::new(), open }
    }

    /// Adds a line. Returns the header and its first line, if this one completes it.
    fn add(&mut self, number: u64, line: &str, options: &ImportOptions) -> Option<(Header, u64)> {
        // A name has the same line breaks however the file is saved.
        let blank_lines = (self.last_line + 1..number).map(|_| "\n");
        self.text.extend(blank_lines.chain([line.trim_end_matches(['\r', '\n']), "\n"]));
        self.last_line = number;
        let mut found = None;
        self.open.retain_mut(|(separator, splitter)| {
            let has_ended = splitter.split(self.text.as_bytes());
            if has_ended == Ok(true) && found.is_none() {
                let header = splitter.cells().map(|cells| Header::new(&cells, *separator, options));
                found = header.ok().filter(|it| it.is_complete(options));
            }
            has_ended == Ok(false)
        });
        found.map(|header| (header, self.first_line))
    }
}

impl Header {
    /// Takes the lines up to the header, or the first line if `--columns` is given. Returns `None` for empty input.
    pub(super) fn find(
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<Option<Self>, Problem> {
        let mut given =
            options.separator.or((options.format == Some(FileFormat::Tsv)).then_some(b'\t'));
        let (mut titles, mut bytes) = (Vec::<Title>::new(), 0);
        let mut earlier = Candidate::default();
        while titles.len()
            <= if earlier.open.is_empty() { TITLE_LINES_MAX } else { HEADER_LINES_MAX }
            && bytes <= TITLE_BYTES_MAX
            && next_line(text, 0)?
        {
            let line = text::utf8(&text.row)?;
            bytes += line.len();
            // Excel's way to name the separator.
            if let [b's', b'e', b'p', b'=', separator, _] = *line.as_bytes() {
                given = given.or(Some(separator));
                continue;
            }
            let separators = given.as_ref().map_or(SEPARATORS, std::slice::from_ref);
            if !options.columns.is_empty() {
                return Self::from_flag(text, separators, options).map(Some);
            }
            let (number, mut found) = (text.row_line, None);
            if bytes <= TITLE_BYTES_MAX {
                // The open quote may be a stray one in a title, so each line is also tried by itself.
                let mut alone = Candidate::new(number, line, separators, options);
                found =
                    earlier.add(number, line, options).or_else(|| alone.add(number, line, options));
                if earlier.open.is_empty() {
                    earlier = alone;
                }
            }
            let Some((header, first_line)) = found else {
                titles.push((number, line.to_owned()));
                continue;
            };
            text.row_line = first_line;
            titles.retain(|(number, _)| *number < first_line);
            header.check_names(options)?;
            if let Some((number, title)) = titles.last() {
                header.check_title(title, text.row_line - number, options)?;
                let (line, first) = (text.row_line, excerpt(titles[0].1.trim()));
                warnings.insert(format!(
                    "skipped the text above the header on line {line}, which starts with {first}"
                ));
            }
            return Ok(Some(header));
        }
        let Some((number, _)) = titles.first() else { return Ok(None) };
        text.row_line = *number;
        Err(no_header(&titles, options))
    }

    fn new(cells: &[Cell<'_>], separator: u8, options: &ImportOptions) -> Self {
        let named = cells.iter().rposition(|cell| !cell.is_blank()).map_or(0, |last| last + 1);
        let column = |cell: &Cell<'_>| {
            let name = cell.text.trim();
            Column {
                name: name.to_owned(),
                field: Field::named(name, options),
                is_quoted: cell.is_quoted,
            }
        };
        let is_padded = named > 1 && cells[1..named].iter().all(|cell| cell.text.starts_with(' '));
        let spaces = options.spaces.or(is_padded.then_some(Spaces::Trim));
        let columns = cells[..named].iter().map(column).collect();
        Self { separator, columns, width: cells.len(), spaces }
    }

    /// The header of `--columns`, with the one separator that gives the first row enough cells.
    fn from_flag(
        text: &mut Text,
        separators: &[u8],
        options: &ImportOptions,
    ) -> Result<Self, Problem> {
        let cells: Vec<_> = options
            .columns
            .iter()
            .map(|name| Cell { text: name.trim(), is_quoted: false })
            .collect();
        let mut splitters: Vec<_> =
            separators.iter().map(|it| Splitter::new(*it, options)).collect();
        let ends = loop {
            let ends: Vec<_> = splitters.iter_mut().map(|it| it.split(&text.row).ok()).collect();
            if ends.iter().any(|end| *end != Some(false)) || !text.take_line()? {
                break ends;
            }
        };
        let with = |fits: &dyn Fn(usize) -> bool| -> Vec<u8> {
            (0..separators.len()).filter(|at| fits(*at)).map(|at| separators[at]).collect()
        };
        let mut fitting =
            with(&|at| ends[at] == Some(true) && splitters[at].count() >= cells.len());
        if fitting.is_empty() {
            // The separator after which a quoted cell starts and goes on in the next line.
            fitting = with(&|at| ends[at] == Some(false));
        }
        let (([separator], _) | (_, [separator])) = (separators, &fitting[..]) else {
            let why = format!(
                "cannot tell what separates {} cells in {}",
                cells.len(),
                excerpt(text::utf8(&text.row)?.trim())
            );
            return Err(Problem::new(why, "pass --separator"));
        };
        let header = Self::new(&cells, *separator, options);
        if !header.is_complete(options) {
            return Err(Problem::new(
                format!("--columns does not name {}", wanted(options)),
                NO_HEADER_HINT,
            ));
        }
        header.check_names(options).map(|()| header)
    }

    pub(super) fn position(&self, fields: &[Field]) -> Option<usize> {
        self.columns.iter().position(|column| column.field.is_some_and(|it| fields.contains(&it)))
    }

    fn is_complete(&self, options: &ImportOptions) -> bool {
        // A single cell may be a title that happens to be the key's name.
        self.columns.len() > 1
            && self.position(&[Field::Key, Field::KeyHex]).is_some()
            && (self.position(&[Field::Value, Field::ValueHex]).is_some()
                || record::stores_documents(options))
    }

    fn check_names(&self, options: &ImportOptions) -> Result<(), Problem> {
        let mut seen = HashSet::new();
        for Column { name, field, .. } in self.columns.iter().filter(|it| !it.name.is_empty()) {
            if field.is_none() && !record::allows_unknown(options) {
                return Err(Problem::new(
                    format!("unknown column {}", excerpt(name)),
                    UNKNOWN_HINT,
                ));
            }
            let is_used = field.is_some() || record::stores_documents(options);
            if is_used && !seen.insert(name.to_ascii_lowercase()) {
                return Err(invalid(format!("duplicate column {}", excerpt(name))));
            }
        }
        Ok(())
    }

    /// Refuses a title that may be data, as in a file that was sorted together with its header.
    fn check_title(
        &self,
        title: &str,
        lines_above: u64,
        options: &ImportOptions,
    ) -> Result<(), Problem> {
        let is_data = |cells: &[Cell<'_>]| {
            cells.len() >= self.columns.len()
                && cells.iter().filter(|it| !it.is_blank()).count() > 1
        };
        if lines_above == 1 && with_cells(title, self.separator, options, is_data) == Some(true) {
            let why = format!("the row above the header may be data: {}", excerpt(title.trim()));
            return Err(Problem::new(
                why,
                "move the header to the top, or put an empty line between a title and the header",
            ));
        }
        Ok(())
    }

    /// `export` quotes data but not the header, so a key named `key` is no repetition.
    pub(super) fn is_repeated_in(&self, cells: &[Cell<'_>]) -> bool {
        let mut pairs = self.columns.iter().zip(cells);
        cells.len() >= self.columns.len()
            && pairs.all(|(column, cell)| {
                column.name.split_whitespace().eq(cell.text.split_whitespace())
                    && column.is_quoted == cell.is_quoted
            })
    }
}

/// Calls `look` with the cells of `line`, if that is a valid row.
fn with_cells<T>(
    line: &str,
    separator: u8,
    options: &ImportOptions,
    look: impl FnOnce(&[Cell<'_>]) -> T,
) -> Option<T> {
    let mut splitter =
        line.as_bytes().contains(&separator).then(|| Splitter::new(separator, options))?;
    splitter.split(line.as_bytes()).ok().filter(|is_complete| *is_complete)?;
    Some(look(&splitter.cells().ok()?))
}

fn wanted(options: &ImportOptions) -> String {
    match (&options.key_field, &options.value_field) {
        (Some(key), Some(value)) => format!("the columns {} and {}", excerpt(key), excerpt(value)),
        (Some(key), None) => format!("the column {} and another", excerpt(key)),
        (None, _) => "the columns key and value".to_owned(),
    }
}

fn no_header(titles: &[Title], options: &ImportOptions) -> Problem {
    let first = titles[0].1.trim();
    if first.split_whitespace().take(2).eq(["KEY", "VALUE"]) || first.contains("\tcheckpoint\t") {
        let why = "this is output for a terminal, which does not keep every byte";
        return Problem::new(
            why,
            "add --output json to the command that printed it, or use `export`",
        );
    }
    let start = excerpt(first);
    if options.format.is_none() && titles.iter().any(|(_, line)| line.starts_with(['{', '['])) {
        let hint = "remove comments and code fences; with etcdctl, pass -w json";
        return Problem::new(format!("{start} is not JSON, though a later line may be"), hint);
    }
    Problem::new(
        format!(
            "found neither JSON nor a header with {}; the input starts with {start}",
            wanted(options)
        ),
        NO_HEADER_HINT,
    )
}
