//! The arguments of `import` and `export`.

use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use crate::args::{AllowEmpty, parse};

pub(super) const EXPORT_HELP: &str = "\
By default, prints one JSON object per key: {\"key\":\"a\",\"value\":\"1\"}. Binary data uses key_hex and value_hex
instead. `import` reads every format back without loss. In CSV and TSV, text that a spreadsheet would
run as a formula gets an apostrophe, and the export warns about it.

`txn export` reads a consistent snapshot. `kv export` does not; it covers all column families unless --cf
selects one, and adds cf and ttl (remaining seconds) where they apply. --timeout applies to each request.

Examples:
  cribwork txn export --file rows.jsonl.zst
  cribwork txn export --prefix user/ --at '5 minutes ago' --file users.csv --spreadsheet
  cribwork txn export --documents | jq .value.name";

pub(super) const IMPORT_HELP: &str = "\
Detects JSON (lines, an array, indented, or etcdctl's), CSV and TSV, also in gzip or zstd. Each row has a key and a
value, and takes at most 32 MiB. Existing keys are overwritten. The import is not atomic: it stops at the first invalid
row, after writing all rows before it, and is safe to run again. --timeout applies to each batch of rows.

Examples:
  cribwork txn import rows.jsonl.zst
  cribwork txn import prices.csv --key-field sku --value-field price --dry-run
  cribwork txn import users.json --key-field id --key-prefix user/
  etcdctl get --prefix app/ -w json | cribwork txn import";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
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
pub(crate) enum Compression {
    #[value(alias = "gz")]
    Gzip,
    #[value(alias = "zst")]
    Zstd,
}

/// What happens to the spaces around an unquoted cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Spaces {
    Keep,
    Trim,
}

/// What happens to a row of a table that does not look like data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SuspectRows {
    Keep,
    Skip,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ExportOptions {
    /// Write to this file, which is replaced only by a complete export [default: stdout]
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) allow_empty: AllowEmpty,
    /// The format to write [default: by the name of --file, or jsonl]
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) format: Option<FileFormat>,
    /// Compress the output [default: by the name of --file]
    #[arg(long, value_enum, ignore_case = true, value_name = "METHOD")]
    pub(crate) compress: Option<Compression>,
    /// JSON: embed values that are compact JSON objects or arrays, instead of quoting them as
    /// strings
    #[arg(long)]
    pub(crate) documents: bool,
    /// CSV and TSV: add the byte order mark that Excel needs, and an apostrophe before text such as 007 or 1/2
    #[arg(long)]
    pub(crate) spreadsheet: bool,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ImportOptions {
    /// The format of the input [default: by its content]
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) format: Option<FileFormat>,
    /// The encoding of text without a byte order mark, such as windows-1252 or shift_jis [default: UTF-8]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(crate) encoding: Option<&'static Encoding>,
    /// Take the key from this field or column; without --value-field, the value is the whole row as JSON
    #[arg(long, value_name = "NAME", alias = "key-column")]
    pub(crate) key_field: Option<String>,
    /// Take the value from this field or column, and ignore all others
    #[arg(long, value_name = "NAME", alias = "value-column", requires = "key_field")]
    pub(crate) value_field: Option<String>,
    /// Put this in front of every key
    #[arg(long, value_name = "PREFIX", value_parser = parse::key)]
    pub(crate) key_prefix: Option<Bytes>,
    /// Ignore unknown fields and columns instead of stopping
    #[arg(long)]
    pub(crate) ignore_unknown: bool,
    /// CSV and TSV: the names of the columns of a file without a header, such as key,value
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) columns: Vec<String>,
    /// CSV: the character between cells, or "tab" [default: by the header]
    #[arg(long, value_name = "CHARACTER", alias = "delimiter", value_parser = separator)]
    pub(crate) separator: Option<u8>,
    /// CSV and TSV: what to do with spaces around an unquoted cell [default: trim if the header has one after each
    /// separator, otherwise stop]
    #[arg(long, value_enum, value_name = "CHOICE")]
    pub(crate) spaces: Option<Spaces>,
    /// CSV and TSV: what to do with rows that look like units, rules, totals or a repeated header [default: stop]
    #[arg(long, value_enum, value_name = "CHOICE")]
    pub(crate) suspect_rows: Option<SuspectRows>,
    /// CSV and TSV: quotation marks are ordinary characters
    #[arg(long)]
    pub(crate) no_quotes: bool,
    /// Check the whole input and write nothing; needs no cluster
    #[arg(long)]
    pub(crate) dry_run: bool,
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
