//! The arguments of `kv` and `txn`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand};
use cribwork_transfer::Family;
use cribwork_types::expiry::Expiry;

use crate::args::time::{self, Time};
use crate::args::transfer::{EXPORT_HELP, ExportFlags, IMPORT_HELP, ImportFlags};
use crate::args::{Consent, parse};

pub(super) const KV_HELP: &str = "\
A KEY is text, a tuple such as '(\"user\", 48)', or 0x followed by hexadecimal digits. `kv` and `txn` do not see
each other's keys.

Examples:
  cribwork kv put user/1 Ada
  cribwork kv put session/7 token --ttl 30m
  cribwork kv put logo < logo.png && cribwork kv get logo --raw > copy.png
  cribwork kv scan --prefix user/ --reverse --limit 10
  cribwork kv cas leader node2 --expect node1
  cribwork kv export > rows.jsonl";

pub(super) const TXN_HELP: &str = "\
A KEY is text, a tuple such as '(\"user\", 48)', or 0x followed by hexadecimal digits. `kv` and `txn` do not see
each other's keys.

Examples:
  cribwork txn put user/1 Ada
  cribwork txn put '(\"session\", 7)' token --ttl 30m
  cribwork txn append orders book
  cribwork txn wait lock --absent
  cribwork txn get user/1 --at '5 minutes ago'
  cribwork txn scan --prefix user/ --count
  cribwork txn apply expect a 10 put a 7 put b 3
  cribwork txn export > rows.jsonl
  cribwork txn show 462872921866502146";

const SHOW_HELP: &str = "\
Error messages identify a transaction by its start timestamp. There is no index from timestamps to keys, so this
command scans all ranges in turn. With --key it reads only that key and the transaction's primary key.

Examples:
  cribwork txn show 462872921866502146
  cribwork txn show 462872921866502146 --key user/1 --output json";

const ABORT_HELP: &str = "\
The transaction's client gets an error when it commits. The command never undoes a commit.

Examples:
  cribwork txn abort 462872921866502146";

const APPLY_HELP: &str = "\
Operations:
  put KEY VALUE      write a key
  delete KEY         delete a key
  get KEY            print a key's value
  expect KEY VALUE   write nothing and exit 1 unless the key has this value
  absent KEY         write nothing and exit 1 if the key exists

The operations run in order, in one serializable transaction that is retried after a conflict. Without arguments, they
are read from stdin or --file: one per line, with shell-style quoting and # for comments.

Any of the following operations makes it a one-shot transaction, which the servers evaluate
without conflicts. It can have at most 256 keys. For each key, give its conditions first, then its
changes, then its get. Integers are stored as decimal text, and the new values are printed with
their versions.
  add KEY N                    add N; an absent key counts as 0
  min KEY N, max KEY N         keep the smaller or the larger of the key's integer and N
  append LOG VALUE             append to a log, and print the entry's number
  at-least KEY N               write nothing and exit 1 if the key's integer is below N
  at-most KEY N                write nothing and exit 1 if it is above N
  expect-version KEY VERSION   write nothing and exit 1 unless the key has this version

`ttl DURATION` after a put, append, add, min or max makes the value expire. The last three keep the
deadline of a key that exists.

Examples:
  cribwork txn apply expect a 10 put a 7 put b 3
  cribwork txn apply at-least a 3 add a -3 add b 3 --receipt done/17
  cribwork txn apply at-most hits 99 add hits 1 ttl 1m
  cribwork txn apply --file transfer.txt";

const APPEND_HELP: &str = "\
The entries of the log orders have the keys (\"orders\", 1), (\"orders\", 2) and so on, in commit order and without gaps.

Examples:
  cribwork txn append orders book --receipt done/17
  cribwork txn append '(\"audit\", 48)' login --ttl 30days
  cribwork txn scan --prefix '(\"orders\",)'";

