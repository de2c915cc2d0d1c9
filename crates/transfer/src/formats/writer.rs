//! Writes rows in each format, so that the reader gets the same rows back.

use std::io::{Error, ErrorKind, Result, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use cribwork_types::json::EXACT_MAX;
use cribwork_types::text::is_control;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::ser::{Formatter, Serializer};

use super::json::compact;
use super::text::BOM;
use super::{Row, Warnings, shown, spreadsheet};
use crate::Api;
use crate::{ExportOptions, Family, FileFormat};

/// Most control characters in a JSON string. Each takes six bytes, so more could make a row too long to import.
const ESCAPES_MAX: usize = 1 << 20;

pub(crate) struct Writer<W> {
    out: W,
    format: FileFormat,
    documents: bool,
    for_spreadsheet: bool,
    /// Only a table of raw keys has the columns `ttl` and `cf`.
    is_raw: bool,
    /// A table of transactional keys has the column `deadline_ms`.
    has_deadlines: bool,
    rows: u64,
    disarmed: Changed,
    emptied: Changed,
}

/// Counts the cells whose text is not the stored data.
#[derive(Default)]
struct Changed {
    cells: u64,
    first_key: String,
}

impl Changed {
    fn add(&mut self, key: &[u8]) {
        if self.cells == 0 {
            self.first_key = shown(key);
        }
        self.cells += 1;
    }

    fn warning(&self, what: &str) -> Option<String> {
        let Self { cells, first_key } = self;
        let place = match cells {
            0 => return None,
            1 => format!("1 cell, at the key {first_key}"),
            _ => format!("{cells} cells, first at the key {first_key}"),
        };
        Some(format!("the export {what} in {place}; key_hex and value_hex have the exact bytes"))
    }
}

impl<W: Write> Writer<W> {
    /// Writes what comes before the first row.
    pub(crate) fn new(out: W, options: &ExportOptions, api: Api) -> Result<Self> {
        let format = options.format.unwrap_or(FileFormat::Jsonl);
        let mut writer = Self {
            out,
            format,
            documents: options.documents,
            for_spreadsheet: options.spreadsheet,
            is_raw: api != Api::Txn,
            has_deadlines: options.deadlines,
            rows: 0,
            disarmed: Changed::default(),
            emptied: Changed::default(),
        };
        if options.spreadsheet {
            writer.out.write_all(BOM)?;
        }
        match format {
            FileFormat::Jsonl => {}
            FileFormat::Json => writer.out.write_all(b"[")?,
            FileFormat::Etcd => writer.out.write_all(br#"{"kvs":["#)?,
            FileFormat::Csv | FileFormat::Tsv => writer.cells([
                "key",
                "value",
                "key_hex",
                "value_hex",
                "ttl",
                "cf",
                "deadline_ms",
            ])?,
        }
        Ok(writer)
    }

    pub(crate) fn write(&mut self, row: &Row) -> Result<()> {
        if matches!(self.format, FileFormat::Json | FileFormat::Etcd) {
            self.out.write_all(if self.rows == 0 { b"\n" } else { b",\n" })?;
        }
        self.rows += 1;
        let ttl = Some(row.ttl.as_secs()).filter(|seconds| *seconds > 0);
        let cf = row.family.filter(|family| *family != Family::Default).map(Family::name);
        match self.format {
            FileFormat::Jsonl => self.object(row, ttl, cf).and_then(|()| self.out.write_all(b"\n")),
            FileFormat::Json => self.object(row, ttl, cf),
            FileFormat::Csv | FileFormat::Tsv if row.deadline_ms != 0 && !self.has_deadlines => {
                let why = format!(
                    "row {} has a deadline, for which a table needs --deadlines",
                    self.rows
                );
                Err(Error::new(ErrorKind::InvalidData, why))
            }
            FileFormat::Csv | FileFormat::Tsv => {
                let ((key, key_hex), (value, value_hex)) =
                    (self.cell(&row.key, &row.key), self.cell(&row.key, &row.value));
                let ttl = ttl.map(|seconds| seconds.to_string()).unwrap_or_default();
                let deadline = Some(row.deadline_ms).filter(|ms| *ms != 0);
                let deadline = deadline.map(|ms| ms.to_string()).unwrap_or_default();
                self.cells([
                    &key,
                    &value,
                    &key_hex,
                    &value_hex,
                    &ttl,
                    cf.unwrap_or_default(),
                    &deadline,
                ])
            }
            FileFormat::Etcd if row.deadline_ms != 0 => {
                let why =
                    format!("row {} has a deadline, which etcd's format cannot hold", self.rows);
                Err(Error::new(ErrorKind::InvalidData, why))
            }
            FileFormat::Etcd if ttl.is_some() || cf.is_some() => {
                let why =
                    format!("row {} has a ttl or cf, which etcd's format cannot hold", self.rows);
                Err(Error::new(ErrorKind::InvalidData, why))
            }
            FileFormat::Etcd => {
                let [key, value] = [&row.key, &row.value].map(|it| BASE64_STANDARD.encode(it));
                write!(self.out, r#"{{"key":"{key}","value":"{value}"}}"#)
            }
        }
    }

    /// Says where a program other than `import` would not read the stored data.
    pub(crate) fn warnings(&self) -> Warnings {
        let disarmed = self
            .disarmed
            .warning("put an apostrophe before what a spreadsheet could run as a formula");
        disarmed.into_iter().chain(self.emptied.warning("left out binary data")).collect()
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        self.out.flush()
    }

    /// Writes what comes after the last row.
    pub(crate) fn finish(mut self) -> Result<W> {
        match self.format {
            FileFormat::Json => self.out.write_all(b"\n]\n")?,
            FileFormat::Etcd => writeln!(self.out, "\n],\"count\":{}}}", self.rows)?,
            FileFormat::Jsonl | FileFormat::Csv | FileFormat::Tsv => {}
        }
        Ok(self.out)
    }

    fn object(&mut self, row: &Row, ttl: Option<u64>, cf: Option<&str>) -> Result<()> {
        let out = &mut self.out;
        for (before, name, bytes, may_embed) in
            [('{', "key", &row.key, false), (',', "value", &row.value, self.documents)]
        {
            match json_text(bytes) {
                Some(text) if may_embed && is_compact_document(text) => {
                    write!(out, r#"{before}"{name}":{text}"#)?
                }
                Some(text) => {
                    write!(out, r#"{before}"{name}":"#)?;
                    text.serialize(&mut Serializer::with_formatter(&mut *out, VisibleText))?;
                    // Binary data may be valid UTF-8 by chance, and its readers expect this field.
                    if text.contains(is_binary) {
                        write!(out, r#","{name}_hex":"{}""#, to_hex(bytes))?;
                    }
                }
                None => write!(out, r#"{before}"{name}_hex":"{}""#, to_hex(bytes))?,
            }
        }
        match ttl {
            Some(ttl) if ttl > EXACT_MAX => write!(out, r#","ttl":{ttl},"ttl_str":"{ttl}""#)?,
            Some(ttl) => write!(out, r#","ttl":{ttl}"#)?,
            None => {}
        }
        if let Some(cf) = cf {
            write!(out, r#","cf":"{cf}""#)?;
        }
        if row.deadline_ms != 0 {
            write!(out, r#","deadline_ms":{}"#, row.deadline_ms)?;
        }
        out.write_all(b"}")
    }

    fn separator(&self) -> char {
        if self.format == FileFormat::Tsv { '\t' } else { ',' }
    }

    /// The text cell and the hexadecimal cell for `bytes`, in the row of `key`. The `0x` keeps the digits from being
    /// read as a number.
    fn cell(&mut self, key: &[u8], bytes: &[u8]) -> (String, String) {
        let exact = || format!("0x{}", to_hex(bytes));
        let Some(text) = printable(bytes) else {
            self.emptied.add(key);
            return (String::new(), exact());
        };
        let mut shown = spreadsheet::disarmed(text, self.separator());
        // `--spreadsheet` asks for apostrophes.
        if shown != text && !self.for_spreadsheet {
            self.disarmed.add(key);
        }
        let is_fragile = spreadsheet::is_fragile(text);
        if is_fragile && self.for_spreadsheet && shown == text {
            shown = format!("'{text}").into();
        }
        let is_reliable = shown == text && !is_fragile;
        (
            format!("\"{}\"", shown.replace('"', "\"\"")),
            if is_reliable { String::new() } else { exact() },
        )
    }

    fn cells(
        &mut self,
        [key, value, key_hex, value_hex, ttl, cf, deadline]: [&str; 7],
    ) -> Result<()> {
        let separator = self.separator();
        write!(self.out, "{key}{separator}{value}{separator}{key_hex}{separator}{value_hex}")?;
        if self.is_raw {
            write!(self.out, "{separator}{ttl}{separator}{cf}")?;
        } else if self.has_deadlines {
            write!(self.out, "{separator}{deadline}")?;
        }
        writeln!(self.out)
    }
}

/// The text for a JSON string.
fn json_text(bytes: &[u8]) -> Option<&str> {
    let fits =
        |text: &&str| text.len() <= ESCAPES_MAX || text.matches(is_control).count() <= ESCAPES_MAX;
    str::from_utf8(bytes).ok().filter(fits)
}

/// Also escapes the invisible characters that JSON allows in a string, so that the file is safe for a terminal.
struct VisibleText;

impl Formatter for VisibleText {
    fn write_string_fragment<W: Write + ?Sized>(&mut self, out: &mut W, text: &str) -> Result<()> {
        let mut written = 0;
        for (at, invisible) in text.char_indices().filter(|(_, c)| is_control(*c)) {
            write!(out, "{}\\u{:04x}", &text[written..at], u32::from(invisible))?;
            written = at + invisible.len_utf8();
        }
        out.write_all(&text.as_bytes()[written..])
    }
}

fn is_binary(c: char) -> bool {
    is_control(c) && !matches!(c, '\n' | '\r' | '\t')
}

/// The text for a cell of a table, which has no escapes.
fn printable(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary))
}

/// `import` stores a document without whitespace, and with its escapes as they are. So JSON that has whitespace or needs
/// further escapes must stay a string.
fn is_compact_document(text: &str) -> bool {
    text.starts_with(['{', '['])
        && !text.contains(is_control)
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
        && compact(text) == text
}

/// Like `hex::encode`, but does not append one character at a time, as values can be several MiB.
fn to_hex(bytes: &[u8]) -> String {
    let mut digits = vec![0; 2 * bytes.len()];
    hex::encode_to_slice(bytes, &mut digits).expect("there are two digits for each byte");
    String::from_utf8(digits).expect("digits are ASCII")
}
