//! Prints data on stdout, as a table or as one line of JSON, and notes and warnings on stderr.
//!
//! All JSON gets a string field beside each large integer, so no shape declares one.

use std::fmt;
use std::io::{ErrorKind, Write};

use comfy_table::{Row, Table, presets};
use cribwork_console::shapes::escaped;
use cribwork_server::process_log;
use cribwork_types::json::with_strings;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::args::{Format, Global, LogStyle};
use crate::output::failure::Failure;

/// Prints `value` as JSON, or as the table that `table` builds from it.
pub(crate) fn print<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce(&T) -> Table,
) -> Result<(), Failure> {
    let text = match format {
        Format::Json => json(value)?,
        Format::Table => render(&table(value)),
    };
    line(text.as_bytes())
}

/// Prints a list page by page: as one JSON array, or as one table whose columns are aligned within each page.
pub(crate) struct Pages {
    format: Format,
    has_begun: bool,
}

impl Pages {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, has_begun: false }
    }

    pub(crate) fn print<T: Serialize>(
        &mut self,
        rows: &[T],
        table: impl FnOnce() -> Table,
    ) -> Result<(), Failure> {
        bytes(self.text(rows, table)?.as_bytes())
    }

    fn text<T: Serialize>(
        &mut self,
        rows: &[T],
        table: impl FnOnce() -> Table,
    ) -> Result<String, Failure> {
        if self.has_begun && rows.is_empty() {
            return Ok(String::new());
        }
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        Ok(match self.format {
            Format::Json => {
                let array = json(&rows)?;
                format!("{}{}", if has_begun { ',' } else { '[' }, &array[1..array.len() - 1])
            }
            Format::Table => {
                let text = render(&table());
                text.lines().skip(usize::from(has_begun)).flat_map(|line| [line, "\n"]).collect()
            }
        })
    }

    /// Ends a list of at least one page.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        match self.format {
            Format::Json => line(b"]"),
            Format::Table => Ok(()),
        }
    }
}

/// Prints one object as JSON, or as a table with one row per field.
pub(crate) fn print_fields<T: Serialize>(format: Format, value: &T) -> Result<(), Failure> {
    let text = match format {
        Format::Json => json(value)?,
        Format::Table => fields(&plain_json(value)?)?.trim_fmt(),
    };
    line(text.as_bytes())
}

/// Prints bytes and a newline.
pub(crate) fn line(text: &[u8]) -> Result<(), Failure> {
    bytes(text)?;
    bytes(b"\n")
}

/// Prints exactly these bytes. It is not a failure if the reader has closed the pipe.
pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(bytes).and_then(|()| out.flush());
    match written {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::system("stdout", &error))
        }
        _ => Ok(()),
    }
}

/// Prints an informational message on stderr.
pub(crate) fn note(global: &Global, text: &str) {
    print_message(global, "note", "INFO", text);
}

/// Prints a warning on stderr, about something that is probably a mistake.
pub(crate) fn warn(global: &Global, text: &str) {
    print_message(global, "warning", "WARN", text);
}

fn print_message(global: &Global, label: &str, level: &str, text: &str) {
    let line = match global.log_format == Some(LogStyle::Json) || global.output == Format::Json {
        true => serde_json::json!({ "level": level, "message": text }).to_string(),
        false => format!("{label}: {}", escaped(text)),
    };
    stderr_line(&line);
}

/// Prints text and a newline on stderr, in order with the log. A closed or full stderr does not fail the command.
pub(crate) fn stderr_line(text: &str) {
    process_log::write_now(format!("{text}\n"));
}

/// Renders a table, escaping the control characters in its cells.
pub(crate) fn render(table: &Table) -> String {
    let cells = |row: &Row| -> Vec<String> {
        row.cell_iter().map(|cell| escaped(&cell.content()).into_owned()).collect()
    };
    let mut safe = Table::new();
    safe.load_style(table.style());
    if let Some(header) = table.header() {
        safe.set_header(cells(header));
    }
    safe.add_rows(table.row_iter().map(cells));
    safe.trim_fmt()
}

/// Creates a table without borders.
pub(crate) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header.map(str::to_owned).to_vec());
    table
}

/// One line of JSON.
pub(super) fn json<T: Serialize>(value: &T) -> Result<String, Failure> {
    Ok(with_strings(&plain_json(value)?))
}

/// Indented JSON and a newline, for a file.
pub(crate) fn json_file(value: &Value) -> String {
    let complete: Value = serde_json::from_str(&with_strings(&value.to_string()))
        .expect("the JSON is valid, and no deeper than a message");
    format!("{complete:#}\n")
}

fn plain_json<T: Serialize>(value: &T) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| {
        let hint = "this is a bug; please report it";
        Failure::new("CW-CLI-JSON", error.to_string(), hint)
    })
}

/// The fields of a JSON object in the order in which they were written.
struct Fields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        struct InOrder;
        impl<'de> Visitor<'de> for InOrder {
            type Value = Fields;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        input.deserialize_map(InOrder)
    }
}

fn fields(json: &str) -> Result<Table, Failure> {
    let Fields(fields) = serde_json::from_str(json)
        .map_err(|error| Failure::new("CW-CLI-JSON", error.to_string(), ""))?;
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for (name, value) in fields {
        let value = match value {
            Value::String(text) => escaped(&text).into_owned(),
            Value::Null => "-".to_owned(),
            Value::Array(values) => {
                let lines = values
                    .iter()
                    .map(|value| value.as_str().map_or(value.to_string(), str::to_owned));
                lines.map(|line| escaped(&line).into_owned()).collect::<Vec<_>>().join("\n")
            }
            other => other.to_string(),
        };
        table.add_row(vec![name, value]);
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::escaped_lines;

    #[test]
    fn fields_keep_their_order() {
        let text = fields(r#"{"z":1,"a":"text","m":null,"l":["x","y"]}"#).unwrap().trim_fmt();
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words, ["z", "1", "a", "text", "m", "-", "l", "x", "y"]);
    }

    #[test]
    fn tables_escape_control_characters() {
        let mut rows = table(["KEY", "VALUE"]);
        rows.add_row(["a\nb", "\x1b[2J\u{9b}\u{202e}ä"]);
        let text = render(&rows);
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words, ["KEY", "VALUE", r"a\nb", r"\x1b[2J\u{9b}\u{202e}ä"]);
        let text = fields(r#"{"a":"x\ry","l":["\u0007"]}"#).unwrap().trim_fmt();
        assert_eq!(text.split_whitespace().collect::<Vec<_>>(), ["a", r"x\ry", "l", r"\x07"]);
        assert_eq!(escaped_lines("a\n\tb\r"), "a\n\tb\\r");
    }

    #[test]
    fn pages_continue_one_array_or_table() {
        let text = |format| {
            let mut pages = Pages::new(format);
            let page = |rows: &[u8]| {
                let mut cells = table(["N"]);
                cells.add_rows(rows.iter().map(|row| [row]));
                pages.text(rows, || cells).unwrap()
            };
            [&[1, 2][..], &[3], &[]].map(page).concat()
        };
        assert_eq!(text(Format::Json), "[1,2,3");
        assert_eq!(
            text(Format::Table).split_whitespace().collect::<Vec<_>>(),
            ["N", "1", "2", "3"]
        );
    }

    #[test]
    fn json_is_one_line() {
        assert_eq!(json(&["a\nb"]).unwrap(), r#"["a\nb"]"#);
    }
}