const WAIT_HELP: &str = "\
Without a condition, the command waits until the value differs from the one that it has read first. An expiry counts as
a deletion. A state that ends before the command reads it is missed; `feed follow` shows every change. The command
waits without limit, unless you pass --timeout.

Examples:
  cribwork txn wait config && cribwork txn get config
  cribwork txn wait job/7/state --value done --timeout 10m
  cribwork txn wait --prefix '(\"jobs\",)' --exists";

const PUT_HELP: &str = "\
A value from a file or stdin is stored byte for byte, including a trailing newline. Empty stdin is
rejected unless you pass `--file -`, so that an unset shell variable does not overwrite a key.";

const DELETE_HELP: &str = "\
`kv delete` deletes a span one range at a time. An error can leave the span partly deleted, and it
is safe to run the command again. `txn delete` deletes a span in one transaction. An empty KEY or
--end is rejected: use --all or --from-key instead.";

const SCAN_HELP: &str = "\
Without bounds, the scan covers all keys. If it stops at --limit, it prints the next key on
stderr. --count has no limit. To read every key of a large span, use `export`.";

const LOCATE_HELP: &str = "\
`kv locate` and `txn locate` can give different ranges for the same key, because only
transactional keys are encoded before they are compared with range bounds.";

#[derive(Debug, Args)]
pub(crate) struct Kv {
    /// Column family. Without it, `export` and `delete --all` cover all families, and other
    /// commands use `default`
    #[arg(long, global = true, value_enum)]
    pub(crate) cf: Option<Family>,
    #[command(subcommand)]
    pub(crate) command: KvCommand,
}

/// Subcommands of `kv`.
#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Write a key; exit 0 only if the cluster has acknowledged it
    #[command(after_help = PUT_HELP)]
    Put {
        #[command(flatten)]
        put: Put,
        /// Expire the key after this time, such as 30s or 12h; rounded up to whole seconds
        #[arg(long, value_parser = ttl)]
        ttl: Option<Duration>,
    },
    #[command(flatten)]
    Data(Data),
    /// Compare and swap: write a key only if it has the expected value; exit 1 if not
    Cas(Cas),
    /// Print the seconds until a key expires, or 0 if it has no TTL
    Ttl {
        /// The key
        #[arg(value_parser = parse::key)]
        key: Bytes,
    },
}

