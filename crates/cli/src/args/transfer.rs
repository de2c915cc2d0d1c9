//! The arguments of `import` and `export`.

use bytes::Bytes;
use clap::Args;
use cribwork_transfer::{ExportOptions, ImportOptions};

use crate::args::{AllowEmpty, parse};

pub(super) const EXPORT_HELP: &str = "\
By default, prints one JSON object per key: {\"key\":\"a\",\"value\":\"1\"}. Binary data uses key_hex and value_hex
instead. `import` reads every format back without loss. In CSV and TSV, text that a spreadsheet would
run as a formula gets an apostrophe, and the export warns about it.

`txn export` reads a consistent snapshot, and adds deadline_ms (Unix milliseconds) to a value that expires.
`kv export` reads no snapshot; it covers all column families unless --cf selects one, and adds cf and ttl
(remaining seconds) where they apply. --timeout applies to each request.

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

#[derive(Debug, Args)]
pub(crate) struct ExportFlags {
    #[command(flatten)]
    options: ExportOptions,
    #[command(flatten)]
    allow_empty: AllowEmpty,
}

impl From<ExportFlags> for ExportOptions {
    fn from(flags: ExportFlags) -> Self {
        Self { allow_empty: flags.allow_empty.allow_empty, ..flags.options }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ImportFlags {
    #[command(flatten)]
    options: ImportOptions,
    /// Put this in front of every key
    #[arg(long, value_name = "PREFIX", value_parser = parse::key)]
    key_prefix: Option<Bytes>,
}

impl From<ImportFlags> for ImportOptions {
    fn from(flags: ImportFlags) -> Self {
        Self { key_prefix: flags.key_prefix, ..flags.options }
    }
}
