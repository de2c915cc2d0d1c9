//! What to import or export, and in which format. The fields are flags, and their comments are the help.

use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use cribwork_client::{Client, RawClient};
use encoding_rs::Encoding;

/// The API, and thus the kind of keys, that a command uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// The raw API, with the column family from `--cf`.
    Raw(Option<Family>),
    Txn,
}

impl Api {
    /// This API once for each column family, unless `--cf` names one.
    pub fn in_all_families(self) -> Vec<Api> {
        match self {
            Api::Raw(None) => {
                Family::value_variants().iter().map(|it| Api::Raw(Some(*it))).collect()
            }
            api => vec![api],
        }
    }
}

/// A column family of the raw API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Family {
    #[default]
    Default,
    Lock,
    Write,
}

impl Family {
    pub fn name(self) -> &'static str {
        match self {
            Family::Default => "default",
            Family::Lock => "lock",
            Family::Write => "write",
        }
    }
}

/// A raw client for one column family.
pub fn raw(client: &Client, family: Option<Family>) -> RawClient {
    client.raw().with_cf(family.unwrap_or_default().name())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FileFormat {
    /// One JSON object per line
    #[value(alias = "ndjson")]
    Jsonl,
    /// A JSON array of objects
    Json,
    /// Comma-separated values
    Csv,
    /// Tab-separated values
    Tsv,
    /// The JSON of `etcdctl get -w json`, with keys and values in base64
    #[value(alias = "etcdctl")]
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Compression {
    #[value(alias = "gz")]
    Gzip,
    #[value(alias = "zst")]
    Zstd,
}

/// What happens to the spaces around an unquoted cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Spaces {
    Keep,
    Trim,
}

/// What happens to a row of a table that does not look like data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SuspectRows {
    Keep,
    Skip,
}

#[derive(Clone, Debug, Default, Args)]
pub struct ExportOptions {
    /// Write to this file, which is replaced only by a complete export [default: stdout]
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// An export without rows may replace a file that has some.
    #[arg(skip)]
    pub allow_empty: bool,
    /// The format to write [default: by the name of --file, or jsonl]
    #[arg(long, value_enum, ignore_case = true)]
    pub format: Option<FileFormat>,
    /// Compress the output [default: by the name of --file]
    #[arg(long, value_enum, ignore_case = true, value_name = "METHOD")]
    pub compress: Option<Compression>,
    /// JSON: embed values that are compact JSON objects or arrays, instead of quoting them as
    /// strings
    #[arg(long)]
    pub documents: bool,
    /// CSV and TSV: add the byte order mark that Excel needs, and an apostrophe before text such as 007 or 1/2
    #[arg(long)]
    pub spreadsheet: bool,
    /// CSV and TSV of `txn`: add the column deadline_ms, without which a value that expires is an error
    #[arg(long)]
    pub deadlines: bool,
}

#[derive(Clone, Debug, Default, Args)]
pub struct ImportOptions {
    /// The format of the input [default: by its content]
    #[arg(long, value_enum, ignore_case = true)]
    pub format: Option<FileFormat>,
    /// The encoding of text without a byte order mark, such as windows-1252 or shift_jis [default: UTF-8]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Take the key from this field or column; without --value-field, the value is the whole row as JSON
    #[arg(long, value_name = "NAME", alias = "key-column")]
    pub key_field: Option<String>,
    /// Take the value from this field or column, and ignore all others
    #[arg(long, value_name = "NAME", alias = "value-column", requires = "key_field")]
    pub value_field: Option<String>,
    /// Put this in front of every key
    #[arg(skip)]
    pub key_prefix: Option<Bytes>,
    /// Ignore unknown fields and columns instead of stopping
    #[arg(long)]
    pub ignore_unknown: bool,
    /// CSV and TSV: the names of the columns of a file without a header, such as key,value
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub columns: Vec<String>,
    /// CSV: the character between cells, or "tab" [default: by the header]
    #[arg(long, value_name = "CHARACTER", alias = "delimiter", value_parser = separator)]
    pub separator: Option<u8>,
    /// CSV and TSV: what to do with spaces around an unquoted cell [default: trim if the header has one after each
    /// separator, otherwise stop]
    #[arg(long, value_enum, value_name = "CHOICE")]
    pub spaces: Option<Spaces>,
    /// CSV and TSV: what to do with rows that look like units, rules, totals or a repeated header [default: stop]
    #[arg(long, value_enum, value_name = "CHOICE")]
    pub suspect_rows: Option<SuspectRows>,
    /// CSV and TSV: quotation marks are ordinary characters
    #[arg(long)]
    pub no_quotes: bool,
    /// Check the whole input and write nothing; needs no cluster
    #[arg(long)]
    pub dry_run: bool,
}

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let expected =
        "expected an encoding such as utf-16le, windows-1252, macintosh, gbk or shift_jis";
    Encoding::for_label_no_replacement(name.as_bytes()).ok_or_else(|| expected.to_owned())
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\" \r\n".contains(byte) => Ok(*byte),
        _ => {
            Err("expected \"tab\", or one ASCII character other than a space or a quote".to_owned())
        }
    }
}