/// Subcommands of `txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum Txn {
    /// Write a key; exit 0 only if the cluster has acknowledged it
    #[command(after_help = PUT_HELP)]
    Put {
        #[command(flatten)]
        put: Put,
        /// Expire the key this long after the commit, such as 500ms or 12h
        #[arg(long, value_parser = txn_ttl)]
        ttl: Option<Duration>,
    },
    /// Append a value to a log, and print the entry's number
    #[command(after_help = APPEND_HELP)]
    Append(Append),
    /// Wait until a key changes, exists, is absent or has a value
    #[command(after_help = WAIT_HELP)]
    Wait(Wait),
    #[command(flatten)]
    Data(Data),
    /// Run several operations in one transaction
    #[command(after_help = APPLY_HELP)]
    Apply(Apply),
    /// Show the status of a transaction, with its locks and its commit and rollback records
    #[command(after_help = SHOW_HELP)]
    Show(Show),
    /// Roll back an open transaction and release its locks
    #[command(after_help = ABORT_HELP)]
    Abort {
        /// Start timestamp of the transaction, as listed by `cribwork top`
        ts: u64,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Subcommands that `kv` and `txn` share.
#[derive(Debug, Subcommand)]
pub(crate) enum Data {
    /// Print the value of a key, followed by a newline; exit 1 if the key does not exist
    Get(Get),
    /// Delete a key (no error if it does not exist), or all keys with a prefix or in a span
    #[command(after_help = DELETE_HELP)]
    #[command(alias = "del")]
    Delete(Delete),
    /// List or count the keys from START (inclusive) to END (exclusive), or those with a prefix
    #[command(after_help = SCAN_HELP)]
    Scan {
        #[command(flatten)]
        span: Span,
        #[command(flatten)]
        listing: Listing,
    },
    /// Show the range that holds a key
    #[command(after_help = LOCATE_HELP)]
    Locate {
        /// The key; it need not exist
        #[arg(value_parser = parse::key)]
        key: Bytes,
    },
    /// Export all keys, or those with a prefix or in a span, as JSON, CSV or TSV
    #[command(after_help = EXPORT_HELP)]
    Export {
        #[command(flatten)]
        span: Span,
        #[command(flatten)]
        snapshot: Snapshot,
        #[command(flatten)]
        options: ExportFlags,
    },
    /// Import keys from JSON, CSV or TSV
    #[command(after_help = IMPORT_HELP)]
    Import {
        /// The file to read, or - for stdin
        #[arg(default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        options: ImportFlags,
        /// Do not ask before deleting or replacing data
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Snapshot {
    /// `txn` only: read the keys as they were at this time or timestamp, such as '5m ago' [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::parse)]
    pub(crate) at: Option<Time>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("listed").multiple(true).requires("prefix")
    .args(["limit", "reverse", "keys_only", "count"])))]
pub(crate) struct Get {
    /// The key
    #[arg(value_parser = parse::key)]
    pub(crate) key: Bytes,
    /// Print the exact bytes of the value, without a newline
    #[arg(long, conflicts_with_all = ["prefix", "hex"])]
    pub(crate) raw: bool,
    /// List all keys that start with KEY, like `scan --prefix`
    #[arg(long)]
    pub(crate) prefix: bool,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// A key and the source of its value.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Put {
    /// The key
    #[arg(value_parser = parse::key)]
    pub(crate) key: Bytes,
    /// The value; read from stdin if omitted
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Read the value from this file, byte for byte; - for stdin
    #[arg(long, conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
    /// Interpret values as hexadecimal
    #[arg(long)]
    pub(crate) hex: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Append {
    /// The log: a tuple, text that stands for a tuple of one string, or 0x and the prefix of its keys
    #[arg(value_parser = parse::log)]
    pub(crate) log: Bytes,
    /// The value; read from stdin if omitted
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Read the value from this file, byte for byte; - for stdin
    #[arg(long, conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
    /// Interpret the value as hexadecimal
    #[arg(long)]
    pub(crate) hex: bool,
    /// Expire the entry this long after the commit, such as 500ms or 12h
    #[arg(long, value_parser = txn_ttl)]
    pub(crate) ttl: Option<Duration>,
    /// Record the outcome in this new key, so that running the command again appends nothing
    #[arg(long, value_name = "KEY", value_parser = parse::key)]
    pub(crate) receipt: Option<Bytes>,
    /// Expire the receipt after this time
    #[arg(long, value_name = "TTL", value_parser = txn_ttl, requires = "receipt")]
    pub(crate) receipt_ttl: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// The key
    #[arg(value_parser = parse::key)]
    pub(crate) key: Bytes,
    /// Wait on all keys that start with KEY
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Wait until the key exists; with --prefix, until any does
    #[arg(long, conflicts_with = "absent")]
    pub(crate) exists: bool,
    /// Wait until the key does not exist; with --prefix, until none does
    #[arg(long)]
    pub(crate) absent: bool,
    /// Wait until the key has this value
    #[arg(long, allow_negative_numbers = true, conflicts_with_all = ["prefix", "exists", "absent"])]
    pub(crate) value: Option<OsString>,
    /// Interpret the value as hexadecimal
    #[arg(long, requires = "value")]
    pub(crate) hex: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Cas {
    #[command(flatten)]
    pub(crate) put: Put,
    /// Write only if the key has this value
    #[arg(long, value_name = "OLD", required_unless_present = "absent")]
    #[arg(allow_negative_numbers = true)]
    pub(crate) expect: Option<OsString>,
    /// Write only if the key does not exist
    #[arg(long, conflicts_with = "expect")]
    pub(crate) absent: bool,
    /// Expire the key after this time, such as 30s or 12h; rounded up to whole seconds
    #[arg(long, value_parser = ttl)]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// The key. With --prefix, the prefix; with --end or --from-key, the first key to delete
    #[arg(value_parser = parse::bound, required_unless_present = "all")]
    pub(crate) key: Option<Bytes>,
    /// Delete all keys that start with KEY
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Delete all keys from KEY (inclusive) to this key (exclusive)
    #[arg(long, value_parser = parse::bound, conflicts_with = "prefix")]
    pub(crate) end: Option<Bytes>,
    /// Delete KEY and all keys after it
    #[arg(long, conflicts_with_all = ["prefix", "end"])]
    pub(crate) from_key: bool,
    /// Delete all keys
    #[arg(long, conflicts_with_all = ["key", "prefix", "end", "from_key"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
}

/// The keys that a command reads; all keys by default.
#[derive(Debug, Args)]
pub(crate) struct Span {
    /// First key (inclusive), or "" for no lower bound. With --prefix, the prefix
    #[arg(value_parser = parse::bound)]
    pub(crate) start: Option<Bytes>,
    /// End key (exclusive), or "" for no upper bound
    #[arg(value_parser = parse::bound)]
    pub(crate) end: Option<Bytes>,
    /// Select all keys that start with START
    #[arg(long, requires = "start", conflicts_with = "end")]
    pub(crate) prefix: bool,
}

/// How the keys of a span are read and printed.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Listing {
    /// Maximum number of keys to list, up to 10240 [default: 100]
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
    /// Print hexadecimal instead of text
    #[arg(long)]
    pub(crate) hex: bool,
    #[command(flatten)]
    pub(crate) snapshot: Snapshot,
}

#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// The operations, in order; put -- before them if a value starts with -
    #[arg(value_name = "OPERATION", allow_negative_numbers = true)]
    pub(crate) words: Vec<String>,
    /// Read the operations from this file; - for stdin
    #[arg(long, conflicts_with = "words")]
    pub(crate) file: Option<PathBuf>,
    /// Interpret and print values as hexadecimal
    #[arg(long)]
    pub(crate) hex: bool,
    /// Use a one-shot transaction even if no operation needs one; get then prints versions
    #[arg(long)]
    pub(crate) one_shot: bool,
    /// Record the outcome in this new key, so that running the command again changes nothing; implies --one-shot
    #[arg(long, value_name = "KEY", value_parser = parse::key)]
    pub(crate) receipt: Option<Bytes>,
    /// Expire the receipt after this time
    #[arg(long, value_name = "TTL", value_parser = txn_ttl, requires = "receipt")]
    pub(crate) receipt_ttl: Option<Duration>,
    /// Read the keys as they were at this time or timestamp; allows only get, expect and absent
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::parse)]
    #[arg(conflicts_with_all = ["one_shot", "receipt"])]
    pub(crate) at: Option<Time>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Show {
    /// Start timestamp of the transaction
    pub(crate) ts: u64,
    /// Read only this key and the transaction's primary key
    #[arg(long, value_parser = parse::key)]
    pub(crate) key: Option<Bytes>,
    /// Maximum number of locks, and of records, to list; the counts include all of them
    #[arg(long, default_value_t = 100)]
    pub(crate) limit: usize,
}

/// Parses a duration, or a number of seconds as printed by `kv ttl` and `export`.
fn ttl(text: &str) -> Result<Duration, String> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous; use \"m\" for minutes, or \"months\"".to_owned());
    }
    text.parse().map(Duration::from_secs).or_else(|_| parse::duration(text))
}

/// As [`ttl`], within the limits of a transactional key.
pub(crate) fn txn_ttl(text: &str) -> Result<Duration, String> {
    let ttl = ttl(text)?;
    Expiry::After(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)).checked().map(|_| ttl)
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
