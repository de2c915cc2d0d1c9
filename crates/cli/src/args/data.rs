//! The arguments of `kv` and `txn`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::parse;

pub(super) const KV_HELP: &str = "\
A KEY is text, or bytes as 0x and hexadecimal digits. `kv` and `txn` keep separate keys.

Examples:
  cribwork kv put user/1 Ada
  cribwork kv put session/7 token --ttl 30m
  cribwork kv put logo < logo.png && cribwork kv get logo --raw > copy.png
  cribwork kv scan --prefix user/ --reverse --limit 10
  cribwork kv cas leader node2 --expect node1
  cribwork kv export > backup.jsonl";

pub(super) const TXN_HELP: &str = "\
A KEY is text, or bytes as 0x and hexadecimal digits. `kv` and `txn` keep separate keys.

Examples:
  cribwork txn put user/1 Ada
  cribwork txn scan --prefix user/ --count
  cribwork txn apply expect a 10 put a 7 put b 3
  cribwork txn export > backup.jsonl
  cribwork txn show 462872921866502146";

const SHOW_HELP: &str = "\
Messages name transactions by their start timestamps. Nothing leads from there to the keys, so all ranges are
read, one after the other; --key looks at one key, and at the one that decides about it.

Examples:
  cribwork txn show 462872921866502146
  cribwork txn show 462872921866502146 --key user/1 --output json";

const APPLY_HELP: &str = "\
Operations:
  put KEY VALUE      write a key
  delete KEY         remove a key
  get KEY            print a key's value
  expect KEY VALUE   write nothing and exit 1 unless the key has this value
  absent KEY         write nothing and exit 1 if the key exists

They run in order, in one serializable transaction that is retried after a conflict. Without arguments they are
read from stdin or --file: one on each line, quoted as in a shell, with # for comments.

Examples:
  cribwork txn apply expect a 10 put a 7 put b 3
  cribwork txn apply --file transfer.txt";

const EXPORT_HELP: &str = "\
Prints one JSON object for each key: {\"key\":\"a\",\"value\":\"1\"}. Binary data is in key_hex and value_hex
instead. `txn export` reads one snapshot. `kv export` is no snapshot; it covers all column families unless --cf
names one, and adds cf and ttl (seconds left) where they apply. --timeout bounds each request.";

const IMPORT_HELP: &str = "\
Reads what `export` prints, in lines of at most 32 MiB. Existing keys are overwritten. The import is not atomic:
it stops at the first bad line, after it has written all rows before it, and can be repeated. --timeout bounds each
batch of rows.";

#[derive(Debug, Args)]
pub(crate) struct Kv {
    /// Column family [default: default; export and delete --all: all]
    #[arg(long, global = true, value_enum)]
    pub(crate) cf: Option<Family>,
    #[command(subcommand)]
    pub(crate) command: KvCommand,
}

/// A column family of the raw API.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Family {
    #[default]
    Default,
    Lock,
    Write,
}

impl Family {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Family::Default => "default",
            Family::Lock => "lock",
            Family::Write => "write",
        }
    }
}

/// Commands of `kv`.
#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Write a key; exit 0 only if the cluster has acknowledged it
    Put {
        #[command(flatten)]
        put: Put,
        /// Remove the key after this time, such as 30s or 12h; rounded up to seconds
        #[arg(long, value_parser = ttl)]
        ttl: Option<Duration>,
    },
    #[command(flatten)]
    Data(Data),
    /// Compare and swap: write a key only if it has the expected value; exit 1 if not
    Cas(Cas),
    /// Print the seconds until a key expires, 0 if it never does
    Ttl {
        /// The key
        #[arg(value_parser = parse::key)]
        key: Bytes,
    },
}

/// Commands of `txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum Txn {
    /// Write a key; exit 0 only if the cluster has acknowledged it
    Put(Put),
    #[command(flatten)]
    Data(Data),
    /// Run several operations in one transaction
    #[command(after_help = APPLY_HELP)]
    Apply(Apply),
    /// Say what became of a transaction, and list what it has left behind
    #[command(after_help = SHOW_HELP)]
    Show(Show),
}

/// Commands that `kv` and `txn` share.
#[derive(Debug, Subcommand)]
pub(crate) enum Data {
    /// Print the value of a key and a newline; exit 1 if there is none
    Get(Get),
    /// Remove a key, present or not, or all keys of a prefix or span
    #[command(alias = "del")]
    Delete(Delete),
    /// List or count the keys from START up to and without END, or with a prefix
    Scan {
        #[command(flatten)]
        span: Span,
        #[command(flatten)]
        listing: Listing,
    },
    /// Show the range that holds a key
    Locate {
        /// The key; it need not exist
        #[arg(value_parser = parse::key)]
        key: Bytes,
    },
    /// Print all keys, or those of a prefix or span, as JSON lines
    #[command(after_help = EXPORT_HELP)]
    Export {
        #[command(flatten)]
        span: Span,
    },
    /// Write keys from JSON lines
    #[command(after_help = IMPORT_HELP)]
    Import {
        /// The file; - for stdin
        #[arg(default_value = "-")]
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("listed").multiple(true).requires("prefix")
    .args(["limit", "reverse", "keys_only", "count"])))]
pub(crate) struct Get {
    /// The key
    #[arg(value_parser = parse::key)]
    pub(crate) key: Bytes,
    /// Print exactly the bytes of the value, without a newline
    #[arg(long, conflicts_with_all = ["prefix", "hex"])]
    pub(crate) raw: bool,
    /// List all keys that begin with KEY, as `scan --prefix` does
    #[arg(long)]
    pub(crate) prefix: bool,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// A key and where its value comes from.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Put {
    /// The key
    #[arg(value_parser = parse::key)]
    pub(crate) key: Bytes,
    /// The value; read from stdin if it is left out
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Take the value from this file, byte for byte; - for stdin
    #[arg(long, conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
    /// Values are given as hexadecimal digits
    #[arg(long)]
    pub(crate) hex: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Cas {
    #[command(flatten)]
    pub(crate) put: Put,
    /// The value that the key must have
    #[arg(long, value_name = "OLD", required_unless_present = "absent")]
    #[arg(allow_negative_numbers = true)]
    pub(crate) expect: Option<OsString>,
    /// The key must not exist
    #[arg(long, conflicts_with = "expect")]
    pub(crate) absent: bool,
    /// Remove the key after this time, such as 30s or 12h; rounded up to seconds
    #[arg(long, value_parser = ttl)]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// The key; with --prefix the prefix; with --end or --from-key the first key
    #[arg(value_parser = parse::bound, required_unless_present = "all")]
    pub(crate) key: Option<Bytes>,
    /// Remove all keys that begin with KEY
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Remove all keys from KEY up to and without this one
    #[arg(long, value_parser = parse::bound, conflicts_with = "prefix")]
    pub(crate) end: Option<Bytes>,
    /// Remove KEY and all keys above it
    #[arg(long, conflicts_with_all = ["prefix", "end"])]
    pub(crate) from_key: bool,
    /// Remove all keys
    #[arg(long, conflicts_with_all = ["key", "prefix", "end", "from_key"])]
    pub(crate) all: bool,
}

/// Which keys a command reads; all if nothing is given.
#[derive(Debug, Args)]
pub(crate) struct Span {
    /// First key; "" begins at the first one. With --prefix, the prefix
    #[arg(value_parser = parse::bound)]
    pub(crate) start: Option<Bytes>,
    /// Where to stop; "" goes on to the last one
    #[arg(value_parser = parse::bound)]
    pub(crate) end: Option<Bytes>,
    /// Take all keys that begin with START
    #[arg(long, requires = "start", conflicts_with = "end")]
    pub(crate) prefix: bool,
}

/// How the keys of a span are printed.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Listing {
    /// Most keys to list [default: 100]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_240))]
    pub(crate) limit: Option<u32>,
    /// List in descending order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// List keys without their values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with = "limit")]
    pub(crate) count: bool,
    /// Print hexadecimal digits instead of text
    #[arg(long)]
    pub(crate) hex: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// The operations, one after the other; put -- before them if a value begins with -
    #[arg(value_name = "OPERATION", allow_negative_numbers = true)]
    pub(crate) words: Vec<String>,
    /// Read the operations from this file; - for stdin
    #[arg(long, conflicts_with = "words")]
    pub(crate) file: Option<PathBuf>,
    /// Values are given and printed as hexadecimal digits
    #[arg(long)]
    pub(crate) hex: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Show {
    /// Start timestamp of the transaction
    pub(crate) ts: u64,
    /// Look at this key only
    #[arg(long, value_parser = parse::key)]
    pub(crate) key: Option<Bytes>,
    /// Most locks and most records to list; all are counted
    #[arg(long, default_value_t = 100)]
    pub(crate) limit: usize,
}

/// A duration, or seconds as `kv ttl` and `export` print them.
fn ttl(text: &str) -> Result<Duration, String> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous; write m for minutes, or months".to_owned());
    }
    text.parse().map(Duration::from_secs).or_else(|_| parse::duration(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_does_not_take_minutes_for_months() {
        assert_eq!(ttl("30m"), Ok(Duration::from_secs(1800)));
        assert_eq!(ttl("30MIN"), Ok(Duration::from_secs(1800)));
        for text in ["30M", "1h 30M", "30M10s"] {
            assert!(ttl(text).is_err_and(|why| why.contains("minutes")), "{text}");
        }
    }
}
